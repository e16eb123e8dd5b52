package executor

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

// TestTaskLogKeepsBothEnds: whatever the size of the writes, the beginning and the end of a log are
// kept, and a line between them tells how many bytes are missing.
func TestTaskLogKeepsBothEnds(t *testing.T) {
	for _, step := range []int{1, 7, 1000, logHalf, 2*logHalf + 1, 1 << 20} {
		for _, total := range []int{0, 1, logHalf - 1, logHalf, logHalf + 1, 2 * logHalf, 2*logHalf + 1, 5*logHalf + 3} {
			l := &TaskLog{}
			all := make([]byte, total)
			for i := range all {
				all[i] = byte('a' + i%23)
			}
			for rest := all; len(rest) > 0; {
				n := min(step, len(rest))
				if got, err := l.Write(rest[:n]); got != n || err != nil {
					t.Fatalf("Write = %d, %v; want %d", got, err, n)
				}
				rest = rest[n:]
			}
			want := string(all)
			if total > 2*logHalf {
				want = fmt.Sprintf("%s\n... %d bytes are left out here ...\n%s",
					all[:logHalf], total-2*logHalf, all[total-logHalf:])
			}
			if got := string(l.stored()); got != want || len(got) > 64<<10 {
				t.Fatalf("%d bytes written %d at a time: %d bytes are stored, want %d", total, step, len(got), len(want))
			}
			for _, at := range []int64{0, 1, logHalf, logHalf + 1, int64(total) - 1, int64(total)} {
				at = max(0, min(at, int64(total)))
				want, _ := l.from(at)
				if got, next := StoredLog(l.stored()).from(at); !bytes.Equal(got, want) || next != int64(total) {
					t.Fatalf("stored log of %d bytes from position %d: got %d bytes up to %d, want %d",
						total, at, len(got), next, len(want))
				}
			}
		}
	}
}

// TestTaskLogFollow: a reader gets each line as soon as it is printed, and then the end of the log.
func TestTaskLogFollow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &TaskLog{}
		var got bytes.Buffer
		done := make(chan struct{})
		go func() {
			defer close(done)
			for at, ended := int64(0), false; !ended; {
				var part []byte
				part, at, ended = l.Read(t.Context(), at)
				got.Write(part)
			}
		}()
		for i := range 5 {
			fmt.Fprintf(l, "line %d\n", i)
			synctest.Wait()
			if want := fmt.Sprintf("line %d\n", i); !strings.HasSuffix(got.String(), want) {
				t.Errorf("the reader has %q, want it to end with %q", got.String(), want)
			}
		}
		l.end()
		<-done
		if want := "line 0\nline 1\nline 2\nline 3\nline 4\n"; got.String() != want {
			t.Errorf("the reader has %q, want %q", got.String(), want)
		}
	})
}

// TestTaskLogSlowReader: a reader that falls behind sees how many bytes it has missed.
func TestTaskLogSlowReader(t *testing.T) {
	l := &TaskLog{}
	l.Write(bytes.Repeat([]byte("x"), logHalf+10))
	part, at, _ := l.Read(t.Context(), 0)
	if len(part) != logHalf+10 || at != logHalf+10 {
		t.Fatalf("read %d bytes up to %d, want %d", len(part), at, logHalf+10)
	}
	l.Write(bytes.Repeat([]byte("y"), 3*logHalf))
	part, at, _ = l.Read(t.Context(), at)
	want := fmt.Sprintf("\n... %d bytes are left out here ...\n%s", 2*logHalf, strings.Repeat("y", logHalf))
	if string(part) != want || at != 4*logHalf+10 {
		t.Errorf("read %.60q, %d bytes up to %d; want %.60q, %d bytes", part, len(part), at, want, len(want))
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if part, next, ended := l.Read(ctx, at); len(part) > 0 || next != at || ended {
		t.Errorf("read %q, %d, %v at the end of an unfinished log; want nothing", part, next, ended)
	}
}

// TestItemsOfFailedAttempt: a client that follows a task gets the last items even if the task fails before
// the client has read them.
func TestItemsOfFailedAttempt(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		task := newTask(1, "blocks", 1)
		task.TimeoutMs = 1000
		h.assign(task)
		synctest.Wait()
		h.callOf("b").Items.Add(json.RawMessage("1"))
		time.Sleep(2 * time.Second)
		h.wantReports(1, 0)
		h.setStatus(task, fsm.Status_FAILURE)
		items := h.Items(fsm.Key(task.Key), 1)
		if items == nil {
			t.Fatal("the executor has no items of the task")
		}
		if part, _, ended := items.Read(t.Context(), 0); string(part) != "1\n" || !ended {
			t.Errorf("read %q, ended %v, want the item and the end", part, ended)
		}
	})
}

// TestItemsThatLookLikeTags: code that knows no tags may yield their key. Readers get such an item as it is stored
// in the result.
func TestItemsThatLookLikeTags(t *testing.T) {
	const item = `{"$pytasks":"tuple","value":[1]}`
	for tagged, want := range map[bool]string{false: item, true: `{"$pytasks":"escaped","value":` + item + `}`} {
		testExecutor(t, 1, func(t *testing.T, h *harness) {
			task := newTask(1, "blocks", 1)
			task.Tagged = tagged
			h.assign(task)
			synctest.Wait()
			items := h.callOf("b").Items
			items.Add(json.RawMessage(item))
			if got, _, _ := h.Items(fsm.Key(task.Key), 1).Read(t.Context(), 0); string(got) != want+"\n" {
				t.Errorf("tagged %v: a reader got %s, want %s", tagged, got, want)
			}
			if got := string(items.List()); got != "["+item+"]" { // the executor escapes the result
				t.Errorf("tagged %v: the code got the list %s, want the item as it was", tagged, got)
			}
		})
	}
}
