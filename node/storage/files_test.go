package storage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/cluster/blob"
	"pytasks/fsm"
)

// fileState is a state that knows no files.
type fileState struct{ level uint32 }

func (s fileState) Level() uint32 { return s.level }

func (s fileState) FindFile([32]byte, string, func(string) bool) (int64, error) {
	return 0, fsm.ErrNotFound
}

// TestUpload: a majority has a file before the log refers to it. If something is in the way, the log
// does not refer to it.
func TestUpload(t *testing.T) {
	c := newTestCluster(t)
	var logged []*fsm.FilePut
	queue := c.queue(func(cmd *fsm.Command) {
		put := cmd.GetFilePut()
		c.wantOn(blob.Digest(put.Blob.Digest), "a", "b")
		logged = append(logged, put)
	})
	files := NewFiles(c.nodes["a"], queue.Queue, fileState{fsm.Level2}, 10)
	c.change(func() { c.down["c"] = true })
	b, err := files.Upload(t.Context(), strings.NewReader("0123456789"))
	if err != nil || len(logged) != 1 || b.Size != 10 {
		t.Fatalf("got %v, error %v and %d commands, want 10 bytes and one", b, err, len(logged))
	}
	f, err := files.OpenFile(t.Context(), b)
	if err != nil {
		t.Fatal(err)
	}
	if text, err := io.ReadAll(f); err != nil || string(text) != "0123456789" {
		t.Errorf("the file has %q, %v", text, err)
	}
	f.Close()

	upload := func(text string) error {
		_, err := files.Upload(t.Context(), strings.NewReader(text))
		return err
	}
	if err := upload(""); err != nil {
		t.Errorf("an empty file: %v", err)
	}
	logged = nil
	var coded interface{ Code() string }
	if err := upload("0123456789a"); !errors.As(err, &coded) || coded.Code() != "too_large" {
		t.Errorf("a file above the limit: %v, want too_large", err)
	}
	for flag, want := range map[string]string{"": "(--max-file)", "--max-environment": "(--max-environment)"} {
		files.Flag = flag
		if got := fmt.Sprint(upload("0123456789a"), files.CheckSize(11)); strings.Count(got, want) != 2 {
			t.Errorf("got %s, want %s in both errors", got, want)
		}
	}
	c.change(func() { c.down["b"] = true })
	if err := upload("x"); !errors.Is(err, fsm.ErrNoLeader) {
		t.Errorf("without a majority: %v, want %v", err, fsm.ErrNoLeader)
	}
	c.change(func() { c.down["b"] = false })
	c.nodes["a"].cfg.Disk.last.Store(c.nodes["a"].cfg.Disk.Minimum() + 1) // the upload would make the node refuse tasks
	if err := upload("y"); !errors.Is(err, fsm.ErrDiskFull) {
		t.Errorf("with a full disk: %v, want %v", err, fsm.ErrDiskFull)
	}
	old := NewFiles(c.nodes["a"], queue.Queue, fileState{fsm.Level1}, 10)
	if _, err := old.Upload(t.Context(), strings.NewReader("z")); !errors.Is(err, fsm.ErrUpgradeNeeded) {
		t.Errorf("during an upgrade: %v, want %v", err, fsm.ErrUpgradeNeeded)
	}
	if len(logged) > 0 {
		t.Errorf("the log refers to %d files that were refused", len(logged))
	}
}

// TestFinishWithFiles: a majority has the files of a result before its outcome is reported.
func TestFinishWithFiles(t *testing.T) {
	c := newTestCluster(t)
	queue := c.queue(func(cmd *fsm.Command) {
		for _, f := range cmd.GetFinish().Files {
			c.wantOn(blob.Digest(f.Blob.Digest), "a", "b", "c")
		}
	})
	files := NewFiles(c.nodes["a"], queue.Queue, fileState{fsm.Level2}, 10)
	c.change(func() { c.voters = []string{"b", "c"} }) // so that both must have it
	var list []*fsm.File
	for _, text := range []string{"first", "second"} {
		b, err := files.Save(strings.NewReader(text))
		if err != nil {
			t.Fatal(err)
		}
		list = append(list, &fsm.File{Blob: b})
	}
	if err := queue.Finish(context.Background(), &fsm.Finish{Files: list}); err != nil {
		t.Fatal(err)
	}
}

// TestFilesWaitForMajority: while no majority can store the first file of a result, the node keeps the
// others, although the log does not refer to them yet.
func TestFilesWaitForMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		a := c.nodes["a"]
		queue := c.queue(func(*fsm.Command) {})
		f := &fsm.Finish{}
		for _, text := range []string{"first", "second"} {
			d := c.put("a", text)
			f.Files = append(f.Files, &fsm.File{Blob: &fsm.Blob{Digest: d[:], Size: int64(len(text))}})
		}
		c.change(func() { c.down["b"], c.down["c"] = true, true })
		reported := make(chan error, 1)
		go func() { reported <- queue.Finish(t.Context(), f) }()
		synctest.Wait()
		for range unusedChecks + 1 {
			a.RemoveUnused(t.Context())
		}
		c.wantOn(blob.Digest(f.Files[1].Blob.Digest), "a")
		c.change(func() { clear(c.down) })
		select {
		case err := <-reported:
			if err != nil {
				t.Error(err)
			}
		case <-time.After(time.Minute):
			t.Error("the outcome was not reported")
		}
	})
}
