package executor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// recordCheckpoints makes checkpoints get the same answers as reports, and returns those that were sent.
func (h *harness) recordCheckpoints() *[]*fsm.Saved {
	sent := new([]*fsm.Saved)
	h.cfg.Checkpoint = func(ctx context.Context, c *fsm.Checkpoint) error {
		h.locked(func() { *sent = append(*sent, c.Saved) })
		return h.answer(ctx)
	}
	return sent
}

// TestCheckpointContinues: the next attempt gets the value and the files, and continues the numbers.
func TestCheckpointContinues(t *testing.T) {
	for _, size := range []int{1, testMaxInline} {
		testExecutor(t, 2, func(t *testing.T, h *harness) {
			store := &fakeFiles{here: map[string]bool{}}
			h.cfg.Files = store
			sent := h.recordCheckpoints()
			h.assign(newTask(1, "blocks", 1))
			first := h.callOf("b")
			file, _ := first.Files.Save(strings.NewReader("weights"), "model", "")
			state, _ := json.Marshal([]any{file, strings.Repeat("x", size)})
			if err := first.Save(state); err != nil || first.Saved != nil {
				t.Fatalf("Save = %v, Saved = %q; want neither", err, first.Saved)
			}
			next := newTask(2, "blocks", 2)
			next.Saved = (*sent)[0]
			if got, want := next.Saved.ValueBlob != nil, size > 1; got != want {
				t.Errorf("a blob for %d bytes: %v, want %v", len(state), got, want)
			}
			h.setStatus(newTask(1, "blocks", 1), fsm.Status_PENDING)
			synctest.Wait()
			clear(store.here)
			h.assign(next)
			second := h.callOf("c")
			if string(second.Saved) != string(state) || len(store.here) != 1 {
				t.Errorf("the next attempt has %.80q and %d files, want %.80q and 1", second.Saved, len(store.here), state)
			}
			if err := errors.Join(second.Save([]byte("1")), second.Save(state)); err != nil {
				t.Fatal(err)
			}
			if last := (*sent)[2]; last.Number != 3 || len(last.Files) != 1 {
				t.Errorf("the last checkpoint has number %d and %d files, want 3 and 1", last.Number, len(last.Files))
			}
		})
	}
}

// TestCheckpointFilesAreReleased: only the newest checkpoint keeps its files, and the result keeps its own.
func TestCheckpointFilesAreReleased(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		store := &fakeFiles{here: map[string]bool{}}
		h.cfg.Files = store
		h.recordCheckpoints()
		h.assign(newTask(1, "blocks", 1))
		call := h.callOf("b")
		file := func(text string) taskpacks.File {
			f, _ := call.Files.Save(strings.NewReader(text), "f", "")
			return f
		}
		file("7") // for the result; a checkpoint has the same content
		once := file("saved once")
		for i := range 1000 {
			state, _ := json.Marshal([]any{once, file("saved each time"), file(fmt.Sprint(i))})
			if err := call.Save(state); err != nil {
				t.Fatal(err)
			}
		}
		if store.kept != 4 {
			t.Errorf("%d files are kept, want 3 for the checkpoint and 1 for the result", store.kept)
		}
		h.unblock()
		if h.wantReports(1, 0); store.kept != 0 {
			t.Errorf("%d files are kept after the end", store.kept)
		}
	})
}

func TestCheckpointRefused(t *testing.T) {
	for name, c := range map[string]struct {
		state, want string
		before      func(*harness)
	}{
		"too large": {strings.Repeat("1", testMaxResult+1), "--max-result", func(*harness) {}},
		"no JSON":   {"{", "not valid JSON", func(*harness) {}},
		"level 2":   {"1", "upgraded", func(h *harness) { h.cfg.Level = func() uint32 { return fsm.Level2 } }},
		"cancelled": {"1", "is over", func(h *harness) { h.setStatus(newTask(1, "blocks", 1), fsm.Status_REVOKED) }},
		"fenced":    {"1", "is over", func(h *harness) { h.reportErr = func(context.Context) error { return fsm.ErrStale } }},
		"disk full": {strings.Repeat("1", testMaxInline+1), "disk of node n", func(h *harness) { h.saveErr = fsm.ErrDiskFull }},
	} {
		testExecutor(t, 1, func(t *testing.T, h *harness) {
			h.recordCheckpoints()
			h.assign(newTask(1, "blocks", 1))
			c.before(h)
			if err := h.callOf("b").Save([]byte(c.state)); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%s: got %v, want an error with %q", name, err, c.want)
			}
		})
	}
}

// TestCheckpointWaits: Save waits through an outage, and for a moment longer than the attempt.
func TestCheckpointWaits(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		sent := h.recordCheckpoints()
		h.reportErr = func(ctx context.Context) error {
			<-ctx.Done()
			return fsm.ErrUnknown
		}
		h.assign(newTask(1, "never stops", 1))
		s := &saver{e: h.Executor, a: h.attempts[fsm.Key{15: 1}], files: &attemptFiles{}}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		start := time.Now()
		if err := s.save(ctx, []byte("1")); !errors.Is(err, ctx.Err()) || time.Since(start) != time.Minute+saveGrace {
			t.Errorf("got %v after %v, want the error of the context after %v", err, time.Since(start), time.Minute+saveGrace)
		}
		h.reportErr = func(ctx context.Context) error { return ctx.Err() }
		h.StopRunning(fsm.ReasonDrain)
		if err := s.save(ctx, []byte("2")); err != nil || (*sent)[1].Number != 2 {
			t.Errorf("while it is being stopped: got %v and %v, want checkpoint 2", err, *sent)
		}
	})
}

// TestMove: code that was told of a stop can hand its task back, even if it must not be repeated otherwise.
func TestMove(t *testing.T) {
	testExecutor(t, 2, func(t *testing.T, h *harness) {
		once := newTask(2, "moves", 1)
		once.Retry = &fsm.Retry{MaxAttempts: 1, On: &fsm.RetryOn{}}
		h.assign(newTask(1, "moves", 1), once)
		h.wantReports(0, 0)
		h.AnnounceStop()
		h.Resume()
		h.wantReports(1, 1)
		h.wantRequeued(map[byte]string{1: fsm.ReasonDrain})
		h.assign(newTask(3, "moves", 1))
		h.wantReports(1, 1)
		h.unblock()
		h.wantReports(2, 1)
		if f := h.finished; f[0].Again == nil || f[1].Again != nil || f[1].Error == nil {
			t.Errorf("got %v, want one that runs again, and an error without a stop", f)
		}
	})
}
