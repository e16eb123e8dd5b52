package fsm

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

// waits reports whether a task waits for earlier steps of its workflow.
func waits(t *Task) bool {
	return t.Step != nil && t.Status == Status_SCHEDULED && !t.Cache.GetWaiting()
}

// dueOf returns when a waiting task is due, by the cluster's time.
func dueOf(t *Task) int64 {
	if waits(t) || t.Cache.GetWaiting() || t.Status == Status_STARTED && t.NodeBoot == nil {
		return math.MaxInt64
	}
	return t.DueMs + t.ClockOffsetMs
}

// groupOf returns the prefix that the keys of all parts of a step share.
func groupOf(key []byte) string { return string(key[:min(len(key), 12)]) }

// abandoned returns the unfinished parts whose step has ended, in the order of their keys.
func (m *model) abandoned() []*Task {
	steps := map[string]bool{}
	for key, t := range m.tasks {
		if m.ended[key] == 0 && t.Parts.GetFirstKey() != nil {
			steps[groupOf(t.Parts.FirstKey)] = true
		}
	}
	parts := m.inOrder(func(t *Task) bool {
		return t.Step.GetPart() > 0 && m.ended[Key(t.Key)] == 0 && !steps[groupOf(t.Key)]
	})
	slices.SortFunc(parts, func(a, b *Task) int { return bytes.Compare(a.Key, b.Key) })
	return parts
}

// partsOf returns how many parts of a step are unfinished, and how many have ended without a result.
func (m *model) partsOf(step *Task) (unfinished, failed int) {
	for key, t := range m.tasks {
		switch {
		case t.Step.GetPart() == 0 || groupOf(t.Key) != groupOf(step.Parts.GetFirstKey()):
		case m.ended[key] == 0:
			unfinished++
		case t.Status != Status_SUCCESS:
			failed++
		}
	}
	return unfinished, failed
}

// settle ends the steps and workflows whose last task the command has finished.
func (m *model) settle() {
	for ; len(m.justEnded) > 0; m.justEnded = m.justEnded[1:] {
		t := m.tasks[m.justEnded[0]]
		if t == nil {
			continue // workflowDelete has cancelled and deleted it
		}
		if t.Step.GetPart() > 0 {
			for key, step := range m.tasks {
				if step.Parts.GetFirstKey() != nil && groupOf(step.Parts.FirstKey) == groupOf(t.Key) && m.ended[key] == 0 {
					m.join(step)
				}
			}
		} else if t.Step != nil {
			m.endWorkflow(Key(t.Step.Workflow), t)
		}
	}
}

func (m *model) join(step *Task) {
	unfinished, failed := m.partsOf(step)
	if unfinished > 0 || step.Parts.Created < step.Parts.Total {
		return
	}
	m.change(step, func(t *Task) {
		t.Status = Status_SUCCESS
		if failed > 0 {
			t.Status, t.Reason = Status_FAILURE, "parts"
			t.Error = &Failure{Type: "PartsFailed", Message: fmt.Sprintf("%d of %d parts failed", failed, t.Parts.Total)}
			for i := range t.Parts.Total {
				if part := m.tasks[Key(t.Parts.FirstKey).At(i)]; part != nil && part.Status != Status_SUCCESS {
					if part.Error != nil {
						t.Error.Message += fmt.Sprintf(", the first with %s: %s", part.Error.Type, part.Error.Message)
					}
					break
				}
			}
		}
	})
}

func (m *model) endWorkflow(key Key, last *Task) {
	w := m.workflows[key]
	if w.Status != Status_STARTED {
		return
	}
	status := Status_SUCCESS
	for _, s := range w.Steps {
		t := m.tasks[Key(s.Task)]
		switch {
		case t == nil: // it was purged before other steps ran again
		case m.ended[Key(s.Task)] == 0:
			return
		case t.Status != Status_SUCCESS && t.Reason != "skipped" && !s.ContinueOnFailure:
			status = Status_FAILURE
		}
	}
	m.changeWorkflow(w, func(w *Workflow) {
		w.Status, w.FinishedMs, w.ClockOffsetMs, w.LastTask = status, m.clock(), m.ahead, last.Key
	})
}

func (m *model) changeWorkflow(w *Workflow, f func(*Workflow)) {
	w = proto.CloneOf(w)
	f(w)
	m.workflows[Key(w.Key)] = w
	m.addEvent(Event{Key: Key(w.Key), IsWorkflow: true, Status: w.Status})
}

func (m *model) workflowStart(c *WorkflowStart) *Outcome {
	out := &Outcome{Ids: []string{keyOf(c.Key).String()}, Status: Status_STARTED}
	if len(c.Key) != 16 || len(c.Steps) == 0 {
		return &Outcome{Code: Code_INVALID}
	}
	if answer := m.answered(c.IdempotencyKey, c.BodyHash); answer != nil {
		return answer
	}
	if w := m.workflows[Key(c.Key)]; w != nil {
		out.Status = w.Status
		return out
	}
	w := &Workflow{Key: c.Key, Name: c.Name, Owner: m.sub, Status: Status_STARTED, CreatedMs: m.clock()}
	for i, s := range c.Steps {
		n := s.Task
		if n.CustomId != "" || n.DelayMs != 0 || n.EtaMs != 0 || n.NodeBoot != nil || !nameable(n.ArgsBlob) ||
			n.ArgsBlob != nil && len(n.Args) != 0 || !fileable(n.Files) || !cacheable(n.Cache) || misplaced(n) {
			return &Outcome{Code: Code_INVALID}
		}
		if !m.takes(n) {
			return &Outcome{Code: Code_NO_PACK}
		}
		key := Key(c.Key)
		key[15] = byte(i + 1)
		step := proto.CloneOf(s.Step)
		step.Task = key[:]
		w.Steps = append(w.Steps, step)
	}
	m.workflows[Key(c.Key)] = w
	m.addEvent(Event{Key: Key(w.Key), IsWorkflow: true, Status: w.Status})
	for i, s := range c.Steps {
		n := proto.CloneOf(s.Task)
		n.Key = w.Steps[i].Task
		ref := &StepRef{Workflow: c.Key, Step: uint32(i)}
		t := m.newTask(n)
		t.Status, t.Step = Status_SCHEDULED, ref
		t.Expires, t.Deadline = m.later(t.Expires, false), m.later(t.Deadline, false)
		m.change(t, func(*Task) {})
	}
	m.remember(c.IdempotencyKey, c.BodyHash, c.KeepKeyMs, out.Ids)
	return out
}

// ready makes a step or a part pending when its turn has come.
func (m *model) ready(t *Task) {
	m.order++
	t.Status, t.DueMs, t.Order = Status_PENDING, m.clock(), m.order
	t.Expires, t.Deadline = m.moment(t.Expires), m.moment(t.Deadline)
	m.share(t)
}

func (m *model) stepRun(c *StepRun) *Outcome {
	t := m.tasks[keyOf(c.Key)]
	if t == nil {
		return &Outcome{Code: Code_NOT_FOUND}
	}
	stale := &Outcome{Code: Code_STALE, Status: t.Status}
	if c.FirstKey == nil {
		if !waits(t) || t.Parts != nil {
			return stale
		}
		if !cacheable(c.Cache) {
			return &Outcome{Code: Code_INVALID, Status: t.Status}
		}
		return &Outcome{Status: m.change(t, func(t *Task) {
			t.Cache = cmp.Or(m.taskCache(c.Cache), t.Cache)
			m.ready(t)
		})}
	}
	p := t.Parts
	if p == nil {
		p = &StepParts{}
	}
	begun := p.FirstKey != nil
	if t.Step.GetPart() != 0 || !begun && !waits(t) || m.ended[Key(t.Key)] != 0 || c.From != p.Created ||
		begun && (!bytes.Equal(c.FirstKey, p.FirstKey) || c.Total != p.Total) {
		return stale
	}
	isWrong := func(n *NewPart) bool {
		from := m.tasks[keyOf(n.CopyOf)]
		return !cacheable(n.Cache) ||
			n.CopyOf != nil && (from.GetStatus() != Status_SUCCESS || !bytes.Equal(from.Step.GetWorkflow(), t.Step.Workflow))
	}
	if slices.ContainsFunc(c.NewParts, isWrong) || c.Total > 100_000 || c.Until > c.Total || c.Until < c.From || p.Earlier == nil && len(c.NewParts) != int(c.Until-c.From) {
		return &Outcome{Code: Code_INVALID, Status: t.Status}
	}
	m.change(t, func(t *Task) {
		t.Cache = nil
		t.Parts = &StepParts{FirstKey: c.FirstKey, Total: c.Total, Created: c.Until, Earlier: p.Earlier}
		if !begun {
			t.Status, t.DueMs, t.AssignedMs, t.StartedMs = Status_STARTED, m.clock(), m.clock(), m.clock()
		}
	})
	t = m.tasks[Key(t.Key)]
	for _, n := range c.NewParts {
		part := m.fresh(t)
		part.Key = bytes.Clone(c.FirstKey)
		part.Key[15] = byte(n.Part)
		part.Files = nil
		part.Args, part.ArgsBlob, part.Step.Part, part.CreatedMs = n.Args, nil, n.Part+1, t.StartedMs
		part.Step.Replaces = nil
		m.change(part, func(part *Task) {
			if from := m.tasks[keyOf(n.CopyOf)]; n.CopyOf != nil {
				m.order++
				part.Status, part.StartedMs, part.Order = Status_SUCCESS, m.clock(), m.order
				part.Result, part.ResultBlob, part.ResultFiles = from.Result, from.ResultBlob, from.ResultFiles
				return
			}
			part.Cache = m.taskCache(n.Cache)
			m.ready(part)
		})
	}
	m.join(t)
	return &Outcome{Status: m.tasks[Key(t.Key)].Status}
}

// fresh returns a copy of a task with its options only.
func (m *model) fresh(t *Task) *Task {
	return proto.CloneOf(&Task{
		Schedule: t.Schedule,
		Type:     t.Type, Args: t.Args, ArgsBlob: t.ArgsBlob, Priority: t.Priority, Retry: t.Retry, Tags: t.Tags, TimeoutMs: t.TimeoutMs,
		LostAfterMs: t.LostAfterMs, ProgramStart: t.ProgramStart, Folder: t.Folder, Open: t.Open,
		Release: t.Release, Owner: t.Owner, OwnerEpoch: t.OwnerEpoch, Where: t.Where, Resources: t.Resources,
		Files: t.Files, Limit: t.Limit, Tagged: t.Tagged, Parent: t.Parent,
		Expires: t.Expires, Deadline: t.Deadline, Step: t.Step, Order: t.Order,
	})
}

func (m *model) stepEnd(c *StepEnd) *Outcome {
	t := m.tasks[keyOf(c.Key)]
	if t == nil {
		return &Outcome{Code: Code_NOT_FOUND}
	}
	if !waits(t) {
		return &Outcome{Code: Code_STALE, Status: t.Status}
	}
	return &Outcome{Status: m.change(t, func(t *Task) {
		t.Status, t.Reason, t.Error = Status_FAILURE, "input", c.Error
		if c.Skipped {
			t.Status, t.Reason = Status_REVOKED, "skipped"
		}
	})}
}

func (m *model) workflowCancel(c *WorkflowCancel) *Outcome {
	w := m.workflows[keyOf(c.Key)]
	switch {
	case w == nil:
		return &Outcome{Code: Code_NOT_FOUND}
	case w.Status != Status_STARTED:
		return &Outcome{Code: Code_FINISHED, Status: w.Status}
	}
	var last []byte
	for _, s := range w.Steps {
		if t := m.tasks[Key(s.Task)]; t != nil && m.ended[Key(s.Task)] == 0 {
			m.change(t, func(t *Task) { t.Status, t.Reason = Status_REVOKED, "cancelled" })
			last = s.Task
		}
	}
	m.changeWorkflow(w, func(w *Workflow) {
		w.Status, w.FinishedMs, w.ClockOffsetMs, w.LastTask = Status_REVOKED, m.clock(), m.ahead, last
	})
	return &Outcome{Status: Status_REVOKED}
}

func (m *model) workflowDelete(c *WorkflowDelete) *Outcome {
	w := m.workflows[keyOf(c.Key)]
	left := func() []*Task {
		return m.inOrder(func(t *Task) bool { return t.Step != nil && bytes.Equal(t.Step.Workflow, c.Key) })
	}
	switch {
	case w == nil && len(left()) == 0:
		return &Outcome{Code: Code_NOT_FOUND}
	case w.GetStatus() == Status_STARTED:
		return &Outcome{Code: Code_UNFINISHED, Status: w.Status}
	case w != nil && w.Reruns != c.Reruns:
		return &Outcome{Code: Code_CONFLICT, Status: w.Status}
	}
	remove := func(key []byte) {
		t := m.tasks[keyOf(key)]
		if t == nil || !bytes.Equal(t.Step.GetWorkflow(), c.Key) {
			return
		}
		if m.ended[Key(key)] == 0 {
			m.change(t, func(t *Task) { t.Status, t.Reason = Status_REVOKED, "cancelled" })
		}
		m.deleteFinished(m.tasks[Key(key)])
	}
	for _, key := range c.Tasks {
		if !bytes.Equal(key, w.GetLastTask()) {
			remove(key)
		}
	}
	if w != nil && !slices.ContainsFunc(left(), func(t *Task) bool { return !bytes.Equal(t.Key, w.LastTask) }) {
		remove(w.LastTask)
		delete(m.workflows, Key(w.Key))
	}
	return &Outcome{Status: w.GetStatus(), Count: uint64(len(left()))}
}

func (m *model) workflowRerun(c *WorkflowRerun) *Outcome {
	w := m.workflows[keyOf(c.Key)]
	if w == nil {
		return &Outcome{Code: Code_NOT_FOUND}
	}
	if len(c.Steps) == 0 {
		return &Outcome{Code: Code_INVALID}
	}
	out := &Outcome{Ids: []string{Key(w.Key).String()}, Status: w.Status}
	if bytes.Equal(w.Steps[c.Steps[0].Step].Task, c.Steps[0].Key) {
		return out
	}
	if w.Status == Status_STARTED || w.Reruns != c.Reruns {
		return &Outcome{Code: Code_CONFLICT, Status: w.Status}
	}
	var tasks []*Task
	for i, s := range c.Steps {
		if i > 0 && s.Step <= c.Steps[i-1].Step || m.tasks[Key(s.Key)] != nil {
			return &Outcome{Code: Code_INVALID}
		}
		old := m.tasks[Key(w.Steps[s.Step].Task)]
		if old == nil {
			return &Outcome{Code: Code_NOT_FOUND}
		}
		if !m.takes(&NewTask{Type: old.Type, Release: s.Release}) {
			return &Outcome{Code: Code_NO_PACK}
		}
		t := m.fresh(old)
		if t.Owner == m.sub {
			t.OwnerEpoch = m.users[m.sub].GetEpoch()
		}
		t.Key, t.Release, t.Status, t.CreatedMs = s.Key, s.Release, Status_SCHEDULED, m.clock()
		t.Expires, t.Deadline = m.later(t.Expires, true), m.later(t.Deadline, true)
		if old.Parts != nil && s.OnlyFailed {
			t.Parts = &StepParts{Earlier: old.Key}
		}
		if m.level >= Level3 {
			t.Step.Replaces = old.Key
		}
		tasks = append(tasks, t)
	}
	m.changeWorkflow(w, func(w *Workflow) {
		w.Status, w.FinishedMs, w.ClockOffsetMs, w.LastTask, w.Reruns = Status_STARTED, 0, 0, nil, w.Reruns+1
		for i, s := range c.Steps {
			step := w.Steps[s.Step]
			if !s.Reuse {
				step.Reuse = nil
			} else if m.tasks[Key(step.Task)].Parts != nil && !s.OnlyFailed {
				step.Reuse = append(step.Reuse, step.Task)
			}
			step.Task, step.Cache = tasks[i].Key, s.Cache
		}
	})
	for _, t := range tasks {
		m.order++
		t.Order = m.order
		m.change(t, func(*Task) {})
	}
	out.Status = Status_STARTED
	return out
}

// workflows compares the records of the workflows, and what the index knows about their parts.
func (c *comparison) workflows(s *State, want *model) {
	c.t.Helper()
	var unfinished []Key
	for key, w := range want.workflows {
		if got, err := s.Workflow(key.String()); err != nil || !proto.Equal(got, w) {
			c.t.Fatalf("workflow %s is\n  %v, %v, want\n  %v", key, got, err, w)
		}
		if w.Status == Status_STARTED {
			unfinished = append(unfinished, key)
		}
	}
	compare := func(a, b Key) int { return bytes.Compare(a[:], b[:]) }
	slices.SortFunc(unfinished, compare)
	if got := s.UnfinishedWorkflows(); !slices.Equal(slices.SortedFunc(slices.Values(got), compare), unfinished) {
		c.t.Fatalf("unfinished are %v, want %v", got, unfinished)
	}
	newest := slices.SortedFunc(maps.Keys(want.workflows), func(a, b Key) int { return compare(b, a) })
	err := s.Workflows(Key{}, func(w *Workflow) bool {
		if len(newest) == 0 || Key(w.Key) != newest[0] {
			c.t.Fatalf("the list of workflows has %v, want next %v", w, newest)
		}
		newest = newest[1:]
		return true
	})
	if err != nil || len(newest) > 0 {
		c.t.Fatalf("the list of workflows lacks %v, %v", newest, err)
	}
	steps, groups := map[Key]int{}, map[string]bool{}
	for key, t := range want.tasks {
		if t.Step.GetPart() > 0 && want.ended[key] == 0 {
			groups[groupOf(t.Key)] = true
		}
		if t.Step == nil || t.Step.Part > 0 {
			continue
		}
		if want.ended[key] == 0 {
			steps[Key(t.Step.Workflow)]++
		}
		unfinished, failed := want.partsOf(t)
		if want.ended[key] != 0 {
			failed = int(t.Parts.GetFailed())
		}
		if gotUnfinished, gotFailed := s.PartCounts(t); gotUnfinished != unfinished || gotFailed != failed {
			c.t.Fatalf("%v has %d unfinished and %d failed parts, want %d and %d", t, gotUnfinished, gotFailed, unfinished, failed)
		}
		if t.Parts.GetFirstKey() != nil && want.ended[key] == 0 {
			groups[groupOf(t.Parts.FirstKey)] = true
		}
	}
	if !maps.Equal(s.index.steps, steps) || len(s.index.parts) != len(groups) {
		c.t.Fatalf("the index has the unfinished steps %v and %d groups of parts, want %v and %d", s.index.steps, len(s.index.parts), steps, len(groups))
	}
}

// drawWorkflow draws a command about a workflow. kind is the number of the command.
func drawWorkflow(rt *rapid.T, m *model, kind int) *Command {
	keys := slices.SortedFunc(maps.Keys(m.workflows), func(a, b Key) int { return bytes.Compare(b[:], a[:]) })
	if len(keys) == 0 || kind == 25 && rapid.IntRange(0, 9).Draw(rt, "again") < 9 {
		m.ranges++
		keys = []Key{{0: 8, 1: m.ranges}}
		kind = 25
	}
	key := rapid.SampledFrom(keys).Draw(rt, "workflow")
	switch kind {
	case 25:
		return drawStart(rt, m, key)
	case 26, 27:
		return drawStep(rt, m, kind)
	case 28:
		return &Command{Kind: &Command_WorkflowCancel{WorkflowCancel: &WorkflowCancel{Key: key[:]}}}
	}
	w := m.workflows[key]
	if kind == 39 {
		c := &WorkflowDelete{Key: key[:], Reruns: rapid.SampledFrom([]uint32{w.Reruns, w.Reruns, 0}).Draw(rt, "reruns")}
		for _, t := range m.inOrder(func(t *Task) bool { return t.Step != nil }) {
			if m.workflows[Key(t.Step.Workflow)] == nil { // it has outlived its workflow
				c.Key = t.Step.Workflow
			}
			if rapid.IntRange(0, 3).Draw(rt, "delete") < 3 {
				c.Tasks = append(c.Tasks, t.Key)
			}
		}
		return &Command{Kind: &Command_WorkflowDelete{WorkflowDelete: c}}
	}
	c := &WorkflowRerun{Key: key[:], Reruns: rapid.SampledFrom([]uint32{w.Reruns, w.Reruns, w.Reruns, 0}).Draw(rt, "reruns")}
	for i, s := range w.Steps {
		if rapid.IntRange(0, 3).Draw(rt, "rerun") == 3 {
			continue
		}
		m.ranges++
		step := &RerunStep{Step: uint32(i), Key: []byte{0: 8, 1: m.ranges, 15: 99}, OnlyFailed: rapid.Bool().Draw(rt, "only failed")}
		if t := m.tasks[Key(s.Task)]; t != nil {
			step.Release = rapid.SampledFrom([]string{t.Release, t.Release, t.Release, "1"}).Draw(rt, "rerun with")
		}
		step.Reuse = m.level >= Level3 && rapid.Bool().Draw(rt, "reuse")
		c.Steps = append(c.Steps, step)
	}
	return &Command{Kind: &Command_WorkflowRerun{WorkflowRerun: c}}
}

func drawStart(rt *rapid.T, m *model, key Key) *Command {
	c := &WorkflowStart{
		Key: key[:], Name: rapid.SampledFrom([]string{"nightly", ""}).Draw(rt, "workflow name"), BodyHash: []byte("hash"), KeepKeyMs: 300,
		IdempotencyKey: rapid.SampledFrom([]string{"", "", "", "", "once"}).Draw(rt, "idempotency key"),
	}
	for i := range uint32(rapid.IntRange(1, 3).Draw(rt, "steps")) {
		n := drawNew(rt, m)
		n.Key = nil
		if rapid.IntRange(0, 19).Draw(rt, "valid") < 19 {
			n.CustomId, n.DelayMs, n.EtaMs, n.NodeBoot = "", 0, 0, nil
			if !validNeeds(n) {
				n.Where = ""
			}
			if !validInput(n) {
				n.ArgsBlob, n.Files = nil, nil
			}
		}
		s := &Step{Name: fmt.Sprint(i), ContinueOnFailure: rapid.Bool().Draw(rt, "continue on failure")}
		if i > 0 {
			s.After = []uint32{i - 1}
		}
		c.Steps = append(c.Steps, &NewStep{Step: s, Task: n})
	}
	return &Command{Kind: &Command_WorkflowStart{WorkflowStart: c}}
}

// drawStep draws a StepRun or a StepEnd, usually a valid one.
func drawStep(rt *rapid.T, m *model, kind int) *Command {
	steps := m.inOrder(func(t *Task) bool { return waits(t) || t.Parts.GetFirstKey() != nil && m.ended[Key(t.Key)] == 0 })
	if len(steps) == 0 || rapid.IntRange(0, 9).Draw(rt, "any task") == 9 {
		if steps = m.inOrder(func(*Task) bool { return true }); len(steps) == 0 {
			return runStep(k(1))
		}
	}
	t := rapid.SampledFrom(steps).Draw(rt, "step")
	if kind == 27 {
		return endStep(Key(t.Key), rapid.Bool().Draw(rt, "skipped"))
	}
	if t.Parts == nil && rapid.Bool().Draw(rt, "without parts") {
		c := runStep(Key(t.Key))
		if m.level >= Level3 {
			c.GetStepRun().Cache = drawCache(rt)
		}
		return c
	}
	from, total, first := t.Parts.GetCreated(), t.Parts.GetTotal(), t.Parts.GetFirstKey()
	if first == nil {
		m.ranges++
		first, total = []byte{0: 9, 1: m.ranges, 15: 0}, rapid.Uint32Range(0, 4).Draw(rt, "parts")
	}
	until := min(total, from+rapid.Uint32Range(0, 3).Draw(rt, "new parts"))
	var omitted []uint32
	for i := from; i < until; i++ {
		if t.Parts.GetEarlier() != nil && rapid.Bool().Draw(rt, "omitted") {
			omitted = append(omitted, i)
		}
	}
	c := runParts(Key(t.Key), Key(first), cmp.Or(rapid.SampledFrom([]uint32{0, 0, 0, 0, 0, 0, 0, 0, 9}).Draw(rt, "other total"), total), from, until, omitted...)
	done := m.inOrder(func(t *Task) bool { return t.Step != nil && t.Status == Status_SUCCESS })
	for _, n := range c.GetStepRun().NewParts {
		switch {
		case m.level < Level3:
		case len(done) > 0 && rapid.IntRange(0, 3).Draw(rt, "copy") == 3:
			n.CopyOf = rapid.SampledFrom(done).Draw(rt, "copy of").Key
		default:
			n.Cache = drawCache(rt)
		}
	}
	return c
}
