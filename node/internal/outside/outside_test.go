package outside

import (
	"context"
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

// nodes is a Cluster of the Disks that are up.
type nodes map[string]*Disk

func (n nodes) Peers() []string { return []string{"gateway", "other"} }

func (n nodes) Call(ctx context.Context, id, _ string, body []byte) ([]byte, error) {
	if n[id] == nil {
		return nil, os.ErrDeadlineExceeded
	}
	return n[id].Answer(ctx, "", body)
}

func (n nodes) add(id string, roots ...string) *Disk {
	n[id] = New(Config{NodeID: id, Cluster: n, Roots: roots})
	return n[id]
}

func taskWith(outside string) *fsm.Task {
	return &fsm.Task{Status: fsm.Status_SUCCESS, Usage: &fsm.Measured{Outside: outside}}
}

func write(t *testing.T, file, text string) {
	t.Helper()
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestAnyNodeWithTheDiskAnswers(t *testing.T) {
	root, all := t.TempDir(), nodes{}
	file, gateway, w := filepath.Join(root, "data"), all.add("gateway"), all.add("runner", root).NewWatch(nil, false)
	write(t, file, "old")
	w.NoteRead(file, file, Content)
	task := taskWith(w.Describe("id", true))
	check := func(want string) {
		t.Helper()
		if got := gateway.Check(t.Context(), task, "").Changed; got != want {
			t.Errorf("with %d nodes, got %q, want %q", len(all), got, want)
		}
	}
	check("")
	delete(all, "runner")
	check("the set of nodes that can read " + root)
	all.add("other", root)
	check("")
	write(t, file, "old")
	check("")
	write(t, file, "new")
	if got := gateway.Check(t.Context(), task, "").Changed; !strings.Contains(got, root) {
		t.Errorf("after a write of the same size, got %q", got)
	}
}

func TestRecordsNameOnlyAttemptsThatHaveSucceeded(t *testing.T) {
	root := t.TempDir()
	file, disk := filepath.Join(root, "data"), nodes{}.add("runner", root)
	w := disk.NewWatch(nil, false)
	w.NoteRead(file, file, Existence)
	failed := w.Describe("first", false)
	second := w.Describe("second", true)
	name, _, _ := strings.Cut(second, "\n")
	if got := w.Describe("third", true); got != name || !strings.HasSuffix(name, " second") {
		t.Errorf("a task without reads has %q, want %q", got, name)
	}
	if got := disk.Check(t.Context(), taskWith(second), name); got.Changed != "" || got.Prior != Nothing {
		t.Errorf("got %+v, want no change and nothing before it", got)
	}
	if disk.Check(t.Context(), taskWith(failed), name).Changed == "" {
		t.Error("the record of another attempt was taken")
	}
	write(t, file, "")
	if disk.Check(t.Context(), taskWith(second), name).Changed == "" {
		t.Error("the second task does not depend on what the failed one has read")
	}
}

func TestTooManyPathsCountAsChanged(t *testing.T) {
	root := t.TempDir()
	disk := nodes{}.add("runner", root)
	w := disk.NewWatch(nil, false)
	for range maxList / 16 {
		file := filepath.Join(root, rand.Text())
		w.NoteRead(file, file, Content)
	}
	text := w.Describe("id", true)
	if got := disk.Check(t.Context(), taskWith(text), "").Changed; got != TooMany || len(text) > 1000 {
		t.Errorf("a record of %d bytes gives %q, want a short one and %q", len(text), got, TooMany)
	}
}

func TestRecordsThatStandAlone(t *testing.T) {
	root := t.TempDir()
	file, disk := filepath.Join(root, "model"), nodes{}.add("runner", root)
	write(t, file, "old")
	w, full := disk.NewWatch(nil, true), disk.NewWatch(nil, true)
	w.NoteRead(file, file, Content)
	w.Describe("first", true)
	second := w.Describe("second", true)
	if got := disk.Changed(t.Context(), second); got != "" || w.IsOutdated("third") {
		t.Errorf("without a change, got %q or an outdated worker", got)
	}
	write(t, file, "newer")
	if got := disk.Changed(t.Context(), second); got != file || !w.IsOutdated("fourth") || !w.IsOutdated("fourth") {
		t.Errorf("after a change, got %q, want %q and an outdated worker", got, file)
	}

	for i := range maxGrowth + 2 {
		if full.IsOutdated("") {
			t.Fatalf("the worker is outdated after %d calls", i)
		}
		file := filepath.Join(root, rand.Text())
		if full.NoteRead(file, file, Existence); i == 0 {
			full.Describe("first", true)
		}
	}
	if !full.IsOutdated("") {
		t.Error("the records of a worker grow without a limit")
	}
}

func TestLongCallsThatAddPathsGetNewWorkers(t *testing.T) {
	root := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		for name, want := range map[string]int{"": 100, "other": maxAge + 2} {
			w, calls := nodes{}.add("runner", root).NewWatch(nil, true), 0
			for ; calls < 100 && !w.IsOutdated(""); calls++ {
				file := filepath.Join(root, "data"+strings.Repeat(name, calls))
				w.NoteRead(file, file, Existence)
				time.Sleep(time.Second)
				w.Describe("id", true)
				time.Sleep(time.Hour) // idle
			}
			if calls != want {
				t.Errorf("with the names %q, a worker has run %d calls, want %d", name, calls, want)
			}
		}
	})
}

func TestDataInFoldersOfTheSystem(t *testing.T) {
	w := nodes{}.add("runner", "/").NewWatch(nil, true)
	for name, want := range map[string]bool{
		"/dev/shm/table.npy": true, "/run/media/ann/disk/a": true, "/dev/shm/sem.mp-1": false, "/dev/null": false,
	} {
		if got := w.Counts(name); got != want {
			t.Errorf("Counts(%q) = %v, want %v", name, got, want)
		}
	}
}
