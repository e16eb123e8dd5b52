package fsm

import (
	"slices"
	"strings"

	"github.com/google/uuid"
)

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
