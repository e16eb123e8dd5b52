package fsm

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"
	"strings"
	"time"

	"github.com/google/uuid"

	"pytasks/taskpacks/ids"
)

// Key is the internal id of a task.
type Key = ids.Key

// NewKey returns a new key: a UUIDv7 whose 12 bits after the milliseconds are their fraction (RFC
// 9562, section 6.2, method 3).
func NewKey(now time.Time) Key {
	u := uuid.New()
	ns := now.UnixNano()
	ms, fraction := ns/1e6, ns%1e6<<12/1e6
	binary.BigEndian.PutUint64(u[:8], uint64(ms)<<16|7<<12|uint64(fraction))
	return Key(u)
}

// ParseKey parses the canonical text of a key.
func ParseKey(s string) (Key, bool) {
	if len(s) != 36 {
		return Key{}, false
	}
	u, err := uuid.Parse(s)
	return Key(u), err == nil
}

// ID returns the id of a task in the API: its custom id, or else its key.
func (t *Task) ID() string {
	if t.CustomId != "" {
		return t.CustomId
	}
	return Key(t.Key).String()
}

// retryNamespace is the UUID namespace for the ids of retries. It must never change: otherwise a
// task that was retried before an upgrade could be retried again.
var retryNamespace = uuid.MustParse("c5a9a3f1-2f0b-4d55-9d1e-3f6f0f5c2a77")

// RetryID returns the id for the retry of the task with this id. It is always the same, so two
// requests to retry a task queue it only once.
func RetryID(id string) string { return uuid.NewSHA1(retryNamespace, []byte(id)).String() }

// storedBytes returns the size of a finished task: its record and the blobs that it refers to.
func (t *Task) storedBytes() int64 { return int64(t.SizeVT()) + t.blobBytes() }

// Final reports whether a task with this status never changes again.
func (s Status) Final() bool { return s >= Status_SUCCESS }

// validInput reports whether the arguments of a new task are valid.
func (n *NewTask) validInput() bool {
	return n.ArgsBlob.valid() && (n.ArgsBlob == nil || len(n.Args) == 0) && validFiles(n.Files) && n.Cache.valid()
}

// validNeeds reports whether the labels, resources and limit of a new task are valid, and what links it to
// other tasks.
func (n *NewTask) validNeeds() bool {
	return validWhere(n.Where) && n.Resources.valid() && n.Limit.valid() && validLostAfter(n.LostAfterMs) &&
		len(n.Parent) <= maxNameLen && n.Trace.size() <= MaxTrace && n.OnAbort.valid(n.Type) &&
		(len(n.After) == 0 || validAfter(n.After, cmp.Or(n.CustomId, keyText(n.Key))))
}

// MinLostAfter and MaxLostAfter are the range of NewTask.LostAfterMs.
const (
	MinLostAfter = 15 * time.Second
	MaxLostAfter = 24 * time.Hour
)

func validLostAfter(ms int64) bool {
	return ms == 0 || ms >= MinLostAfter.Milliseconds() && ms <= MaxLostAfter.Milliseconds()
}

func validWhere(where string) bool {
	if where == "" {
		return true
	}
	_, ok := ParseWhere(where)
	return ok
}

// valid reports whether a schedule can queue the task. Such tasks have no custom id, and their
// arguments contain no blobs or files.
func (n *NewTask) valid() bool {
	return len(n.Key) == len(Key{}) && n.CustomId == "" && n.ArgsBlob == nil && n.Files == nil && n.Cache.valid() &&
		n.validNeeds()
}

// newTask returns the record of a new task. The record shares no memory with the log entry:
// otherwise the whole entry would stay in memory as long as the task.
func (a *applier) newTask(n *NewTask, owner string) *Task {
	ty := a.index.ready.Intern(n.Type, n.Release)
	t := &Task{
		Key: bytes.Clone(n.Key), CustomId: strings.Clone(n.CustomId),
		Type: ty.Name, Release: ty.Release, Args: bytes.Clone(n.Args),
		Priority: min(n.Priority, MaxPriority), Retry: n.Retry, TimeoutMs: n.TimeoutMs,
		CreatedMs: a.clock(), DueMs: n.EtaMs, Status: Status_PENDING, ArgsBlob: n.ArgsBlob.clone(),
		Owner: owner, Where: strings.Clone(n.Where), Resources: n.Resources.clone(), Files: cloneFiles(n.Files),
		Limit: n.Limit.clone(), Schedule: a.scheduleTick, Expires: n.Expires, Deadline: n.Deadline,
		Cache: a.newTaskCache(n.Cache), Tagged: n.Tagged,
		Parent: strings.Clone(n.Parent), Trace: n.Trace.clone(), Latest: n.Latest, After: cloneStrings(n.After),
		OnAbort: n.OnAbort.clone(), Tags: cloneStrings(n.Tags), Unconfirmed: n.Unconfirmed,
		RunsCode: n.RunsCode, Protected: n.Protected, LostAfterMs: n.LostAfterMs,
	}
	if a.Level() >= Level2 {
		t.OwnerEpoch = a.users[owner].GetEpoch()
	}
	if n.EtaMs == 0 && n.DelayMs > 0 {
		t.DueMs = a.clock() + n.DelayMs
	}
	a.startTimers(t)
	if t.DueMs > a.clock() || len(t.After) > 0 {
		t.Status, t.DueMs, t.ClockOffsetMs = Status_SCHEDULED, max(t.DueMs, a.clock()), a.clockOffset
	} else if !a.isBehind(t) {
		a.assignAtOnce(t, ty, n.NodeBoot)
	}
	return t
}

// MaxTrace limits the texts of a Trace together, in bytes.
const MaxTrace = 10 << 10

func (t *Trace) size() int {
	return len(t.GetTraceparent()) + len(t.GetTracestate()) + len(t.GetBaggage())
}

func (t *Trace) clone() *Trace {
	if t == nil {
		return nil
	}
	return &Trace{
		Traceparent: strings.Clone(t.Traceparent), Tracestate: strings.Clone(t.Tracestate),
		Baggage: strings.Clone(t.Baggage),
	}
}

// clone returns a copy of t to change. Both share their slices, so a change must replace a slice,
// never write into it.
func (t *Task) clone() *Task {
	return &Task{
		Key: t.Key, CustomId: t.CustomId, Type: t.Type, Args: t.Args, Status: t.Status, Priority: t.Priority,
		Retry: t.Retry, Tags: t.Tags, TimeoutMs: t.TimeoutMs,
		CreatedMs: t.CreatedMs, DueMs: t.DueMs, ClockOffsetMs: t.ClockOffsetMs,
		Order: t.Order, Attempt: t.Attempt, Failures: t.Failures, Lost: t.Lost, NodeBoot: t.NodeBoot,
		AssignedMs: t.AssignedMs, StartedMs: t.StartedMs, FinishedMs: t.FinishedMs,
		Result: t.Result, Error: t.Error, Reason: t.Reason, PastAttempts: t.PastAttempts,
		Release: t.Release, Log: t.Log, ArgsBlob: t.ArgsBlob, ResultBlob: t.ResultBlob, Owner: t.Owner, Where: t.Where,
		OwnerEpoch: t.OwnerEpoch, Resources: t.Resources, Files: t.Files, ResultFiles: t.ResultFiles,
		Expires: t.Expires, Deadline: t.Deadline, Tagged: t.Tagged,
		Schedule: t.Schedule, Step: t.Step, Parts: t.Parts, Limit: t.Limit, Cache: t.Cache,
		Parent: t.Parent, Trace: t.Trace, Latest: t.Latest, After: t.After, OnAbort: t.OnAbort, FirstArgs: t.FirstArgs,
		Unconfirmed: t.Unconfirmed, Cancelled: t.Cancelled, RunsCode: t.RunsCode, Protected: t.Protected,
		LostAfterMs: t.LostAfterMs, Saved: t.Saved, LeaseMs: t.LeaseMs, GivenBack: t.GivenBack,
		FilesDeleted: t.FilesDeleted,
	}
}

// WithProgress returns a copy of t that includes the progress of its attempt.
func (t *Task) WithProgress(p *Progress) *Task {
	c := t.clone()
	c.Progress = p
	return c
}

// WithExplanation returns a copy of t that says why it has not started yet.
func (t *Task) WithExplanation(e *Explanation) *Task {
	c := t.clone()
	c.Explanation = e
	return c
}

// maxPastAttempts limits the attempts in a record. The oldest are dropped.
const maxPastAttempts = 20

// endAttempt adds the current attempt to PastAttempts. It copies the texts, which belong to the log
// entry: see newTask.
func (t *Task) endAttempt(now int64, reason, message string) {
	past := t.PastAttempts
	if len(past) >= maxPastAttempts {
		past = past[len(past)-maxPastAttempts+1:]
	}
	t.PastAttempts = append(past[:len(past):len(past)], &PastAttempt{
		Attempt: t.Attempt, GivenBack: t.GivenBack, Node: t.NodeBoot.GetNode(), StartMs: t.AssignedMs, EndMs: now,
		Reason: strings.Clone(reason), Message: strings.Clone(truncate(message, 500)),
	})
}

func truncate(s string, n int) string {
	if len(s) <= n {
		return s
	}
	for n > 0 && s[n]&0xC0 == 0x80 { // do not split a character
		n--
	}
	return s[:n] + "..."
}

// dueAt returns the due time of a task that is SCHEDULED or in RETRY, by the cluster's time.
func (t *Task) dueAt() int64 {
	if t.WaitsForSteps() || t.Cache.GetWaiting() || t.Status == Status_STARTED && t.NodeBoot == nil {
		return neverDue
	}
	return t.DueMs + t.ClockOffsetMs
}

// neverDue is the due time of a task that waits for others.
const neverDue = math.MaxInt64

// WaitsForSteps reports whether a task waits for earlier steps of its workflow.
func (t *Task) WaitsForSteps() bool {
	return t.Step != nil && t.Status == Status_SCHEDULED && !t.Cache.GetWaiting()
}

// assign starts the next attempt.
func (t *Task) assign(now int64, b *NodeBoot) {
	t.Status = Status_STARTED
	t.Attempt++
	t.NodeBoot = b
	t.AssignedMs = now
}

// finish sets the final status.
func (t *Task) finish(now int64, s Status, reason string) {
	t.Status = s
	t.Reason = reason
	t.FinishedMs = now
}
