package record

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"pytasks/fsm/internal/ready"
	"pytasks/taskpacks/ids"
	"pytasks/taskpacks/rawjson"
)

// Key is the internal id of a task.
//
//fsm:export
type Key = ids.Key

// ID returns the id of a task in the API: its custom id, or else its key.
func (t *Task) ID() string {
	if t.CustomId != "" {
		return t.CustomId
	}
	return Key(t.Key).String()
}

// Final reports whether a task with this status never changes again.
func (s Status) Final() bool { return s >= Status_SUCCESS }

// Failed reports whether a task has ended without a result, and not because its step was skipped.
func (t *Task) Failed() bool {
	return t.GetStatus() == Status_FAILURE || t.GetStatus() == Status_REVOKED && t.Reason != ReasonSkipped
}

// WaitsForSteps reports whether a task waits for earlier steps of its workflow.
func (t *Task) WaitsForSteps() bool {
	return t.Step != nil && t.Status == Status_SCHEDULED && !t.Cache.GetWaiting()
}

// Inputs returns the ids of the tasks whose results a task takes. A notice for a node leaves them out.
func (t *Task) Inputs() []string { return t.After[:min(len(t.After), int(t.Graph.GetInputs()))] }

// ValueKey returns the key under which nodes hold the result of a task.
func (t *Task) ValueKey() Key {
	if key := t.Graph.GetRemakes(); key != nil {
		return Key(key)
	}
	return Key(t.Key)
}

// Blobs returns the large value and the files of an input.
func (in *Input) Blobs() []*Blob { return blobsOf(in.ResultBlob, in.Files) }

// IsEphemeral reports whether a blob may have only one copy. Package blob describes such names.
func (b *Blob) IsEphemeral() bool {
	return len(b.GetDigest()) == DigestLen && string(b.Digest[:8]) == "\x00ptvalue"
}

// Blobs returns the large value and the files that a node holds.
func (h *Held) Blobs() []*Blob { return blobsOf(h.GetValue(), h.GetFiles()) }

// Blobs returns the large value and the files of a checkpoint.
func (s *Saved) Blobs() []*Blob { return blobsOf(s.GetValueBlob(), s.GetFiles()) }

func blobsOf(value *Blob, files []*File) (blobs []*Blob) {
	if value != nil {
		blobs = append(blobs, value)
	}
	for _, f := range files {
		blobs = append(blobs, f.Blob)
	}
	return blobs
}

// Task.Attempt counts assignments. Each needs a number of its own, so that a late report about one cannot end
// the next. Users count only the attempts that a node did not give back unstarted. These methods convert.

// Attempts returns how many attempts a task has had, including the current one, as users count them.
func (t *Task) Attempts() uint32 { return t.Attempt - t.GivenBack }

// Number returns the number of an earlier attempt, as users count.
func (p *PastAttempt) Number() uint32 { return p.Attempt - p.GivenBack }

// AttemptsAfter returns what Attempts was when an assignment, a value of Task.Attempt, had ended.
func (t *Task) AttemptsAfter(assignment uint32) uint32 {
	if t.GivenBack == 0 || assignment >= t.Attempt {
		return assignment - t.GivenBack
	}
	for _, p := range slices.Backward(t.PastAttempts) {
		if p.Attempt <= assignment {
			return p.Number()
		}
	}
	if len(t.PastAttempts) == 0 {
		return 0
	}
	return min(assignment, t.PastAttempts[0].Number()-1) // the record may have dropped the oldest attempts
}

// AttemptsDuring returns what Attempts was while a node had an assignment, a value of Task.Attempt.
func (t *Task) AttemptsDuring(assignment uint32) uint32 {
	if assignment == 0 {
		return 0
	}
	return max(t.AttemptsAfter(assignment), t.AttemptsAfter(assignment-1)+1)
}

// Reasons why a task, or one of its attempts, ended.
//
//fsm:export
const (
	ReasonError       = "error"              // the function returned an error
	ReasonPanic       = "panic"              // the function panicked
	ReasonTimeout     = "timeout"            // the attempt took too long
	ReasonWorkerLost  = ids.ReasonWorkerLost // the node died, or did not answer until its lease ended
	ReasonCutOff      = "cut_off"            // the node lost contact with the leader and stopped the attempt
	ReasonDrain       = "drain"              // the node is shutting down
	ReasonNotStarted  = "not_started"        // the node had no free slot after all
	ReasonCancelled   = "cancelled"
	ReasonExpired     = "expired"      // its first attempt did not start in time
	ReasonDeadline    = "deadline"     // it did not finish before its deadline
	ReasonCrash       = "crash"        // the process that ran it died
	ReasonMemory      = "memory"       // it exceeded its memory limit
	ReasonPackRemoved = "pack_removed" // its pack was removed by force
	ReasonRestored    = "restored"     // the cluster was restored from a snapshot while it ran
	ReasonReplaced    = "replaced"     // the next tick of its schedule replaced it
	ReasonSkipped     = "skipped"      // the step of a workflow did not need to run
	ReasonInput       = "input"        // the arguments of a step could not be built, or they or an Again are invalid
	ReasonParts       = "parts"        // some parts of a step failed
	ReasonAgain       = "again"        // the code asked to run again; only in a PastAttempt

	ReasonRunCancelled = ids.ReasonRunCancelled // it was cancelled with its run
	ReasonInputFailed  = "input_failed"         // a task whose result it takes has failed, or was revoked
)

// Allows reports whether the policy allows another attempt after a failure. names are the reason of
// the failure and the classes of its exception. Allows does not count attempts. A nil policy allows
// every failure.
func (r *Retry) Allows(names ...string) bool {
	isNamed := func(failure string) bool { return slices.Contains(names, failure) }
	return r.GetOn() == nil || slices.ContainsFunc(r.On.Failures, isNamed)
}

// Size returns the size of a checkpoint's value and files in bytes, 0 for nil.
func (s *Saved) Size() int64 {
	size := int64(len(s.GetValue())) + s.GetValueBlob().GetSize()
	for _, f := range s.GetFiles() {
		size += f.Blob.Size
	}
	return size
}

// Start returns m with its timer set, for a task that is queued now. A duration becomes a point in time.
// now is the cluster's time, and clock the time by the members' clocks. A nil m stays nil.
func (m *Moment) Start(now, clock int64) *Moment {
	if m == nil {
		return nil
	}
	at := m.AtMs
	if m.AfterMs != 0 {
		at = clock + m.AfterMs
	}
	return &Moment{AfterMs: m.AfterMs, AtMs: at, TimerMs: at + now - clock}
}

// Again returns m for a task that will be queued again, or whose turn in its workflow comes later. A
// duration then starts from the beginning. A point in time stays the same, but Again returns nil if it
// has passed. clock is the time by the members' clocks.
func (m *Moment) Again(clock int64) *Moment {
	switch {
	case m.GetAfterMs() != 0:
		return &Moment{AfterMs: m.AfterMs}
	case m.GetAtMs() > clock:
		return m
	}
	return nil
}

// EndsAt returns when a waiting task expires or reaches its deadline, whichever comes first, by the
// cluster's time. It returns 0 for never, and for a task that runs or has finished.
func (t *Task) EndsAt() int64 {
	expires, deadline := t.Expires.GetTimerMs(), t.Deadline.GetTimerMs()
	if len(t.PastAttempts) > 0 { // it has run before; the list leaves out attempts that have not started
		expires = 0
	}
	switch {
	case t.Status == Status_STARTED || t.Status.Final():
		return 0
	case expires == 0 || deadline != 0 && deadline < expires:
		return deadline
	}
	return expires
}

// IsOver reports whether a waiting task has to end now, by the cluster's time.
func (t *Task) IsOver(now int64) bool {
	ends := t.EndsAt()
	return ends != 0 && ends <= now
}

// IsStopping reports whether a running program was cancelled, and its node has yet to stop and save it. Such
// a task already has the reason for its end, which comes when the node gives the attempt back, or is lost.
func (t *Task) IsStopping() bool { return t.GetStatus() == Status_STARTED && t.Reason != "" }

// MinLease is the lease of a new attempt without lost_after, and of all attempts below Level3.
//
//fsm:export
const MinLease = 15 * time.Second

// Lease returns the lease of the task's current attempt.
func (t *Task) Lease() time.Duration {
	return max(MinLease, time.Duration(max(t.LostAfterMs, t.LeaseMs))*time.Millisecond)
}

// awaitCost is about the memory that waiting for an id takes in addition to the id, in bytes.
const awaitCost = 128

// AfterBytes returns what the ids in a task's After count against the size of the queue.
func AfterBytes(after []string) int {
	n := len(after) * awaitCost
	for _, id := range after {
		n += len(id)
	}
	return n
}

// ExtraBytes returns what a new task counts against the size of the queue in addition to its arguments.
func (n *NewTask) ExtraBytes() int {
	return AfterBytes(n.After) + TraceSize(n.Trace) + n.Resume.SizeVT()
}

// TraceSize returns the size of the texts in a trace, in bytes.
func TraceSize(t *Trace) int {
	return len(t.GetTraceparent()) + len(t.GetTracestate()) + len(t.GetBaggage())
}

// WithProgress returns a copy of t that includes the progress of its attempt.
func (t *Task) WithProgress(p *Progress) *Task {
	c := CopyTask(t)
	c.Progress, c.Explanation = p, nil
	return c
}

// WithExplanation returns a copy of t that says why it has not started yet.
func (t *Task) WithExplanation(e *Explanation) *Task {
	c := CopyTask(t)
	c.Progress, c.Explanation = nil, e
	return c
}

// Amounts says how much of each resource a task needs or a node has: CPU in thousandths, Memory in bytes,
// and GPUs. Unlike Resources, it can be compared, added, and used as the key of a map.
//
//fsm:export
type Amounts = ready.Amounts

// Limits of what a task can ask for. They keep sums within 64 bits.
//
//fsm:export
const (
	MaxCPU    = 1_000_000 * 1000 // in thousandths of a CPU
	MaxMemory = 1 << 50          // in bytes
	MaxGPUs   = 1000
	// MaxConcurrency limits Resources.Concurrency.
	MaxConcurrency = 10_000
)

// Needs returns what an attempt of a task needs. A task that does not say how many CPUs it needs
// gets one.
func (r *Resources) Needs() Amounts {
	if r == nil {
		return ready.OneCPU
	}
	a := Amounts{CPU: int64(r.CpuMilli), Memory: r.Memory, GPUs: int64(r.Gpus), GPUShare: int64(r.GpuShare)}
	if a.CPU == 0 {
		a.CPU = ready.OneCPU.CPU
	}
	return a
}

// Group identifies attempts that share their resources: up to Size of them, if they run on the same node and
// need the same Amounts. It is zero for a task that shares nothing.
//
//fsm:export
type Group = ready.Group

// GroupFor returns the Group of a task with these resources.
func (r *Resources) GroupFor(taskType, release string) Group {
	if r.GetConcurrency() < 2 {
		return Group{}
	}
	return Group{Pack: ids.PackKey(taskType, release), Key: r.Group, Size: int(r.Concurrency)}
}

// Outside returns Measured.Outside of the task that has computed the result of t.
func (t *Task) Outside() string {
	if t.Cache.GetSource() != nil {
		return t.Cache.Outside
	}
	return t.Usage.GetOutside()
}

// Shrinks reports whether a task has succeeded, and has values to delete that no workflow or cache needs. t may be nil.
func (r *TaskRest) Shrinks(t *Task) bool {
	return t.GetStatus() == Status_SUCCESS && t.Step == nil && t.Cache == nil &&
		len(t.Files)+len(t.ResultFiles)+len(r.Args)+len(r.Result) > 0
}

// AsSubmit returns a Submit with the same tasks and Idempotency-Key. The leader uses it to check
// whether the queue has room for the workflow, and whether the command was sent before.
func (c *WorkflowStart) AsSubmit() *Submit {
	s := &Submit{IdempotencyKey: c.IdempotencyKey, BodyHash: c.BodyHash}
	for i, step := range c.Steps {
		t := step.Task
		n := &NewTask{
			Type: t.GetType(), Release: t.GetRelease(), Args: t.GetArgs(), ArgsBlob: t.GetArgsBlob(),
			Where: t.GetWhere(), Resources: t.GetResources(), Trace: t.GetTrace(),
		}
		if ValidRange(c.Key) {
			key := Key(c.Key).At(uint32(i) + 1)
			n.Key = key[:]
		}
		s.Tasks = append(s.Tasks, n)
	}
	return s
}

// ValidRange reports whether key is the first key of a range, see NewKeyRange.
func ValidRange(key []byte) bool {
	return len(key) == len(Key{}) && binary.BigEndian.Uint32(key[12:]) == 0
}

// ForArgs returns the Cache of a call with these arguments, a JSON object without references to steps.
//
// Two calls get the same key only if no function can tell them apart. So the key covers the text of the
// arguments, except for its white space: a function can see the order of the keys of a dict, and a
// program can see whether it got 1.5 or 1.50. Files are in the text by the digest of their content.
func (c *StepCache) ForArgs(args []byte) *Cache {
	var compact bytes.Buffer
	if json.Compact(&compact, args) == nil {
		args = compact.Bytes()
	}
	type member struct{ name, value []byte }
	var members []member
	for name, value := range rawjson.Members(args) {
		members = append(members, member{name, value})
	}
	if c.AnyOrder {
		slices.SortStableFunc(members, func(a, b member) int { return bytes.Compare(a.name, b.name) })
	}
	sum := sha256.New()
	sum.Write(c.Options.Key)
	for _, m := range members {
		fmt.Fprintf(sum, "%d %s %d ", len(m.name), m.name, len(m.value))
		sum.Write(m.value)
	}
	return &Cache{Key: sum.Sum(nil), MaxAgeMs: c.Options.MaxAgeMs, Renew: c.Options.Renew || c.Forced}
}
