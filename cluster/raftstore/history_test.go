package raftstore

import (
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestFirstConflict(t *testing.T) {
	own := History{{2, 1, 10, 200}, {4, 11, 20, 400}}
	for name, tt := range map[string]struct {
		leader    History
		committed uint64
		want      uint64
	}{
		"this node is behind":     {History{{2, 1, 10, 200}, {4, 11, 30, 400}, {5, 31, 40, 500}}, 20, 0},
		"a late request":          {History{{2, 1, 10, 200}}, 20, 0},
		"an uncommitted end":      {History{{4, 11, 15, 400}, {5, 16, 40, 500}}, 15, 0},
		"an uncommitted term":     {History{{3, 11, 15, 300}, {5, 16, 40, 500}}, 10, 0},
		"an unknown beginning":    {History{{4, 18, 40, 0}}, 20, 0},
		"no entries in common":    {History{{9, 90, 99, 900}}, 20, 0},
		"the end of a term lost":  {History{{4, 11, 15, 400}, {5, 16, 40, 500}}, 16, 16},
		"a whole term lost":       {History{{3, 11, 40, 300}, {5, 41, 50, 500}}, 20, 11},
		"a term used twice":       {History{{2, 1, 10, 200}, {4, 11, 40, 401}}, 20, 11},
		"an older term, later on": {History{{3, 90, 90, 0}}, 20, 11},
	} {
		if got := own.upTo(tt.committed).firstConflict(DecodeHistory(tt.leader.Encode())); got != tt.want {
			t.Errorf("%s: got a conflict at %d, want %d", name, got, tt.want)
		}
	}
	for _, b := range [][]byte{nil, []byte("id@127.0.0.1:7947"), own.Encode()[:50]} {
		if got := DecodeHistory(b); got != nil {
			t.Errorf("DecodeHistory(%q) = %v, want nil", b, got)
		}
	}
}

func TestHistoryIsBounded(t *testing.T) {
	var h History
	for i := range uint64(2 * maxTerms) {
		h = h.with(&raft.Log{Index: i + 1, Term: i + 1})
	}
	if h = DecodeHistory(h.Encode()); len(h) != maxTerms || h.last().Term != 2*maxTerms {
		t.Errorf("got %d terms up to %v, want the last %d", len(h), h.last(), maxTerms)
	}
}

func TestHistorySurvivesRestarts(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	cfg := Config{Dir: t.TempDir()}
	s, err := Open(cfg)
	must(err)
	defer func() { s.Close() }()
	restart := func() {
		must(s.Close())
		s, err = Open(cfg)
		must(err)
		must(s.LoadHistory())
	}
	check := func(after string, committed uint64, want ...TermRange) {
		t.Helper()
		for range 2 {
			if got := s.History(); !slices.Equal(got, want) || s.Committed() != committed {
				t.Fatalf("after %s: got %v, committed up to %d, want %v and %d", after, got, s.Committed(), want, committed)
			}
			restart()
		}
	}
	write := func(r TermRange) TermRange {
		entries := []*raft.Log{{Index: r.First, Term: r.Term, Type: raft.LogNoop, AppendedAt: time.Unix(0, r.Began)}}
		for index := r.First + 1; index <= r.Last; index++ {
			entries = append(entries, &raft.Log{Index: index, Term: r.Term})
		}
		must(s.Log.StoreLogs(entries))
		return r
	}
	snapshot := func(store raft.SnapshotStore, index, term uint64) {
		_, transport := raft.NewInmemTransport("")
		sink, err := store.Create(raft.SnapshotVersionMax, index, term, raft.Configuration{}, 1, transport)
		must(err)
		must(sink.Close())
	}

	a, b, c := write(TermRange{1, 1, 1, 100}), write(TermRange{2, 2, 9, 200}), write(TermRange{3, 10, 12, 300})
	must(s.SaveCommitted(4))
	check("appending", 4, a, b, c)
	must(s.Log.DeleteRange(8, 12))
	b.Last, c = 7, write(TermRange{4, 8, 30, 400})
	check("a new leader", 4, a, b, c)
	snapshot(s.Snapshots, 10, 4)
	must(s.Log.DeleteRange(1, 10))
	check("a snapshot", 10, a, b, c)

	c.Last = 15
	must(s.CheckLeader(History{a, b, c, {5, 16, 40, 500}}, 10))
	snapshot(s.Snapshots, 20, 5)
	check("the leader's snapshot within uncommitted entries", 20, a, b, c, TermRange{5, 16, 20, 500})
	snapshot(s.snapshots.FileSnapshotStore, 50, 7)
	restart()
	check("a snapshot of an earlier release", 50, TermRange{7, 50, 50, 0})
}
