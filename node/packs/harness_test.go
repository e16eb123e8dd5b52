package packs

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/fetch"
	"pytasks/taskpacks/packdir"
)

// harness is a loader and an installer whose surroundings are fakes: the state, the log, the
// runtime, and the blobs of this node and another one.
type harness struct {
	*Installer
	t          *testing.T
	blobs      *blob.Store // of this node
	otherBlobs *blob.Store // of the other node

	mu        sync.Mutex
	packs     []*fsm.Pack // the state
	changed   []string    // the pack of each change of the state
	actor     *fsm.Actor  // of the last PackPut
	pinned    int         // blobs
	proposed  []*fsm.PackPut
	events    []string // releases that were opened ("open KEY") and closed ("close KEY")
	packages  []string // given when the last pack was opened
	otherInfo []byte   // the log has this description, because another node was faster; nil means the proposed one

	openErr, replicateErr, putErr error
	busy                          *fsm.Outcome // the answer to PackRemove, with fsm.ErrPackBusy; nil means success
}

func newHarness(t *testing.T) *harness {
	h := &harness{t: t}
	compiled, err := taskpacks.NewRegistry(taskpacks.Pack{Name: "own", Version: "1", Funcs: []taskpacks.Func{
		taskpacks.Define("own.main.f", func(context.Context, struct{}) (int, error) { return 1, nil }),
	}})
	if err != nil {
		t.Fatal(err)
	}
	for _, store := range []**blob.Store{&h.blobs, &h.otherBlobs} {
		if *store, err = blob.Open(t.TempDir()); err != nil {
			t.Fatal(err)
		}
	}
	loader := NewLoader(LoaderConfig{
		Compiled: compiled, State: h, Blobs: h, Open: h.openPack, Dir: t.TempDir(), Timeout: time.Minute,
		Logger: slog.New(slog.DiscardHandler),
	})
	h.Installer = NewInstaller(InstallerConfig{
		Queue: h, Fetch: fetch.New(fetch.Config{}), MaxSize: 1 << 20, CatchUp: func(context.Context) error { return nil },
		Level: func() uint32 { return fsm.MaxLevel }, WatchPacks: h.watchPacks,
	}, loader)
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = loader.Run(ctx)
	}()
	t.Cleanup(func() { stop(); <-done })
	return h
}

// openPack opens a pack that archiveOf has made. Its tasks return the key of their release.
func (h *harness) openPack(_ context.Context, dir, name string, packages []string) (*packdir.Opened, error) {
	key := filepath.Base(dir)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.openErr != nil {
		return nil, h.openErr
	}
	m, err := taskpacks.ReadManifest(dir, name, "")
	if err != nil {
		return nil, err
	}
	text, err := os.ReadFile(filepath.Join(dir, "funcs"))
	if err != nil {
		return nil, err
	}
	h.events, h.packages = append(h.events, "open "+key), packages
	pack := taskpacks.Pack{Name: name, Version: m.Version}
	for line := range strings.Lines(string(text)) {
		pack.Funcs = append(pack.Funcs, taskpacks.Define(name+".main."+strings.TrimSpace(line),
			func(context.Context, struct{}) (string, error) { return key, nil }))
	}
	return &packdir.Opened{Manifest: m, Packages: []string{"numpy==2.1.0"}, Warnings: []string{"add types"}, Pack: pack, Close: func() error {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.events = append(h.events, "close "+key)
		return nil
	}}, nil
}

// archiveOf returns the archive of a pack with the given functions.
func archiveOf(t *testing.T, name, version string, funcs ...string) []byte {
	t.Helper()
	dir := t.TempDir()
	for file, text := range map[string]string{
		"package.json": fmt.Sprintf(`{"name":%q,"version":%q}`, name, version), "funcs": strings.Join(funcs, "\n"),
	} {
		if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var b bytes.Buffer
	if err := archive.Pack(&b, dir); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// Put, Open, Replicate and Pin implement Blobs.

func (h *harness) Put(content io.Reader, limit int64) (blob.Digest, int64, error) {
	return h.blobs.Put(content, limit)
}

func (h *harness) Open(_ context.Context, d blob.Digest, size int64) (*os.File, error) {
	if !h.blobs.Has(d) {
		if err := copyBlob(h.blobs, h.otherBlobs, d, size); err != nil {
			return nil, err
		}
	}
	return h.blobs.Open(d)
}

func (h *harness) Replicate(_ context.Context, d blob.Digest, size int64) error {
	if h.replicateErr != nil {
		return h.replicateErr
	}
	return copyBlob(h.otherBlobs, h.blobs, d, size)
}

func (h *harness) Pin(blobs map[[32]byte]int64) func() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.pinned += len(blobs)
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.pinned -= len(blobs)
	}
}

func copyBlob(to, from *blob.Store, d blob.Digest, size int64) error {
	f, err := from.Open(d)
	if err != nil {
		return err
	}
	defer f.Close()
	_, _, err = to.Put(f, size)
	return err
}

// Packs, Pack, PackTasks and Nodes implement State.

func (h *harness) Packs() []*fsm.Pack {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.packs)
}

func (h *harness) Pack(name string) *fsm.Pack {
	for _, p := range h.Packs() {
		if p.Name == name {
			return p
		}
	}
	return nil
}

func (h *harness) watchPacks() func(string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	since := len(h.changed)
	return func(name string) bool {
		h.mu.Lock()
		defer h.mu.Unlock()
		return slices.Contains(h.changed[since:], name)
	}
}

func (h *harness) PackTasks(string) int { return 0 }

func (h *harness) Nodes() []*fsm.Node {
	text, err := h.loader.NodePacks()
	if err != nil {
		h.t.Error(err)
	}
	return []*fsm.Node{{Number: 1, Name: "n1", Packs: text}}
}

// PackPut, PackUse and PackRemove implement Queue. They change the state at once.

func (h *harness) PackPut(ctx context.Context, c *fsm.PackPut) error {
	defer h.loader.Observe()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.proposed = append(h.proposed, c)
	if h.putErr != nil {
		return h.putErr
	}
	if h.otherInfo != nil {
		c.Info = h.otherInfo
	}
	h.changed, h.actor = append(h.changed, c.Name), fsm.ActorFrom(ctx)
	h.packs = []*fsm.Pack{{Name: c.Name, Current: c.Release, Releases: []*fsm.PackRelease{
		{Release: c.Release, Version: c.Version, Digest: c.Digest, Size: c.Size, Kind: c.Kind, Info: c.Info},
	}}}
	return nil
}

func (h *harness) PackUse(context.Context, *fsm.PackUse) (*fsm.Outcome, error) { return nil, nil }

func (h *harness) PackRemove(_ context.Context, c *fsm.PackRemove) (*fsm.Outcome, error) {
	defer h.loader.Observe()
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.busy != nil {
		return h.busy, fsm.ErrPackBusy
	}
	h.packs, h.changed = nil, append(h.changed, c.Name)
	return &fsm.Outcome{}, nil
}

// waitNothingLeft waits until this node has no unpacked packs and no pinned archives.
func (h *harness) waitNothingLeft() {
	h.t.Helper()
	waitFor(h.t, func() error {
		h.mu.Lock()
		pinned := h.pinned
		h.mu.Unlock()
		if pinned > 0 {
			return fmt.Errorf("%d archives are pinned", pinned)
		}
		entries, err := os.ReadDir(h.loader.cfg.Dir)
		if err != nil || len(entries) > 0 {
			return fmt.Errorf("the folder of packs has %v, %v; want it empty", entries, err)
		}
		return nil
	})
}

// waitReady waits until this node has the code of a task type, and calls it.
func (h *harness) waitReady(taskType, release string) {
	h.t.Helper()
	waitFor(h.t, func() error {
		f, err := h.loader.Func(taskType, release)
		if err != nil {
			return err
		}
		got, err := f.Call(h.t.Context(), nil)
		if want := fmt.Sprintf("%q", fsm.PackKey(taskType, release)); err != nil || string(got) != want {
			h.t.Errorf("%s returned %s, %v; want %s", taskType, got, err, want)
		}
		return nil
	})
}

// waitFor polls until check returns nil, for at most 30 s.
func waitFor(t *testing.T, check func() error) {
	t.Helper()
	deadline := time.After(30 * time.Second)
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		err := check()
		if err == nil {
			return
		}
		select {
		case <-tick.C:
		case <-deadline:
			t.Fatalf("after 30s: %v", err)
		}
	}
}
