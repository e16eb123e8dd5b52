package storage

import (
	"crypto/sha256"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// TestMakeRoom: only the values of a user's own finished tasks make room, the oldest first. A value waits for
// room only while tasks may still finish.
func TestMakeRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const unit = fsm.MinUploadSize
		c := newTestCluster(t)
		ended, has, hasTasks := "", int64(4*unit), false
		queue := c.queue(func(cmd *fsm.Command) {
			ended, has = ended+string(cmd.GetFilePut().Blob.Digest[:1]), has-unit
		})
		files := NewFiles(c.nodes["a"], queue.Queue, fileState{fsm.Level3}, 1<<20)
		files.Quota = NewQuota(4*unit, 1<<30, func(string) (int64, int64) { return has, has })
		files.Quota.TasksHaveFiles = func(string) bool { return hasTasks }
		finish := func(owner string, id byte, mediaType string) {
			digest := [32]byte{id}
			task := &fsm.Task{Owner: owner, Status: fsm.Status_SUCCESS}
			task.Files = []*fsm.File{{Blob: &fsm.Blob{Digest: digest[:], Size: unit}, Type: mediaType}}
			c.nodes["a"].Observe(fsm.Changes{Tasks: []fsm.Change{{Old: &fsm.Task{}, New: task}}})
		}
		check := func(size int64, mayWait bool, wantCode, wantEnded string) {
			t.Helper()
			err, code := files.MakeRoom(fsm.WithActor(t.Context(), &fsm.Actor{User: "ann"}), size, mayWait), ""
			if coded := (interface{ Code() string })(nil); errors.As(err, &coded) {
				code = coded.Code()
			}
			if code != wantCode || ended != wantEnded {
				t.Errorf("got %v and the ended uploads %q, want the code %q and %q", err, ended, wantCode, wantEnded)
			}
		}
		finish("bob", 'x', taskpacks.ValueType)
		finish("ann", 'y', "text/csv")
		for _, id := range []byte("aba") {
			finish("ann", id, taskpacks.ValueType)
		}
		check(5*unit, true, "upload_quota", "")
		check(unit, true, "", "b")
		check(3*unit, false, "upload_quota", "ba")
		check(3*unit, true, "too_many_requests", "ba")
		time.Sleep(betweenTasks)
		check(3*unit, true, "upload_quota", "ba")
		hasTasks = true
		check(3*unit, true, "too_many_requests", "ba")
	})
}

// TestUploadedAgainMakesNoRoom: a value that its owner has sent again is for a task that is still to come.
func TestUploadedAgainMakesNoRoom(t *testing.T) {
	const unit = fsm.MinUploadSize
	c := newTestCluster(t)
	has := int64(0)
	queue := c.queue(func(cmd *fsm.Command) {
		if has = unit; cmd.GetFilePut().End {
			has = 0
		}
	})
	files := NewFiles(c.nodes["a"], queue.Queue, fileState{fsm.Level3}, 1<<20)
	files.Quota = NewQuota(unit, 1<<30, func(string) (int64, int64) { return has, has })
	digest := sha256.Sum256([]byte("value"))
	task := &fsm.Task{Owner: "ann", Status: fsm.Status_SUCCESS}
	task.Files = []*fsm.File{{Blob: &fsm.Blob{Digest: digest[:], Size: 5}, Type: taskpacks.ValueType}}
	c.nodes["a"].Observe(fsm.Changes{Tasks: []fsm.Change{{Old: &fsm.Task{}, New: task}}})

	ctx := fsm.WithActor(t.Context(), &fsm.Actor{User: "ann"})
	if _, err := files.Upload(ctx, strings.NewReader("value")); err != nil {
		t.Fatal(err)
	}
	if err := files.MakeRoom(ctx, unit, false); err == nil {
		t.Error("the new upload was ended to make room")
	}
}

// TestHasPlenty: values may come out of order only while the quota is far from full.
func TestHasPlenty(t *testing.T) {
	c := newTestCluster(t)
	files := NewFiles(c.nodes["a"], nil, fileState{fsm.Level3}, 1<<20)
	c.nodes["a"].cfg.Disk.budget.Store(1 << 40)
	for has, want := range map[int64]bool{0: true, plenty: false} {
		files.Quota = NewQuota(2*plenty, 1<<40, func(string) (int64, int64) { return has, has })
		if got := files.HasPlenty(t.Context(), 1); got != want {
			t.Errorf("with %d bytes: got %v, want %v", has, got, want)
		}
	}
}
