package folders

import (
	"archive/tar"
	"bytes"
	"errors"
	"testing"
	"time"

	"pytasks/cluster/blob"
	"pytasks/fsm"
)

func (s *sample) stored() fsm.Stored { return fsm.Stored{Owner: s.owner, Name: s.id} }

// TestKeep: a version counts as lost only if every node has said that it lacks it.
func TestKeep(t *testing.T) {
	run(t, 3, func(t *testing.T, nodes ...*testNode) {
		a, b := nodes[0], nodes[1]
		s := a.fill("ann", "a")[0]
		wantError(t, "a version that no node has", b.Keep(t.Context(), large("ann", "x").stored()), blob.ErrMissing)
		a.isDown = true
		if err := b.Keep(t.Context(), s.stored()); err == nil || errors.Is(err, blob.ErrMissing) {
			t.Errorf("while its only node does not answer: got %v, want the error of that call", err)
		}

		a.restart()
		sh, err := a.shelfOf("ann")
		must(t, err)
		a.isDown = false
		sh.building <- struct{}{} // it is busy with its own repair
		must(t, b.Keep(t.Context(), s.stored()))
		a.isDown = true
		b.restart()
		must(t, b.read(s))
	})
}

func TestKeepTakesAnInvalidVersionForLost(t *testing.T) {
	run(t, 2, func(t *testing.T, nodes ...*testNode) {
		s := newSample("ann", "/r", map[string]string{"../outside": "text"})
		_, err := nodes[0].send(s, false)
		wantError(t, "its commit", err, fsm.ErrInvalid)
		wantError(t, "its repair", nodes[1].Keep(t.Context(), s.stored()), blob.ErrMissing)
	})
}

func TestArchive(t *testing.T) {
	run(t, 2, func(t *testing.T, nodes ...*testNode) {
		a, restored := nodes[0], nodes[1]
		samples := []*sample{
			newSample("ann", "/r", map[string]string{"data": noise("r"), "empty": ""}),
			newSample("ann", "/r", map[string]string{"data": noise("r"), "more": "text"}), large("bob", "b"),
		}
		var items []fsm.Stored
		for _, s := range samples {
			_, err := a.send(s, false)
			must(t, err)
			items = append(items, s.stored())
		}
		a.fill("ann", "x")
		a.Pin(items)
		time.Sleep(time.Hour)
		a.MakeRoom(1 << 50)
		a.wantRoots("brr")
		var archive bytes.Buffer
		must(t, a.Archive(t.Context(), &archive, items))
		if got := archive.Len(); got > 2*unit+unit/10 {
			t.Errorf("the archive has %d bytes, want a file that two versions share only once", got)
		}
		must(t, Restore(&archive, restored.cfg.Dir))
		a.isDown = true
		restored.restart()
		for _, s := range samples {
			must(t, restored.read(s))
		}
	})
}

func TestRestoreRefusesOtherNames(t *testing.T) {
	var archive bytes.Buffer
	out := tar.NewWriter(&archive)
	must(t, errors.Join(out.WriteHeader(&tar.Header{Name: "../outside"}), out.Close()))
	wantError(t, "a name outside", Restore(&archive, t.TempDir()), fsm.ErrInvalid)
}
