package fsm

import "testing"

// programMachine has a running program as task 1.
func programMachine(t *testing.T, level uint32) *machine {
	m := newMachine(t)
	m.ok(levelRaise(level), up("a", "a", 1))
	m.ok(submit(task(1, inRun("r", 0), at(place(1, 1)), func(n *NewTask) { n.Program = true })))
	m.ok(save(k(1), 1, 1, `1`, fileOf("early", 7)))
	return m
}

func TestCancelledProgramIsSavedFirst(t *testing.T) {
	for name, end := range map[string]*Command{
		"stopped": release(k(1), 1, ReasonCancelled),
		"lost":    down(place(1, 1), ReasonWorkerLost, false),
		"failed":  fail(k(1), 1, func(f *Finish) { f.Files = []*File{fileOf("last", 8)} }),
	} {
		t.Run(name, func(t *testing.T) {
			m, id := programMachine(t, Level6), k(1).String()
			m.ok(runCancel("", "r", false), cancel(id), cancel(id))
			if got := m.get(id); !got.IsStopping() {
				t.Fatalf("after the cancel, got %v, want a program that is stopping", got)
			}
			m = m.restored(t)
			m.ok(save(k(1), 1, 2, `2`, fileOf("last", 8)), end)
			if got := m.get(id); got.Status != Status_REVOKED || got.Reason != ReasonRunCancelled {
				t.Errorf("got %v for %q, want REVOKED for %q", got.Status, got.Reason, ReasonRunCancelled)
			}
			m.hasBlobs("last 8")
		})
	}
}

func TestCancelledProgramEndsAtOnceBelowLevel6(t *testing.T) {
	m := programMachine(t, Level5)
	m.ok(cancel(k(1).String()))
	if got := m.get(k(1).String()).Status; got != Status_REVOKED {
		t.Errorf("got %v, want REVOKED", got)
	}
}

func TestNodeWithoutLogHearsOfCancelledProgram(t *testing.T) {
	leader, light := programMachine(t, Level6), newMachine(t)
	sub := leader.Subscribe("a")
	defer sub.Close()
	follow(t, sub, light.State)
	leader.ok(cancel(k(1).String()))
	if u := follow(t, sub, light.State); len(u.Ended) != 0 || len(u.Started) != 1 || !u.Started[0].IsStopping() {
		t.Errorf("got the ended tasks %v and the started ones %v, want only one that is stopping", u.Ended, u.Started)
	}
}
