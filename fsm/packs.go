package fsm

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/google/uuid"
	"google.golang.org/protobuf/proto"

	"pytasks/fsm/internal/record"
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

// findRelease returns a release of a pack, nil if it is not installed. A nil pack has none.
func findRelease(p *Pack, release string) *PackRelease {
	for _, r := range p.GetReleases() {
		if r.Release == release {
			return r
		}
	}
	return nil
}

// clonePack returns a copy of a pack's record to change. The releases in it must be replaced, never
// changed.
func clonePack(p *Pack) *Pack {
	return &Pack{
		Name: p.Name, Releases: slices.Clone(p.Releases),
		Current: p.Current, Previous: p.Previous, Removing: p.Removing, Runs: slices.Clone(p.Runs),
	}
}

// setCurrent makes a release the current one.
func setCurrent(p *Pack, release string) {
	if p.Current != release {
		p.Previous, p.Current = p.Current, release
	}
}

// rank says how well a release suits as the current one: an installed release best, then a script, then an
// unlisted script. A nil release has the lowest rank.
func rank(r *PackRelease) int {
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
func chooseCurrent(p *Pack) {
	takes := func(r *PackRelease) bool { return r != nil && !r.Removing }
	if !takes(findRelease(p, p.Previous)) {
		p.Previous = ""
	}
	if !takes(findRelease(p, p.Current)) {
		p.Current = ""
		for _, r := range p.Releases {
			if takes(r) && rank(r) >= rank(findRelease(p, p.Current)) {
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
	a.notePackChange(p.Name)
	if len(p.Releases) == 0 {
		a.mem.Packs.Put(p.Name, nil)
		return
	}
	chooseCurrent(p)
	a.mem.Packs.Put(p.Name, p)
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
	r := findRelease(p, n.Release)
	if r == nil || r.Removing {
		return false
	}
	a.scriptUsed(p, r)
	a.scriptRun(n, r)
	return true
}

func (a *applier) packPut(c *PackPut) (*Outcome, error) {
	validName := c.Name != "" && len(c.Name) <= record.MaxNameLen && !strings.ContainsAny(c.Name, ".@")
	if !validName || c.Release == "" || len(c.Release) > record.MaxNameLen ||
		len(c.Digest) != record.DigestLen || len(c.Info) > maxPackInfo {
		return &Outcome{Code: Code_INVALID}, nil
	}
	p := a.packs[c.Name]
	if p == nil {
		p = &Pack{Name: strings.Clone(c.Name)}
	}
	p = clonePack(p)
	r := findRelease(p, c.Release)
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
	setCurrent(p, r.Release)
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
	r := findRelease(p, c.Release)
	if r == nil || r.Removing {
		return &Outcome{Code: Code_NOT_FOUND}, nil
	}
	p = clonePack(p)
	setCurrent(p, r.Release)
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
	p = clonePack(p)
	tasks := 0
	for _, r := range p.Releases {
		if selected(r) {
			tasks += a.packTasks(p.Name, r.Release)
		}
	}
	if tasks > 0 && !c.Force {
		return &Outcome{Code: Code_PACK_BUSY, Count: uint64(tasks)}, nil
	}
	limit, size, next := int(c.Limit), removeBytes, releaseAfterRemoval(p, selected)
	a.mem.Packs.Put(p.Name, nil) // until putPack: no task may move to a release that is about to be removed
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
		p.Releases[i] = record.CopyPackRelease(r)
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
	t := record.CopyTask(old)
	if t.Latest && t.Status != Status_STARTED && next != "" {
		a.moveTo(t, next)
		a.putTask(old, t)
		return nil
	}
	// All nodes must store the same text, so changing it needs a higher cluster level.
	t.Error = &Failure{Type: "PackRemoved", Message: "the pack was removed: install it again and send the task again"}
	endTask(t, a.clock(), Status_FAILURE, ReasonPackRemoved)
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
	return s.visible().mem.Packs.Sorted()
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

// Limits for scripts, for all packs together. Apply uses them, so they must be the same on all
// nodes.
const (
	// keptScripts is how many scripts are kept that no task needs. Below Level3, it includes those that
	// unfinished tasks need. Each node opens all scripts when it starts.
	keptScripts = 100
	// keptUnlisted is how many unlisted scripts are kept beside those, so that they displace none of them.
	keptUnlisted = 50
	// keptForRetries is how many more are kept because tasks have failed on them, from Level3 on.
	keptForRetries = 200
	// maxScripts is how many scripts unfinished tasks may need. From Level3 on, each user has a Share on top.
	maxScripts = 500
	// scriptUnusedMs is how long an unused script is kept.
	scriptUnusedMs = 30 * 24 * 3600_000
	// usedStepMs is the time between two updates of PackRelease.UsedMs. An update for every task would
	// double the cost of a task.
	usedStepMs = 10 * 60_000
)

// storedScript is a release of a pack that is a script.
type storedScript struct {
	pack string
	*PackRelease
}

// putScript stores the record of pack p, to which a client has just sent the script r. Then it
// removes scripts that were not used for a long time, and more of them if there are still too many. If a
// client needs one of them, it sends it again.
func (a *applier) putScript(p *Pack, r *PackRelease) *Outcome {
	var needed, failed, spare, unlisted []storedScript
	for _, other := range a.packs {
		for _, s := range other.Releases {
			switch {
			case !s.Script || other.Name == p.Name && s.Release == r.Release:
			case a.packTasks(other.Name, s.Release) > 0:
				needed = append(needed, storedScript{other.Name, s})
			case a.Level() >= Level3 && a.finished.failed[packRelease{other.Name, s.Release}] > 0:
				failed = append(failed, storedScript{other.Name, s})
			case s.Unlisted:
				unlisted = append(unlisted, storedScript{other.Name, s})
			default:
				spare = append(spare, storedScript{other.Name, s})
			}
		}
	}
	if len(needed) >= maxScripts && (a.Level() < Level3 || !hasShare(needed, a.actor.GetUser())) {
		return &Outcome{Code: Code_PACK_BUSY}
	}
	if rank(r) >= rank(findRelease(p, p.Current)) {
		setCurrent(p, r.Release)
	}
	if a.Level() >= Level3 {
		addRun(p, a.taskOwner(), r.Release)
	}
	a.putPack(p)

	keep := keptScripts
	if r.Unlisted {
		spare, keep = unlisted, keptUnlisted
	}
	slices.SortFunc(spare, usedEarlier)
	for len(spare) > 0 && (spare[0].UsedMs <= a.now-scriptUnusedMs ||
		a.Level() < Level3 && 1+len(needed)+len(spare) > keptScripts) {
		a.dropScript(spare[0])
		spare = spare[1:]
	}
	a.trimScripts(spare, keep-1)
	slices.SortFunc(failed, usedEarlier)
	a.trimScripts(failed, keptForRetries)
	return &Outcome{}
}

// usedEarlier orders scripts by their last use. The order is total, because that of a map is random.
func usedEarlier(a, b storedScript) int {
	return cmp.Or(cmp.Compare(a.UsedMs, b.UsedMs), cmp.Compare(a.InstalledIndex, b.InstalledIndex),
		cmp.Compare(a.pack, b.pack), cmp.Compare(a.Release, b.Release))
}

// scriptsByUser returns how many of the scripts each user has.
func scriptsByUser(scripts []storedScript) map[string]int {
	counts := map[string]int{}
	for _, s := range scripts {
		for _, user := range s.Users {
			counts[user]++
		}
	}
	return counts
}

// hasShare reports whether a user may add a script although unfinished tasks need too many.
func hasShare(needed []storedScript, user string) bool {
	counts := scriptsByUser(needed)
	counts[user]++
	return int64(counts[user]) <= Share(maxScripts, len(counts))
}

// trimScripts removes scripts until keep of them are left. It takes the first one of the user who has most.
// A script with several users counts as one of the user who has fewest.
func (a *applier) trimScripts(scripts []storedScript, keep int) {
	for len(scripts) > keep {
		counts, chosen, most := scriptsByUser(scripts), 0, 0
		for i, s := range scripts {
			fewest := len(scripts)
			for _, user := range s.Users {
				fewest = min(fewest, counts[user])
			}
			if fewest > most {
				chosen, most = i, fewest
			}
		}
		a.dropScript(scripts[chosen])
		scripts = slices.Delete(scripts, chosen, chosen+1)
	}
}

func (a *applier) dropScript(s storedScript) {
	p := clonePack(a.packs[s.pack])
	a.dropReleases(p, func(r *PackRelease) bool { return r.Release == s.Release })
	a.putPack(p)
}

// scriptUsed records that the actor has queued a task for r, if r is a script.
func (a *applier) scriptUsed(p *Pack, r *PackRelease) {
	if !r.Script {
		return
	}
	isNew := !slices.Contains(r.Users, a.actor.GetUser())
	if !isNew && a.now-r.UsedMs < usedStepMs {
		return
	}
	p = clonePack(p)
	i := slices.Index(p.Releases, r)
	r = record.CopyPackRelease(r)
	if isNew {
		r.Users = append(slices.Clip(r.Users), a.taskOwner())
	}
	if a.now-r.UsedMs >= usedStepMs {
		r.UsedMs = a.now
	}
	p.Releases[i] = r
	a.putPack(p)
}

// Pack.Runs says which version of a script each user has run last. That is not the one they sent last: after
// a change is reverted, the cluster has the code already.

// choosesCode reports whether a command runs the code that its sender has now. A rerun, a schedule and a
// running task use code that was chosen earlier, and so does a retry: see isRetry.
func choosesCode(c *Command) bool {
	return (c.GetSubmit() != nil || c.GetWorkflowStart() != nil) && !c.Actor.FromTask()
}

// isRetry reports whether a task has an id of the kind that RetryID returns.
func isRetry(n *NewTask) bool {
	if n.CustomId == "" {
		return false
	}
	id, err := uuid.Parse(n.CustomId)
	return err == nil && id.Version() == 5
}

// isLatestRun reports whether release is the script that a user has run last.
func isLatestRun(p *Pack, user, release string) bool {
	for _, run := range slices.Backward(p.Runs) {
		if run.User == user {
			return run.Release == release
		}
	}
	return false
}

// addRun records that a user has run a script. p must be a clone.
func addRun(p *Pack, user, release string) {
	p.Runs = slices.DeleteFunc(p.Runs, func(r *ScriptRun) bool { return r.User == user && r.Release == release })
	p.Runs = append(p.Runs, &ScriptRun{User: user, Release: release})
}

// scriptRun records that the actor runs the script r in the new task n.
func (a *applier) scriptRun(n *NewTask, r *PackRelease) {
	if !r.Script || a.Level() < Level3 || !choosesCode(a.command) {
		return
	}
	p := a.packs[PackOf(n.Type)]
	if isLatestRun(p, a.actor.GetUser(), r.Release) || isRetry(n) {
		return
	}
	p = clonePack(p)
	addRun(p, a.taskOwner(), r.Release)
	// Two programs of a user may take turns with every task. putPack would make each node look at all its
	// packs again each time, although no release has changed.
	dirty := a.mem.Packs.Dirty
	a.mem.Packs.Put(p.Name, p)
	a.mem.Packs.Dirty = dirty
}
