package record

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"

	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/rawjson"
)

// Is reports whether b and other are the same run of the same node's process. It is false if either
// is nil.
func (b *NodeBoot) Is(other *NodeBoot) bool {
	return b != nil && other != nil && b.Node == other.Node && b.Boot == other.Boot
}

// AcceptsTasks reports whether a node takes new tasks according to its record: it is up and not
// drained.
func (n *Node) AcceptsTasks() bool { return !n.Down && !n.Gone && !n.Draining && n.Drain == nil }

// AllLabels returns the labels of a node: those that it was started with, overridden by those that
// were set at runtime.
func (n *Node) AllLabels() map[string]string {
	labels := map[string]string{}
	for _, l := range n.StartLabels {
		labels[l.Key] = l.Value
	}
	for _, l := range n.RuntimeLabels {
		if l.Removed {
			delete(labels, l.Key)
		} else {
			labels[l.Key] = l.Value
		}
	}
	return labels
}

// UnknownMemory stands for the memory of a node that does not report it. It is more than any task
// can ask for.
//
//fsm:export
const UnknownMemory = 2 * MaxMemory

// Capacity returns what a node has for tasks. A node of an older release reports only its slots,
// which count as one CPU each.
func (n *Node) Capacity() Amounts {
	r := n.Resources
	a := Amounts{CPU: int64(r.GetCpuMilli()), Memory: r.GetMemory(), GPUs: int64(r.GetGpus())}
	if a.CPU == 0 {
		a.CPU = 1000 * int64(n.Slots)
	}
	if a.Memory == 0 {
		a.Memory = UnknownMemory
	}
	return a
}

// ScopeAdmin is the scope of administrators. It includes all permissions.
//
//fsm:export
const ScopeAdmin = "admin"

// IsAdmin reports whether a user is an administrator. nil is not.
func IsAdmin(u *User) bool { return slices.Contains(u.GetScopes(), ScopeAdmin) }

// HasScope reports whether a user has a scope, or is an administrator. nil has none.
func HasScope(u *User, scope string) bool { return IsAdmin(u) || slices.Contains(u.GetScopes(), scope) }

// LacksKey reports whether id is that of an API key which the user does not have.
func LacksKey(u *User, id uint64) bool {
	return id != 0 && !slices.ContainsFunc(u.GetApiKeys(), func(k *ApiKey) bool { return k.ID() == id })
}

// KeyWithHash returns the user's API key with this hash, or nil. It is safe to call on a nil user. The time
// that it takes shows nothing of use, because a hash does not lead to its key.
func (u *User) KeyWithHash(hash []byte) *ApiKey {
	for _, k := range u.GetApiKeys() {
		if bytes.Equal(k.Hash, hash) {
			return k
		}
	}
	return nil
}

// KeyNamed returns the user's API key with this name, or nil. It is safe to call on a nil user.
func (u *User) KeyNamed(name string) *ApiKey {
	for _, k := range u.GetApiKeys() {
		if k.Name == name {
			return k
		}
	}
	return nil
}

// ID returns the number by which commands and records refer to the key: the beginning of its hash. It is 0 for nil.
func (k *ApiKey) ID() uint64 {
	if k == nil {
		return 0
	}
	return binary.BigEndian.Uint64(k.Hash) | 1
}

// HadEpoch reports whether the user has this epoch now, or had it before a new password. That is not so for
// the epochs from before they were removed and restored. It is false for a nil user.
func (u *User) HadEpoch(epoch uint64) bool {
	return u != nil && (epoch == u.Epoch || u.FirstEpoch != 0 && u.FirstEpoch <= epoch && epoch < u.Epoch)
}

// FromTask reports whether a running task has sent the request.
func (a *Actor) FromTask() bool { return strings.HasPrefix(a.GetAddr(), "task ") }

// FindRelease returns a release of a pack, nil if it is not installed. A nil pack has none.
func (p *Pack) FindRelease(release string) *PackRelease {
	for _, r := range p.GetReleases() {
		if r.Release == release {
			return r
		}
	}
	return nil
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

// Text returns the rate as people write it: 10/m.
func (r *Rate) Text() string { return forms.FormatRate(r.Tasks, r.PerMs) }

// MaxScheduleTask limits the request for the task of a schedule, in bytes. All nodes keep it in memory.
//
//fsm:export
const MaxScheduleTask = 64 << 10

// MaxSize returns how many bytes the task or workflow of a plan may have. Tags need room beside the plain view.
func (p *SchedulePlan) MaxSize() int {
	if p.Tagged {
		return rawjson.MaxGrowth * MaxScheduleTask
	}
	return MaxScheduleTask
}

// IsInterval reports whether a schedule runs at intervals, such as "@every 10m". Intervals follow
// the cluster's time. All other schedules follow the members' clocks.
func (p *SchedulePlan) IsInterval() bool { return strings.HasPrefix(p.GetCron(), "@every ") }

// DueAt returns the next tick by the cluster's time, in ms. ok is false if there is none, or the
// schedule is paused. offset is State.ClockOffset.
func (s *Schedule) DueAt(offset int64) (ms int64, ok bool) {
	if s.Plan.IsInterval() {
		offset = s.ClockOffsetMs
	}
	return s.NextMs + offset, s.NextMs != 0 && !s.Paused
}

// Problem says why the latest tick queued no task, "" if nothing went wrong.
func (s *Schedule) Problem() string {
	if n := len(s.Runs); n > 0 && s.Runs[n-1].Reason == ReasonError {
		return s.Runs[n-1].Error
	}
	return ""
}

// NewTasks returns the tasks that the command creates.
func (c *ScheduleFire) NewTasks() []*NewTask {
	var tasks []*NewTask
	for _, s := range c.GetWorkflow().GetSteps() {
		tasks = append(tasks, s.Task)
	}
	if c.Task != nil {
		tasks = append(tasks, c.Task)
	}
	return tasks
}

// Clone returns a copy of p to change. The retries must be replaced, never changed.
func (p *WebhookProgress) Clone() *WebhookProgress {
	return &WebhookProgress{
		Number: p.Number, Index: p.Index, Position: p.Position, Retries: slices.Clone(p.Retries), Accepted: p.Accepted,
		Dropped: p.Dropped, AcceptedMs: p.AcceptedMs, FailingMs: p.FailingMs, Error: p.Error, Disabled: p.Disabled,
	}
}

// IsUsedUp reports whether as many nodes have joined with the invitation as it allows.
func (i *Invitation) IsUsedUp() bool { return i.MaxUses > 0 && i.Uses >= i.MaxUses }
