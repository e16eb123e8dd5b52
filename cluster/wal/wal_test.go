package wal

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"pgregory.net/rapid"
)

// newEntries returns entries with consecutive indexes. Each has size bytes of data, or a few more.
func newEntries(first uint64, n, size int) []*raft.Log {
	var entries []*raft.Log
	for i := range uint64(n) {
		data := append(fmt.Appendf(nil, "entry %d ", first+i), bytes.Repeat([]byte{'x'}, size)...)
		entries = append(entries, &raft.Log{
			Index: first + i, Term: 3, Type: raft.LogType(i % 2), Data: data, AppendedAt: time.Unix(1700000000, int64(i)),
		})
	}
	return entries
}

// openSmall opens a log with segments of a few kilobytes.
func openSmall(t interface{ Fatal(...any) }, dir string) *Log {
	l, err := open(dir, 5000)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// read returns all entries of the log in dir.
func read(dir string) (entries []*raft.Log, err error) {
	l, err := Open(dir)
	if err != nil {
		return nil, err
	}
	defer l.Close()
	first, _ := l.FirstIndex()
	last, _ := l.LastIndex()
	for i := first; i <= last && i > 0; i++ {
		e := new(raft.Log)
		if err := l.GetLog(i, e); err != nil {
			return nil, err
		}
		entries = append(entries, e)
	}
	return entries, nil
}

// files returns the content of all files in dir.
func files(t interface{ Fatal(...any) }, dir string) map[string][]byte {
	found := map[string][]byte{}
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if found[e.Name()], err = os.ReadFile(filepath.Join(dir, e.Name())); err != nil {
			t.Fatal(err)
		}
	}
	return found
}

// writeFiles writes files to a new directory.
func writeFiles(t interface{ Fatal(...any) }, dir string, files map[string][]byte) {
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	for name, data := range files {
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func equal(a, b *raft.Log) bool {
	return a.Index == b.Index && a.Term == b.Term && a.Type == b.Type && bytes.Equal(a.Data, b.Data) &&
		a.AppendedAt.Equal(b.AppendedAt)
}

// TestLog compares a log with a simple model, while entries are appended and deleted and the log is
// reopened. The process also dies during appends. Then the disk has some blocks of that append and
// not others, and the log must still open, with everything from before.
func TestLog(t *testing.T) {
	base := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		dir := filepath.Join(base, "log")
		writeFiles(t, dir, nil)
		l := openSmall(t, dir)
		defer func() { l.Close() }()
		var want []*raft.Log // what the log has
		next := rapid.Uint64Range(1, 100).Draw(t, "first index")
		reopen := func() {
			if err := l.Close(); err != nil {
				t.Fatal(err)
			}
			l = openSmall(t, dir)
		}
		draw := func() []*raft.Log {
			size := rapid.SampledFrom([]int{0, 300, 3000}).Draw(t, "size")
			return newEntries(next, rapid.IntRange(1, 5).Draw(t, "entries"), size)
		}
		t.Repeat(map[string]func(*rapid.T){
			"append": func(t *rapid.T) {
				if rapid.IntRange(0, 9).Draw(t, "snapshot") == 0 { // raft got a snapshot, which reaches further
					want, next = nil, next+rapid.Uint64Range(1, 100).Draw(t, "gap")
				}
				added := draw()
				if err := l.StoreLogs(added); err != nil {
					t.Fatal(err)
				}
				want, next = append(want, added...), next+uint64(len(added))
			},
			"crash during an append": func(t *rapid.T) {
				before := files(t, dir)
				added := draw()
				if err := l.StoreLogs(added); err != nil {
					t.Fatal(err)
				}
				after := files(t, dir)
				const block = 512
				for name, data := range after {
					if _, there := before[name]; !there || bytes.Equal(data, before[name]) {
						continue // a new segment gets its name when it is complete
					}
					old := append(bytes.Clone(before[name]), make([]byte, len(data))...)
					changed := 0
					for at := 0; at < len(data); at += block {
						now := data[at:min(at+block, len(data))]
						if bytes.Equal(now, old[at:at+len(now)]) {
							continue
						}
						if changed++; changed < 30 && rapid.Bool().Draw(t, "lost") {
							copy(now, old[at:])
						}
					}
				}
				if err := l.Close(); err != nil {
					t.Fatal(err)
				}
				writeFiles(t, dir, after)
				l = openSmall(t, dir)
				last, _ := l.LastIndex()
				if last+1 < next || last >= next+uint64(len(added)) {
					t.Fatalf("the log ends at %d, want %d or some of the %d entries after it", last, next-1, len(added))
				}
				want, next = append(want, added[:last+1-next]...), last+1
			},
			"delete the oldest": func(t *rapid.T) {
				if len(want) == 0 {
					t.Skip()
				}
				n := rapid.IntRange(1, len(want)).Draw(t, "entries")
				first, _ := l.FirstIndex() // deleted entries may be back since a restart
				if err := l.DeleteRange(first, want[n-1].Index); err != nil {
					t.Fatal(err)
				}
				want = want[n:]
			},
			"delete the newest": func(t *rapid.T) {
				if len(want) == 0 {
					t.Skip()
				}
				n := rapid.IntRange(0, len(want)-1).Draw(t, "entries left")
				if err := l.DeleteRange(want[n].Index, next-1); err != nil {
					t.Fatal(err)
				}
				want, next = want[:n], want[n].Index
			},
			"restart": func(t *rapid.T) { reopen() },
			"": func(t *rapid.T) {
				first, _ := l.FirstIndex()
				last, _ := l.LastIndex()
				if last == 0 && len(want) == 0 {
					return
				}
				if last != next-1 || first == 0 || len(want) > 0 && first > want[0].Index {
					t.Fatalf("the log has entries %d to %d, want %d up to %d", first, last, len(want), next-1)
				}
				for _, e := range want {
					got := new(raft.Log)
					if err := l.GetLog(e.Index, got); err != nil || !equal(got, e) {
						t.Fatalf("entry %d: got %.80v, %v", e.Index, got, err)
					}
				}
				if err := l.GetLog(next, new(raft.Log)); err != raft.ErrLogNotFound { // raft compares with !=
					t.Fatalf("entry %d after the last: got %v", next, err)
				}
			},
		})
	})
}

// TestDamage changes every byte of a log, one at a time. The log must then either open with all
// entries, or return a DamageError. Only damage to the last append may look like a crash.
func TestDamage(t *testing.T) {
	const first = "00000000000000000001.log"
	dir := filepath.Join(t.TempDir(), "log")
	l := openSmall(t, dir)
	for _, next := range []uint64{1, 4, 7, 10} {
		if next == 7 {
			l.full = 0 // the rest is in a second segment
		} else {
			l.full = 5000
		}
		if err := l.StoreLogs(newEntries(next, 3, 20)); err != nil {
			t.Fatal(err)
		}
	}
	l.Close()
	whole := files(t, dir)
	if len(whole) != 2 || len(whole[first]) == 0 {
		t.Fatalf("the log has the files %v, want two", slices.Collect(maps.Keys(whole)))
	}
	for name, data := range whole {
		whole[name] = data[:min(len(data), len(bytes.TrimRight(data, "\x00"))+100)]
	}
	refused := 0
	for name, data := range whole {
		for at := range data {
			damaged := maps.Clone(whole)
			damaged[name] = bytes.Clone(data)
			damaged[name][at] ^= 1 << (at % 8)
			writeFiles(t, dir, damaged)
			got, err := read(dir)
			switch {
			case errors.As(err, new(DamageError)):
				refused++
			case err != nil:
				t.Errorf("%s, byte %d: %v", name, at, err)
			case len(got) < 9:
				t.Errorf("%s, byte %d: %d entries without an error", name, at, len(got))
			}
		}
	}
	if refused < 500 {
		t.Errorf("%d damaged logs were refused", refused)
	}
	writeFiles(t, dir, map[string][]byte{"00000000000000000020.log": whole[first], "00000000000000000007.log": whole["00000000000000000007.log"]})
	if _, err := read(dir); !errors.As(err, new(DamageError)) {
		t.Errorf("two segments in the wrong order: got %v", err)
	}
}

// TestWriteFails: after a failed write, the log accepts no more entries, because nobody knows what
// the disk has.
func TestWriteFails(t *testing.T) {
	l, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if err := l.StoreLogs(newEntries(1, 1, 0)); err != nil {
		t.Fatal(err)
	}
	if err := l.StoreLogs(newEntries(1, 1, 0)); err == nil {
		t.Error("the log accepted an entry twice")
	}
	good := l.segments[0].file
	if l.segments[0].file, err = os.Open(l.segments[0].path); err != nil { // for reading only
		t.Fatal(err)
	}
	defer good.Close()
	failed := l.StoreLogs(newEntries(2, 1, 0))
	if failed == nil {
		t.Fatal("the write did not fail")
	}
	for name, f := range map[string]func() error{
		"StoreLogs":   func() error { return l.StoreLogs(newEntries(2, 1, 0)) },
		"DeleteRange": func() error { return l.DeleteRange(1, 1) },
	} {
		if err := f(); !errors.Is(err, failed) {
			t.Errorf("%s: got %v, want %v", name, err, failed)
		}
	}
}

// TestReadWhileWriting reads old entries while new ones are appended and the oldest are deleted.
func TestReadWhileWriting(t *testing.T) {
	l, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	var wg sync.WaitGroup
	done := make(chan struct{})
	for range 2 {
		wg.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}
				last, _ := l.LastIndex()
				var e raft.Log
				if err := l.GetLog(last, &e); err == nil && e.Index != last || err != nil && err != raft.ErrLogNotFound {
					t.Errorf("entry %d: got entry %d, %v", last, e.Index, err)
				}
			}
		})
	}
	for i := range uint64(20) {
		if err := l.StoreLogs(newEntries(1+i*4, 4, 1<<20)); err != nil {
			t.Error(err)
		}
		if i%5 == 4 {
			if err := l.DeleteRange(1, i*4); err != nil {
				t.Error(err)
			}
		}
	}
	close(done)
	wg.Wait()
}

// TestDirectoryIsNoPattern: a log opens again whatever its path contains, and leaves its neighbors alone.
func TestDirectoryIsNoPattern(t *testing.T) {
	for _, name := range []string{"data[1]", "data[", "data*", "data?", `data\1`} {
		parent := t.TempDir()
		dir, neighbor := filepath.Join(parent, name), filepath.Join(parent, "data1")
		writeFiles(t, neighbor, map[string][]byte{"1" + unfinishedExtension: nil})
		l, want := openSmall(t, dir), newEntries(1, 3, 10)
		if err := errors.Join(l.StoreLogs(want), l.Close()); err != nil {
			t.Fatal(err)
		}
		if got, err := read(dir); err != nil || !slices.EqualFunc(got, want, equal) {
			t.Errorf("%s: got %d entries, %v; want %d", name, len(got), err, len(want))
		}
		if len(files(t, neighbor)) != 1 {
			t.Errorf("%s: a file of another log was removed", name)
		}
	}
}
