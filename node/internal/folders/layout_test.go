package folders

import (
	"crypto/sha256"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// withData returns a folder at /p whose data are other samples.
func withData(data ...*sample) *sample {
	s := newSample("ann", "/p", map[string]string{"own": "text"})
	var h head
	_ = json.Unmarshal(s.head, &h)
	for _, one := range data {
		var ref head
		_ = json.Unmarshal(one.head, &ref)
		h.Data = append(h.Data, dataRef{Root: ref.Root, Pages: ref.Pages})
		maps.Copy(s.blocks, one.blocks)
	}
	s.head, _ = json.Marshal(h)
	s.id = sha256.Sum256(s.head)
	return s
}

// work returns the folder for a worker, and checks its only data file.
func (n *testNode) work(s *sample, want string) taskpacks.FolderCopy {
	n.t.Helper()
	u, err := n.Fetch(n.t.Context(), &fsm.Task{Owner: s.owner, Folder: s.id[:]})
	must(n.t, err)
	defer u.Close()
	own, err := u.NewCopy(n.t.Context())
	must(n.t, err)
	if got, err := os.ReadFile(own.(*tree).Data()[0].Dir + "/data"); string(got) != want {
		n.t.Errorf("got the data %.20q and the error %v, want %.20q", got, err, want)
	}
	return own
}

func (n *testNode) wantLayouts(want int) {
	n.t.Helper()
	if got, _ := filepath.Glob(n.cfg.TreeDir + "/*/d/data"); len(got) != want {
		n.t.Errorf("got the layouts %q, want %d", got, want)
	}
}

func dataWith(content string) *sample {
	return withData(newSample("ann", "/outside/d", map[string]string{"data": content}))
}

func TestOldLayoutsGo(t *testing.T) {
	run(t, 1, func(t *testing.T, nodes ...*testNode) {
		n, old, changed := nodes[0], dataWith("old"), dataWith("new")
		t.Cleanup(func() { n.removeIdle(func(*tree) bool { return true }) })
		n.wantRounds(old, 2, 2)
		first, second := n.work(old, "old"), n.work(old, "old")
		first.Release()
		n.wantLayouts(1)
		n.wantRounds(changed, 1, 1)
		n.work(changed, "new").Release()
		n.wantLayouts(2)
		second.Release()
		n.wantLayouts(1)
		time.Sleep(time.Minute)
		n.disk = 0
		n.MakeRoom(1)
		n.wantLayouts(0)
		n.wantRoots("")
	})
}

func TestDataIsKeptWithItsVersion(t *testing.T) {
	run(t, 3, func(t *testing.T, nodes ...*testNode) {
		s, n := dataWith(noise("data")), nodes[2]
		n.isDown, nodes[1].unfinished[s.id] = true, true
		_, err := nodes[0].send(s, true)
		must(t, err)
		nodes[0].isDown, n.isDown, nodes[1].disk = true, false, 0
		nodes[1].restart()
		time.Sleep(time.Hour)
		nodes[1].allShelves()
		nodes[1].MakeRoom(1)
		n.work(s, noise("data")).Release()
		n.removeIdle(func(*tree) bool { return true })
		n.wantRoots("p")
	})
}

func TestBadData(t *testing.T) {
	run(t, 1, func(t *testing.T, nodes ...*testNode) {
		for name, roots := range map[string][]string{
			"the folder": {"/p"}, "the top": {"/"}, "an overlap": {"/a/b", "/a"}, "a relative path": {"a"}, "dots": {"/a/../b"},
			"too many": make([]string, MaxData+1),
		} {
			var data []*sample
			for _, root := range roots {
				data = append(data, newSample("ann", root, nil))
			}
			_, err := nodes[0].send(withData(data...), false)
			wantError(t, name, err, fsm.ErrInvalid)
		}
	})
}
