package admit

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"pytasks/fsm"
	"pytasks/fsm/refs"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
	"pytasks/httpapi/workflow"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
	"pytasks/taskpacks/typo"
)

const (
	// MaxEachArgs is how many bytes the args of a step with "each" may have. Every part gets its
	// own copy.
	MaxEachArgs = 16 << 10
	// MaxItems is how many bytes a list in "each" may have.
	MaxItems = 1 << 20
)

// NewWorkflow checks the JSON of a new workflow, and returns the command that starts it, but
// without a key. If there is a problem, it lists what is wrong with all steps.
func (s *Submitter) NewWorkflow(ctx context.Context, object []byte) (*fsm.WorkflowStart, *problem.Problem) {
	definition, faults := workflow.Parse(object, fsm.MaxSteps)
	refused := &problem.Problem{Code: wire.CodeInvalid}
	w := &fsm.WorkflowStart{Name: definition.Name}
	for _, step := range definition.Steps {
		for _, value := range []*json.RawMessage{&step.Each, &step.If} {
			var p *problem.Problem
			if *value, p = s.asStored(*value, s.SendsTags, rawjson.Escape); p != nil {
				return nil, p
			}
		}
		n, cache, p := s.newStepTask(ctx, step)
		switch {
		case p == nil:
		case p.Err != nil:
			return nil, p
		default:
			if faults == nil { // the first fault decides the status
				refused.Code, refused.Detail, refused.Challenge, refused.Scope = p.Code, p.Detail, p.Challenge, p.Scope
			}
			for _, f := range p.AsFaults() {
				faults = append(faults, workflow.Fault{Step: step.Name, Fault: f})
			}
		}
		if len(faults) >= maxFaults {
			break
		}
		record := &fsm.Step{
			Name: step.Name, Each: step.Each, Condition: step.If, ContinueOnFailure: step.ContinueOnFailure,
			Cache: cache,
		}
		for _, i := range step.After {
			record.After = append(record.After, uint32(i))
		}
		w.Steps = append(w.Steps, &fsm.NewStep{Step: record, Task: n})
	}
	if faults == nil {
		return w, nil
	}
	SetStepFaults(refused, faults)
	return nil, refused
}

// SetStepFaults sets the message and the list of faults of a workflow.
func SetStepFaults(p *problem.Problem, faults []workflow.Fault) {
	p.Message, p.PartFaults = faults[0].Message, faults[:min(len(faults), maxFaults)]
	if faults[0].Step != "" {
		p.Message = "step " + faults[0].Step + ": " + p.Message
	}
}

// stepRequest returns the fields that a step has in common with other tasks.
func stepRequest(step *workflow.Step) Request {
	request := Request{isOpen: refs.IsRef, hasEach: step.Each != nil}
	for _, o := range step.Options {
		request.set(o.Name, o.Value)
	}
	return request
}

// newStepTask checks the fields that a step has in common with other tasks, and returns the task of
// the step and its option cache.
func (s *Submitter) newStepTask(ctx context.Context, step *workflow.Step) (*fsm.NewTask, *fsm.StepCache, *problem.Problem) {
	request := stepRequest(step)
	faults := request.unknownInStep()
	request.unknown = nil
	if request.Args == nil {
		request.Args = []byte("{}")
	}
	n := new(fsm.NewTask)
	p := s.NewTask(ctx, &request, n)
	if p != nil && p.Err != nil {
		return nil, nil, p
	}
	if p != nil {
		if p.Code == wire.CodeUnknownType {
			s.suggestType(p, request.TaskType)
		}
		faults = append(faults, p.AsFaults()...)
	}
	refuse := func(param, message string) {
		faults = append(faults, taskpacks.Fault{Param: param, Code: "option", Message: message})
	}
	for _, option := range request.optionsOutside(wire.InStep) {
		refuse(option, "steps have no "+option+": "+
			cmp.Or(notInSteps[option], "a step starts when the steps before it have finished"))
	}
	if step.Each != nil {
		if exceeds(request.Args, MaxEachArgs) {
			refuse("args", fmt.Sprintf("the args have %d bytes, but each part of the step gets a copy, so the limit is %d; "+
				`let another step return the large values, and refer to its result with "$from"`,
				len(request.Args), MaxEachArgs))
		}
		if exceeds(step.Each, MaxItems) {
			refuse("each", fmt.Sprintf(`the list has %d bytes, but the limit is %d; let another step return the list, `+
				`and refer to its result with "$from"`, len(step.Each), MaxItems))
		}
		files, p := s.filesIn(ctx, step.Each)
		if p != nil {
			return nil, nil, p
		}
		if n.Files = append(n.Files, files...); len(n.Files) > fsm.MaxFiles {
			refuse("each", fmt.Sprintf("the step refers to more than %d files; let another step return them", fsm.MaxFiles))
		}
	}
	switch {
	case faults == nil:
		return n, request.stepCache, nil
	case p == nil:
		p = &problem.Problem{Code: wire.CodeInvalid}
	}
	p.Message, p.Faults = faults[0].Message, faults
	return nil, nil, p
}

// notInSteps says what to use instead of options that steps do not have.
var notInSteps = map[string]string{
	"on_abort":    `add a step with "if": "failure"`,
	"traceparent": "send the header traceparent, which applies to all steps",
}

// misnamedInStep maps what other workflow systems call the fields of a step to ours. The keys are
// in lower case and without _ and -.
var misnamedInStep = map[string]string{
	"needs": "after", "dependson": "after", "depends": "after", "dependencies": "after", "requires": "after",
	"upstream": "after", "runafter": "after",
	"when": "if", "condition": "if", "triggerrule": "if",
	"foreach": "each", "map": "each", "withitems": "each", "items": "each", "matrix": "each",
	"onerror": "on_failure", "continueonerror": `"on_failure": "continue"`, "allowfailure": `"on_failure": "continue"`,
	"arguments": "args", "params": "args", "parameters": "args", "input": "args", "inputs": "args", "with": "args",
	"task": "type", "function": "type", "uses": "type",
}

// unknownInStep returns a fault for each unknown field of a step. Other tasks ignore some unknown
// fields. But if a step ignored a field such as "needs", it would run at the wrong time.
func (r *Request) unknownInStep() (faults []taskpacks.Fault) {
	for _, f := range r.unknown {
		plain := strings.NewReplacer("_", "", "-", "").Replace(strings.ToLower(string(f.name)))
		meant := cmp.Or(misnamedInStep[plain], r.intendedField(f), problem.Closest(f.name, workflow.OwnFields...))
		message := problem.DidYouMean(f.name, meant)
		if meant == "" {
			message = "unknown field " + problem.Clipped(f.name) + ": a step has name, type, args, " +
				strings.Join(workflow.OwnFields, ", ") + ", and the options of a task, such as timeout"
		}
		faults = append(faults, taskpacks.Fault{Param: string(f.name), Code: "unknown", Want: meant, Message: message})
	}
	return faults
}

// suggestType adds the task type that the caller probably meant to the message that a type does not
// exist.
func (s *Submitter) suggestType(p *problem.Problem, value []byte) {
	var types []string
	for _, spec := range s.rules.Catalog.Specs() {
		if s.mayRun(spec, "") == nil && !spec.IsPattern() {
			types = append(types, spec.Name)
		}
	}
	name, _ := rawjson.Text(value)
	if meant := typo.Closest(string(name), types); meant != "" {
		p.Message += "; did you mean " + meant + "?"
	}
}
