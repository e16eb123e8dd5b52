package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
	"github.com/klauspost/compress/s2"
	"google.golang.org/protobuf/encoding/protowire"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/tables"
)

// FSM connects the state to raft. It skips log entries that the state has applied already, which
// raft repeats after a restart.
type FSM struct{ state *State }

var _ raft.BatchingFSM = (*FSM)(nil)

// FSM returns the state as a raft state machine.
func (s *State) FSM() *FSM { return &FSM{s} }

// Apply applies one log entry and returns its outcomes, []*Outcome. An entry that cannot be applied
// stops the node, because otherwise its state would differ from that of the others.
func (f *FSM) Apply(l *raft.Log) any {
	if f.state.broken.Load() != nil {
		return []*Outcome(nil) // the node is about to stop
	}
	if l.Type != raft.LogCommand || len(l.Data) == 0 {
		f.state.skip(l.Index)
		return []*Outcome(nil)
	}
	if l.Index <= f.state.LogApplied() {
		return []*Outcome(nil)
	}
	var outs []*Outcome
	defer f.state.decoder.Reset()
	e, err := decodeEntry(l.Data, f.state.decoder.Decode)
	if err == nil {
		outs, err = f.state.apply(l.Index, e)
	}
	if errors.Is(err, errNewer) {
		f.state.stopAt(l.Index, err)
	}
	if err != nil && f.state.broken.Load() != nil {
		return []*Outcome(nil) // the node stops, and applies the entry after its next start
	}
	if err != nil {
		panic(fmt.Sprintf("log entry %d: %v", l.Index, err))
	}
	return outs
}

// stopAt stops the node before a log entry that this build cannot apply.
func (s *State) stopAt(index uint64, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = s.stopStore(fmt.Sprintf("apply log entry %d", index), err) // this also calls Fatal
}

// ApplyBatch applies log entries in order.
func (f *FSM) ApplyBatch(ls []*raft.Log) []any {
	out := make([]any, len(ls))
	for i, l := range ls {
		out[i] = f.Apply(l)
	}
	return out
}

// Snapshot returns a view of the state as it is now.
func (f *FSM) Snapshot() (raft.FSMSnapshot, error) { return f.state.snapshot() }

// Restore replaces the state with a snapshot.
func (f *FSM) Restore(r io.ReadCloser) error {
	defer r.Close()
	return f.state.Restore(r)
}

// skip advances over a log entry that has no commands.
func (s *State) skip(index uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if index > s.applied && s.broken.Load() == nil {
		s.advance(index)
	}
}

// apply applies one log entry. The result depends on the entry and the state alone.
func (s *State) apply(index uint64, e *Entry) ([]*Outcome, error) {
	s.publishing.Lock()
	defer s.publishing.Unlock()
	s.mu.Lock()
	if err := s.flushIfNeeded(e); err != nil {
		s.mu.Unlock()
		return nil, err
	}
	a := &applier{State: s, changes: Changes{Index: index}}
	a.reserve(e.Commands)
	s.now, a.byHolder = max(s.now, e.NowMs), a.Level() >= Level3
	s.index.ready.Advance(s.now)
	outs := make([]*Outcome, len(e.Commands))
	for i, c := range e.Commands {
		var err error
		if outs[i], err = a.applyCommand(c); err == nil && c.Actor != nil {
			err = a.audit.Add(a.input(), i, c, outs[i], a.auditDetail, a.nodeName)
		}
		if err != nil {
			s.mu.Unlock()
			return nil, fmt.Errorf("apply command %d of log entry %d: %w", i, index, err)
		}
	}
	a.storeFinished()
	a.audit.Store(index)
	a.storeEvents()
	a.noteSubjectChanges()
	s.noteForSubscribers(&a.changes)
	s.advance(index)
	s.mu.Unlock()
	s.publish(a.changes)
	return outs, nil
}

// flushIfNeeded writes the memtable to the store if it has grown too large, or if the entry has a
// Purge, which looks for old records only in the store. mu is held.
func (s *State) flushIfNeeded(e *Entry) error {
	if broken := s.broken.Load(); broken != nil {
		return broken
	}
	isPurge := func(c *Command) bool { _, ok := c.Kind.(*Command_Purge); return ok }
	if !s.mem.Full(maxBehind) && !slices.ContainsFunc(e.Commands, isPurge) {
		return nil
	}
	return s.flushLocked()
}

// advance sets the applied index and wakes WaitApplied. mu is held.
func (s *State) advance(index uint64) {
	s.applied = index
	if s.hasWaiters {
		s.hasWaiters = false
		close(s.appliedChanged)
	}
	if s.mem.Size() > 0 {
		s.scheduleFlush()
	}
}

// publish notifies the callers that wait for a task, and the observer.
func (s *State) publish(c Changes) {
	if s.IsExcerpt() {
		return // the log is catching up, and its entries are old news
	}
	for _, t := range c.Tasks {
		if t.New.Status.Final() {
			s.waiters.notify(t.New)
		}
	}
	s.cfg.Observe(c)
}

// applier applies the commands of one log entry, with the state's mu held.
type applier struct {
	*State
	changes         Changes
	byHolder        bool             // the level was at least Level3 before the entry: see finishedKey
	finishedRecords []finishedRecord // see fileFinished
	splitMixed      bool             // a Purge of the entry has split records, see taskPurge.split
	scheduleTick    *ScheduleTick    // set while a schedule creates tasks; nil otherwise
	command         *Command         // the current one
	actor           *Actor           // of the current command; nil if the cluster itself sent it
	auditDetail     string           // what the current command changed, for the audit log
	err             error            // see keepError
	endedSteps      []*Task          // finished tasks of workflows, see continueWorkflows
	aborted         []*Task          // see queueHandlers
	remakes         []*Task          // see endRemakes
	copied          int              // bytes of cached results that the entry has copied, see maxCopied

	okOutcomes       [Status_REVOKED + 1]*Outcome // see okOutcome
	starting, ending taskBlocks                   // for the records of attempts that start, and that succeed
}

// reserve prepares the memory for the changes of an entry.
func (a *applier) reserve(cmds []*Command) {
	changes := len(cmds)
	for _, c := range cmds {
		switch k := c.Kind.(type) {
		case *Command_Submit:
			changes += len(k.Submit.GetTasks())
			for _, n := range k.Submit.GetTasks() {
				if n.NodeBoot != nil {
					a.starting.expected++
				}
			}
		case *Command_Assign:
			a.starting.expected++
		case *Command_Finish:
			a.ending.expected++
		}
	}
	a.changes.Tasks = make([]Change, 0, changes)
}

const (
	// taskBlock is how many records taskBlocks allocates at once. They take 28 KiB.
	taskBlock = 40
	// maxBlockData limits the arguments and the result of a record in a block, in bytes.
	maxBlockData = 1 << 10
)

// taskBlocks allocates records together, which costs less than one by one. Each record keeps its whole block in
// memory, so use it only for those that are soon replaced, and not for tasks that wait.
type taskBlocks struct {
	free     []Task
	expected int // records that have no block yet
}

// next returns an empty record. data is the size in bytes of the values that it will refer to.
func (b *taskBlocks) next(data int) *Task {
	if data > maxBlockData {
		return new(Task)
	}
	if len(b.free) == 0 {
		b.free = make([]Task, min(max(1, b.expected), taskBlock))
		b.expected -= len(b.free)
	}
	t := &b.free[0]
	b.free = b.free[1:]
	return t
}

func (a *applier) applyCommand(c *Command) (*Outcome, error) {
	a.command, a.auditDetail = c, ""
	if a.actor = c.Actor; len(c.Actor.GetUser()) > record.MaxUserName {
		return &Outcome{Code: Code_INVALID}, nil
	}
	if c.Kind != nil && a.isRevoked() {
		return a.refuseRevoked(c)
	}
	out, err := a.dispatch(c)
	if err == nil {
		err = cmp.Or(a.continueWorkflows(), a.endRemakes())
		a.queueHandlers()
	}
	return out, cmp.Or(err, a.err)
}

// dispatch calls the function that applies a command.
func (a *applier) dispatch(c *Command) (*Outcome, error) {
	switch k := c.Kind.(type) {
	case *Command_Submit: // queues tasks, all or none
		return a.submit(k.Submit)
	case *Command_Assign: // gives a pending task to a node, as its next attempt
		return a.assign(k.Assign)
	case *Command_Finish: // records the outcome of an attempt, once
		return a.finish(k.Finish)
	case *Command_Requeue: // returns a task to the queue without an outcome
		return a.requeue(k.Requeue)
	case *Command_Cancel: // revokes an unfinished task
		return a.cancel(k.Cancel)
	case *Command_Tick: // makes due tasks ready, and ends those that have waited for too long
		return a.tick(k.Tick)
	case *Command_Purge: // deletes old records, such as finished tasks, Idempotency-Keys and audit records
		return a.purge(k.Purge)
	case *Command_NodeUp: // registers a boot of a node
		return a.nodeUp(k.NodeUp)
	case *Command_NodeDown: // requeues the tasks of a node that is gone; also removes a node for good
		return a.nodeDown(k.NodeDown)
	case *Command_NodeDrain: // stops or resumes giving tasks to a node; sent by users too
		return a.nodeDrain(k.NodeDrain)
	case *Command_PackPut: // installs a release of a pack and makes it the current one
		return a.packs.Put(a.input(), k.PackPut), nil
	case *Command_PackUse: // makes another release of a pack the current one
		return a.packs.Use(a.input(), k.PackUse), nil
	case *Command_PackRemove: // removes a release of a pack, or the whole pack
		return a.packRemove(k.PackRemove)
	case *Command_NodePacks: // updates the list of packs that a node can run
		return a.nodePacks(k.NodePacks)
	case *Command_UserPut: // creates or changes a user
		return a.userPut(k.UserPut)
	case *Command_UserRemove: // removes a user
		return a.userRemove(k.UserRemove)
	case *Command_SigningKeysPut: // replaces the keys that sign tokens
		return outcome(a.keys.Put(a.input(), k.SigningKeysPut))
	case *Command_SecretRotate: // starts, continues or ends a rotation of the cluster secret
		return a.audited(a.keys.Rotate(a.input(), k.SecretRotate))
	case *Command_NodeLabel: // adds labels to a node, or removes some
		return a.nodeLabel(k.NodeLabel)
	case *Command_LevelRaise: // raises the cluster level, once every member can apply the new one
		return a.levelRaise(k.LevelRaise)
	case *Command_ClockStep: // records that the members' clocks were set forward or back
		return a.clockStep(k.ClockStep)
	case *Command_EnvPut: // sets an environment variable for the tasks of a pack
		return a.variables.Put(a.input(), k.EnvPut), nil
	case *Command_EnvRemove: // removes an environment variable for tasks
		return a.variables.Remove(a.input(), k.EnvRemove), nil
	case *Command_FilePut: // lets a user refer to a file that they have uploaded
		return a.filePut(k.FilePut)
	case *Command_WorkflowStart: // starts a workflow
		return a.workflowStart(k.WorkflowStart)
	case *Command_StepRun: // makes the task of a step ready, or creates some of its parts
		return a.stepRun(k.StepRun)
	case *Command_StepEnd: // ends a step that need not run, or cannot
		return a.stepEnd(k.StepEnd)
	case *Command_WorkflowCancel: // cancels a workflow
		return a.workflowCancel(k.WorkflowCancel)
	case *Command_WorkflowRerun: // runs steps of a finished workflow again
		return a.workflowRerun(k.WorkflowRerun)
	case *Command_SchedulePut: // creates or replaces a schedule
		return a.schedulePut(k.SchedulePut)
	case *Command_ScheduleRemove: // removes a schedule
		return a.scheduleRemove(k.ScheduleRemove)
	case *Command_ScheduleFire: // starts what a schedule runs, when it is due; sent by users too, to run it at another time
		return a.scheduleFire(k.ScheduleFire)
	case *Command_LimitPut: // sets or changes the limit of a task type
		return a.limitPut(k.LimitPut)
	case *Command_LimitRemove: // removes the limit of a task type
		return a.limitRemove(k.LimitRemove)
	case *Command_TaskDelete: // deletes a finished task
		return a.taskDelete(k.TaskDelete)
	case *Command_WebhookPut: // creates or replaces a webhook
		return outcome(a.webhooks.Put(a.input(), k.WebhookPut))
	case *Command_WebhookRemove: // removes a webhook
		return outcome(a.webhooks.Remove(k.WebhookRemove))
	case *Command_WebhookAck: // records which events a webhook has received
		return outcome(a.webhooks.Ack(a.input(), k.WebhookAck))
	case *Command_WorkflowDelete: // deletes a finished workflow, or some of its tasks
		return a.workflowDelete(k.WorkflowDelete)
	case *Command_ApiKeyAdd: // gives a user an API key
		return outcome(a.users.AddKey(a.input(), k.ApiKeyAdd))
	case *Command_ApiKeyRevoke: // removes an API key
		return a.apiKeyRevoke(k.ApiKeyRevoke)
	case *Command_ApiKeyUse: // stores the last use of an API key
		return outcome(a.users.UseKey(k.ApiKeyUse))
	case *Command_Begin: // confirms that the code of an attempt is about to run
		return a.begin(k.Begin)
	case *Command_Checkpoint: // stores the state of a running attempt
		return a.checkpoint(k.Checkpoint)
	case *Command_FilesDelete: // removes the files of tasks that have succeeded
		return a.filesDelete(k.FilesDelete)
	case *Command_AuthorityPut: // creates or replaces the certificate authority
		return outcome(a.keys.PutAuthority(a.input(), k.AuthorityPut))
	case *Command_InvitationPut: // creates an invitation, or notes what became of a pool's order
		return outcome(a.invitations.Put(a.input(), k.InvitationPut))
	case *Command_InvitationRemove: // revokes an invitation
		return outcome(a.invitations.Remove(k.InvitationRemove))
	case *Command_InvitationRedeem: // lets a machine join with an invitation
		return outcome(a.invitations.Redeem(a.input(), k.InvitationRedeem, a.nodeByID))
	case *Command_CredentialRemove: // ends the access of an invited node
		return a.audited(a.invitations.RemoveCredential(k.CredentialRemove))
	case *Command_RunReport: // stores what a program knows about its run, or starts the run again
		return outcome(a.runs.Report(a.input(), a.taskOwner(), k.RunReport))
	case *Command_RunCancel: // makes a run revoke its new tasks
		return outcome(a.runs.Cancel(a.input(), k.RunCancel))
	case *Command_LedgerAppend: // adds an entry to a ledger
		return a.ledgerAppend(k.LedgerAppend)
	case *Command_LedgerRemove: // deletes a ledger
		return outcome(a.ledgers.Remove(k.LedgerRemove))
	}
	return nil, fmt.Errorf("this build does not know the command %T", c.Kind)
}

// keepError makes the current command fail, which stops the node. It is for functions that do not
// return an error.
func (a *applier) keepError(err error) { a.err = cmp.Or(a.err, err) }

// putTask replaces the record of a task. old is nil for a new task.
func (a *applier) putTask(old, t *Task) {
	a.follow(t)
	if t.Status != Status_STARTED {
		t.Unconfirmed, t.LeaseMs = false, 0
	}
	if t.Status.Final() {
		if t.Program && t.ResultFiles == nil { // it was cancelled or lost
			t.ResultFiles = t.Saved.GetFiles()
		}
		t.Saved = nil
	}
	if t.Status.Final() && t.Error == old.GetError() {
		t.Error = nil // it is that of an Again
	}
	if t.Status.Final() && t.Parts.GetFirstKey() != nil {
		t.Parts = a.index.countFailed(t.Parts)
	}
	if t.Status.Final() && t.Cache != nil {
		a.keepError(a.cacheOutcome(t))
	}
	size := a.storeTask(t)
	a.mem.Bytes += len(t.Args) + len(t.Result) + len(t.Log) + record.AfterBytes(t.After) + t.Saved.SizeVT() +
		t.Resume.SizeVT()
	for _, past := range t.PastAttempts {
		a.mem.Bytes += len(past.Log)
	}
	if old.GetArgsBlob() != nil && !sameBlob(old.ArgsBlob, t.ArgsBlob) || old.GetSaved() != nil && old.Saved != t.Saved {
		a.removeBlobs(old)
	}
	if t.ArgsBlob != nil || t.ResultBlob != nil || t.Files != nil || t.ResultFiles != nil || t.Saved != nil {
		a.addBlobs(t)
	}
	a.uploads.countTask(t, 1)
	a.uploads.countTask(old, -1)
	if t.Status.Final() {
		a.markUploadsUsed(t)
		r := resultWithSize(t, size)
		if id := a.index.awaitedID(t); id != nil {
			r.awaited = true
			a.index.markFinished(id, t)
			a.keepError(a.updateLineage(id, t))
		}
		a.finished.add(&r, a.workflows)
		a.countNamed(t, 1)
		a.fileFinished(&r, Key(t.Key), a.now, a.changes.Index)
		if t.Step != nil {
			a.endedSteps = append(a.endedSteps, t)
		}
		if t.OnAbort != nil && a.isAborted(t) {
			a.aborted = append(a.aborted, t)
		}
		if t.Graph.GetRemakes() != nil {
			a.remakes = append(a.remakes, t)
		}
	}
	if t.Run != "" {
		a.runs.Follow(a.input(), old, t)
	}
	if len(t.After) > 0 {
		a.keepError(a.updateWaiter(old, t))
	}
	if old == nil || old.Status != t.Status || old.Attempt != t.Attempt {
		a.addEvent(t.Key, t.Status, t.Attempt, 0)
	}
	a.changes.Tasks = append(a.changes.Tasks, Change{old, t})
}

// storeTask puts a record into the index and the memtable. For a finished task, it returns the record's size.
func (a *applier) storeTask(t *Task) (size int) {
	l := a.index.set(t)
	if !t.Status.Final() {
		l.changeAt = a.mem.Tasks.Put(t, l.changeAt)
		return 0
	}
	var last tables.Place
	if l != nil {
		last = l.changeAt
	}
	size = t.SizeVT()
	a.keepError(a.mem.Tasks.PutFinished(t, size, l != nil && l.inStore, last))
	return size
}

// okOutcome returns the outcome of a command that has given a task this status. The commands of an entry share it.
func (a *applier) okOutcome(s Status) *Outcome {
	if a.okOutcomes[s] == nil {
		a.okOutcomes[s] = &Outcome{Status: s}
	}
	return a.okOutcomes[s]
}

// tick ends waiting tasks that have expired or missed their deadline, parts of steps that have ended,
// tasks that get the result of an equal one, and those whose inputs have failed. Then it makes due tasks pending, in the order of
// their due times. c.Limit applies to all of these tasks together. Before that, it moves as many tasks
// to the latest release.
func (a *applier) tick(c *Tick) (*Outcome, error) {
	if err := a.moveFollowers(c.Limit); err != nil {
		return nil, err
	}
	ended, err := a.endOverdue(c.Limit)
	if err != nil {
		return nil, err
	}
	cancelled, err := a.cancelAbandoned(c.Limit - ended)
	if err != nil {
		return nil, err
	}
	answered, err := a.answerWaiting(c.Limit - ended - cancelled)
	if err != nil {
		return nil, err
	}
	ended += cancelled + answered
	doomed, err := a.endDoomed(c.Limit - ended)
	if err != nil {
		return nil, err
	}
	ended += doomed
	var due []Key
	a.index.due.Ascend(func(t *unfinishedTask) bool {
		if t.dueMs > a.now || len(due) >= int(c.Limit-ended) || a.index.isDoomed(t.Key) {
			return false
		}
		due = append(due, t.Key)
		return true
	})
	for _, k := range due {
		old, err := a.task(k)
		if err != nil {
			return nil, err
		}
		t := record.CopyTask(old)
		t.Status = Status_PENDING
		if len(t.After) > 0 { // it has been ready only since now
			t.DueMs, t.ClockOffsetMs = a.clock(), a.clockOffset
		}
		if t.Graph != nil && old.Status == Status_SCHEDULED {
			a.putTask(old, t) // it keeps its place, so a graph runs depth first if it was submitted that way
		} else {
			a.enqueue(old, t)
		}
	}
	return &Outcome{}, nil
}

// clockStep stores the new difference between the cluster's time and the members' clocks.
func (a *applier) clockStep(c *ClockStep) (*Outcome, error) {
	a.clockOffset = c.OffsetMs
	return &Outcome{}, nil
}

// An encoded log entry begins with two bytes: the version of the format, and the compression. A
// protobuf message, Entry, follows.
const (
	entryVersion = 1

	packedPlain = 0
	packedS2    = 1

	// packAbove is the size in bytes from which entries are compressed. Compressing smaller ones
	// takes more time than it saves.
	packAbove = 16 << 10
	// maxEntry limits the size of an entry in bytes, before and after compression, so that a damaged
	// length cannot allocate all memory. Real entries are smaller: the commands of one call stay
	// together, and a call to the leader has at most 32 MiB.
	maxEntry = 64 << 20
)

// EncodeEntry encodes an entry for the log.
func EncodeEntry(e *Entry) ([]byte, error) {
	size := e.SizeVT()
	if size > maxEntry {
		return nil, fmt.Errorf("encode log entry: it has %d bytes, the limit is %d", size, maxEntry)
	}
	if size < packAbove {
		buf := make([]byte, 2+size)
		buf[0], buf[1] = entryVersion, packedPlain
		if _, err := e.MarshalToSizedBufferVT(buf[2:]); err != nil {
			return nil, fmt.Errorf("encode log entry: %w", err)
		}
		return buf, nil
	}
	scratch := encodeBuffers.Get().(*[]byte)
	defer encodeBuffers.Put(scratch)
	buf := slices.Grow(*scratch, size+s2.MaxEncodedLen(size))
	if cap(buf) <= maxEncodeBuffer {
		*scratch = buf
	}
	body, compression := buf[:size], byte(packedPlain)
	if _, err := e.MarshalToSizedBufferVT(body); err != nil {
		return nil, fmt.Errorf("encode log entry: %w", err)
	}
	if packed := s2.Encode(buf[size:cap(buf)], body); len(packed) <= size*9/10 {
		body, compression = packed, packedS2
	}
	return slices.Concat([]byte{entryVersion, compression}, body), nil
}

// encodeBuffers has the buffers in which EncodeEntry compresses entries, of at most maxEncodeBuffer bytes.
var encodeBuffers = sync.Pool{New: func() any { return new([]byte) }}

const maxEncodeBuffer = 2 << 20

// DecodeEntry decodes a log entry. The result shares memory with data.
func DecodeEntry(data []byte) (*Entry, error) {
	return decodeEntry(data, func(body []byte) (*Entry, error) {
		e := new(Entry)
		return e, e.UnmarshalVTUnsafe(body)
	})
}

// decodeEntry is DecodeEntry with a function that decodes the protobuf message.
func decodeEntry(data []byte, decode func(body []byte) (*Entry, error)) (*Entry, error) {
	if len(data) < 2 {
		return nil, errors.New("decode log entry: too short")
	}
	if data[0] != entryVersion {
		return nil, fmt.Errorf("decode log entry: version %d, this build knows %d: %w", data[0], entryVersion, errNewer)
	}
	body := data[2:]
	switch data[1] {
	case packedPlain:
	case packedS2:
		n, err := s2.DecodedLen(body)
		if err != nil || n > maxEntry {
			return nil, fmt.Errorf("decode log entry: uncompressed length %d: %w", n, errors.Join(err, errTooLarge))
		}
		if body, err = s2.Decode(nil, body); err != nil {
			return nil, fmt.Errorf("decode log entry: %w", err)
		}
	default:
		return nil, fmt.Errorf("decode log entry: compression %d is unknown: %w", data[1], errNewer)
	}
	e, err := decode(body)
	if err != nil {
		return nil, fmt.Errorf("decode log entry: %w", err)
	}
	for i, c := range e.Commands {
		if c.Kind == nil {
			number, _, _ := protowire.ConsumeTag(c.ProtoReflect().GetUnknown())
			return nil, fmt.Errorf(
				"decode log entry: command %d of %d has number %d, which this build does not know: %w",
				i, len(e.Commands), max(number, 0), errNewer,
			)
		}
	}
	return e, nil
}

var errTooLarge = errors.New("invalid length")
