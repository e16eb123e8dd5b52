package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/fsm/refs"
	"pytasks/httpapi/wire"
	"pytasks/httpapi/workflow"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
	"pytasks/taskpacks/typo"
)

const (
	// maxEachArgs is how many bytes the args of a step with "each" may have. Every part gets its
	// own copy.
	maxEachArgs = 16 << 10
	// maxItems is how many bytes a list in "each" may have.
	maxItems = 1 << 20
)

const needSteps = "You need to inform steps list"

// startWorkflow is POST /workflows.
func (c *call) startWorkflow() (any, error) {
	wait, err := parseWait(c.query)
	if err != nil {
		return nil, err
	}
	const depth = maxDepth + 3 // the args are inside a step, a list and the object
	body, object, err := c.readObject("steps", needSteps, depth)
	if err != nil {
		return nil, err
	}
	k, err := c.idempotencyKey(body)
	if err != nil {
		return nil, err
	}
	w, p := c.newWorkflow(c.r.Context(), object)
	if p != nil {
		out, err := c.repeated(k, p, p)
		if err != nil {
			return nil, err
		}
		return c.sendStarted(out.Ids[0], out.Status, wait)
	}
	key := fsm.NewKeyRange(c.api.Now())
	w.Key = key[:]
	w.IdempotencyKey, w.BodyHash, w.KeepKeyMs = k.key, k.hash, k.keepMs
	ctx, cancel := c.contextFor(c.reserved)
	defer cancel()
	out, err := c.api.Workflows.StartWorkflow(c.withActor(ctx), w)
	c.releaseBody() // now, because waiting for the result may take long
	if err != nil {
		return nil, ofChange(err,
			"GET /workflows lists it if it was started. With an Idempotency-Key, you can send it again.")
	}
	id := out.Ids[0]
	c.w.Header()["Location"] = []string{"/workflows/" + id}
	c.warnIfNoNode(tasksOf(w))
	c.warnOfLimits(tasksOf(w))
	return c.sendStarted(id, out.Status, wait)
}

func tasksOf(w *fsm.WorkflowStart) []*fsm.NewTask {
	tasks := make([]*fsm.NewTask, len(w.Steps))
	for i, s := range w.Steps {
		tasks[i] = s.Task
	}
	return tasks
}

// sendStarted answers with a workflow that has started, now or by an earlier request with the same
// Idempotency-Key. If it finishes within wait, the answer has the state of its steps.
func (c *call) sendStarted(id string, state fsm.Status, wait time.Duration) (any, error) {
	status := http.StatusOK
	if wait > 0 {
		if w, err := c.waitForWorkflow(id, wait); err == nil && w.Status.Final() {
			return c.sendWorkflow(w, status, true)
		}
		status = http.StatusAccepted
	}
	b := appendString(append(c.buf[:0], `{"id":`...), id)
	b = appendText(b, "status", state.String())
	return c.json(status, c.appendWarnings(append(b, '}'))), nil
}

// newWorkflow checks the JSON of a new workflow, and returns the command that starts it, but
// without a key. If there is a problem, it lists what is wrong with all steps.
func (s *submitter) newWorkflow(ctx context.Context, object []byte) (*fsm.WorkflowStart, *problem) {
	definition, faults := workflow.Parse(object, fsm.MaxSteps)
	refused := &problem{code: wire.CodeInvalid}
	w := &fsm.WorkflowStart{Name: definition.Name}
	for _, step := range definition.Steps {
		n, cache, p := s.newStepTask(ctx, step)
		switch {
		case p == nil:
		case p.err != nil:
			return nil, p
		default:
			if faults == nil { // the first fault decides the status
				refused.code, refused.detail, refused.challenge = p.code, p.detail, p.challenge
			}
			for _, f := range p.asFaults() {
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
	refused.setStepFaults(faults)
	return nil, refused
}

// setStepFaults sets the message and the list of faults of a workflow.
func (p *problem) setStepFaults(faults []workflow.Fault) {
	p.message, p.partFaults = faults[0].Message, faults[:min(len(faults), maxFaults)]
	if faults[0].Step != "" {
		p.message = "step " + faults[0].Step + ": " + p.message
	}
}

// newStepTask checks the fields that a step has in common with other tasks, and returns the task of
// the step and its option cache.
func (s *submitter) newStepTask(ctx context.Context, step *workflow.Step) (*fsm.NewTask, *fsm.StepCache, *problem) {
	request := taskRequest{isOpen: refs.IsRef, hasEach: step.Each != nil}
	for _, o := range step.Options {
		request.set(o.Name, o.Value)
	}
	faults := request.unknownInStep()
	request.unknown = nil
	if request.args == nil {
		request.args = []byte("{}")
	}
	n := new(fsm.NewTask)
	p := s.newTask(ctx, &request, n)
	if p != nil && p.err != nil {
		return nil, nil, p
	}
	if p != nil {
		if p.code == wire.CodeUnknownType {
			s.suggestType(p, request.taskType)
		}
		faults = append(faults, p.asFaults()...)
	}
	refuse := func(param, message string) {
		faults = append(faults, taskpacks.Fault{Param: param, Code: "option", Message: message})
	}
	for _, option := range request.optionsOutside(wire.InStep) {
		refuse(option, "steps have no "+option+": a step starts when the steps before it have finished")
	}
	if step.Each != nil {
		if len(request.args) > maxEachArgs {
			refuse("args", fmt.Sprintf("the args have %d bytes, but each part of the step gets a copy, so the limit is %d; "+
				`let another step return the large values, and refer to its result with "$from"`,
				len(request.args), maxEachArgs))
		}
		if len(step.Each) > maxItems {
			refuse("each", fmt.Sprintf(`the list has %d bytes, but the limit is %d; let another step return the list, `+
				`and refer to its result with "$from"`, len(step.Each), maxItems))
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
		p = &problem{code: wire.CodeInvalid}
	}
	p.message, p.faults = faults[0].Message, faults
	return nil, nil, p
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
func (r *taskRequest) unknownInStep() (faults []taskpacks.Fault) {
	for _, f := range r.unknown {
		plain := strings.NewReplacer("_", "", "-", "").Replace(strings.ToLower(string(f.name)))
		meant := cmp.Or(misnamedInStep[plain], r.intendedField(f), closest(f.name, workflow.OwnFields...))
		message := didYouMean(f.name, meant)
		if meant == "" {
			message = "unknown field " + clipped(f.name) + ": a step has name, type, args, " +
				strings.Join(workflow.OwnFields, ", ") + ", and the options of a task, such as timeout"
		}
		faults = append(faults, taskpacks.Fault{Param: string(f.name), Code: "unknown", Want: meant, Message: message})
	}
	return faults
}

// suggestType adds the task type that the caller probably meant to the message that a type does not
// exist.
func (s *submitter) suggestType(p *problem, value []byte) {
	var types []string
	for _, spec := range s.rules.catalog.Specs() {
		if s.mayRun(spec) == nil {
			types = append(types, spec.Name)
		}
	}
	name, _ := rawjson.Text(value)
	if meant := typo.Closest(string(name), types); meant != "" {
		p.message += "; did you mean " + meant + "?"
	}
}
