package history

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"pytasks/taskpacks"
)

// This file has graphs: tasks that take the results of others, which nodes hold. They are not in the journal, because a
// lost value is computed again under another id. Their results prove what has run.

const (
	mixFunc = "chaos.main.mix"
	// padding makes a result too large for the log, in bytes.
	padding = 70 << 10
	// remade is the kind of event that countRemakes notes.
	remade = "found a remake"
)

// Graph is the tasks of one batch. Each takes the results of some earlier ones.
type Graph struct {
	Steps []GraphStep `json:"steps"`
	// Acked reports whether the submit was acknowledged. Only then the steps have ids.
	Acked bool `json:"acked,omitempty"`
}

// GraphStep is one task of a graph. Its value is a hash of N and its inputs.
type GraphStep struct {
	ID     string `json:"id,omitempty"`
	N      uint32 `json:"n"`
	Inputs []int  `json:"inputs,omitempty"`
	Ms     int    `json:"ms,omitempty"`
	Delay  int    `json:"delay,omitempty"`  // in ms
	Form   string `json:"form,omitempty"`   // of its result: "text" or "file" if it is large
	Random bool   `json:"random,omitempty"` // its value differs in each run; it has no inputs
	// End is the final record of a step without readers, or nil if it could not be read.
	End *GraphEnd `json:"end,omitempty"`
}

// GraphEnd is a final record as the API shows it.
type GraphEnd struct {
	Status string                         `json:"status"`
	Result *mixed                         `json:"result,omitempty"`
	Error  struct{ Type, Message string } `json:"error"`
}

// mixed is the result of a step.
type mixed struct {
	Value uint32          `json:"value"`
	Draw  uint32          `json:"draw,omitempty"` // the value of the random step, if that has gone into it
	Text  string          `json:"text,omitempty"`
	File  *taskpacks.File `json:"file,omitempty"`
}

type mixArgs struct {
	N      uint32            `json:"n"`
	Inputs []json.RawMessage `json:"inputs"`
	Ms     int               `json:"ms"`
	Form   string            `json:"form"`
	Random bool              `json:"random"`
}

func mixValues(n uint32, inputs []uint32) uint32 {
	for _, v := range inputs {
		n = (n ^ v ^ v>>15) * 16777619
	}
	return n
}

func paddingOf(value uint32) string { return strings.Repeat(fmt.Sprintf("%08x", value), padding/8) }

// mix is the code of a step.
func mix(ctx context.Context, in mixArgs) (out mixed, err error) {
	var values []uint32
	for _, text := range in.Inputs {
		input, err := readMixed(ctx, text)
		if err != nil {
			return out, err
		}
		values, out.Draw = append(values, input.Value), max(out.Draw, input.Draw)
	}
	if pause(ctx, time.Duration(in.Ms)*time.Millisecond); ctx.Err() != nil {
		return out, context.Cause(ctx)
	}
	if out.Value = mixValues(in.N, values); in.Random {
		out.Value = rand.Uint32() | 1
		out.Draw = out.Value
	}
	switch in.Form {
	case "text":
		out.Text = paddingOf(out.Value)
	case "file":
		out.File = new(taskpacks.File)
		*out.File, err = taskpacks.SaveFile(ctx, "value", strings.NewReader(paddingOf(out.Value)))
	}
	return out, err
}

// readMixed decodes an input, and checks that its large part belongs to its small one.
func readMixed(ctx context.Context, text []byte) (in mixed, err error) {
	if err := json.Unmarshal(text, &in); err != nil {
		return in, err
	}
	large := []byte(in.Text)
	if in.File != nil {
		f, err := taskpacks.OpenFile(ctx, *in.File)
		if err != nil {
			return in, err
		}
		defer f.Close()
		if large, err = io.ReadAll(f); err != nil {
			return in, err
		}
	}
	if (in.File != nil || len(large) > 0) && !bytes.Equal(large, []byte(paddingOf(in.Value))) {
		return in, errors.New("the parts of an input do not belong together")
	}
	return in, nil
}

// randomGraph returns a graph of 4 to 12 steps, which take about stepTime each. Every fourth has a random step.
// The last step waits for up to hold, so that nodes hold its inputs while they have no other work.
func randomGraph(rng *rand.Rand, stepTime, hold time.Duration) *Graph {
	g := &Graph{Steps: make([]GraphStep, 4+rng.IntN(9))}
	for i := range g.Steps {
		s := &g.Steps[i]
		s.N, s.Ms = rng.Uint32(), rng.IntN(1+2*int(stepTime.Milliseconds()))
		s.Form = []string{"text", "file", "file", ""}[rng.IntN(4)]
		for range min(i, 1+rng.IntN(2)) {
			s.Inputs = append(s.Inputs, i-1-rng.IntN(min(i, 3)))
		}
	}
	g.Steps[len(g.Steps)-1].Delay = rng.IntN(1 + int(hold.Milliseconds()))
	g.Steps[0].Random = rng.IntN(4) == 0
	for i := range g.Steps {
		if g.readers(i) == 0 {
			g.Steps[i].Form = ""
		}
	}
	return g
}

func (g *Graph) readers(step int) (n int) {
	for _, s := range g.Steps {
		if slices.Contains(s.Inputs, step) {
			n++
		}
	}
	return n
}

// body returns the batch for a graph.
func (g *Graph) body() []byte {
	var tasks []map[string]any
	for i, s := range g.Steps {
		args := mixArgs{N: s.N, Ms: s.Ms, Form: s.Form, Random: s.Random, Inputs: []json.RawMessage{}}
		for position := range s.Inputs {
			args.Inputs = append(args.Inputs, fmt.Appendf(nil, `{"$from":%d}`, position))
		}
		task := map[string]any{"type": mixFunc, "args": args, "inputs": append([]int{}, s.Inputs...)}
		if n := g.readers(i); n > 0 {
			task["readers"] = n
		}
		if s.Delay > 0 {
			task["delay"] = float64(s.Delay) / 1000
		}
		tasks = append(tasks, task)
	}
	body, _ := json.Marshal(map[string]any{"tasks": tasks}) // cannot fail for these types
	return body
}

// submitGraph submits a new graph. The Idempotency-Key lets it try again whatever has happened.
func (k *worker) submitGraph(ctx context.Context) {
	g := randomGraph(k.rng, k.load.cfg.GraphStepTime, k.load.cfg.GraphHold)
	body := g.body()
	for try := 0; try < maxTries && ctx.Err() == nil && !g.Acked; try++ {
		a := k.do(ctx, http.MethodPost, k.node().URL+"/tasks/batch", body, k.load.cfg.Name+"-graph-"+checksum(body))
		var got struct{ IDs []string }
		if g.Acked = a.outcome() == OK && json.Unmarshal(a.body, &got) == nil && len(got.IDs) == len(g.Steps); !g.Acked {
			pause(ctx, max(a.retryAfter, 100*time.Millisecond))
			continue
		}
		for i, id := range got.IDs {
			g.Steps[i].ID = id
		}
	}
	k.rec.addGraph(g)
}

// waitGraphs reads the steps without readers until they are final, or ctx ends. It also counts the remakes.
func (k *worker) waitGraphs(ctx context.Context) {
	for _, g := range k.rec.History().Graphs {
		for i := range g.Steps {
			s := &g.Steps[i]
			for g.Acked && g.readers(i) == 0 && s.End == nil && ctx.Err() == nil {
				a := k.do(ctx, http.MethodGet, k.node().URL+"/task/"+s.ID+"?wait=2s", nil, "")
				if end := new(GraphEnd); json.Unmarshal(a.body, end) == nil && final(end.Status) {
					s.End = end
				} else {
					pause(ctx, 100*time.Millisecond)
				}
			}
		}
	}
	k.countRemakes(ctx)
}

// countRemakes notes an event for each task that has computed a lost value again, to show what a run proves.
func (k *worker) countRemakes(ctx context.Context) {
	for cursor := ""; ; {
		var page struct {
			Items []struct{ Recomputes string }
			Next  string `json:"next_cursor"`
		}
		a := k.do(ctx, http.MethodGet, k.node().URL+"/task?limit=500&type="+mixFunc+cursor, nil, "")
		_ = json.Unmarshal(a.body, &page) // the count is no check
		for _, t := range page.Items {
			if t.Recomputes != "" {
				k.rec.Note(remade, "")
			}
		}
		if cursor = "&cursor=" + url.QueryEscape(page.Next); page.Next == "" {
			return
		}
	}
}

// countGraphs adds the graphs to a report.
func (v *view) countGraphs(r *Report) {
	for _, g := range v.h.Graphs {
		if g.Acked {
			r.Graphs++
		}
		if slices.ContainsFunc(g.Steps, func(s GraphStep) bool { return s.End != nil && s.End.Status != "SUCCESS" }) {
			r.FailedGraphs++
		}
	}
	for _, e := range v.h.Events {
		if e.Kind == remade {
			r.Remakes++
		}
	}
}

// checkGraphs compares the results of graphs with the local ones. All results of a graph must come from the same run of
// its random step. A graph may fail only if that step had to run again, if a task has lost too many nodes, or if a
// disk was full.
func checkGraphs(v *view, _ Options) (bad []string) {
	if len(v.h.Graphs) > 0 && !slices.ContainsFunc(v.h.Graphs, func(g *Graph) bool { return g.Acked }) {
		return []string{"no graph was acknowledged, so the run proves nothing about graphs"}
	}
	for _, g := range v.h.Graphs {
		var draw uint32 // of the random step, as the first result shows it
		for i, s := range g.Steps {
			if !g.Acked || g.readers(i) > 0 {
				continue
			}
			if s.End != nil && s.End.Result != nil && draw == 0 {
				draw = s.End.Result.Draw
			}
			if why := g.wrongEnd(i, draw); why != "" {
				bad = append(bad, fmt.Sprintf("task %s, step %d of a graph, %s", s.ID, i, why))
			}
		}
	}
	return bad
}

// wrongEnd says what is wrong with the end of a step, "" if nothing is.
func (g *Graph) wrongEnd(step int, draw uint32) string {
	switch end := g.Steps[step].End; {
	case end == nil:
		return "has not ended"
	case end.Status == "SUCCESS":
		if want := g.localValues(draw)[step]; end.Result == nil || end.Result.Value != want {
			return fmt.Sprintf("has the result %+v, want the value %d", end.Result, want)
		}
	case end.Status == "FAILURE" && strings.Contains(end.Error.Type+end.Error.Message, "WorkerLost"):
	case end.Status == "FAILURE" && strings.Contains(end.Error.Message, "short of disk space"):
	case end.Status == "FAILURE" && g.Steps[0].Random && strings.Contains(end.Error.Message, "came out differently"):
	default:
		return fmt.Sprintf("has ended as %s: %+v", end.Status, end.Error)
	}
	return ""
}

// localValues computes a graph here. draw is the value of its random step.
func (g *Graph) localValues(draw uint32) []uint32 {
	values := make([]uint32, len(g.Steps))
	for i, s := range g.Steps {
		var inputs []uint32
		for _, from := range s.Inputs {
			inputs = append(inputs, values[from])
		}
		if values[i] = mixValues(s.N, inputs); s.Random {
			values[i] = draw
		}
	}
	return values
}
