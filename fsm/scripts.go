package fsm

import (
	"cmp"
	"slices"
	"strings"

	"github.com/google/uuid"
)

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
	if r.rank() >= p.find(p.Current).rank() {
		p.setCurrent(r.Release)
	}
	if a.Level() >= Level3 {
		p.addRun(a.taskOwner(), r.Release)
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
	p := a.packs[s.pack].clone()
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
	p = p.clone()
	i := slices.Index(p.Releases, r)
	r = r.clone()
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

// FromTask reports whether a running task has sent the request.
func (a *Actor) FromTask() bool { return strings.HasPrefix(a.GetAddr(), "task ") }

// choosesCode reports whether a command runs the code that its sender has now. A rerun, a schedule and a
// running task use code that was chosen earlier, and so does a retry: see isRetry.
func (c *Command) choosesCode() bool {
	return (c.GetSubmit() != nil || c.GetWorkflowStart() != nil) && !c.Actor.FromTask()
}

// isRetry reports whether a task has an id of the kind that RetryID returns.
func (n *NewTask) isRetry() bool {
	if n.CustomId == "" {
		return false
	}
	id, err := uuid.Parse(n.CustomId)
	return err == nil && id.Version() == 5
}

// LatestRuns returns the versions of scripts that a user has run, the latest first.
func (p *Pack) LatestRuns(user string) (releases []string) {
	for _, run := range slices.Backward(p.GetRuns()) {
		if run.User == user {
			releases = append(releases, run.Release)
		}
	}
	return releases
}

// isLatestRun reports whether release is the script that a user has run last.
func (p *Pack) isLatestRun(user, release string) bool {
	for _, run := range slices.Backward(p.Runs) {
		if run.User == user {
			return run.Release == release
		}
	}
	return false
}

// addRun records that a user has run a script. p must be a clone.
func (p *Pack) addRun(user, release string) {
	p.Runs = slices.DeleteFunc(p.Runs, func(r *ScriptRun) bool { return r.User == user && r.Release == release })
	p.Runs = append(p.Runs, &ScriptRun{User: user, Release: release})
}

// scriptRun records that the actor runs the script r in the new task n.
func (a *applier) scriptRun(n *NewTask, r *PackRelease) {
	if !r.Script || a.Level() < Level3 || !a.command.choosesCode() {
		return
	}
	p := a.packs[PackOf(n.Type)]
	if p.isLatestRun(a.actor.GetUser(), r.Release) || n.isRetry() {
		return
	}
	p = p.clone()
	p.addRun(a.taskOwner(), r.Release)
	// Two programs of a user may take turns with every task. putPack would make each node look at all its
	// packs again each time, although no release has changed.
	a.packs[p.Name] = p
	a.mem.packs.put(p.Name, p)
}
