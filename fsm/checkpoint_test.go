package fsm

import (
	"fmt"
	"testing"
)

func save(key Key, attempt uint32, number uint64, value string, files ...*File) *Command {
	return &Command{Kind: &Command_Checkpoint{Checkpoint: &Checkpoint{
		Key: key[:], Attempt: attempt, Saved: &Saved{Number: number, Value: []byte(value), Files: files},
	}}}
}

// hasSaved checks the value of the checkpoint of task 1.
func (m *machine) hasSaved(want string) {
	m.t.Helper()
	if got := m.get(k(1).String()).Saved; string(got.GetValue()) != want {
		m.t.Fatalf("the checkpoint is %v, want the value %q", got, want)
	}
}

func TestCheckpointIsFenced(t *testing.T) {
	m := linkMachine(t)
	m.ok(submit(task(1, attempts(2), at(place(1, 1)))))
	m.ok(save(k(1), 1, 1, `"a"`), save(k(1), 1, 3, `"c"`))
	before := m.get(k(1).String()).Saved.TimeMs
	m.clock += 1000
	m.ok(save(k(1), 1, 3, `"c"`), save(k(1), 1, 2, `"late"`))
	m.gives(Code_CONFLICT, save(k(1), 1, 3, `"other"`))
	if got := m.get(k(1).String()).Saved; got.Number != 3 || got.Attempt != 1 || got.TimeMs != before {
		t.Errorf("got %v, want number 3 of attempt 1, saved at %d", got, before)
	}
	m.ok(fail(k(1), 1))
	m.gives(Code_STALE, save(k(1), 1, 4, `"ended"`))
	m.ok(assign(k(1), 2, place(1, 1)))
	m.gives(Code_STALE, save(k(1), 1, 4, `"replaced"`))
	m.gives(Code_CONFLICT, save(k(1), 2, 1, `"from zero"`))
	m.gives(Code_NOT_FOUND, save(k(2), 1, 1, `1`))
	m.gives(Code_INVALID, &Command{Kind: &Command_Checkpoint{Checkpoint: &Checkpoint{Key: k(1).Bytes(), Attempt: 2}}})
	m.hasSaved(`"c"`)
}

// TestCheckpointBlobs: only the newest checkpoint keeps blobs, until the task ends in any way.
func TestCheckpointBlobs(t *testing.T) {
	for _, end := range []*Command{finish(k(1), 1, `1`), fail(k(1), 1), cancel(k(1).String())} {
		m := linkMachine(t)
		m.ok(by("ann", submit(task(1, large("x", 700), at(place(1, 1))))))
		first := save(k(1), 1, 1, "", fileOf("a", 7), fileOf("b", 8))
		first.GetCheckpoint().Saved.ValueBlob = blobOf("v", 90)
		m.ok(first, purgeAll())
		m = m.restored(t)
		m.hasBlobs("a 7, b 8, v 90, x 700")
		m.mayFind("ann", true)
		m.mayFind("bob", false)
		m.ok(save(k(1), 1, 2, `2`, fileOf("b", 8)))
		m.mayFind("ann", false)
		m.hasBlobs("b 8, x 700")
		m.ok(end)
		m.hasSaved("")
		m.hasBlobs("x 700")
		if files, _ := m.FileUsage(); files != 0 || m.Counts().LiveBytes != 0 {
			t.Errorf("%d bytes of files and %d of the queue still count, want 0", files, m.Counts().LiveBytes)
		}
	}
}

// TestCheckpointsOutlastLostNodes saves in each attempt, and then loses the node.
func TestCheckpointsOutlastLostNodes(t *testing.T) {
	for name, c := range map[string]struct {
		retry    *Retry
		progress uint32 // in each attempt
		status   Status
		attempts uint32
	}{
		"with progress":    {nil, 1, Status_PENDING, 30},
		"without progress": {nil, 0, Status_FAILURE, maxNodesLost},
		"never runs twice": {&Retry{On: &RetryOn{}}, 1, Status_FAILURE, 1},
	} {
		t.Run(name, func(t *testing.T) {
			m := linkMachine(t)
			m.ok(submit(task(1, func(n *NewTask) { n.Retry = c.retry })))
			for i := uint32(1); i <= c.attempts; i++ {
				boot := uint64(i)
				m.ok(assign(k(1), i, place(1, boot)), save(k(1), i, boot, fmt.Sprint(i*c.progress)), up("id1", "alpha", boot+1))
			}
			m.is(c.status, c.attempts, k(1))
		})
	}
}

func TestCheckpointBelongsToItsArguments(t *testing.T) {
	for arguments, want := range map[string]string{"": "7", `{"a":1}`: "7", `{"a":2}`: ""} {
		m := linkMachine(t)
		m.ok(submit(task(1, args(`{"a":1}`), at(place(1, 1)))), save(k(1), 1, 1, `7`, fileOf("a", 7)))
		m.ok(runAgain(k(1), 1, &Again{Args: []byte(arguments)}))
		m.hasSaved(want)
		m.mayFind("", want != "")
	}
}

func TestCheckpointMovesWithItsTask(t *testing.T) {
	m := linkMachine(t)
	m.ok(packPut("p", "1"), submit(task(1, latest("1"), at(place(1, 1)))), save(k(1), 1, 1, `7`), packPut("p", "2"))
	m = m.restored(t)
	if _, err := m.StartNewCluster(); err != nil {
		t.Fatal(err)
	}
	m.hasRelease("2", k(1))
	m.hasSaved("7")
	if got := m.get(k(1).String()).Saved.Release; got != "1" {
		t.Errorf("release %q saved the checkpoint, want 1", got)
	}
}

func TestRangeOfLostAfter(t *testing.T) {
	m := linkMachine(t)
	least, most := MinLostAfter.Milliseconds(), MaxLostAfter.Milliseconds()
	i := 0
	for ms, want := range map[int64]Code{-1: Code_INVALID, least - 1: Code_INVALID, least: Code_OK, most: Code_OK, most + 1: Code_INVALID} {
		i += 2
		m.gives(want, submit(task(i, func(n *NewTask) { n.LostAfterMs = ms })))
		m.gives(want, submit(task(i+1, func(n *NewTask) { n.OnAbort = &OnAbort{Type: n.Type, LostAfterMs: ms} })))
	}
}
