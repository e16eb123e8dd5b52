package fsm

import (
	"bytes"
	"slices"
	"strings"
	"time"
)

// MaxSteps is how many steps a workflow can have. Apply uses it, so it must be the same on all nodes.
const MaxSteps = 1000

// NewKeyRange returns the first key of a new range of 2^32 keys. Its last four bytes are 0. At
// returns the others.
func NewKeyRange(now time.Time) Key {
	return firstPart(NewKey(now))
}

// workflowStart stores a workflow, and a task for each of its steps.
func (a *applier) workflowStart(c *WorkflowStart) (*Outcome, error) {
	if len(c.IdempotencyKey) > maxNameLen || len(c.Name) > maxNameLen || !validRange(c.Key) ||
		len(c.Steps) == 0 || len(c.Steps) > MaxSteps {
		return &Outcome{Code: Code_INVALID}, nil
	}
	idempotencyKey, owner := a.scopedKey(c.IdempotencyKey), a.taskOwner()
	if out, err := a.storedAnswer(idempotencyKey, c.BodyHash); out != nil || err != nil {
		return out, err
	}
	key := Key(c.Key)
	out := &Outcome{Ids: []string{key.String()}, Status: Status_STARTED}
	if old, err := a.workflow(key); old != nil || err != nil { // the same command, applied again
		out.Status = old.GetStatus()
		return out, err
	}
	w := &Workflow{
		Key: bytes.Clone(c.Key), Name: strings.Clone(c.Name), Owner: owner,
		Status: Status_STARTED, CreatedMs: a.clock(),
	}
	tasks := make([]*Task, len(c.Steps))
	for i, s := range c.Steps {
		if !s.valid(i) {
			return &Outcome{Code: Code_INVALID}, nil
		}
		if !a.releaseInstalled(s.Task) {
			return &Outcome{Code: Code_NO_PACK}, nil
		}
		taskKey := key.At(uint32(i) + 1)
		t := a.newTask(s.Task, owner)
		t.Key, t.Status, t.Step = taskKey[:], Status_SCHEDULED, &StepRef{Workflow: w.Key, Step: uint32(i)}
		t.Expires, t.Deadline = t.Expires.Again(0), t.Deadline.Again(0)
		tasks[i] = t
		w.Steps = append(w.Steps, &Step{
			Name: strings.Clone(s.Step.Name), Task: t.Key, After: s.Step.After, Each: bytes.Clone(s.Step.Each),
			Condition: bytes.Clone(s.Step.Condition), ContinueOnFailure: s.Step.ContinueOnFailure,
			Cache: s.Step.Cache.clone(),
		})
	}
	a.putWorkflow(nil, w)
	for _, t := range tasks {
		a.enqueue(nil, t)
	}
	return out, a.rememberKey(idempotencyKey, c.BodyHash, c.KeepKeyMs, out.Ids)
}

// AsSubmit returns a Submit with the same tasks and Idempotency-Key. The leader uses it to check
// whether the queue has room for the workflow, and whether the command was sent before.
func (c *WorkflowStart) AsSubmit() *Submit {
	s := &Submit{IdempotencyKey: c.IdempotencyKey, BodyHash: c.BodyHash}
	for i, step := range c.Steps {
		t := step.Task
		n := &NewTask{
			Type: t.GetType(), Release: t.GetRelease(), Args: t.GetArgs(), ArgsBlob: t.GetArgsBlob(),
			Where: t.GetWhere(), Resources: t.GetResources(), Trace: t.GetTrace(),
		}
		if validRange(c.Key) {
			key := Key(c.Key).At(uint32(i) + 1)
			n.Key = key[:]
		}
		s.Tasks = append(s.Tasks, n)
	}
	return s
}

// valid reports whether s can be the step at a position.
func (s *NewStep) valid(position int) bool {
	if s.Step == nil || s.Task == nil || len(s.Step.Name) > maxNameLen || !s.Step.Cache.valid() {
		return false
	}
	for _, earlier := range s.Step.After {
		if int(earlier) >= position {
			return false
		}
	}
	n := s.Task
	return n.CustomId == "" && n.DelayMs == 0 && n.EtaMs == 0 && n.NodeBoot == nil && n.validInput() && n.validNeeds() &&
		len(n.After) == 0 && n.OnAbort == nil && !n.Latest
}

// makeReady makes the task of a step, or of a part, pending. If the leader has chosen a node for
// it, b, the task starts there at once.
func (a *applier) makeReady(t *Task, b *NodeBoot) {
	t.Status, t.DueMs = Status_PENDING, a.clock()
	a.startTimers(t)
	a.assignAtOnce(t, a.index.ready.Intern(t.Type, t.Release), b)
}

// stepRun makes the task of a step ready, or creates some of its parts.
func (a *applier) stepRun(c *StepRun) (*Outcome, error) {
	old, out, err := a.findTask(c.Key)
	if old == nil {
		return out, err
	}
	if c.IfSucceeded != nil {
		if other, out, err := a.findTask(c.IfSucceeded); other == nil {
			return out, err
		} else if other.Status != Status_SUCCESS {
			return &Outcome{Code: Code_STALE, Status: old.Status}, nil
		}
	}
	if c.FirstKey != nil && old.Step != nil && old.Step.Part == 0 {
		return a.runParts(old, c)
	}
	if !old.WaitsForSteps() || old.Parts != nil {
		return &Outcome{Code: Code_STALE, Status: old.Status}, nil
	}
	if !c.Cache.valid() {
		return &Outcome{Code: Code_INVALID, Status: old.Status}, nil
	}
	t := old.clone()
	if c.Cache != nil {
		t.Cache = a.newTaskCache(c.Cache)
	}
	a.makeReady(t, c.NodeBoot)
	a.enqueue(old, t)
	return &Outcome{Status: t.Status}, nil
}

// stepEnd skips or fails a step that has not started.
func (a *applier) stepEnd(c *StepEnd) (*Outcome, error) {
	old, out, err := a.findTask(c.Key)
	if old == nil {
		return out, err
	}
	if !old.WaitsForSteps() {
		return &Outcome{Code: Code_STALE, Status: old.Status}, nil
	}
	t := old.clone()
	t.Error = c.Error
	if c.Skipped {
		t.finish(a.clock(), Status_REVOKED, ReasonSkipped)
	} else {
		t.finish(a.clock(), Status_FAILURE, ReasonInput)
	}
	a.putTask(old, t)
	return &Outcome{Status: t.Status}, nil
}

// continueWorkflows ends the steps and workflows whose last task was finished by the current
// command. It does so in the same log entry, so that no failure can come in between.
func (a *applier) continueWorkflows() error {
	for len(a.endedSteps) > 0 {
		t := a.endedSteps[0]
		a.endedSteps = a.endedSteps[1:]
		next := a.stepEnded
		if t.Step.Part > 0 {
			next = a.partEnded
		}
		if err := next(t); err != nil {
			return err
		}
	}
	return nil
}

// stepEnded ends a workflow if t was the last of its steps to end.
func (a *applier) stepEnded(t *Task) error {
	key := Key(t.Step.Workflow)
	w := a.workflows[key]
	if w == nil {
		return nil // it was cancelled
	}
	a.changes.Workflows = append(a.changes.Workflows, WorkflowChange{w, w})
	if a.index.steps[key] > 0 {
		return nil
	}
	status := Status_SUCCESS
	for _, s := range w.Steps {
		step, err := a.task(Key(s.Task))
		if err != nil {
			return err
		}
		if step.Failed() && !s.ContinueOnFailure {
			status = Status_FAILURE
		}
	}
	a.endWorkflow(w, status, t)
	return nil
}

// Failed reports whether a task has ended without a result, and not because its step was skipped.
func (t *Task) Failed() bool {
	return t.GetStatus() == Status_FAILURE || t.GetStatus() == Status_REVOKED && t.Reason != ReasonSkipped
}

// endWorkflow sets the final status of a workflow. last is the task that finished last.
func (a *applier) endWorkflow(old *Workflow, status Status, last *Task) {
	w := old.clone()
	w.Status, w.FinishedMs, w.ClockOffsetMs, w.LastTask = status, a.clock(), a.clockOffset, last.Key
	a.putWorkflow(old, w)
}

// revoke cancels an unfinished task.
func (a *applier) revoke(old *Task) *Task {
	t := old.clone()
	t.finish(a.clock(), Status_REVOKED, ReasonCancelled)
	a.putTask(old, t)
	return t
}

// workflowCancel cancels a workflow and its steps. Later Ticks cancel the parts of the steps, see
// cancelAbandoned.
func (a *applier) workflowCancel(c *WorkflowCancel) (*Outcome, error) {
	w, out, err := a.findWorkflow(c.Key)
	if w == nil {
		return out, err
	}
	if w.Status.Final() {
		return &Outcome{Code: Code_FINISHED, Status: w.Status}, nil
	}
	var last *Task
	for _, s := range w.Steps {
		if a.index.tasks[Key(s.Task)] == nil {
			continue
		}
		t, err := a.task(Key(s.Task))
		if err != nil {
			return nil, err
		}
		last = a.revoke(t)
	}
	a.endWorkflow(w, Status_REVOKED, last)
	return &Outcome{Status: Status_REVOKED}, nil
}

// workflowRerun gives some steps of a finished workflow new tasks, which wait like those of a new
// workflow.
func (a *applier) workflowRerun(c *WorkflowRerun) (*Outcome, error) {
	old, out, err := a.findWorkflow(c.Key)
	if old == nil {
		return out, err
	}
	if len(c.Steps) == 0 {
		return &Outcome{Code: Code_INVALID}, nil
	}
	if s := c.Steps[0]; int(s.Step) < len(old.Steps) && bytes.Equal(old.Steps[s.Step].Task, s.Key) {
		// This is the same command, applied again.
		return &Outcome{Ids: []string{Key(old.Key).String()}, Status: old.Status}, nil
	}
	if c.Reruns != old.Reruns || !old.Status.Final() {
		return &Outcome{Code: Code_CONFLICT, Status: old.Status}, nil
	}
	w := old.clone()
	w.Status, w.FinishedMs, w.ClockOffsetMs, w.LastTask = Status_STARTED, 0, 0, nil
	w.Reruns++
	tasks := make([]*Task, len(c.Steps))
	keys := map[string]bool{}
	for i, s := range c.Steps {
		if i > 0 && s.Step <= c.Steps[i-1].Step || keys[string(s.Key)] || !s.Cache.valid() {
			return &Outcome{Code: Code_INVALID}, nil
		}
		keys[string(s.Key)] = true
		if tasks[i], out, err = a.rerunStep(old, s); out != nil || err != nil {
			return out, err
		}
		if w.Steps[s.Step], err = a.stepAgain(old.Steps[s.Step], s); err != nil {
			return nil, err
		}
	}
	a.putWorkflow(old, w)
	for _, t := range tasks {
		a.enqueue(nil, t)
	}
	return &Outcome{Ids: []string{Key(old.Key).String()}, Status: w.Status}, nil
}

// stepAgain returns the record of a step that gets a new task.
func (a *applier) stepAgain(old *Step, c *RerunStep) (*Step, error) {
	s := &Step{
		Name: old.Name, Task: bytes.Clone(c.Key), After: old.After, Each: old.Each, Condition: old.Condition,
		ContinueOnFailure: old.ContinueOnFailure, Cache: c.Cache.clone(),
	}
	if !c.Reuse {
		return s, nil
	}
	s.Reuse = old.Reuse
	last, err := a.task(Key(old.Task))
	if last.GetParts() != nil && !c.OnlyFailed { // otherwise, StepParts.Earlier refers to it
		s.Reuse = append(slices.Clip(s.Reuse), old.Task)
	}
	return s, err
}

// rerunStep returns a new task for a step. If that is not possible, it returns the outcome of the
// command.
func (a *applier) rerunStep(w *Workflow, s *RerunStep) (*Task, *Outcome, error) {
	if int(s.Step) >= len(w.Steps) || len(s.Key) != len(Key{}) {
		return nil, &Outcome{Code: Code_INVALID}, nil
	}
	if existing, err := a.task(Key(s.Key)); existing != nil || err != nil {
		return nil, &Outcome{Code: Code_INVALID}, err
	}
	old, out, err := a.findTask(w.Steps[s.Step].Task)
	if old == nil {
		return nil, out, err // its record was deleted
	}
	if !a.releaseInstalled(&NewTask{Type: old.Type, Release: s.Release}) {
		return nil, &Outcome{Code: Code_NO_PACK}, nil
	}
	t := old.asNew()
	if a.actor.GetUser() == t.Owner { // their password may have changed since
		t.OwnerEpoch = a.users[t.Owner].GetEpoch()
	}
	ty := a.index.ready.Intern(old.Type, s.Release)
	t.Key, t.Type, t.Release = bytes.Clone(s.Key), ty.Name, ty.Release
	t.Status, t.CreatedMs, t.Parts = Status_SCHEDULED, a.clock(), nil
	t.Expires, t.Deadline = t.Expires.Again(a.clock()), t.Deadline.Again(a.clock())
	if s.OnlyFailed && old.Parts != nil {
		t.Parts = &StepParts{Earlier: old.Key}
	}
	if a.Level() >= Level3 {
		t.Step = &StepRef{Workflow: t.Step.Workflow, Step: t.Step.Step, Replaces: old.Key}
	}
	return t, nil, nil
}

// asNew returns a copy of a task as it was before it first ran.
func (t *Task) asNew() *Task {
	c := t.clone()
	c.Attempt, c.GivenBack, c.Failures, c.Lost, c.NodeBoot = 0, 0, 0, 0, nil
	c.After, c.Cancelled = nil, false
	c.Cache = nil // its key was for the arguments and the code of the first run
	c.DueMs, c.ClockOffsetMs, c.AssignedMs, c.StartedMs, c.FinishedMs = 0, 0, 0, 0, 0
	c.Result, c.ResultBlob, c.ResultFiles, c.Error, c.Reason, c.PastAttempts, c.Log = nil, nil, nil, nil, "", nil, nil
	return c
}
