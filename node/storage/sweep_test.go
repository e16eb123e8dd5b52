package storage

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"pytasks/cluster/blob"
	"pytasks/fsm"
)

func freed(digests ...blob.Digest) (c fsm.Changes) {
	for _, d := range digests {
		c.Freed = append(c.Freed, &fsm.Blob{Digest: d[:], Size: 1})
	}
	return c
}

// TestSweep: a blob that the state has let go of is removed within a minute, unless anything may still need it.
func TestSweep(t *testing.T) {
	c := newTestCluster(t)
	a := c.nodes["a"]
	gone, shared, pinned, again, fresh := c.put("a", "1"), c.put("a", "2"), c.put("a", "3"), c.put("a", "4"), c.put("a", "5")
	c.referenced[shared] = 1
	defer a.Pin(map[[32]byte]int64{pinned: 1})()
	a.Observe(freed(gone, shared, pinned, again))
	for i := range 60 {
		if i == graceSweeps {
			c.wantOn(gone, "a")
			c.put("a", "4") // another task has the same result
		}
		a.sweepOnce(t.Context())
	}
	c.wantOn(gone)
	for _, d := range []blob.Digest{shared, pinned, again, fresh} {
		c.wantOn(d, "a")
	}
	if got := a.Bytes(); got != 4 {
		t.Errorf("the blobs have %d bytes, want 4", got)
	}
}

func TestSweepOfRemovedPack(t *testing.T) {
	c := newTestCluster(t)
	removed, kept := c.put("a", "1"), c.put("a", "2")
	c.packs = []*fsm.Pack{{Releases: []*fsm.PackRelease{{Digest: kept[:]}, {Digest: removed[:]}}}}
	c.nodes["a"].sweepOnce(t.Context())
	c.packs[0].Releases = c.packs[0].Releases[:1]
	for range 60 {
		c.nodes["a"].sweepOnce(t.Context())
	}
	c.wantOn(removed)
	c.wantOn(kept, "a")
}

func TestNoSweepWithoutLeader(t *testing.T) {
	c := newTestCluster(t)
	d := c.put("a", "1")
	c.catchUp = func() error { return fsm.ErrNoLeader }
	c.nodes["a"].Observe(freed(d))
	for range 100 {
		c.nodes["a"].sweepOnce(t.Context())
	}
	c.wantOn(d, "a")
}

// TestWriteWaitsForSpace has a disk with room for 1,000 bytes, of which a blob has 800.
func TestWriteWaitsForSpace(t *testing.T) {
	for name, tt := range map[string]struct {
		isFreed bool
		voters  []string
		want    error
	}{
		"its task was deleted": {true, []string{"a"}, nil},
		"its task waits":       {false, []string{"a"}, fsm.ErrDiskFull},
		"it is only a copy":    {false, []string{"b"}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newTestCluster(t)
				c.voters = tt.voters
				a, d := c.nodes["a"], c.put("a", strings.Repeat("x", 800))
				a.cfg.FinishedBytes = func() int64 { return 0 }
				a.cfg.Disk.free = func(string) (int64, error) { return a.cfg.Disk.minimum/2 + 1000 - a.Bytes(), nil }
				if tt.isFreed {
					a.Observe(fsm.Changes{Freed: []*fsm.Blob{{Digest: d[:], Size: 800}}})
				} else {
					c.referenced[d] = 800
				}
				go a.runSweeps(t.Context())
				if _, err := a.Save(make([]byte, 500)); !errors.Is(err, tt.want) {
					t.Errorf("got %v, want %v", err, tt.want)
				}
			})
		})
	}
}

// TestQuickSweep frees large blobs, of which only an ephemeral one that nothing needs may go at once.
func TestQuickSweep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		a, content := c.nodes["a"], strings.Repeat("x", minQuick)
		ephemeral := func() blob.Digest {
			d, _, err := a.store.Ephemeral("a").Put(strings.NewReader(content), minQuick)
			if err != nil {
				t.Fatal(err)
			}
			return d
		}
		gone, shared, pinned, unconfirmed := ephemeral(), ephemeral(), ephemeral(), ephemeral()
		durable, _, err := a.Put(strings.NewReader(content), minQuick)
		if err != nil {
			t.Fatal(err)
		}
		c.referenced[shared] = minQuick
		defer a.Pin(map[[32]byte]int64{pinned: minQuick})()
		free := func(digests ...blob.Digest) {
			for _, d := range digests {
				a.Observe(fsm.Changes{Freed: []*fsm.Blob{{Digest: d[:], Size: minQuick}}})
			}
			synctest.Wait()
		}
		go a.runQuickSweeps(t.Context())
		free(gone, shared, pinned, durable)
		c.catchUp = func() error { return fsm.ErrNoLeader }
		free(unconfirmed)
		c.wantOn(gone)
		for _, d := range []blob.Digest{shared, pinned, durable, unconfirmed} {
			c.wantOn(d, "a")
		}
	})
}
