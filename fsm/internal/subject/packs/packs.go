// Package packs keeps the installed packs and their releases. What a change of them does to tasks is in fsm/packs.go.
//
// A release cannot be removed while unfinished tasks need it. A forced removal fails those tasks, a
// limited number with each command. Until all have failed, the release accepts no new tasks. If the
// caller stops in between, the leader completes the removal.
//
// An actor with OwnOnly changes only their own releases, and fails only their own tasks: see record/owners.go.
//
// # Scripts
//
// A client can send a script, which becomes a release like any other. Its tasks name that release,
// so several people can have a script with the same name. A script never becomes the current release
// of a pack that somebody installed, and an unlisted script never replaces a listed one. The pack records
// which versions each user has run, so that a retry can run the latest version of the same user. Each
// change of a script makes a new release, so unused scripts are removed when another one arrives: see
// putScript.
package packs

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/google/uuid"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/subject"
	"pytasks/fsm/internal/tables"
)

// Tasks is what the subject may know about the tasks of a release.
type Tasks interface {
	Unfinished(pack, release string) int // returns how many unfinished tasks need it
	Failed(pack, release string) int     // returns how many tasks have failed on it, and still have a record
	Forget(pack, release string)         // frees what is cached about it, once it is removed
	// Owners returns the users whose unfinished tasks need some of the releases, sorted.
	Owners(pack string, releases []string) []string
}

// Subject has the packs.
type Subject struct {
	table *tables.Resident[*record.Pack]
	tasks Tasks

	// These are neither stored nor replicated: see ChangedSince.
	changes  map[string]uint64 // log index of the last change, by name, also of removed packs
	forgotAt uint64            // log index at which changes was last emptied
}

// New returns the subject for a table.
func New(table *tables.Resident[*record.Pack], tasks Tasks) *Subject {
	return &Subject{table: table, tasks: tasks, changes: map[string]uint64{}}
}

// Limits that Apply checks must be the same on all nodes: otherwise their states differ.
const (
	// KeptReleases is how many releases of a pack are kept. There can be more, up to MaxReleases,
	// if unfinished tasks need them. Scripts have limits of their own.
	KeptReleases = 5
	MaxReleases  = 20
	// MaxInfo limits the description of a release, in bytes.
	MaxInfo = 1 << 20
	// MaxParts limits the parts of a release.
	MaxParts = 2000
)

// clonePack returns a copy of a pack's record to change. The releases in it must be replaced, never
// changed.
func clonePack(p *record.Pack) *record.Pack {
	p = record.Copy(p)
	p.Releases, p.Runs = slices.Clone(p.Releases), slices.Clone(p.Runs)
	return p
}

// setCurrent makes a release the current one.
func setCurrent(p *record.Pack, release string) {
	if p.Current != release {
		p.Previous, p.Current = p.Current, release
	}
}

// rank says how well a release suits as the current one: an installed release best, then a script, then an
// unlisted script. A nil release has the lowest rank.
func rank(r *record.PackRelease) int {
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

// takesTasks reports whether a release takes new tasks. nil does not.
func takesTasks(r *record.PackRelease) bool { return r != nil && !r.Removing }

// chooseCurrent makes sure that Current and Previous accept tasks. If the current release does not,
// the newest one that does replaces it. A script replaces it only if there is nothing else.
func chooseCurrent(p *record.Pack) {
	if !takesTasks(p.FindRelease(p.Previous)) {
		p.Previous = ""
	}
	if !takesTasks(p.FindRelease(p.Current)) {
		p.Current = ""
		for _, r := range p.Releases {
			if takesTasks(r) && rank(r) >= rank(p.FindRelease(p.Current)) {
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
func (s *Subject) putPack(in subject.Input, p *record.Pack) {
	if len(s.changes) >= MaxChanges {
		s.changes, s.forgotAt = map[string]uint64{}, in.Index
	}
	s.changes[p.Name] = in.Index
	if len(p.Releases) == 0 {
		s.table.Put(p.Name, nil)
		return
	}
	chooseCurrent(p)
	s.table.Put(p.Name, p)
}

// dropReleases removes the releases that gone selects. No unfinished task may need them.
func (s *Subject) dropReleases(p *record.Pack, gone func(*record.PackRelease) bool) {
	p.Releases = slices.DeleteFunc(p.Releases, func(r *record.PackRelease) bool {
		if !gone(r) {
			return false
		}
		s.tasks.Forget(p.Name, r.Release)
		p.Runs = slices.DeleteFunc(p.Runs, func(run *record.ScriptRun) bool { return run.Release == r.Release })
		return true
	})
}

// Admit reports whether the release of a new task accepts it. If that is a script, Admit also records this use: see
// scriptUsed and scriptRun. c is the command that queues the task.
func (s *Subject) Admit(in subject.Input, c *record.Command, pack string, n *record.NewTask) bool {
	p := s.Pack(pack)
	r := p.FindRelease(n.Release)
	if takesTasks(r) && r.Script {
		s.scriptUsed(in, p, r)
		if in.Level >= record.Level3 && choosesCode(c) && !isRetry(n) {
			s.scriptRun(in, s.Pack(pack), r)
		}
	}
	return takesTasks(r)
}

// Put installs a release and makes it the current one. It removes old releases that no task needs.
func (s *Subject) Put(in subject.Input, c *record.PackPut) *record.Outcome {
	if refusal := s.Pack(c.Name).RefuseInstall(in.Actor); refusal != nil && !c.Script {
		return refusal
	}
	return &record.Outcome{Code: s.put(in, c)}
}

func (s *Subject) put(in subject.Input, c *record.PackPut) record.Code {
	validName := c.Name != "" && len(c.Name) <= record.MaxNameLen && !strings.ContainsAny(c.Name, ".@")
	if !validName || c.Release == "" || len(c.Release) > record.MaxNameLen ||
		len(c.Digest) != record.DigestLen || len(c.Info) > MaxInfo || len(c.Parts) > MaxParts ||
		slices.ContainsFunc(c.Parts, func(b *record.Blob) bool { return len(b.GetDigest()) != record.DigestLen }) {
		return record.Code_INVALID
	}
	p := s.Pack(c.Name)
	if p == nil {
		p = &record.Pack{Name: strings.Clone(c.Name)}
	}
	p = clonePack(p)
	r := p.FindRelease(c.Release)
	switch {
	case p.Removing || r.GetRemoving():
		return record.Code_PACK_BUSY
	case r == nil:
		r = &record.PackRelease{ // it shares no memory with the log entry
			Release: strings.Clone(c.Release), Version: strings.Clone(c.Version), Kind: strings.Clone(c.Kind),
			Digest: bytes.Clone(c.Digest), Size: c.Size, Info: bytes.Clone(c.Info), Script: c.Script,
			InstalledMs: in.Clock, InstalledIndex: in.Index, Unlisted: c.Unlisted,
		}
		for _, b := range c.Parts {
			r.Parts = append(r.Parts, record.Detach(b))
		}
		if r.Script {
			r.UsedMs = in.Now
		}
		if r.Script || in.Level >= record.Level2 {
			r.Users = []string{strings.Clone(in.Actor.GetUser())}
		}
		p.Releases = append(p.Releases, r)
	case !bytes.Equal(r.Digest, c.Digest):
		return record.Code_INVALID
	}
	if r.Script {
		return s.putScript(in, p, r)
	}
	setCurrent(p, r.Release)
	installed := 0
	for _, r := range p.Releases {
		if !r.Script {
			installed++
		}
	}
	excess := installed - KeptReleases
	s.dropReleases(p, func(r *record.PackRelease) bool { // the oldest first
		if excess <= 0 || r.Script || r.Release == p.Current || r.Release == p.Previous ||
			s.tasks.Unfinished(p.Name, r.Release) > 0 {
			return false
		}
		excess--
		installed--
		return true
	})
	if installed > MaxReleases {
		return record.Code_PACK_BUSY
	}
	s.putPack(in, p)
	return record.Code_OK
}

// Use makes another release the current one.
func (s *Subject) Use(in subject.Input, c *record.PackUse) *record.Outcome {
	p := s.Pack(c.Name)
	r := p.FindRelease(c.Release)
	if !takesTasks(r) {
		return &record.Outcome{Code: record.Code_NOT_FOUND}
	}
	if others := p.OtherOwners(in.Actor, p.FindRelease(p.Current)); len(others) > 0 && r.Release != p.Current {
		return record.Refuse(others, "The current release of "+p.Name+" belongs to",
			"To run another one, name it in the option release of your tasks.")
	}
	p = clonePack(p)
	setCurrent(p, r.Release)
	s.putPack(in, p)
	return &record.Outcome{}
}

// Remove removes releases that no unfinished task needs. With Force, it first calls fail for each release, which fails
// some of its tasks and returns their number. Tasks with Latest move to the release next instead, unless that is "".
// Until all tasks are gone, the releases stay, but take no new tasks. Those that the actor may not remove stay as they are.
func (s *Subject) Remove(
	in subject.Input, c *record.PackRemove, fail func(release, next string) (int, error),
) (*record.Outcome, error) {
	p := s.Pack(c.Name)
	releases, tasks, refusal := s.chooseToRemove(in, c)
	if refusal != nil {
		return refusal, nil
	}
	selected := func(r *record.PackRelease) bool { return slices.Contains(releases, r.Release) }
	p = clonePack(p)
	rest := &record.Pack{Current: p.Current, Releases: slices.DeleteFunc(slices.Clone(p.Releases), selected)}
	chooseCurrent(rest)
	s.table.Put(p.Name, nil) // until putPack: no task may move to a release that is about to be removed
	for i, r := range p.Releases {
		if !selected(r) {
			continue
		}
		failed, err := fail(r.Release, releaseToFollow(rest))
		if err != nil {
			return nil, err
		}
		tasks -= failed
		p.Releases[i] = record.Copy(r)
		p.Releases[i].Removing = true
	}
	if tasks == 0 {
		s.dropReleases(p, selected)
	}
	s.putPack(in, p)
	return &record.Outcome{Count: uint64(tasks)}, nil
}

// chooseToRemove returns the releases that a command removes and the number of their unfinished tasks, or why it cannot.
func (s *Subject) chooseToRemove(
	in subject.Input, c *record.PackRemove,
) (releases []string, tasks int, refusal *record.Outcome) {
	p := s.Pack(c.Name)
	var others, owners []string
	for _, r := range p.GetReleases() {
		if c.Release != "" && r.Release != c.Release || c.Resume && !r.Removing {
			continue
		}
		if users := p.OtherOwners(in.Actor, r); len(users) > 0 {
			others = append(others, users...)
		} else {
			releases, tasks = append(releases, r.Release), tasks+s.tasks.Unfinished(p.Name, r.Release)
		}
	}
	if tasks > 0 && in.Level >= record.Level5 && !c.Resume {
		owners = s.tasks.Owners(p.Name, releases)
	}
	switch {
	case len(releases) == 0:
		refusal = cmp.Or(record.Refuse(in.Actor.Others(others), "The code of "+c.Name+" that you want to remove belongs to",
			"To end only your own tasks, run `pytasks task cancel --type '"+c.Name+".*' --owner "+in.Actor.GetUser()+"`."),
			&record.Outcome{Code: record.Code_NOT_FOUND})
	case len(in.Actor.Others(owners)) > 0:
		refusal = record.Refuse(in.Actor.Others(owners), "The pack "+c.Name+" has unfinished tasks of",
			"Wait for them, or ask their owners to cancel them.")
	case tasks > 0 && !c.Force:
		refusal = &record.Outcome{Code: record.Code_PACK_BUSY, Count: uint64(tasks), Owners: owners}
	}
	return releases, tasks, refusal
}

// releaseToFollow returns the current release, unless it is a script: that may be the code of another user.
func releaseToFollow(p *record.Pack) string {
	if r := p.FindRelease(p.GetCurrent()); takesTasks(r) && !r.Script {
		return r.Release
	}
	return ""
}

// ReleaseToFollow returns the release for tasks with Latest, "" if they stay where they are.
func (s *Subject) ReleaseToFollow(pack string) string { return releaseToFollow(s.Pack(pack)) }

// Accepts reports whether a release is installed and takes new tasks.
func (s *Subject) Accepts(pack, release string) bool {
	return takesTasks(s.Pack(pack).FindRelease(release))
}

// MaxChanges limits the packs whose last change a node remembers.
const MaxChanges = 10_000

// ChangedSince reports whether a log entry after index may have written the record of a pack. It knows only the
// entries that were applied since New.
func (s *Subject) ChangedSince(name string, index uint64) bool {
	return max(s.forgotAt, s.changes[name]) > index
}

// Packs returns the records of the installed packs, sorted by name.
//
//fsm:export
func (s *Subject) Packs() []*record.Pack { return s.table.Sorted() }

// Pack returns the record of an installed pack, nil if it is not installed.
//
//fsm:export
func (s *Subject) Pack(name string) *record.Pack { return s.table.ByName[name] }

// Limits for scripts, for all packs together. Apply uses them, so they must be the same on all
// nodes.
const (
	// KeptScripts is how many scripts are kept that no task needs. Below Level3, it includes those that
	// unfinished tasks need. Each node opens all scripts when it starts.
	KeptScripts = 100
	// KeptUnlisted is how many unlisted scripts are kept beside those, so that they displace none of them.
	KeptUnlisted = 50
	// keptForRetries is how many more are kept because tasks have failed on them, from Level3 on.
	keptForRetries = 200
	// MaxScripts is how many scripts unfinished tasks may need. From Level3 on, each user has a Share on top.
	MaxScripts = 500
	// ScriptUnusedMs is how long an unused script is kept.
	ScriptUnusedMs = 30 * 24 * 3600_000
	// usedStepMs is the time between two updates of PackRelease.UsedMs. An update for every task would
	// double the cost of a task.
	usedStepMs = 10 * 60_000
)

// storedScript is a release of a pack that is a script.
type storedScript struct {
	pack string
	*record.PackRelease
}

// putScript stores the record of pack p, to which a client has just sent the script r. Then it
// removes scripts that were not used for a long time, and more of them if there are still too many. If a
// client needs one of them, it sends it again.
func (s *Subject) putScript(in subject.Input, p *record.Pack, r *record.PackRelease) record.Code {
	var needed, failed, spare, unlisted []storedScript
	for _, other := range s.table.ByName {
		for _, script := range other.Releases {
			switch {
			case !script.Script || other.Name == p.Name && script.Release == r.Release:
			case s.tasks.Unfinished(other.Name, script.Release) > 0:
				needed = append(needed, storedScript{other.Name, script})
			case in.Level >= record.Level3 && s.tasks.Failed(other.Name, script.Release) > 0:
				failed = append(failed, storedScript{other.Name, script})
			case script.Unlisted:
				unlisted = append(unlisted, storedScript{other.Name, script})
			default:
				spare = append(spare, storedScript{other.Name, script})
			}
		}
	}
	if len(needed) >= MaxScripts && (in.Level < record.Level3 || !hasShare(needed, in.Actor.GetUser())) {
		return record.Code_PACK_BUSY
	}
	if rank(r) >= rank(p.FindRelease(p.Current)) {
		setCurrent(p, r.Release)
	}
	if in.Level >= record.Level3 {
		addRun(p, strings.Clone(in.Actor.GetUser()), r.Release)
	}
	s.putPack(in, p)

	keep := KeptScripts
	if r.Unlisted {
		spare, keep = unlisted, KeptUnlisted
	}
	slices.SortFunc(spare, usedEarlier)
	for len(spare) > 0 && (spare[0].UsedMs <= in.Now-ScriptUnusedMs ||
		in.Level < record.Level3 && 1+len(needed)+len(spare) > KeptScripts) {
		s.dropScript(in, spare[0])
		spare = spare[1:]
	}
	s.trimScripts(in, spare, keep-1)
	slices.SortFunc(failed, usedEarlier)
	s.trimScripts(in, failed, keptForRetries)
	return record.Code_OK
}

// UnusedEnvironment returns a script with parts that has not been used since a time, and that neither an unfinished
// task nor the retry of a failed one needs. release is "" if there is none. Parts are large, so they cannot wait for
// putScript.
//
//fsm:export
func (s *Subject) UnusedEnvironment(sinceMs int64) (pack, release string) {
	for _, p := range s.Packs() {
		for _, r := range p.Releases {
			if r.Script && len(r.Parts) > 0 && r.UsedMs < sinceMs &&
				s.tasks.Unfinished(p.Name, r.Release)+s.tasks.Failed(p.Name, r.Release) == 0 {
				return p.Name, r.Release
			}
		}
	}
	return "", ""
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
	return int64(counts[user]) <= record.Share(MaxScripts, len(counts))
}

// trimScripts removes scripts until keep of them are left. It takes the first one of the user who has most.
// A script with several users counts as one of the user who has fewest.
func (s *Subject) trimScripts(in subject.Input, scripts []storedScript, keep int) {
	for len(scripts) > keep {
		counts, chosen, most := scriptsByUser(scripts), 0, 0
		for i, script := range scripts {
			fewest := len(scripts)
			for _, user := range script.Users {
				fewest = min(fewest, counts[user])
			}
			if fewest > most {
				chosen, most = i, fewest
			}
		}
		s.dropScript(in, scripts[chosen])
		scripts = slices.Delete(scripts, chosen, chosen+1)
	}
}

func (s *Subject) dropScript(in subject.Input, script storedScript) {
	p := clonePack(s.Pack(script.pack))
	s.dropReleases(p, func(r *record.PackRelease) bool { return r.Release == script.Release })
	s.putPack(in, p)
}

// scriptUsed records that the actor has queued a task for the script r.
func (s *Subject) scriptUsed(in subject.Input, p *record.Pack, r *record.PackRelease) {
	isNew := !slices.Contains(r.Users, in.Actor.GetUser())
	if !isNew && in.Now-r.UsedMs < usedStepMs {
		return
	}
	p = clonePack(p)
	i := slices.Index(p.Releases, r)
	r = record.Copy(r)
	if isNew {
		r.Users = append(slices.Clip(r.Users), strings.Clone(in.Actor.GetUser()))
	}
	if in.Now-r.UsedMs >= usedStepMs {
		r.UsedMs = in.Now
	}
	p.Releases[i] = r
	s.putPack(in, p)
}

// Pack.Runs says which version of a script each user has run last. That is not the one they sent last: after
// a change is reverted, the cluster has the code already.

// choosesCode reports whether a command runs the code that its sender has now. A rerun, a schedule and a
// running task use code that was chosen earlier, and so does a retry: see isRetry.
func choosesCode(c *record.Command) bool {
	return (c.GetSubmit() != nil || c.GetWorkflowStart() != nil) && !c.Actor.FromTask()
}

// isRetry reports whether a task has an id of the kind that RetryID returns.
func isRetry(n *record.NewTask) bool {
	if n.CustomId == "" {
		return false
	}
	id, err := uuid.Parse(n.CustomId)
	return err == nil && id.Version() == 5
}

// isLatestRun reports whether release is the script that a user has run last.
func isLatestRun(p *record.Pack, user, release string) bool {
	for _, run := range slices.Backward(p.Runs) {
		if run.User == user {
			return run.Release == release
		}
	}
	return false
}

// addRun records that a user has run a script. p must be a clone.
func addRun(p *record.Pack, user, release string) {
	p.Runs = slices.DeleteFunc(p.Runs, func(r *record.ScriptRun) bool { return r.User == user && r.Release == release })
	p.Runs = append(p.Runs, &record.ScriptRun{User: user, Release: release})
}

// scriptRun records that the actor runs the script r.
func (s *Subject) scriptRun(in subject.Input, p *record.Pack, r *record.PackRelease) {
	if isLatestRun(p, in.Actor.GetUser(), r.Release) {
		return
	}
	p = clonePack(p)
	addRun(p, strings.Clone(in.Actor.GetUser()), r.Release)
	// Two programs of a user may take turns with every task. putPack would make each node look at all its
	// packs again each time, although no release has changed.
	s.table.PutQuietly(p.Name, p)
}
