package fsm

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
	"pytasks/taskpacks/forms"
)

// From Level6 on, the results of a named run are promised until they are fetched: no purge deletes them before the
// run expires. This file counts them, so that the leader can hold back new runs instead.

// HeldBack begins the reason why a run waits for room. Clients look for it.
const HeldBack = "held back, because "

// promises counts the finished tasks of named runs.
type promises struct {
	total  holding // of the promised runs
	users  int     // who have promised runs
	owners map[string]*ownerPromises
}

type ownerPromises struct {
	holding  // of the promised runs
	promised int
	runs     map[string]*runResults // all that have finished tasks, by name
}

type runResults struct {
	holding
	isPromised bool
}

// set says whether a run is unfetched, and returns whether it has promised results.
func (p *promises) set(owner, name string, isUnfetched bool) bool {
	o := p.owners[owner]
	if o == nil || o.runs[name] == nil {
		return false
	}
	if r := o.runs[name]; r.isPromised != isUnfetched {
		by := map[bool]int{true: 1, false: -1}[isUnfetched]
		p.total.merge(&r.holding, by)
		o.merge(&r.holding, by)
		p.users += min(1, o.promised+by) - min(1, o.promised)
		r.isPromised, o.promised = isUnfetched, o.promised+by
	}
	return isUnfetched
}

// countNamed adds a finished task if by is 1, and removes it if by is -1. It ignores tasks outside named runs.
func (c *contents) countNamed(t *Task, by int) {
	if t.RunStart == 0 && !t.Program {
		return
	}
	p, result := c.promises, resultOf(t)
	o := p.owners[t.Owner]
	if o == nil {
		o = &ownerPromises{runs: map[string]*runResults{}}
		p.owners[strings.Clone(t.Owner)] = o
	}
	r := o.runs[t.Run]
	if r == nil {
		r = new(runResults)
		o.runs[strings.Clone(t.Run)] = r
		c.runs.Review(t.Owner, t.Run)
	}
	if r.change(&result, by); r.isPromised {
		p.total.change(&result, by)
		o.change(&result, by)
	}
	if r.count == 0 {
		p.set(t.Owner, t.Run, false)
		delete(o.runs, t.Run)
		c.runs.Review(t.Owner, t.Run)
	}
}

// loadPromises reads all finished tasks, because only their records name their runs.
func (c *contents) loadPromises(tx store.Tx) error {
	c.promises = &promises{owners: map[string]*ownerPromises{}}
	if tables.ReadMeta(tx).Level >= Level6 {
		c.runs.KeepPromises(c.promises.set)
	}
	var t Task
	return tx.Bucket(tables.BucketDone).Each(func(_, val []byte) error {
		t = Task{}
		if err := t.UnmarshalVTUnsafe(val); err != nil {
			return store.Damaged("decode task record: %w", err)
		}
		c.countNamed(&t, 1)
		return nil
	})
}

// Promised returns a user's portion of the promised results, and how many of the user's runs have some.
func (s *State) Promised(owner string) (p Portion, runs int) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	p = Portion{Total: s.promises.total.usage(), Users: s.promises.users}
	if o := s.promises.owners[owner]; o != nil {
		p.Own, runs = o.usage(), o.promised
	}
	return p, runs
}

// IsPromised reports whether a run has promised results.
func (s *State) IsPromised(owner, name string) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	o := s.promises.owners[owner]
	return o != nil && o.runs[name] != nil && o.runs[name].isPromised
}

// LargestPromised returns the names of up to n of a user's runs with promised results, the largest first.
func (s *State) LargestPromised(owner string, n int, size func(Usage) int64) []string {
	s.mu.RLock()
	defer s.mu.RUnlock()
	runs := cmp.Or(s.promises.owners[owner], &ownerPromises{}).runs
	names := slices.DeleteFunc(slices.Collect(maps.Keys(runs)), func(name string) bool { return !runs[name].isPromised })
	slices.SortFunc(names, func(a, b string) int {
		return cmp.Or(cmp.Compare(size(runs[b].usage()), size(runs[a].usage())), cmp.Compare(a, b))
	})
	return names[:min(n, len(names))]
}

// RoundSize returns a number of bytes as people write it.
func RoundSize(bytes int64) string { return forms.RoundSize(bytes) }
