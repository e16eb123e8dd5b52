package folders

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// unit is the size of the file in most folders. The quota of a user has room for three of them, and a node for four.
const unit = 200 << 10

// testNode is a voter with its Store. Tests change its fields only while no call is under way.
type testNode struct {
	*Store
	t          *testing.T
	all        []*testNode
	unfinished map[Hash]bool
	disk       int64 // bytes for all shelves
	isDown     bool
	lies       bool // it changes the last byte of each answer
}

// run runs a test with some nodes and a fake clock.
func run(t *testing.T, count int, test func(t *testing.T, nodes ...*testNode)) {
	synctest.Test(t, func(t *testing.T) {
		nodes := make([]*testNode, count)
		for i := range nodes {
			n := &testNode{t: t, all: nodes, unfinished: map[Hash]bool{}, disk: 1 << 40}
			n.open(Config{
				Dir: t.TempDir(), TreeDir: t.TempDir(), NodeID: string(rune('a' + i)), Cluster: n,
				PerUser: 3*unit + unit/2, Total: 4*unit + unit/2, MaxFile: 1 << 20, Logger: slog.New(slog.DiscardHandler),
				Spare:   func() int64 { return n.disk - n.used.Load() },
				Reserve: n.reserve,
				Needed:  n.listUnfinished,
			})
			nodes[i] = n
			t.Cleanup(func() { n.Close() })
		}
		test(t, nodes...)
	})
}

func (n *testNode) open(cfg Config) {
	var err error
	n.Store, err = Open(cfg)
	must(n.t, err)
}

func (n *testNode) reserve(bytes int64) error {
	if n.MakeRoom(bytes); n.cfg.Spare() < bytes {
		return fsm.ErrDiskFull
	}
	return nil
}

func (n *testNode) listUnfinished() (items []fsm.Stored, err error) {
	for id := range n.unfinished {
		items = append(items, fsm.Stored{Owner: "ann", Name: id})
	}
	return items, nil
}

func (n *testNode) restart() {
	must(n.t, n.Close())
	n.open(n.cfg)
}

func (n *testNode) Voters() (ids []string) {
	for _, other := range n.all {
		ids = append(ids, other.cfg.NodeID)
	}
	return ids
}

func (n *testNode) Peers() []string {
	return slices.DeleteFunc(n.Voters(), func(id string) bool { return id == n.cfg.NodeID })
}

func (n *testNode) Call(ctx context.Context, id, method string, body []byte) ([]byte, error) {
	other := n.all[id[0]-'a']
	if other.isDown {
		return nil, errors.New("unreachable")
	}
	answer, err := other.Handlers()[method](ctx, n.cfg.NodeID, body)
	if other.lies && len(answer) > 0 {
		answer = slices.Clone(answer)
		answer[len(answer)-1]++
	}
	return answer, err
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: got the error %v, want %v", what, got, want)
	}
}

// sample is a version as a client has it. The blocks of its files have up to 64 KiB.
type sample struct {
	owner  string
	id     Hash
	head   []byte
	files  map[string]string // by path
	blocks map[string][]byte // the bodies for PutBlocks, by hash
}

func newSample(owner, root string, files map[string]string) *sample {
	s := &sample{owner: owner, files: files, blocks: map[string][]byte{}}
	add := func(in slot, offset int, content []byte) block {
		b := block{sha256.Sum256(content), int64(len(content))}
		header := binary.BigEndian.AppendUint64(slices.Concat(in[:], b.hash[:]), uint64(offset))
		s.blocks[b.hash.String()] = append(binary.BigEndian.AppendUint32(header, uint32(b.size)), content...)
		return b
	}
	var pages [pageCount][]byte
	for _, path := range slices.Sorted(maps.Keys(files)) {
		name := sha256.Sum256([]byte(path + files[path]))
		e := entry{path: path, kind: kindFile, mode: 0o644, mtime: 1e18, slot: slot(name[:])}
		for content := range slices.Chunk([]byte(files[path]), 64<<10) {
			e.blocks = append(e.blocks, add(e.slot, int(e.size), content))
			e.size += int64(len(content))
		}
		pages[pageOf(path)] = append(pages[pageOf(path)], pack(e)...)
	}
	h := head{Root: root, Dir: root}
	for number, text := range pages {
		if name := sha256.Sum256(text); text != nil {
			h.Pages = append(h.Pages, pageRef{uint8(number), add(slot(name[:]), 0, text).hash, int64(len(text))})
		}
	}
	s.head, _ = json.Marshal(h)
	s.id = sha256.Sum256(s.head)
	return s
}

// noise returns a unit of bytes that depend on a name.
func noise(name string) string {
	content := make([]byte, 0, unit)
	for sum := sha256.Sum256([]byte(name)); len(content) < unit; sum = sha256.Sum256(sum[:]) {
		content = append(content, sum[:]...)
	}
	return string(content)
}

// large returns a folder with a unit of its own.
func large(owner, name string) *sample {
	return newSample(owner, "/"+name, map[string]string{"data": noise(name)})
}

// send commits a version, and sends what the node asks for. It returns the number of blocks in each round.
func (n *testNode) send(s *sample, durable bool) (rounds []int, err error) {
	for len(rounds) < 5 {
		answer, err := n.Commit(n.t.Context(), s.owner, s.id, s.head, durable)
		if err != nil || answer.Missing == nil {
			return rounds, err
		}
		rounds = append(rounds, len(answer.Missing))
		for _, hash := range answer.Missing {
			if err := n.PutBlocks(s.owner, bytes.NewReader(s.blocks[hash])); err != nil {
				return rounds, err
			}
		}
	}
	return rounds, errors.New("the node goes on asking for blocks")
}

func (n *testNode) wantRounds(s *sample, want ...int) {
	n.t.Helper()
	if got, err := n.send(s, false); err != nil || !slices.Equal(got, want) {
		n.t.Fatalf("the node has asked for %v blocks, with the error %v; want %v", got, err, want)
	}
}

// fill sends folders one after the other, and lets them become old enough to make room.
func (n *testNode) fill(owner, names string) (samples []*sample) {
	n.t.Helper()
	for _, name := range names {
		samples = append(samples, large(owner, string(name)))
		n.wantRounds(samples[len(samples)-1], 1, 4)
		time.Sleep(keepIfShort + time.Second)
	}
	return samples
}

// read fetches a version as a task does, and compares its files.
func (n *testNode) read(s *sample) error {
	n.t.Helper()
	u, err := n.Fetch(n.t.Context(), &fsm.Task{Owner: s.owner, Folder: s.id[:]})
	if err != nil {
		return err
	}
	defer u.Close()
	got := map[string]string{}
	for e := range u.version.entries() {
		content, err := os.ReadFile(filepath.Join(u.shelf.files.Name(), e.slot.String()))
		must(n.t, err)
		got[e.path] = string(content)
	}
	if !maps.Equal(got, s.files) {
		n.t.Errorf("got the files %.20q, want %.20q", got, s.files)
	}
	return nil
}

// wantRoots checks which folders a node has, without using them. It also checks that it counts all of their bytes.
func (n *testNode) wantRoots(want string) {
	n.t.Helper()
	var roots []string
	var size int64
	for _, sh := range n.allShelves() {
		for _, v := range sh.versions {
			if v.isWhole {
				roots = append(roots, v.head.Root[1:])
			}
			size += v.cost()
		}
		files, err := os.ReadDir(sh.files.Name())
		must(n.t, err)
		for _, file := range files {
			info, err := file.Info()
			must(n.t, err)
			size += info.Size() + fileCost
		}
	}
	slices.Sort(roots)
	if got := strings.Join(roots, ""); got != want || n.used.Load() != size {
		n.t.Errorf("got the folders %q, counted as %d bytes; want %q and %d", got, n.used.Load(), want, size)
	}
}

func TestCommitAsksOnlyForNewBlocks(t *testing.T) {
	run(t, 1, func(t *testing.T, nodes ...*testNode) {
		n, data := nodes[0], noise("data")
		first := newSample("ann", "/r", map[string]string{"data": data, "copy": data, "empty": ""})
		_, err := n.Commit(t.Context(), "ann", first.id, first.head, false)
		must(t, err)
		wantError(t, "a version without its blocks", n.read(first), fsm.ErrValueLost)
		n.wantRounds(first, 3, 4)
		n.wantRounds(first)
		second := newSample("ann", "/r", map[string]string{"data": data[:unit-1] + "!", "empty": ""})
		n.wantRounds(second, 1, 1)
		must(t, errors.Join(n.read(first), n.read(second)))
	})
}

func TestBadUploads(t *testing.T) {
	run(t, 1, func(t *testing.T, nodes ...*testNode) {
		n, s := nodes[0], newSample("ann", "/r", map[string]string{"a": "text"})
		good := s.blocks[Hash(sha256.Sum256([]byte("text"))).String()]
		changed := func(at int, to byte) []byte { return slices.Concat(good[:at], []byte{to}, good[at+1:]) }
		for name, body := range map[string][]byte{
			"a part of a header": good[:30], "a part of a block": good[:len(good)-1], "a negative offset": changed(48, 0x80),
			"a huge offset": changed(49, 1), "a huge block": changed(56, 2), "an empty block": changed(59, 0),
		} {
			wantError(t, name, n.PutBlocks("ann", bytes.NewReader(body)), fsm.ErrInvalid)
		}
		for name, head := range map[string][]byte{"no head": nil, "another head": large("ann", "a").head} {
			_, err := n.Commit(t.Context(), "ann", s.id, head, false)
			wantError(t, name, err, fsm.ErrInvalid)
		}
		n.wantRounds(s, 1, 1)
		must(t, n.read(s))
	})
}

func TestUsersShareNothing(t *testing.T) {
	run(t, 2, func(t *testing.T, nodes ...*testNode) {
		anns, bobs := large("ann", "a"), large("bob", "a")
		nodes[0].wantRounds(anns, 1, 4)
		hash := sha256.Sum256([]byte(anns.files["data"][:64<<10]))
		for _, n := range nodes {
			wantError(t, "a task of bob", n.read(bobs), fsm.ErrValueLost)
			_, err := n.ReadBlock(t.Context(), "bob", anns.id, hash)
			wantError(t, "a block for bob", err, fsm.ErrValueLost)
			_, err = n.ReadBlock(t.Context(), "ann", anns.id, hash)
			must(t, err)
		}
		// Nodes do not check the hashes of uploads.
		wrong := slices.Clone(bobs.blocks[Hash(hash).String()])
		wrong[len(wrong)-1]++
		must(t, nodes[1].PutBlocks("bob", bytes.NewReader(wrong)))
		must(t, nodes[1].read(anns))
		nodes[0].wantRounds(bobs, 1, 4)
	})
}

func TestLeastRecentlyUsedGoesFirst(t *testing.T) {
	run(t, 1, func(t *testing.T, nodes ...*testNode) {
		n := nodes[0]
		n.fill("bob", "x")
		anns := n.fill("ann", "abc")
		must(t, n.read(anns[0]))
		time.Sleep(time.Minute)
		n.fill("ann", "d")
		n.wantRoots("acdx") // her own quota takes only her own folders
		n.fill("eve", "y")
		n.wantRoots("acdy")
		n.disk = n.used.Load()
		n.MakeRoom(unit)
		n.wantRoots("ady")
		must(t, n.read(anns[0]))
	})
}

func TestFoldersInUseStay(t *testing.T) {
	run(t, 1, func(t *testing.T, nodes ...*testNode) {
		n := nodes[0]
		old, recent := n.fill("ann", "ab"), large("ann", "c")
		n.unfinished[old[0].id] = true
		running, err := n.Fetch(t.Context(), &fsm.Task{Owner: "ann", Folder: old[1].id[:]})
		must(t, err)
		time.Sleep(time.Hour)
		n.wantRounds(recent, 1, 4)
		_, err = n.send(large("ann", "d"), false)
		wantError(t, "a fourth folder", err, errQuota)
		n.wantRoots("abc")

		running.Close()
		time.Sleep(time.Hour)
		n.MakeRoom(1 << 50)
		n.wantRoots("a")
		must(t, n.read(old[0]))
	})
}

func TestFullDisk(t *testing.T) {
	run(t, 1, func(t *testing.T, nodes ...*testNode) {
		n := nodes[0]
		n.cfg.PerUser, n.cfg.Total, n.disk = 1<<30, 1<<30, unit
		var content string
		for _, name := range "abcdef" { // the store looks at the disk once for each MiB
			content += noise(string(name))
		}
		s := newSample("ann", "/r", map[string]string{"data": content})
		_, err := n.send(s, false)
		wantError(t, "a folder that is larger than the disk", err, fsm.ErrDiskFull)
		n.disk = 1 << 30
		_, err = n.send(s, false)
		must(t, errors.Join(err, n.read(s)))
	})
}

func TestReplacedVersionsGo(t *testing.T) {
	run(t, 1, func(t *testing.T, nodes ...*testNode) {
		n := nodes[0]
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var versions []*sample
		for _, text := range []string{"unfinished", "replaced", "newest"} {
			versions = append(versions, newSample("ann", "/r", map[string]string{"a": text, "b": "same"}))
			_, err := n.send(versions[len(versions)-1], false)
			must(t, err)
			time.Sleep(time.Second)
		}
		n.unfinished[versions[0].id] = true
		go n.Run(ctx)
		time.Sleep(keepUnused + 2*sweepEvery)
		synctest.Wait()
		n.wantRoots("rr")
		wantError(t, "the replaced version", n.read(versions[1]), fsm.ErrValueLost)
		must(t, errors.Join(n.read(versions[0]), n.read(versions[2])))
	})
}

func TestVersionOfFailedCallStaysForDays(t *testing.T) {
	run(t, 1, func(t *testing.T, nodes ...*testNode) {
		n := nodes[0]
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		failed := newSample("ann", "/r", map[string]string{"a": "failed"})
		_, err := n.send(failed, false)
		must(t, err)
		u, err := n.Fetch(ctx, &fsm.Task{Owner: "ann", Folder: failed.id[:]})
		must(t, err)
		untouched := &tree{shelf: u.shelf, version: u.version}
		must(t, untouched.End(taskpacks.WithCall(ctx, taskpacks.Call{Folder: u}), 0, errors.New("division by zero")))
		u.Close()
		time.Sleep(time.Second)
		_, err = n.send(newSample("ann", "/r", map[string]string{"a": "newest"}), false)
		must(t, err)
		go n.Run(ctx)
		for _, want := range []string{"rr", "r"} {
			time.Sleep(keepLongest * 2 / 3)
			synctest.Wait()
			n.wantRoots(want)
		}
	})
}

func TestRestart(t *testing.T) {
	run(t, 1, func(t *testing.T, nodes ...*testNode) {
		n := nodes[0]
		s := n.fill("ann", "a")[0]
		n.restart()
		must(t, n.read(s))
		n.wantRoots("a")

		n.restart()
		n.wantRounds(newSample("ann", "/a", map[string]string{"data": s.files["data"] + "!"}), 1, 1)

		// A loss of power has cut a file off, and emptied a head.
		damaged := n.fill("bob", "b")[0]
		sh, err := n.shelfOf("bob")
		must(t, err)
		file := filepath.Join(sh.files.Name(), sh.versions[damaged.id].lookup("data").slot.String())
		must(t, errors.Join(os.Truncate(file, unit/2), os.WriteFile(sh.pathOf(Hash{1}), nil, 0o600)))
		n.restart()
		wantError(t, "a damaged version", n.read(damaged), fsm.ErrValueLost)
		n.wantRounds(damaged, 3)
		must(t, n.read(damaged))
	})
}

func TestFetchFromPeers(t *testing.T) {
	run(t, 4, func(t *testing.T, nodes ...*testNode) {
		a, b, c, d := nodes[0], nodes[1], nodes[2], nodes[3]
		s := a.fill("ann", "a")[0]
		must(t, b.read(s))
		a.isDown, b.lies = true, true
		wantError(t, "a wrong head", c.read(s), fsm.ErrValueLost)
		answer, err := c.Commit(t.Context(), "ann", s.id, s.head, false)
		if err != nil || answer.Missing == nil {
			t.Errorf("with wrong blocks: got %v and the error %v, want missing blocks", answer, err)
		}
		a.restart()
		a.isDown = false
		must(t, c.read(s))
		d.wantRounds(s)
	})
}

func TestDurable(t *testing.T) {
	run(t, 3, func(t *testing.T, nodes ...*testNode) {
		a, b, c := nodes[0], nodes[1], nodes[2]
		s := a.fill("ann", "a")[0]
		b.wantRoots("")
		commit := func(what string, want error) {
			_, err := a.send(s, true)
			synctest.Wait()
			wantError(t, what, err, want)
		}
		b.isDown, c.isDown = true, true
		commit("without a majority", fsm.ErrNoLeader)
		b.isDown, b.cfg.PerUser = false, unit/2
		commit("without room on a majority", errQuota)
		c.isDown = false
		commit("with a majority", nil)
		a.isDown, b.isDown = true, true
		c.restart()
		must(t, c.read(s))
	})
}
