package packs

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/taskpacks"
)

func TestInstall(t *testing.T) {
	h := newHarness(t)
	body := archiveOf(t, "hello", "1.0", "a", "b")
	v, err := h.Install(t.Context(), httpapi.PackSource{Archive: bytes.NewReader(body)})
	if err != nil {
		t.Fatal(err)
	}
	if v.Name != "hello" || v.Version != "1.0" || len(v.Tasks) != 2 || v.Tasks[0].Type != "hello.main.a" ||
		len(v.Nodes) != 1 || !slices.Equal(v.Warnings, []string{"add types"}) || v.Nodes[0].Status != httpapi.PackReady {
		t.Errorf("installed %+v", v)
	}
	put := h.proposed[0]
	d := blob.Digest(put.Digest)
	if put.Release != "1.0+"+d.String()[:12] || put.Size != int64(len(body)) {
		t.Errorf("proposed %v", put)
	}
	if !h.otherBlobs.Has(d) {
		t.Error("the other node does not have the archive")
	}
	h.waitReady("hello.main.a", put.Release)
	if want := []string{"numpy==2.1.0"}; h.packages != nil || !slices.Equal(v.Packages, want) {
		t.Errorf("opened with the packages %q, then shown with %q; want none, then %q", h.packages, v.Packages, want)
	}
	if _, err := h.loader.Func("hello.main.c", put.Release); !taskpacks.IsPermanent(err) {
		t.Errorf("task type that the release does not have: got %v, want a permanent error", err)
	}
	if _, err := h.loader.Func("hello.main.a", "0.9+0"); !errors.Is(err, errNotReady) {
		t.Errorf("release that this node does not have: got %v, want %v", err, errNotReady)
	}
	if _, err := h.loader.Func("own.main.f", ""); err != nil {
		t.Errorf("compiled task type: %v", err)
	}

	if err := h.Remove(t.Context(), "hello", "", false); err != nil {
		t.Fatal(err)
	}
	h.waitNothingLeft()
	h.mu.Lock()
	defer h.mu.Unlock()
	if want := []string{"open hello@" + put.Release, "close hello@" + put.Release}; !slices.Equal(h.events, want) {
		t.Errorf("got the events %q, want %q", h.events, want)
	}
}

// TestInstallOnTwoNodes: if two nodes install a release at the same time, both use the package
// versions in the log.
func TestInstallOnTwoNodes(t *testing.T) {
	h := newHarness(t)
	want := []string{"numpy==1.9"}
	h.otherInfo, _ = json.Marshal(taskpacks.PackInfo{Name: "hello", Version: "1.0", Packages: want})
	from := httpapi.PackSource{Archive: bytes.NewReader(archiveOf(t, "hello", "1.0", "a"))}
	if _, err := h.Install(t.Context(), from); err != nil {
		t.Fatal(err)
	}
	waitFor(t, func() error {
		h.mu.Lock()
		defer h.mu.Unlock()
		if !slices.Equal(h.packages, want) {
			return fmt.Errorf("the pack was opened with the packages %q, want %q", h.packages, want)
		}
		return nil
	})
	h.waitReady("hello.main.a", h.Packs()[0].Current)
}

// TestInstallFails: after a failed install, the log does not list the pack and nothing is left on
// disk except the archive.
func TestInstallFails(t *testing.T) {
	good := archiveOf(t, "hello", "1.0", "a")
	for name, tt := range map[string]struct {
		body     []byte
		sha256   string
		setup    func(*harness)
		want     string
		proposed int
	}{
		"not an archive": {body: []byte("text")},
		"wrong hash":     {body: good, sha256: strings.Repeat("0", 64), want: "has the SHA-256"},
		"invalid hash":   {body: good, sha256: "12", want: "64 hexadecimal digits"},
		"too large":      {body: bytes.Repeat([]byte("x"), 2<<20), want: "larger than 1048576 bytes"},
		"invalid name":   {body: archiveOf(t, "he-llo", "1.0", "a"), want: "letters, digits and underscores"},
		"no tasks":       {body: archiveOf(t, "hello", "1.0"), want: "has no tasks"},
		"does not open":  {body: good, setup: func(h *harness) { h.openErr = errors.New("oops") }, want: "oops"},
		"no majority":    {body: good, setup: func(h *harness) { h.replicateErr = fsm.ErrNoLeader }, want: "no leader"},
		"no leader": {
			body: good, setup: func(h *harness) { h.putErr = fsm.ErrNoLeader }, want: "no leader", proposed: 1,
		},
		"unknown outcome": {
			body: good, setup: func(h *harness) { h.putErr = fsm.ErrUnknown }, want: "unknown", proposed: 1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHarness(t)
			if tt.setup != nil {
				tt.setup(h)
			}
			_, err := h.Install(t.Context(), httpapi.PackSource{Archive: bytes.NewReader(tt.body), SHA256: tt.sha256})
			if err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("Install = %v, want an error with %q", err, tt.want)
			}
			if len(h.proposed) != tt.proposed {
				t.Errorf("%d commands were proposed, want %d", len(h.proposed), tt.proposed)
			}
			h.waitNothingLeft()
		})
	}
}

// TestInstallFromBadURL: the error is about the URL, not about the blob store that reads from it.
func TestInstallFromBadURL(t *testing.T) {
	h := newHarness(t)
	_, err := h.Install(t.Context(), httpapi.PackSource{URL: "http://127.0.0.1:1/p.zip"})
	var bad *httpapi.PackError
	if !errors.As(err, &bad) || !strings.HasPrefix(bad.Message, "fetch http://127.0.0.1:1/p.zip: ") ||
		!strings.Contains(bad.Message, "--allow-private") {
		t.Errorf("Install = %v", err)
	}
}

// TestInstallOverOthers: a user who may change only their own work is refused before the pack is opened.
func TestInstallOverOthers(t *testing.T) {
	h := newHarness(t)
	h.mu.Lock()
	h.packs = []*fsm.Pack{{Name: "hello", Releases: []*fsm.PackRelease{
		{Release: "1", Digest: make([]byte, 32), Info: []byte("{}"), Users: []string{"bob"}},
	}}}
	h.mu.Unlock()
	ctx := fsm.WithActor(t.Context(), &fsm.Actor{User: "ann", OwnOnly: true})
	for name, want := range map[string]string{"hello": "belongs to bob", "own": "compiled into the nodes"} {
		_, err := h.Install(ctx, httpapi.PackSource{Archive: bytes.NewReader(archiveOf(t, name, "1.0", "a"))})
		if !errors.Is(err, fsm.ErrForbidden) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want a refusal with %q", name, err, want)
		}
	}
}

// TestRemoveBusy: the error says how many tasks need the pack, and whose they are.
func TestRemoveBusy(t *testing.T) {
	h := newHarness(t)
	for tasks, want := range map[uint64]string{
		1: "1 unfinished task needs pack hello", 7: "7 unfinished tasks need pack hello (submitted by ann, bob)",
	} {
		h.busy = &fsm.Outcome{Count: tasks, Owners: []string{"ann", "bob"}}
		err := h.Remove(t.Context(), "hello", "", false)
		var coded interface{ Code() string }
		if !errors.As(err, &coded) || coded.Code() != fsm.ErrPackBusy.Code() || !strings.Contains(err.Error(), want) {
			t.Errorf("Remove = %v, want %q", err, want)
		}
	}
}

func TestLeaderLostAfterCommit(t *testing.T) {
	h := newHarness(t)
	h.cfg.CatchUp = func(context.Context) error { return fsm.ErrNoLeader }
	_, err := h.Install(t.Context(), httpapi.PackSource{Archive: bytes.NewReader(archiveOf(t, "hello", "1.0", "a"))})
	if !errors.Is(err, fsm.ErrUnknown) || len(h.proposed) != 1 {
		t.Fatalf("install: got %v after %d commands, want %v after one", err, len(h.proposed), fsm.ErrUnknown)
	}
	if _, err := h.Use(t.Context(), "hello", h.proposed[0].Release); !errors.Is(err, fsm.ErrUnknown) {
		t.Errorf("use: got %v, want %v", err, fsm.ErrUnknown)
	}
}
