package executor

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

// slowFiles takes a second for each transfer. The digest of a blob is one byte.
type slowFiles struct {
	Files

	mu                   sync.Mutex
	asked, here, stopped []byte
}

func (f *slowFiles) Fetch(ctx context.Context, b *fsm.Blob) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if slices.Contains(f.here, b.Digest[0]) {
		return nil
	}
	f.asked = append(f.asked, b.Digest[0])
	f.mu.Unlock()
	select {
	case <-time.After(time.Second):
	case <-ctx.Done():
	}
	f.mu.Lock()
	if ctx.Err() != nil {
		f.stopped = append(f.stopped, b.Digest[0])
	} else {
		f.here = append(f.here, b.Digest[0])
	}
	return ctx.Err()
}

func (h *harness) wantTransfers(asked, stopped []byte) {
	h.t.Helper()
	synctest.Wait()
	f := h.cfg.Files.(*slowFiles)
	f.mu.Lock()
	defer f.mu.Unlock()
	slices.Sort(f.asked)
	slices.Sort(f.stopped)
	if !slices.Equal(f.asked, asked) || !slices.Equal(f.stopped, stopped) {
		h.t.Fatalf("got the transfers %v with %v stopped, want %v with %v", f.asked, f.stopped, asked, stopped)
	}
}

// withFile returns a task that takes a file with its own number.
func withFile(number byte, size int64) *fsm.Task {
	task := newTask(number, "echo", 1)
	task.Files = []*fsm.File{{Blob: &fsm.Blob{Digest: []byte{number}, Size: size}}}
	return task
}

func TestInputsArriveWhileOthersRun(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		large := h.newLargeTask(2, "echo", "{}", true)
		h.assign(newTask(0, "blocks", 1), withFile(1, 100), large)
		time.Sleep(time.Second)
		synctest.Wait()
		h.unblock()
		h.wantReports(3, 0)
		h.wantTransfers([]byte{1, large.ArgsBlob.Digest[0]}, nil)
	})
}

func TestPrefetchLimits(t *testing.T) {
	var first []byte
	for i := range byte(maxPrefetched + 1) {
		first = append(first, i+1)
	}
	const half = maxPrefetchedBytes / 2
	for name, c := range map[string]struct {
		sizes         []int64
		before, after []byte // the first task is revoked
	}{
		"count":     {slices.Repeat([]int64{1}, maxPrefetched+5), first[:maxPrefetched], first},
		"bytes":     {[]int64{half, half, half, 1}, first[:2], first[:3]},
		"in order":  {[]int64{half + 1, half, 1}, first[:1], first[:3]},
		"too large": {[]int64{1, maxPrefetchedBytes + 1, 1}, []byte{1, 3}, []byte{1, 3}},
	} {
		t.Run(name, func(t *testing.T) {
			testExecutor(t, 1, func(t *testing.T, h *harness) {
				h.assign(newTask(0, "blocks", 1))
				for i, size := range c.sizes {
					h.assign(withFile(byte(i+1), size))
				}
				h.wantTransfers(c.before, nil)
				h.setStatus(withFile(1, 0), fsm.Status_REVOKED)
				h.wantTransfers(c.after, []byte{1})
			})
		})
	}
}

func TestPrefetchStopsForAttemptsGivenBack(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.assign(newTask(0, "blocks", 1), withFile(1, 100))
		h.RequeueWaiting()
		h.wantTransfers([]byte{1}, []byte{1})
	})
}
