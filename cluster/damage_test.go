package cluster

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/raftstore"
	"pytasks/cluster/wal"
)

// usedNode returns the configuration and the state of a stopped node that led a cluster of one. Its
// data contain two snapshots and a log that starts after the first of them and ends with "entry
// 59".
func usedNode(t *testing.T) (Config, *memory) {
	t.Helper()
	cfg := config(t, "a")
	cfg.TrailingLogs = 5
	a := open(t, cfg)
	leader(t, []*testNode{a})
	for i := range 50 {
		propose(t, a, fmt.Sprintf("entry %02d", i))
		if i == 24 || i == 49 {
			if err := a.log.Raft.Snapshot().Error(); err != nil {
				t.Fatal(err)
			}
		}
	}
	for i := range 10 {
		propose(t, a, fmt.Sprintf("entry %d", 50+i))
	}
	if err := a.Close(); err != nil {
		t.Fatal(err)
	}
	if got := len(snapshotsIn(t, cfg.Dir)); got != 2 {
		t.Fatalf("%d snapshots, want 2", got)
	}
	forgetOldEntries(t, filepath.Join(cfg.Dir, "raft", "log"), a.fsm.index-10-cfg.TrailingLogs)
	cfg.Boot = 2
	return cfg, a.fsm
}

// forgetOldEntries removes all entries up to last from the files of a log. The log itself would only
// remove whole files.
func forgetOldEntries(t *testing.T, dir string, last uint64) {
	t.Helper()
	l, err := wal.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	end, _ := l.LastIndex()
	var kept []*raft.Log
	for i := last + 1; i <= end; i++ {
		entry := new(raft.Log)
		if err := l.GetLog(i, entry); err != nil {
			t.Fatal(err)
		}
		kept = append(kept, entry)
	}
	if err := l.DeleteRange(1, end); err != nil {
		t.Fatal(err)
	}
	for _, entry := range kept {
		if err := l.StoreLog(entry); err != nil {
			t.Fatal(err)
		}
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
}

// snapshotsIn returns the directories of the snapshots, the newest first.
func snapshotsIn(t *testing.T, dir string) []string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(dir, "raft", "snapshots", "*"))
	if err != nil {
		t.Fatal(err)
	}
	slices.Sort(found) // all have the same term, and indexes of two digits
	slices.Reverse(found)
	return found
}

// rewrite changes a file.
func rewrite(t *testing.T, path string, f func([]byte) []byte) {
	t.Helper()
	raw, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, f(raw), 0o600); err != nil {
		t.Fatal(err)
	}
}

// flip damages every occurrence of a text in a file.
func flip(t *testing.T, path, text string) {
	t.Helper()
	rewrite(t, path, func(raw []byte) []byte {
		damaged := bytes.ReplaceAll(raw, []byte(text), append([]byte{text[0] ^ 1}, text[1:]...))
		if bytes.Equal(damaged, raw) {
			t.Fatalf("%q is not in %s", text, path)
		}
		return damaged
	})
}

func flipMiddle(raw []byte) []byte {
	raw[len(raw)/2] ^= 1
	return raw
}

// TestDamagedData: a node with damaged data does not start, unless it does not need what is
// damaged. The error is one sentence that names the file and says what to do.
func TestDamagedData(t *testing.T) {
	used, usedState := usedNode(t)
	votes := func(dir string) string { return filepath.Join(dir, "raft", "raft.db") }
	log := func(t *testing.T, dir string) string {
		found, err := filepath.Glob(filepath.Join(dir, "raft", "log", "*"))
		if err != nil || len(found) != 1 {
			t.Fatalf("the log has the files %v, %v, want one", found, err)
		}
		return found[0]
	}
	data := func(t *testing.T, dir string, n int) string {
		return filepath.Join(snapshotsIn(t, dir)[n], "state.bin")
	}
	meta := func(t *testing.T, dir string, n int) string {
		return filepath.Join(snapshotsIn(t, dir)[n], "meta.json")
	}
	empty := func([]byte) []byte { return nil }
	remove := func(t *testing.T, path string) {
		if err := os.RemoveAll(path); err != nil {
			t.Fatal(err)
		}
	}
	const stateIsNew, stateIsGone = true, false
	for _, test := range []struct {
		name   string
		state  bool // true = the state has applied the whole log
		damage func(t *testing.T, dir string)
		want   string // in the error; "" means the node starts, with all its entries
	}{
		{"nothing", stateIsGone, func(*testing.T, string) {}, ""},
		{"nothing, new state", stateIsNew, func(*testing.T, string) {}, ""},
		{"last entry", stateIsNew, func(t *testing.T, dir string) { flip(t, log(t, dir), "entry 59") }, "the log was lost"},
		{"entry in the middle", stateIsGone, func(t *testing.T, dir string) { flip(t, log(t, dir), "entry 54") }, "log is damaged: entry "},
		{"log cut in half", stateIsNew, func(t *testing.T, dir string) {
			rewrite(t, log(t, dir), func(raw []byte) []byte { return raw[:bytes.Index(raw, []byte("entry 55"))] })
		}, "the log was lost"},
		{"log cut to a few bytes", stateIsGone, func(t *testing.T, dir string) {
			rewrite(t, log(t, dir), func(raw []byte) []byte { return raw[:5] })
		}, "log is damaged: the head of "},
		{"log deleted", stateIsGone, func(t *testing.T, dir string) { remove(t, filepath.Dir(log(t, dir))) }, "raft/log is gone"},
		{"votes cut in half", stateIsNew, func(t *testing.T, dir string) {
			rewrite(t, votes(dir), func(raw []byte) []byte { return raw[:len(raw)/2/4096*4096] })
		}, "raft.db is damaged: "},
		{"votes cut to two pages", stateIsNew, func(t *testing.T, dir string) {
			rewrite(t, votes(dir), func(raw []byte) []byte { return raw[:8192] })
		}, "raft.db is damaged: "},
		{"votes empty", stateIsNew, func(t *testing.T, dir string) { rewrite(t, votes(dir), empty) }, "raft.db is gone"},
		{"votes deleted", stateIsNew, func(t *testing.T, dir string) { remove(t, votes(dir)) }, "raft.db is gone"},
		{"log and snapshots deleted", stateIsGone, func(t *testing.T, dir string) { remove(t, filepath.Join(dir, "raft")) }, "raft is gone"},
		{"all but the state deleted", stateIsNew, func(t *testing.T, dir string) {
			remove(t, filepath.Join(dir, "raft"))
			remove(t, filepath.Join(dir, membership.IdentityFile))
		}, "raft is gone"},
		{"newest snapshot", stateIsGone, func(t *testing.T, dir string) { rewrite(t, data(t, dir, 0), flipMiddle) }, "state.bin: CRC mismatch"},
		{"newest snapshot, new state", stateIsNew, func(t *testing.T, dir string) { rewrite(t, data(t, dir, 0), flipMiddle) }, ""},
		{"newest snapshot deleted", stateIsGone, func(t *testing.T, dir string) { remove(t, data(t, dir, 0)) }, "state.bin: "},
		{"newest meta", stateIsNew, func(t *testing.T, dir string) { rewrite(t, meta(t, dir, 0), flipMiddle) }, "meta.json"},
		{"older snapshot", stateIsGone, func(t *testing.T, dir string) { rewrite(t, data(t, dir, 1), flipMiddle) }, ""},
		{"older meta", stateIsGone, func(t *testing.T, dir string) { rewrite(t, meta(t, dir, 1), flipMiddle) }, ""},
		{"both snapshots", stateIsGone, func(t *testing.T, dir string) {
			rewrite(t, data(t, dir, 0), flipMiddle)
			rewrite(t, data(t, dir, 1), flipMiddle)
		}, "state.bin: CRC mismatch"},
		{"both snapshots, new state", stateIsNew, func(t *testing.T, dir string) {
			rewrite(t, data(t, dir, 0), flipMiddle)
			rewrite(t, data(t, dir, 1), flipMiddle)
		}, ""},
		{"both metas", stateIsNew, func(t *testing.T, dir string) {
			rewrite(t, meta(t, dir, 0), empty)
			rewrite(t, meta(t, dir, 1), flipMiddle)
		}, "meta.json"},
		{"snapshots deleted", stateIsNew, func(t *testing.T, dir string) { remove(t, filepath.Join(dir, "raft", "snapshots")) }, "snapshots before it are gone"},
		{"identity damaged", stateIsNew, func(t *testing.T, dir string) {
			rewrite(t, filepath.Join(dir, membership.IdentityFile), func(raw []byte) []byte { return raw[:len(raw)/2] })
		}, "cluster.json is damaged"},
		{"identity empty", stateIsNew, func(t *testing.T, dir string) { rewrite(t, filepath.Join(dir, membership.IdentityFile), empty) }, "cluster.json is damaged"},
		{"identity deleted", stateIsNew, func(t *testing.T, dir string) { remove(t, filepath.Join(dir, membership.IdentityFile)) }, "cluster.json is missing"},
		{"addresses damaged", stateIsNew, func(t *testing.T, dir string) {
			if err := os.WriteFile(filepath.Join(dir, membership.PeersFile), []byte(`[{"id":`), 0o600); err != nil {
				t.Fatal(err)
			}
		}, ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			cfg := used
			cfg.Dir = t.TempDir()
			if err := os.CopyFS(cfg.Dir, os.DirFS(used.Dir)); err != nil {
				t.Fatal(err)
			}
			test.damage(t, cfg.Dir)
			state := func() *memory {
				if test.state {
					return &memory{durable: usedState.index}
				}
				return &memory{}
			}
			if test.want == "" {
				cfg.FSM = state()
				a := open(t, cfg)
				leader(t, []*testNode{a})
				propose(t, a, "one more")
				if !test.state && (!a.fsm.has("entry 00") || !a.fsm.has("entry 59")) {
					t.Errorf("entries are missing: %q", a.fsm.entries)
				}
				return
			}
			for range 2 { // the error is the same at the next start
				cfg.FSM = state()
				_, err := tryOpen(t, cfg)
				if err == nil || !strings.Contains(err.Error(), test.want) || !strings.Contains(err.Error(), cfg.Dir) ||
					!strings.Contains(err.Error(), "empty data directory") || strings.Contains(err.Error(), "\n") {
					t.Fatalf("got %v, want one sentence that names a file, with %q, and says what to do", err, test.want)
				}
			}
		})
	}
}

// TestDamagedSnapshotIsReplaced: when a new node needs a snapshot that turns out to be damaged,
// another snapshot replaces it.
func TestDamagedSnapshotIsReplaced(t *testing.T) {
	cfg, state := usedNode(t)
	rewrite(t, filepath.Join(snapshotsIn(t, cfg.Dir)[0], "state.bin"), flipMiddle)
	cfg.FSM = state
	a := open(t, cfg)
	leader(t, []*testNode{a})
	b := joining(t, []*testNode{a}, "b")
	eventually(t, "the newcomer has it all", func() bool {
		propose(t, a, "later") // after a membership change, raft takes no snapshot until there is another entry
		return b.fsm.has("entry 00") && b.fsm.has("entry 59")
	})
}

// TestForeignLog: a node refuses a log that contains the votes of another node.
func TestForeignLog(t *testing.T) {
	used, _ := usedNode(t)
	used.FSM, used.ID = &memory{}, uuid.NewString()
	_, err := tryOpen(t, used)
	if err == nil || !strings.Contains(err.Error(), "data of two nodes were mixed up") || !strings.Contains(err.Error(), raftstore.Advice) {
		t.Errorf("with the log of another node: got %v", err)
	}
}
