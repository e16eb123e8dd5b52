package runs

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/transcript"
)

// This file serves the output of a submitted program: from its node while it runs, and otherwise from its files.

// Outputs is an optional part of Runs. Without it, the output of a running program is that of its last save.
type Outputs interface {
	// Output returns the next records of a running program at or after a position. It waits a few seconds for some.
	Output(ctx context.Context, t *fsm.Task, at int64) (transcript.Segment, error)
}

// awaitChange is how long a request waits for the end of a program whose node has said nothing.
const awaitChange = 300 * time.Millisecond

// endSize is how many bytes ?after=end asks for, at least.
const endSize = 1 << 20

var streams = map[transcript.Kind]string{
	transcript.Stdout: wire.OutputStdout, transcript.Stderr: wire.OutputStderr, transcript.Notice: wire.OutputNotice,
	transcript.Superseded: wire.OutputSuperseded, transcript.Restart: wire.OutputRestart,
	transcript.Checkpoint: wire.OutputCheckpoint,
}

// output is GET /task/:id/output.
func (a *API) output(c *rest.Call) (any, error) {
	at, err := strconv.ParseInt(cmp.Or(c.Query.Get("after"), "0"), 10, 64)
	isEnd := c.Query.Get("after") == "end"
	if !isEnd && (err != nil || at < 0) {
		return nil, problem.BadRequest("after must be end, or the field after of an earlier answer")
	}
	t, err := tasks.Visible(c, a.Tasks, c.Param("id"))
	if err != nil {
		return nil, err
	}
	if !t.Program {
		return nil, problem.New(wire.CodeNotFound, "This task is no submitted program. GET /task/"+t.ID()+"/logs has its output.")
	}
	files := slices.DeleteFunc(slices.Concat(t.ResultFiles, t.Saved.GetFiles()), func(f *fsm.File) bool {
		return f.Type != transcript.MediaType || t.Graph.GetFailedInput() != "" // then they are those of that input
	})
	from := at
	for i, size := len(files)-1, int64(0); isEnd && i >= 0 && size < endSize; i-- {
		from, size = transcript.StartOf(files[i].Name), size+files[i].Blob.Size
	}
	s, err := a.readOutput(c, t, files, from)
	if err != nil {
		return nil, err
	}
	out := wire.Output{Parts: []wire.OutputPart{}, LeftOut: s.LeftOutAfter(at), After: strconv.FormatInt(s.End(), 10)}
	for kind, text := range s.Records() {
		last := len(out.Parts) - 1
		if last >= 0 && out.Parts[last].Stream == streams[kind] && kind != transcript.Notice {
			out.Parts[last].Data = append(out.Parts[last].Data, text...)
		} else {
			out.Parts = append(out.Parts, wire.OutputPart{Stream: streams[kind], Data: slices.Clip(text)})
		}
	}
	out.End, out.Pending = len(s.Data) == 0 && t.Status.Final(), t.Explanation.GetReason()
	return out, nil
}

// readOutput returns the next records at or after a position. files has the segments that are stored.
func (a *API) readOutput(c *rest.Call, t *fsm.Task, files []*fsm.File, at int64) (transcript.Segment, error) {
	ctx, cancel := c.ContextFor(transcript.HeadSize)
	defer cancel()
	c.ExtendDeadline(10 * time.Minute) // a segment may travel over two slow links
	if outputs, ok := a.Runs.(Outputs); ok && t.Status == fsm.Status_STARTED {
		if s, err := outputs.Output(ctx, t, at); err == nil {
			return s, nil
		}
	}
	for _, f := range files {
		if start := transcript.StartOf(f.Name); start+f.Blob.Size > at {
			content, err := a.Files.OpenFile(ctx, f.Blob)
			if err != nil && !t.Status.Final() { // the next save has replaced it
				break
			} else if err != nil {
				return transcript.Segment{}, err
			}
			s, err := transcript.ReadSegment(start, content)
			return s.From(at), err
		}
	}
	waiting, stop := context.WithTimeout(ctx, awaitChange)
	defer stop()
	_, _ = a.Tasks.Wait(waiting, t.ID()) // the next request finds out what has happened
	return transcript.Segment{Start: at}, nil
}
