package fsm

import (
	"errors"
	"slices"
	"testing"
)

// TestTaskDelete checks that nothing remains of a deleted task, even after a restart, and that a later
// purge still deletes the other tasks.
func TestTaskDelete(t *testing.T) {
	for name, settle := range map[string]func(*machine){
		"in memory": func(*machine) {},
		"flushed":   (*machine).mustFlush,
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			m := openMachine(t, dir)
			m.ok(levelRaise(Level2), up("id1", "alpha", 1))
			for i, n := range []*NewTask{task(1), task(2, named("mine"), large("a", 70_000)), task(3)} {
				n.NodeBoot = place(1, 1)
				m.ok(submit(n), finish(k(i+1), 1, `1`))
				m.clock += 1000
			}
			settle(m)
			m.ok(taskDelete("mine"), taskDelete(k(3).String()))
			m.gives(Code_NOT_FOUND, taskDelete("mine"))
			check := func(kept ...int) {
				t.Helper()
				if got := m.kept(3); !slices.Equal(got, kept) {
					t.Errorf("kept %v, want %v", got, kept)
				}
				if c := m.Counts(); c.Finished != len(kept) || c.Tasks[Status_SUCCESS] != len(kept) || (c.FinishedBytes > 0) != (len(kept) > 0) {
					t.Errorf("counts are %+v, want %d finished", c, len(kept))
				}
				if _, err := m.Task("mine"); !errors.Is(err, ErrNotFound) {
					t.Errorf("the task is still there: %v", err)
				}
				m.hasBlobs("")
			}
			check(1)
			if err := m.Close(); err != nil {
				t.Fatal(err)
			}
			m = openMachine(t, dir)
			defer m.Close()
			check(1)
			p := forgetNothing()
			p.FinishedBeforeMs = startClock + 9000
			m.ok(purge(p))
			check()
			m.ok(submit(task(2, named("mine")))) // its key and id can be used again
		})
	}
}

// TestTaskDeleteRefused checks which tasks cannot be deleted.
func TestTaskDeleteRefused(t *testing.T) {
	m := newCluster(t)
	steps := Key{11: 1}
	m.ok(levelRaise(Level2), submit(task(1)), submit(task(2, at(place(1, 1)))))
	m.ok(&Command{Kind: &Command_WorkflowStart{WorkflowStart: &WorkflowStart{
		Key: steps[:], Steps: []*NewStep{{Step: &Step{Name: "s"}, Task: &NewTask{Type: "p.f"}}},
	}}}, cancel(steps.At(1).String()))
	for key, code := range map[Key]Code{k(1): Code_UNFINISHED, k(2): Code_UNFINISHED, steps.At(1): Code_INVALID, k(9): Code_NOT_FOUND} {
		m.gives(code, taskDelete(key.String()))
	}
	m.is(Status_PENDING, 0, k(1))
	m.is(Status_REVOKED, 0, steps.At(1))
}
