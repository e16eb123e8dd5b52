package fsm

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

// The model never has MaxIdleRuns runs: TestIdleRuns checks that limit.

// runOf returns the run of a task, nil if it has none.
func (m *model) runOf(t *Task) *Run {
	if t.Run == "" {
		return nil
	}
	return m.runs[[2]string{t.Owner, t.Run}]
}

func (m *model) newRun(owner, name string) *Run {
	return &Run{
		Owner: owner, Name: name, StartedMs: m.clock(), EndedMs: m.clock(), ChangedMs: m.now,
		Calls: &Ended{}, Subtasks: &Ended{}, Used: &Used{},
	}
}

// openRun returns a run, and creates it if necessary.
func (m *model) openRun(owner, name string) *Run {
	at := [2]string{owner, name}
	m.runs[at] = cmp.Or(m.runs[at], m.newRun(owner, name))
	return m.runs[at]
}

// joinRun gives a new task the start of its run, or that of the task that it replaces.
func (m *model) joinRun(t *Task, n *NewTask) {
	r, old := m.runOf(t), m.tasks[keyOf(n.RetryOf)]
	t.RunStart = r.GetStarts()
	if r != nil && old.GetStatus().Final() && m.runOf(old) == r && r.FirstKey != nil && bytes.Compare(old.Key, r.FirstKey) >= 0 {
		t.RunStart = old.RunStart
		countInRun(r, old, -1)
	}
}

// followRun notes the next record of a task in its run.
func (m *model) followRun(t *Task) {
	if t.Run == "" {
		return
	}
	r := m.openRun(t.Owner, t.Run)
	r.ChangedMs, r.EndedMs = m.now, m.clock()
	if m.tasks[Key(t.Key)] == nil {
		keys := slices.DeleteFunc([][]byte{r.FirstKey, r.LastKey, t.Key}, func(key []byte) bool { return key == nil })
		r.FirstKey, r.LastKey = slices.MinFunc(keys, bytes.Compare), slices.MaxFunc(keys, bytes.Compare)
		if t.Calls > 0 && !slices.Contains(r.Types, t.Type) {
			r.Types = append(r.Types, t.Type)[:min(3, len(r.Types)+1)]
		}
	}
	if t.Status.Final() {
		countInRun(r, t, 1)
	}
}

// countInRun counts the calls of a finished task, one by one.
func countInRun(r *Run, t *Task, by int64) {
	e, succeeded, failed := r.Calls, t.Usage.GetSucceeded(), t.Usage.GetFailed()
	if t.Calls == 0 {
		e, succeeded, failed = r.Subtasks, 0, 0
	}
	for i := range max(1, t.Calls) {
		var count *int64
		switch {
		case t.RunStart != r.Starts || t.Open:
			continue
		case t.Status == Status_REVOKED:
			count = &e.Cancelled
		case i < succeeded, succeeded+failed == 0 && t.Status == Status_SUCCESS:
			count = &e.Done
		case i < succeeded+failed, succeeded+failed == 0:
			count = &e.Failed
		default:
			continue
		}
		*count = max(0, *count+by)
	}
}

// addUsage adds what an attempt has used to the sums. t is the record after the attempt.
func (m *model) addUsage(t *Task, u *Measured) {
	if u == nil {
		return
	}
	sums := []*Used{m.openRun(t.Owner, "").Used}
	if r := m.runOf(t); r != nil {
		sums = append(sums, r.Used)
	}
	for _, sum := range sums {
		sum.CpuUs, sum.Memory = sum.CpuUs+u.CpuUs, max(sum.Memory, u.Memory)
		sum.GpuUs, sum.GpuBusyUs = sum.GpuUs+u.GpuUs, sum.GpuBusyUs+u.GpuBusyUs
		sum.GpuMemory = max(sum.GpuMemory, u.GpuMemory)
		if !t.Status.Final() {
			continue
		}
		t.Usage = u
		transfer := u.TransferUs
		if t.ResultBlob != nil || len(t.ResultFiles) > 0 {
			transfer = max(transfer, (m.clock()-t.AssignedMs)*1000-u.QueuedUs-u.ImportUs-u.ComputeUs)
		}
		sum.Tasks++
		sum.WaitingUs += max(0, (m.clock()-t.CreatedMs)*1000-u.EnvironmentUs-u.ImportUs-transfer-u.ComputeUs)
		sum.EnvironmentUs += u.EnvironmentUs
		sum.ImportUs += u.ImportUs
		sum.TransferUs += transfer
		sum.ComputeUs += u.ComputeUs
	}
}

func (m *model) runReport(c *RunReport) Code {
	if c.Name == "" || len(c.Name) > 512 || c.Program == nil || c.Program.Total < 0 {
		return Code_INVALID
	}
	r := m.openRun(m.sub, c.Name)
	if c.StartId != 0 && c.StartId != r.StartId {
		old := r
		r = m.newRun(m.sub, c.Name)
		r.Starts, r.StartId, r.FirstKey, r.LastKey, r.Types = old.Starts+1, c.StartId, old.FirstKey, old.LastKey, old.Types
		m.runs[[2]string{m.sub, c.Name}] = r
	}
	if r.Program == nil || !proto.Equal(r.Program, c.Program) {
		r.Program, r.ChangedMs, r.EndedMs = c.Program, m.now, m.clock()
	}
	r.StartedMs = min(r.StartedMs, m.clock()-c.AgeMs)
	return Code_OK
}

func (m *model) runCancel(c *RunCancel) Code {
	r := m.runOf(&Task{Owner: c.Owner, Run: c.Name})
	if r == nil {
		return Code_NOT_FOUND
	}
	r.Cancelled = !c.Undo
	return Code_OK
}

// stateOf returns a run with the numbers of its unfinished tasks.
func (m *model) stateOf(r *Run) *RunState {
	s := &RunState{Run: r}
	for _, t := range m.tasks {
		if m.runOf(t) != r || t.Status.Final() {
			continue
		}
		open := map[bool]*Unfinished{true: &s.OpenCalls, false: &s.OpenSubtasks}[t.Calls > 0]
		if t.Open {
			s.OpenTasks.Running += map[bool]int{true: 1}[t.Status == Status_STARTED]
			s.OpenTasks.Waiting += map[bool]int{false: 1}[t.Status == Status_STARTED]
			continue
		}
		*map[bool]*int{true: &open.Running, false: &open.Waiting}[t.Status == Status_STARTED] += max(1, int(t.Calls))
	}
	return s
}

func (m *model) purgeRuns(c *Purge) {
	maps.DeleteFunc(m.runs, func(_ [2]string, r *Run) bool {
		return r.Name != "" && r.ChangedMs < c.FinishedBeforeMs && *m.stateOf(r) == RunState{Run: r}
	})
}

// runs compares the runs, and what each user has used.
func (c *comparison) runs(s *State, want *model) {
	c.t.Helper()
	all, err := s.Runs(func(_, _ string) bool { return true })
	if err != nil || len(all) != len(want.runs) {
		c.t.Fatalf("the runs are %v, %v; want %v", all, err, want.runs)
	}
	for _, got := range all {
		if r := want.stateOf(want.runs[[2]string{got.Owner, got.Name}]); !sameRun(got, r) {
			c.t.Fatalf("a run is\n  %v %v %v, want\n  %v %v %v",
				got.Run, got.OpenCalls, got.OpenSubtasks, r.Run, r.OpenCalls, r.OpenSubtasks)
		}
	}
}

func sameRun(a, b *RunState) bool {
	return proto.Equal(a.Run, b.Run) && a.OpenCalls == b.OpenCalls && a.OpenSubtasks == b.OpenSubtasks &&
		a.OpenTasks == b.OpenTasks
}

// drawRunName draws the name of a run. The last two are invalid.
func drawRunName(rt *rapid.T) string {
	return rapid.SampledFrom([]string{"r", "r", "r", "r", "s", "r", "s", "r", "r", "", strings.Repeat("r", 513)}).Draw(rt, "run")
}

// drawRun puts some of the tasks of a Submit into a run.
func drawRun(rt *rapid.T, m *model, n *NewTask) {
	if m.level < Level4 || rapid.Bool().Draw(rt, "no run") {
		return
	}
	n.Run, n.Calls = drawRunName(rt), rapid.SampledFrom([]uint32{1, 5, 0}).Draw(rt, "calls")
	n.Resume = rapid.SampledFrom([]*Resume{nil, {Keys: k(1).Bytes(), Code: []byte("code")}}).Draw(rt, "resume")
	if rapid.Bool().Draw(rt, "is a retry") {
		old, _ := drawTask(rt, m, Status_FAILURE, Status_REVOKED, Status_SUCCESS)
		n.RetryOf = old[:]
	}
}

// drawUsage draws what an attempt has used. The last one counts more calls than any task has.
func drawUsage(rt *rapid.T, m *model) *Measured {
	if m.level < Level4 {
		return nil
	}
	if m.level >= Level5 && rapid.IntRange(0, 4).Draw(rt, "gpu") == 0 {
		return &Measured{ComputeUs: 8000, GpuUs: 2000, GpuBusyUs: 500, GpuMemory: rapid.Int64Range(0, 2).Draw(rt, "bytes")}
	}
	return rapid.SampledFrom([]*Measured{
		{Worker: 1, QueuedUs: 10, EnvironmentUs: 200, ImportUs: 300, TransferUs: 40, ComputeUs: 5000, CpuUs: 600, Memory: 70},
		nil, {ComputeUs: 900_000, Memory: 90, Succeeded: 2, Failed: 1}, {Succeeded: 4, Failed: 9},
	}).Draw(rt, "usage")
}

func drawRunCommand(rt *rapid.T, kind int) *Command {
	if kind == 52 {
		owner := rapid.SampledFrom([]string{"", "", "ann"}).Draw(rt, "owner")
		return runCancel(owner, drawRunName(rt), rapid.IntRange(0, 2).Draw(rt, "undo") == 2)
	}
	c := report(drawRunName(rt), rapid.SampledFrom([]uint64{0, 0, 1, 2}).Draw(rt, "start"),
		rapid.SampledFrom([]int64{0, 10, 10, -1}).Draw(rt, "total"))
	c.GetRunReport().AgeMs = rapid.SampledFrom([]int64{0, 2000}).Draw(rt, "age")
	return c
}
