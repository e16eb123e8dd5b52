package fsm

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

// TestLinkedTasks applies random commands for tasks with After, OnAbort, Latest and Again. After each entry, it
// checks the rules for them against the records. A replica, which is restored from a snapshot now and then, must
// get the same outcomes and the same state.
func TestLinkedTasks(t *testing.T) {
	dir := fastDir(t)
	rapid.Check(t, func(rt *rapid.T) {
		open := func() (m *machine, remove func()) {
			folder, err := os.MkdirTemp(dir, "")
			if err != nil {
				rt.Fatal(err)
			}
			m = openMachine(rt, folder)
			still(m.State)
			return m, func() {
				(&replay{t: rt}).close(m.State)
				_ = os.RemoveAll(folder)
			}
		}
		m, remove := open()
		defer remove()
		replica, remove := open()
		defer remove()
		l := &linked{machine: m, rt: rt, records: map[Key]*Task{}, handlers: map[Key]bool{}}
		cmds := []*Command{levelRaise(Level3), up("id1", "alpha", 1), packPut("p", "1"), workflow(newStep("a"), newStep("b"))}
		for i := range 60 {
			m.changes, replica.clock = nil, m.clock
			got, want := replica.do(cmds...), m.do(cmds...)
			if !slices.EqualFunc(got, want, func(a, b *Outcome) bool { return proto.Equal(a, b) }) {
				rt.Fatalf("%v gave %v on the replica, want %v", cmds, got, want)
			}
			l.checkChanges()
			l.checkIndex(m.State)
			l.checkIndex(replica.State)
			if i%20 == 19 {
				snap := snapshotBytes(rt, replica.State)
				if !bytes.Equal(snap, snapshotBytes(rt, m.State)) {
					rt.Fatal("the replica has another snapshot")
				}
				if err := replica.FSM().Restore(readCloser{bytes.NewReader(snap)}); err != nil {
					rt.Fatal(err)
				}
			}
			m.clock += rapid.Int64Range(0, 100).Draw(rt, "ms")
			cmds = []*Command{l.draw(), l.draw()}
		}
	})
}

// linked is one sequence of TestLinkedTasks.
type linked struct {
	*machine
	rt       *rapid.T
	records  map[Key]*Task
	handlers map[Key]bool // by the key of the parent
	keys     int
}

func oneOf[T any](l *linked, values ...T) T { return rapid.SampledFrom(values).Draw(l.rt, "choice") }

// drawTask draws a task with one of these statuses, or one that does not exist.
func (l *linked) drawTask(statuses ...Status) *Task {
	var fitting []*Task
	for _, key := range slices.SortedFunc(maps.Keys(l.records), Key.Compare) {
		if t := l.records[key]; statuses == nil || slices.Contains(statuses, t.Status) {
			fitting = append(fitting, t)
		}
	}
	if fitting == nil {
		return &Task{Key: k(999).Bytes()}
	}
	return fitting[rapid.IntRange(0, len(fitting)-1).Draw(l.rt, "task")]
}

func (l *linked) drawAfter() []string {
	return oneOf(l, nil, []string{l.drawTask().ID()}, nil, []string{"a", l.drawTask().ID()}, []string{k(l.keys + 1).String()})
}

func (l *linked) drawNew() *NewTask {
	l.keys++
	n := task(l.keys, released(l.Pack("p").GetCurrent()), named(oneOf(l, "", "", "a", "b")), awaiting(l.drawAfter()...))
	n.Latest, n.Unconfirmed, n.NodeBoot = oneOf(l, true, false), oneOf(l, false, true), oneOf(l, place(1, 1), nil)
	n.OnAbort, n.Retry = oneOf(l, &OnAbort{Type: "p.undo"}, nil), oneOf(l, &Retry{MaxAttempts: 2}, &Retry{On: &RetryOn{}})
	for range 2 {
		oneOf(l, cached("a"), delayed(100), large("x", 700), expires(&Moment{AfterMs: 300}), priority(1),
			limited(&Limit{Key: "k", Running: 1}), func(n *NewTask) { n.Files = []*File{{Blob: blobOf("f", 5)}} })(n)
	}
	return n
}

func (l *linked) draw() *Command {
	running, release := l.drawTask(Status_STARTED), fmt.Sprint(oneOf(l, 1, 2, 3))
	key, attempt := Key(running.Key), running.Attempt
	switch oneOf(l, "submit", "assign", "end", "again", "submit", "assign", "tick", "tick", "cancel", "pack", "delete") {
	case "submit":
		return by(oneOf(l, "", "", "", "bob"), submit(l.drawNew()))
	case "assign":
		t := l.drawTask(Status_PENDING, oneOf(l, Status_RETRY, Status_SCHEDULED))
		return assign(Key(t.Key), t.Attempt+1, place(1, 1))
	case "end":
		return oneOf(l, finish(key, attempt, `1`), fail(key, attempt), begin(key, attempt), letFinish(running.ID()),
			save(key, attempt, running.Saved.GetNumber()+1, `1`, fileOf("s", 3)),
			fail(key, attempt, func(f *Finish) { f.Reason = ReasonTimeout }),
			&Command{Kind: &Command_Requeue{Requeue: &Requeue{Key: key[:], Attempt: attempt, Reason: ReasonWorkerLost}}})
	case "again":
		return runAgain(key, attempt, &Again{
			After: l.drawAfter(), ArgsBlob: oneOf(l, nil, blobOf("y", 90)), SetPriority: oneOf(l, false, true),
			SetWhere: oneOf(l, false, true), Where: "zone=eu",
		})
	case "tick":
		return tick(oneOf[uint32](l, 10, 1))
	case "cancel":
		return oneOf(l, cancel(l.drawTask().ID()), cancelWorkflow())
	case "pack":
		return oneOf(l, packPut("p", release), packUse("p", release),
			packRemove(&PackRemove{Name: "p", Release: oneOf(l, release, release, ""), Force: true, Limit: oneOf[uint32](l, 10, 1)}))
	}
	return oneOf(l, taskDelete(l.drawTask().ID()), purgeAll(), purge(&Purge{MaxCount: 1, MaxBytes: 1 << 20, Limit: 3}))
}

// isOpen reports whether any task in the After of t is unfinished or does not exist.
func (l *linked) isOpen(t *Task) bool {
	return slices.ContainsFunc(t.After, func(id string) bool {
		for _, other := range l.records {
			if other.ID() == id && other.Owner == t.Owner && other.Status.Final() {
				return false
			}
		}
		return true
	})
}

// checkChanges updates the records, and checks each change of the last entry.
func (l *linked) checkChanges() {
	(&comparison{t: l.rt}).steps(l.changes)
	changes := l.changes[0]
	for _, c := range changes.Tasks {
		t := c.New
		l.records[Key(t.Key)] = t
		starts := t.Attempt > c.Old.GetAttempt()
		if starts && t.Latest && t.Release != "" && !changes.Packs && l.Pack("p").Current != "" && t.Release != l.Pack("p").Current {
			l.rt.Fatalf("%v starts, but the current release is %s", t, l.Pack("p").Current)
		}
	}
	for key, t := range l.records {
		if got, err := l.TaskByKey(key); err != nil {
			l.rt.Fatal(err)
		} else if got == nil {
			delete(l.records, key)
			continue
		}
		if t.OnAbort == nil || !t.Status.Final() || l.handlers[key] {
			continue
		}
		l.handlers[key] = true
		got, want := 0, 0
		for _, c := range changes.Tasks {
			if c.Old == nil && c.New.Parent == t.ID() {
				got++
			}
		}
		if t.Status != Status_SUCCESS && t.Reason != ReasonError {
			want = 1
		}
		mayLackCode := changes.Packs || l.Pack("p").GetCurrent() == ""
		if got > want || got < want && !mayLackCode {
			l.rt.Fatalf("%v has %d handlers, want %d", t, got, want)
		}
	}
}

// checkIndex compares what a state derives with the records.
func (l *linked) checkIndex(s *State) {
	places := (&comparison{t: l.rt}).walk(s.index)
	awaited, followers, kept := map[ownedID]bool{}, 0, int64(0)
	for key, t := range l.records {
		if t.Status.Final() {
			continue
		}
		for _, id := range t.After {
			awaited[ownedID{t.Owner, id}] = true
		}
		if t.Latest && t.Status != Status_STARTED {
			followers++
		}
		p, waits := places[key], t.Status == Status_SCHEDULED || t.Status == Status_RETRY
		switch {
		case p.pack != PackKey(t.Type, t.Release) || p.wants != t.Where || uint32(p.priority) != t.Priority:
			l.rt.Fatalf("%v is at %+v", t, p)
		case t.Release != "" && s.Pack("p").FindRelease(t.Release) == nil:
			l.rt.Fatalf("the release of %v is not installed", t)
		case l.isOpen(t) && (!waits || p.due != neverDue), !l.isOpen(t) && p.due != dueAt(t):
			l.rt.Fatalf("%v is due at %d; open: %v", t, p.due, l.isOpen(t))
		}
	}
	for _, t := range l.records {
		if t.Status.Final() && !awaited[ownedID{t.Owner, t.ID()}] && (t.Step == nil || s.workflows[wf] == nil) {
			kept++
		}
	}
	for _, tasks := range s.index.followers {
		followers -= tasks.Len()
	}
	if s.Kept().Count != kept || len(s.index.awaited) != len(awaited) || followers != 0 {
		l.rt.Fatalf("%d tasks are kept and %d ids awaited, want %d and %d; %d followers are missing",
			s.Kept().Count, len(s.index.awaited), kept, len(awaited), followers)
	}
}
