package packs

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
)

func TestNewVariableEndsThePauseAfterAFailedImport(t *testing.T) {
	h := newHarness(t)
	h.mu.Lock()
	h.openErr = errors.New("KeyError: 'SECRET_KEY'")
	h.mu.Unlock()
	var body bytes.Buffer
	if err := archive.PackFiles(&body, []archive.File{
		{Path: taskpacks.ApplicationFile, Size: 2, Content: []byte("{}")}, {Path: "funcs", Size: 1, Content: []byte("a")},
	}); err != nil {
		t.Fatal(err)
	}
	d, size, err := h.otherBlobs.Put(&body, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	put := &fsm.PackPut{Name: "shop", Release: "0+x", Digest: d[:], Size: size, Info: []byte("{}")}
	if err := h.PackPut(t.Context(), put); err != nil {
		t.Fatal(err)
	}
	waitFor(t, func() error {
		h.loader.mu.Lock()
		defer h.loader.mu.Unlock()
		r := h.loader.releases["shop@0+x"]
		if r == nil || r.failures == 0 || r.scheduled {
			return errors.New("the import has not failed yet")
		}
		r.nextTry = time.Now().Add(time.Hour)
		return nil
	})
	h.mu.Lock()
	h.openErr = nil
	h.mu.Unlock()
	h.loader.ObserveEnv(7)
	h.waitReady("shop.main.a", "0+x")
}
