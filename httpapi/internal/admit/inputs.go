package admit

import (
	"cmp"
	"fmt"
	"slices"

	"pytasks/fsm"
	"pytasks/fsm/refs"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/rawjson"
)

// hasInputs reports whether the request has a list of inputs with at least one element. Steps refuse the option.
func (r *Request) hasInputs() bool {
	for range rawjson.Elements(r.Options[wire.OptionInputs]) {
		return !r.isStep()
	}
	return false
}

// placeholders returns the function that finds the values in args which only stand for others, or nil.
func (r *Request) placeholders() func(value []byte) bool {
	if r.Options[wire.OptionInputs] != nil && r.hasInputs() {
		return refs.IsInput
	}
	return r.isOpen
}

// setGraph reads the options inputs and readers. Apply checks that the inputs exist and belong to the caller.
func (s *Submitter) setGraph(r *Request, n *fsm.NewTask) *problem.Problem {
	list, readers := r.Options[wire.OptionInputs], r.Options[wire.OptionReaders]
	if !jsonbuf.IsSet(list) && !jsonbuf.IsSet(readers) || r.isStep() {
		return nil
	}
	if s.rules.State != nil && s.rules.State.Level() < fsm.Level4 {
		return needsUpgrade("Passing results between tasks needs")
	}
	var p optionParser
	var inputs []string
	if jsonbuf.IsSet(list) {
		inputs = p.inputs(list, r.earlier, wire.MaxAfter-len(n.After))
	}
	if jsonbuf.IsSet(readers) {
		n.Readers = p.count("readers", readers, wire.MaxReaders)
	}
	if p.faults != nil {
		return &problem.Problem{Code: wire.CodeInvalid, Message: p.faults[0].Message, Faults: p.faults}
	}
	if len(inputs) > 0 {
		if _, err := refs.ParseInputs(r.Args, len(inputs)); err != nil {
			return problem.Invalid("args", err.Error())
		}
		if slices.Contains(inputs, n.CustomId) {
			return refuseOption("inputs", "A task cannot be its own input.")
		}
		if r.cacheRule != nil {
			r.cacheRule = nil
			s.Warn("calls of " + n.Type + " with inputs do not use the cache")
		}
		n.Inputs, n.After = uint32(len(inputs)), append(inputs, n.After...)
	}
	// Somebody may come back for these results, or they cannot be computed again. So they are stored like any other.
	if r.cacheRule != nil || n.CustomId != "" || !n.Retry.Allows(fsm.ReasonWorkerLost, "WorkerLost") {
		n.Readers = 0
	}
	return nil
}

// inputs reads at most so many ids, or positions of earlier tasks, and returns their ids.
func (p *optionParser) inputs(value []byte, earlier []*fsm.NewTask, most int) (ids []string) {
	want := fmt.Sprintf("a list of ids of tasks, or positions of earlier tasks in the same batch; "+
		"at most %d together with after", wire.MaxAfter)
	if value[0] != '[' {
		p.refuse("inputs", value, want)
		return nil
	}
	for v := range rawjson.Elements(value) {
		text, isText := rawjson.Text(v)
		id := string(text)
		if i, ok := refs.Index(string(v)); !isText && ok && i < len(earlier) {
			id = cmp.Or(earlier[i].CustomId, fsm.Key(earlier[i].Key).String())
		}
		if !ValidID(id) || len(ids) == most {
			p.refuse("inputs", v, want)
			return nil
		}
		ids = append(ids, id)
	}
	return ids
}
