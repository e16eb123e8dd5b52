package fsm

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"pytasks/fsm/store"
)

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
		cur := tx.Bucket(bucketFailed).Cursor()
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
	if !c.validParts(p.Earlier != nil) || isFirst && a.index.parts[Key(c.FirstKey)] != nil {
		return &Outcome{Code: Code_INVALID, Status: old.Status}, nil
	}
	sources, out, err := a.copiedParts(old, c)
	if out != nil || err != nil {
		return out, err
	}
	t := old.clone()
	t.Cache = nil
	t.Parts = &StepParts{FirstKey: bytes.Clone(c.FirstKey), Total: c.Total, Created: c.Until, Earlier: p.Earlier}
	if isFirst {
		t.Status, t.DueMs, t.AssignedMs, t.StartedMs = Status_STARTED, a.clock(), a.clock(), a.clock()
	}
	a.putTask(old, t)
	for _, n := range c.NewParts {
		part := old.asNew()
		key := Key(c.FirstKey).At(n.Part)
		part.Key, part.Args, part.ArgsBlob, part.Parts = key[:], bytes.Clone(n.Args), n.ArgsBlob.clone(), nil
		part.Files = cloneFiles(n.Files) // old.Files has the files of all parts
		part.Step = old.Step.ofPart(n.Part)
		// CreatedMs must match the time in the part's key, because lists that are filtered by time
		// rely on that.
		part.CreatedMs = t.StartedMs
		if from := sources[n]; from != nil {
			part.Result, part.ResultBlob, part.ResultFiles = from.Result, from.ResultBlob, from.ResultFiles
			part.StartedMs = a.clock()
			part.finish(a.clock(), Status_SUCCESS, "")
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

// ofPart returns the reference to a part, from 0, of the step that r refers to.
func (r *StepRef) ofPart(part uint32) *StepRef {
	return &StepRef{Workflow: r.Workflow, Step: r.Step, Part: part + 1}
}

// validParts reports whether the new parts of a StepRun are valid, complete and in order. If
// hasEarlier is true, those that succeeded in an earlier run of the step may be missing.
func (c *StepRun) validParts(hasEarlier bool) bool {
	if !validRange(c.FirstKey) || c.Total > MaxParts || c.Until > c.Total || c.From > c.Until ||
		!hasEarlier && len(c.NewParts) != int(c.Until-c.From) {
		return false
	}
	next := c.From
	for _, n := range c.NewParts {
		input := &NewTask{Args: n.Args, ArgsBlob: n.ArgsBlob, Files: n.Files, Cache: n.Cache}
		if n.Part < next || n.Part >= c.Until || !input.validInput() {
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
	t := old.clone()
	if g.failed == 0 {
		t.finish(a.clock(), Status_SUCCESS, "")
	} else {
		// All nodes must store the same text, so changing it needs a higher cluster level.
		message := fmt.Sprintf("%d of %d parts failed", g.failed, t.Parts.Total)
		first, err := a.task(Key(t.Parts.FirstKey).At(g.firstFailed))
		a.keepError(err)
		if e := first.GetError(); e != nil {
			message += truncate(fmt.Sprintf(", the first with %s: %s", e.Type, e.Message), 500)
		}
		t.Error = &Failure{Type: "PartsFailed", Message: message}
		t.finish(a.clock(), Status_FAILURE, ReasonParts)
	}
	a.putTask(old, t)
	return t
}

// countFailed returns p with the number of failed parts, for the record of a step that ends.
func (x *index) countFailed(p *StepParts) *StepParts {
	return &StepParts{
		FirstKey: p.FirstKey, Total: p.Total, Created: p.Created, Earlier: p.Earlier,
		Failed: uint32(x.parts[Key(p.FirstKey)].failed),
	}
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

// validRange reports whether key is the first key of a range, see NewKeyRange.
func validRange(key []byte) bool {
	return len(key) == len(Key{}) && binary.BigEndian.Uint32(key[12:]) == 0
}
