package fsm

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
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
	if len(c.IdempotencyKey) > record.MaxNameLen || len(c.Name) > record.MaxNameLen || !record.ValidRange(c.Key) ||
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
		if !validStep(s, i) {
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
			Cache: cloneStepCache(s.Step.Cache),
		})
	}
	a.putWorkflow(nil, w)
	for _, t := range tasks {
		a.enqueue(nil, t)
	}
	return out, a.rememberKey(idempotencyKey, c.BodyHash, c.KeepKeyMs, out.Ids)
}

// validStep reports whether s can be the step at a position.
func validStep(s *NewStep, position int) bool {
	if s.Step == nil || s.Task == nil || len(s.Step.Name) > record.MaxNameLen || !validStepCache(s.Step.Cache) {
		return false
	}
	if slices.ContainsFunc(s.Step.After, func(earlier uint32) bool { return int(earlier) >= position }) {
		return false
	}
	n := s.Task
	return n.CustomId == "" && n.DelayMs == 0 && n.EtaMs == 0 && n.NodeBoot == nil && validInput(n) && validNeeds(n) &&
		len(n.After) == 0 && n.OnAbort == nil && !n.Latest && n.Run == "" && n.Readers == 0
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
	if !validCache(c.Cache) {
		return &Outcome{Code: Code_INVALID, Status: old.Status}, nil
	}
	t := record.CopyTask(old)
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
	status, reason := Status_FAILURE, ReasonInput
	if c.Skipped {
		status, reason = Status_REVOKED, ReasonSkipped
	}
	return &Outcome{Status: a.end(old, status, reason, c.Error).Status}, nil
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

// endWorkflow sets the final status of a workflow. last is the task that finished last.
func (a *applier) endWorkflow(old *Workflow, status Status, last *Task) {
	w := record.Copy(old)
	w.Status, w.FinishedMs, w.ClockOffsetMs, w.LastTask = status, a.clock(), a.clockOffset, last.Key
	a.putWorkflow(old, w)
}

// workflowCancel cancels a workflow and its steps. Later Ticks cancel the parts of the steps, see
// cancelAbandoned.
func (a *applier) workflowCancel(c *WorkflowCancel) (*Outcome, error) {
	w, out, err := find(c.Key, a.workflow)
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
	old, out, err := find(c.Key, a.workflow)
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
	w := record.Copy(old)
	w.Status, w.FinishedMs, w.ClockOffsetMs, w.LastTask = Status_STARTED, 0, 0, nil
	w.Steps = slices.Clone(w.Steps)
	w.Reruns++
	tasks := make([]*Task, len(c.Steps))
	keys := map[string]bool{}
	for i, s := range c.Steps {
		if i > 0 && s.Step <= c.Steps[i-1].Step || keys[string(s.Key)] || !validStepCache(s.Cache) {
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
		ContinueOnFailure: old.ContinueOnFailure, Cache: cloneStepCache(c.Cache),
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
	t := asNew(old)
	if a.actor.GetUser() == t.Owner { // their password may have changed since
		t.OwnerEpoch = a.users.Record(t.Owner).GetEpoch()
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
func asNew(t *Task) *Task {
	c := record.CopyTask(t)
	c.Attempt, c.GivenBack, c.Failures, c.Lost, c.NodeBoot = 0, 0, 0, 0, nil
	c.After, c.Cancelled, c.Usage = nil, false, nil
	c.Cache = nil // its key was for the arguments and the code of the first run
	c.DueMs, c.ClockOffsetMs, c.AssignedMs, c.StartedMs, c.FinishedMs = 0, 0, 0, 0, 0
	c.Result, c.ResultBlob, c.ResultFiles, c.Error, c.Reason, c.PastAttempts, c.Log = nil, nil, nil, nil, "", nil, nil
	return c
}

// A step with "each" has parts: one task for each item of its list. The step's own task never runs.
// It is STARTED, without a node, until the last part has finished.

// MaxParts is how many parts a step can have. Apply uses it, so it must be the same on all nodes.
const MaxParts = 100_000

// partGroup has the parts of one step. The index finds it by the key of the first part.
type partGroup struct {
	workflow    Key    // of the step
	step        Key    // the step's task; zero if it has ended
	unfinished  int    // parts that have not ended
	failed      int    // parts that have ended without a result; only counted until the step ends
	firstFailed uint32 // the first of these parts, from 0
	next        uint32 // where cancelAbandoned continues: all parts before this one have ended
}

// setStep updates the index after a change of task t, which belongs to a workflow. isNew means that
// the index did not have the task as an unfinished one.
func (x *index) setStep(t *Task, isNew bool) {
	first := firstPart(Key(t.Key))
	if t.Step.Part == 0 {
		x.countUnfinishedStep(t, isNew)
		if t.Parts.GetFirstKey() == nil {
			return // it has no parts yet
		}
		first = Key(t.Parts.FirstKey)
	}
	g := x.parts[first]
	if g == nil {
		g = &partGroup{workflow: Key(t.Step.Workflow)}
		x.parts[first] = g
	}
	switch isFinal := t.Status.Final(); {
	case t.Step.Part == 0:
		if g.step = Key(t.Key); isFinal {
			g.step = Key{}
		}
	case isNew && !isFinal:
		g.unfinished++
	case !isNew && isFinal:
		g.unfinished--
		if t.Status != Status_SUCCESS {
			g.addFailed(t.Step.Part - 1)
		}
	}
	delete(x.abandoned, first)
	if g.step == (Key{}) {
		if g.unfinished > 0 {
			x.abandoned[first] = g
		} else {
			delete(x.parts, first)
		}
	}
}

// countUnfinishedStep updates the number of unfinished steps of a workflow after a change of t, the
// task of a step.
func (x *index) countUnfinishedStep(t *Task, isNew bool) {
	workflow := Key(t.Step.Workflow)
	switch isFinal := t.Status.Final(); {
	case isNew && !isFinal:
		x.steps[workflow]++
	case !isNew && isFinal:
		if x.steps[workflow]--; x.steps[workflow] == 0 {
			delete(x.steps, workflow)
		}
	}
}

// countFailedParts counts the failed parts of unfinished steps. Call it when the index has all
// unfinished tasks.
func (x *index) countFailedParts(tx store.Tx) {
	for first, g := range x.parts {
		if g.step == (Key{}) {
			continue
		}
		cur := tx.Bucket(tables.BucketFailed).Cursor()
		for k, _ := cur.Seek(first[:]); k != nil && firstPart(Key(k)) == first; k, _ = cur.Next() {
			g.addFailed(binary.BigEndian.Uint32(k[12:]))
		}
	}
}

func (g *partGroup) addFailed(part uint32) {
	if g.failed == 0 || part < g.firstFailed {
		g.firstFailed = part
	}
	g.failed++
}

// isAbandoned reports whether a task is a part of a step that has already ended.
func (x *index) isAbandoned(t *Task) bool {
	return t.Step.GetPart() > 0 && x.abandoned[firstPart(Key(t.Key))] != nil
}

// runParts starts a step with parts, or creates its next parts.
func (a *applier) runParts(old *Task, c *StepRun) (*Outcome, error) {
	p := old.Parts
	if p == nil {
		p = &StepParts{}
	}
	isFirst := p.FirstKey == nil
	if isFirst != old.WaitsForSteps() || old.Status.Final() || p.Created != c.From ||
		!isFirst && (!bytes.Equal(p.FirstKey, c.FirstKey) || p.Total != c.Total) {
		return &Outcome{Code: Code_STALE, Status: old.Status}, nil
	}
	if !validParts(c, p.Earlier != nil) || isFirst && a.index.parts[Key(c.FirstKey)] != nil {
		return &Outcome{Code: Code_INVALID, Status: old.Status}, nil
	}
	sources, out, err := a.copiedParts(old, c)
	if out != nil || err != nil {
		return out, err
	}
	t := record.CopyTask(old)
	t.Cache = nil
	t.Parts = &StepParts{FirstKey: bytes.Clone(c.FirstKey), Total: c.Total, Created: c.Until, Earlier: p.Earlier}
	if isFirst {
		t.Status, t.DueMs, t.AssignedMs, t.StartedMs = Status_STARTED, a.clock(), a.clock(), a.clock()
	}
	a.putTask(old, t)
	for _, n := range c.NewParts {
		part := asNew(old)
		key := Key(c.FirstKey).At(n.Part)
		part.Key, part.Args, part.ArgsBlob, part.Parts = key[:], bytes.Clone(n.Args), record.Detach(n.ArgsBlob), nil
		part.Files = cloneFiles(n.Files) // old.Files has the files of all parts
		part.Step = partOf(old.Step, n.Part)
		// CreatedMs must match the time in the part's key, because lists that are filtered by time
		// rely on that.
		part.CreatedMs = t.StartedMs
		if from := sources[n]; from != nil {
			part.Result, part.ResultBlob, part.ResultFiles = from.Result, from.ResultBlob, from.ResultFiles
			part.StartedMs = a.clock()
			endTask(part, a.clock(), Status_SUCCESS, "")
		} else {
			part.Cache = a.newTaskCache(n.Cache)
			a.makeReady(part, n.NodeBoot)
		}
		a.enqueue(nil, part)
	}
	return &Outcome{Status: a.joinParts(t).Status}, nil
}

// copiedParts returns the earlier parts of a workflow whose results the new ones get, see NewPart.CopyOf. If
// one is missing, it returns the outcome of the command.
func (a *applier) copiedParts(step *Task, c *StepRun) (map[*NewPart]*Task, *Outcome, error) {
	sources := map[*NewPart]*Task{}
	for _, n := range c.NewParts {
		if n.CopyOf == nil {
			continue
		}
		from, _, err := a.findTask(n.CopyOf)
		if from.GetStatus() != Status_SUCCESS || !bytes.Equal(from.Step.GetWorkflow(), step.Step.Workflow) {
			return nil, &Outcome{Code: Code_INVALID, Status: step.Status}, err
		}
		sources[n] = from
	}
	return sources, nil, nil
}

// partOf returns the reference to a part, from 0, of the step that r refers to.
func partOf(r *StepRef, part uint32) *StepRef {
	return &StepRef{Workflow: r.Workflow, Step: r.Step, Part: part + 1}
}

// validParts reports whether the new parts of a StepRun are valid, complete and in order. If
// hasEarlier is true, those that succeeded in an earlier run of the step may be missing.
func validParts(c *StepRun, hasEarlier bool) bool {
	if !record.ValidRange(c.FirstKey) || c.Total > MaxParts || c.Until > c.Total || c.From > c.Until ||
		!hasEarlier && len(c.NewParts) != int(c.Until-c.From) {
		return false
	}
	next := c.From
	for _, n := range c.NewParts {
		input := &NewTask{Args: n.Args, ArgsBlob: n.ArgsBlob, Files: n.Files, Cache: n.Cache}
		if n.Part < next || n.Part >= c.Until || !validInput(input) {
			return false
		}
		next = n.Part + 1
	}
	return true
}

// partEnded ends a step if part was the last one to end.
func (a *applier) partEnded(part *Task) error {
	g := a.index.parts[firstPart(Key(part.Key))]
	if g == nil || g.step == (Key{}) || g.unfinished > 0 {
		return nil
	}
	step, err := a.task(g.step)
	if err == nil {
		a.joinParts(step)
	}
	return err
}

// joinParts ends a step if all its parts have been created and have ended. It returns the latest
// record of the step.
func (a *applier) joinParts(old *Task) *Task {
	g := a.index.parts[Key(old.Parts.FirstKey)]
	if old.Parts.Created < old.Parts.Total || g.unfinished > 0 {
		return old
	}
	if g.failed == 0 {
		return a.end(old, Status_SUCCESS, "", nil)
	}
	// All nodes must store the same text, so changing it needs a higher cluster level.
	message := fmt.Sprintf("%d of %d parts failed", g.failed, old.Parts.Total)
	first, err := a.task(Key(old.Parts.FirstKey).At(g.firstFailed))
	a.keepError(err)
	if e := first.GetError(); e != nil {
		message += record.Truncate(fmt.Sprintf(", the first with %s: %s", e.Type, e.Message), 500)
	}
	return a.end(old, Status_FAILURE, ReasonParts, &Failure{Type: "PartsFailed", Message: message})
}

// countFailed returns p with the number of failed parts, for the record of a step that ends.
func (x *index) countFailed(p *StepParts) *StepParts {
	p = record.CopyStepParts(p)
	p.Failed = uint32(x.parts[Key(p.FirstKey)].failed)
	return p
}

// cancelAbandoned cancels unfinished parts of steps that have already ended, at most limit, and
// returns their number. Cancelling all of them in one log entry could hold up the cluster.
func (a *applier) cancelAbandoned(limit uint32) (cancelled uint32, err error) {
	if len(a.index.abandoned) == 0 {
		return 0, nil
	}
	// All nodes must choose the same parts, so the order must not depend on the map.
	for _, first := range slices.SortedFunc(maps.Keys(a.index.abandoned), Key.Compare) {
		g := a.index.abandoned[first]
		for ; g.unfinished > 0 && cancelled < limit; g.next++ {
			key := first.At(g.next)
			if a.index.tasks[key] == nil {
				continue // it has ended, or did not have to run again
			}
			part, err := a.task(key)
			if err != nil {
				return cancelled, err
			}
			a.revoke(part)
			cancelled++
		}
		if cancelled == limit {
			break
		}
	}
	return cancelled, nil
}

// PartCounts returns how many parts of a step are unfinished, and how many have failed. Parts that
// have not been created yet do not count.
func (s *State) PartCounts(step *Task) (unfinished, failed int) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.partCounts(step)
}

// partCounts is PartCounts while mu is held.
func (s *State) partCounts(step *Task) (unfinished, failed int) {
	if step.Parts.GetFirstKey() == nil {
		return 0, 0
	}
	failed = int(step.Parts.Failed)
	if g := s.index.parts[Key(step.Parts.FirstKey)]; g != nil {
		if unfinished = g.unfinished; g.step != (Key{}) {
			failed = g.failed
		}
	}
	return unfinished, failed
}

// Part returns the task of a part of a step, from 0. If the part succeeded in an earlier run of the
// step and did not run again, that is its earlier task. Part returns nil if the part has not been
// created, or its record was deleted.
func (s *State) Part(step *Task, part uint32) (*Task, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for step != nil && step.Parts != nil {
		if part < step.Parts.Created {
			t, err := s.task(Key(step.Parts.FirstKey).At(part))
			if t != nil || err != nil {
				return t, err
			}
		}
		if step.Parts.Earlier == nil {
			return nil, nil
		}
		var err error
		if step, err = s.task(Key(step.Parts.Earlier)); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// firstPart returns the key of the first part of the step that a part belongs to. It identifies the
// partGroup.
func firstPart(k Key) Key { return k.At(0) }
