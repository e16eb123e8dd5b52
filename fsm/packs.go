package fsm

import (
	"bytes"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
)

// RemoveLimit is the number of tasks that one PackRemove fails, unless its sender sets another
// limit.
const RemoveLimit = 1000

// Limits that Apply checks must be the same on all nodes: otherwise their states differ.
const (
	// keptReleases is how many releases of a pack are kept. There can be more, up to maxReleases,
	// if unfinished tasks need them. Scripts have limits of their own.
	keptReleases = 5
	maxReleases  = 20
	// maxPackInfo limits the description of a release, in bytes.
	maxPackInfo = 1 << 20
	// removeBytes limits the arguments and logs of the tasks that one PackRemove fails, in bytes.
	// The last task may exceed it.
	removeBytes = 8 << 20
)

// find returns a release of a pack, nil if it is not installed. A nil pack has none.
func (p *Pack) find(release string) *PackRelease {
	for _, r := range p.GetReleases() {
		if r.Release == release {
			return r
		}
	}
	return nil
}

// clone returns a copy of a pack's record to change. The releases in it must be replaced, never
// changed.
func (p *Pack) clone() *Pack {
	return &Pack{
		Name: p.Name, Releases: slices.Clone(p.Releases),
		Current: p.Current, Previous: p.Previous, Removing: p.Removing, Runs: slices.Clone(p.Runs),
	}
}

func (r *PackRelease) clone() *PackRelease {
	return &PackRelease{
		Release: r.Release, Version: r.Version, Digest: r.Digest, Size: r.Size, Kind: r.Kind, Info: r.Info,
		InstalledMs: r.InstalledMs, InstalledIndex: r.InstalledIndex, Removing: r.Removing,
		Script: r.Script, UsedMs: r.UsedMs, Users: r.Users, Unlisted: r.Unlisted,
	}
}

// setCurrent makes a release the current one.
func (p *Pack) setCurrent(release string) {
	if p.Current != release {
		p.Previous, p.Current = p.Current, release
	}
}

// rank says how well a release suits as the current one: an installed release best, then a script, then an
// unlisted script. A nil release has the lowest rank.
func (r *PackRelease) rank() int {
	switch {
	case r == nil:
		return 0
	case r.Unlisted:
		return 1
	case r.Script:
		return 2
	}
	return 3
}

// chooseCurrent makes sure that Current and Previous accept tasks. If the current release does not,
// the newest one that does replaces it. A script replaces it only if there is nothing else.
func (p *Pack) chooseCurrent() {
	takes := func(r *PackRelease) bool { return r != nil && !r.Removing }
	if !takes(p.find(p.Previous)) {
		p.Previous = ""
	}
	if !takes(p.find(p.Current)) {
		p.Current = ""
		for _, r := range p.Releases {
			if takes(r) && r.rank() >= p.find(p.Current).rank() {
				p.Current = r.Release
			}
		}
	}
	if p.Previous == p.Current {
		p.Previous = ""
	}
	p.Removing = p.Current == ""
}

// putPack stores the record of a pack, or deletes it if the pack has no releases.
func (a *applier) putPack(p *Pack) {
	a.changes.Packs = true
	a.notePackChange(p.Name)
	if len(p.Releases) == 0 {
		delete(a.packs, p.Name)
		a.mem.packs.put(p.Name, nil)
		return
	}
	p.chooseCurrent()
	a.packs[p.Name] = p
	a.mem.packs.put(p.Name, p)
	a.mem.bytes += p.SizeVT()
}

// dropReleases removes the releases that gone selects. No unfinished task may need them.
func (a *applier) dropReleases(p *Pack, gone func(*PackRelease) bool) {
	p.Releases = slices.DeleteFunc(p.Releases, func(r *PackRelease) bool {
		if !gone(r) {
			return false
		}
		a.index.ready.ForgetRelease(p.Name, r.Release)
		p.Runs = slices.DeleteFunc(p.Runs, func(run *ScriptRun) bool { return run.Release == r.Release })
		return true
	})
}

// packTasks returns how many unfinished tasks need a release.
func (a *applier) packTasks(pack, release string) int {
	return a.index.ready.PackTasks(PackKey(pack, release))
}

// releaseInstalled reports whether the release that a new task needs is installed. If it is a
// script, releaseInstalled also records this use, see scriptUsed and scriptRun.
func (a *applier) releaseInstalled(n *NewTask) bool {
	if n.Release == "" {
		return true // compiled into the nodes; the task waits if no node has it
	}
	p := a.packs[PackOf(n.Type)]
	r := p.find(n.Release)
	if r == nil || r.Removing {
		return false
	}
	a.scriptUsed(p, r)
	a.scriptRun(n, r)
	return true
}

func (a *applier) packPut(c *PackPut) (*Outcome, error) {
	validName := c.Name != "" && len(c.Name) <= maxNameLen && !strings.ContainsAny(c.Name, ".@")
	if !validName || c.Release == "" || len(c.Release) > maxNameLen ||
		len(c.Digest) != digestLen || len(c.Info) > maxPackInfo {
		return &Outcome{Code: Code_INVALID}, nil
	}
	p := a.packs[c.Name]
	if p == nil {
		p = &Pack{Name: strings.Clone(c.Name)}
	}
	p = p.clone()
	r := p.find(c.Release)
	switch {
	case p.Removing || r.GetRemoving():
		return &Outcome{Code: Code_PACK_BUSY}, nil
	case r == nil:
		r = &PackRelease{ // it shares no memory with the log entry
			Release: strings.Clone(c.Release), Version: strings.Clone(c.Version), Kind: strings.Clone(c.Kind),
			Digest: bytes.Clone(c.Digest), Size: c.Size, Info: bytes.Clone(c.Info), Script: c.Script,
			InstalledMs: a.clock(), InstalledIndex: a.changes.Index, Unlisted: c.Unlisted,
		}
		if r.Script {
			r.UsedMs = a.now
		}
		if r.Script || a.Level() >= Level2 {
			r.Users = []string{a.taskOwner()}
		}
		p.Releases = append(p.Releases, r)
	case !bytes.Equal(r.Digest, c.Digest):
		return &Outcome{Code: Code_INVALID}, nil
	}
	if r.Script {
		return a.putScript(p, r), nil
	}
	p.setCurrent(r.Release)
	installed := 0
	for _, r := range p.Releases {
		if !r.Script {
			installed++
		}
	}
	excess := installed - keptReleases
	a.dropReleases(p, func(r *PackRelease) bool { // the oldest first
		if excess <= 0 || r.Script || r.Release == p.Current || r.Release == p.Previous ||
			a.packTasks(p.Name, r.Release) > 0 {
			return false
		}
		excess--
		installed--
		return true
	})
	if installed > maxReleases {
		return &Outcome{Code: Code_PACK_BUSY}, nil
	}
	a.putPack(p)
	return &Outcome{}, nil
}

func (a *applier) packUse(c *PackUse) (*Outcome, error) {
	p := a.packs[c.Name]
	r := p.find(c.Release)
	if r == nil || r.Removing {
		return &Outcome{Code: Code_NOT_FOUND}, nil
	}
	p = p.clone()
	p.setCurrent(r.Release)
	a.putPack(p)
	return &Outcome{}, nil
}

// packRemove removes releases that no unfinished task needs. With Force, it fails those tasks
// first. Until all have failed, the releases stay, but take no new tasks.
func (a *applier) packRemove(c *PackRemove) (*Outcome, error) {
	p := a.packs[c.Name]
	selected := func(r *PackRelease) bool {
		return (c.Release == "" || r.Release == c.Release) && (r.Removing || !c.Resume)
	}
	if !slices.ContainsFunc(p.GetReleases(), selected) {
		return &Outcome{Code: Code_NOT_FOUND}, nil
	}
	p = p.clone()
	tasks := 0
	for _, r := range p.Releases {
		if selected(r) {
			tasks += a.packTasks(p.Name, r.Release)
		}
	}
	if tasks > 0 && !c.Force {
		return &Outcome{Code: Code_PACK_BUSY, Count: uint64(tasks)}, nil
	}
	limit, size, next := int(c.Limit), removeBytes, p.releaseAfterRemoval(selected)
	delete(a.packs, p.Name) // until putPack: no task may move to a release that is about to be removed
	for i, r := range p.Releases {
		if !selected(r) {
			continue
		}
		for _, l := range a.index.packTasks(PackKey(p.Name, r.Release), limit) {
			if size <= 0 {
				break
			}
			size -= l.bytes
			if err := a.failRemoved(l.Key, next); err != nil {
				return nil, err
			}
			tasks, limit = tasks-1, limit-1
		}
		p.Releases[i] = r.clone()
		p.Releases[i].Removing = true
	}
	if tasks == 0 {
		a.dropReleases(p, selected)
	}
	a.putPack(p)
	return &Outcome{Count: uint64(tasks)}, nil
}

// failRemoved fails a task because its pack is being removed. A task with Latest that does not run moves to
// the release next instead, unless that is "".
func (a *applier) failRemoved(k Key, next string) error {
	old, err := a.task(k)
	if err != nil {
		return err
	}
	t := old.clone()
	if t.Latest && t.Status != Status_STARTED && next != "" {
		a.moveTo(t, next)
		a.putTask(old, t)
		return nil
	}
	// All nodes must store the same text, so changing it needs a higher cluster level.
	t.Error = &Failure{Type: "PackRemoved", Message: "the pack was removed: install it again and send the task again"}
	t.finish(a.clock(), Status_FAILURE, ReasonPackRemoved)
	a.putTask(old, t)
	return nil
}

// packTasks returns at most limit unfinished tasks that need a PackKey. Their order depends only on
// their records: first pending tasks, then running ones, then those that wait for their due time.
func (x *index) packTasks(key string, limit int) []*unfinishedTask {
	out := make([]*unfinishedTask, 0, min(limit, x.ready.PackTasks(key)))
	take := func(l *unfinishedTask) bool {
		if len(out) == cap(out) {
			return false
		}
		if l.Line.Queue.Pack == key {
			out = append(out, l)
		}
		return true
	}
	for priority := MaxPriority; priority >= 0 && len(out) < cap(out); priority-- {
		for _, l := range x.ready.FirstOfPack(key, uint8(priority), cap(out)) {
			take(x.tasks[l.Key])
		}
	}
	var running []*unfinishedTask
	for _, g := range x.byNode {
		for l := g.first; l != nil; l = l.next {
			running = append(running, l)
		}
	}
	slices.SortFunc(running, compareOrder)
	for _, l := range running {
		take(l)
	}
	x.due.Ascend(take)
	return out
}

// Packs returns the records of the installed packs, sorted by name.
func (s *State) Packs() []*Pack {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return sortedByName(s.visible().packs)
}

// Pack returns the record of an installed pack, nil if it is not installed.
func (s *State) Pack(name string) *Pack {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.visible().packs[name]
}

// PackTasks returns the number of unfinished tasks that need a PackKey.
func (s *State) PackTasks(key string) int {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.index.ready.PackTasks(key)
}

// maxPackChanges limits the packs whose last change a node remembers.
const maxPackChanges = 10_000

// packChanges says when packs were last changed, also those that were removed. It is neither stored nor replicated,
// and knows only the log entries that were applied since it was created.
type packChanges struct {
	last map[string]uint64 // log index, by name
}

func newPackChanges() *packChanges { return &packChanges{last: map[string]uint64{}} }

// notePackChange records that the current log entry has written the record of a pack.
func (a *applier) notePackChange(name string) {
	if len(a.index.packChanges.last) >= maxPackChanges {
		a.index.packChanges = newPackChanges()
	}
	a.index.packChanges.last[strings.Clone(name)] = a.changes.Index
}

// WatchPacks returns a function that reports whether a pack may have changed since this call. Changes count even if
// they were undone, or chose the release that was current anyway. If the node cannot know, as after a snapshot
// has replaced its state, the function returns true.
func (s *State) WatchPacks() (changed func(name string) bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	changes, since := s.index.packChanges, s.applied
	before := s.excerpt.Load()
	return func(name string) bool {
		s.mu.RLock()
		defer s.mu.RUnlock()
		if now := s.excerpt.Load(); before != nil || now != nil {
			return before == nil || now == nil || !proto.Equal(before.packs[name], now.packs[name])
		}
		return s.index.packChanges != changes || changes.last[name] > since
	}
}
