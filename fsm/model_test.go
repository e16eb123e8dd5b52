package fsm

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
)

// model is a second, simple implementation of the state machine. It keeps records in maps, and every
// command searches all of them. It has no index, store or cache. It follows fsm.proto and doc.go and
// shares only the messages with the real one.
type model struct {
	index   uint64 // of the current entry
	now     int64
	ahead   int64            // see ClockOffset
	times   map[uint64]int64 // of entries
	order   uint64
	tasks   map[Key]*Task  // records are replaced, never changed
	ended   map[Key]uint64 // finished tasks: index of the entry that finished them
	keys    map[string]*IdempotencyRecord
	nodes   map[uint32]*Node // records are replaced, never changed
	packs   map[string]*Pack // records are replaced, never changed
	users   map[string]*User // records are replaced, never changed
	removed map[string]bool  // names of removed users

	schedules  map[string]*Schedule // records are replaced, never changed
	ticking    *ScheduleTick        // the tick that is queueing tasks now, or nil
	workflows  map[Key]*Workflow    // records are replaced, never changed
	wasDeleted map[Key]bool         // keys of the tasks that users have deleted
	splitting  bool                 // a purge of the current entry has split records
	filed      map[Key]finishedAt   // where a purge finds each finished task
	byHolder   bool                 // the level was at least Level3 before the current entry
	deleted    []finishedAt         // positions of deleted tasks: a purge that gets there still counts them
	justEnded  []Key                // tasks that the command has finished
	outcomes   map[string]Key       // finished tasks whose outcome is kept for equal ones
	ranges     byte                 // number of keys that were drawn for workflows

	limits map[string]*TypeLimit // by task type
	next   map[string]int64      // when the next start is due, in µs, by limit

	webhooks   map[string]*Webhook // records are replaced, never changed
	events     []Event             // those in the store
	eventsGone EventID             // readers do not see the events up to this one

	runs map[[2]string]*Run // by owner and name

	ledgers map[[2]string]modelLedger // the same

	authority   *Authority
	invitations map[string]*Invitation
	credentials map[string]*NodeCredential // by the id of the node

	uploads  map[[2]string][3]int64     // size, expiry and 1 if it is used, by digest and owner
	env      map[[2]string]*EnvVariable // by name and pack
	signing  *SigningKeys               // replaced, never changed
	rotation *SecretRotation            // replaced, never changed
	level    uint32                     // of the cluster
	audits   []noted                    // in the order of the log
	number   int                        // position of the command in its entry
	sub      string                     // user who sent the command
	current  *Command
	what     string // what the command changed, for the audit log
}

func newModel() *model {
	return &model{
		times: map[uint64]int64{}, tasks: map[Key]*Task{}, ended: map[Key]uint64{}, keys: map[string]*IdempotencyRecord{}, nodes: map[uint32]*Node{},
		schedules: map[string]*Schedule{}, webhooks: map[string]*Webhook{}, limits: map[string]*TypeLimit{}, next: map[string]int64{},
		workflows: map[Key]*Workflow{}, wasDeleted: map[Key]bool{}, filed: map[Key]finishedAt{}, outcomes: map[string]Key{},
		invitations: map[string]*Invitation{}, credentials: map[string]*NodeCredential{}, runs: map[[2]string]*Run{},
		ledgers: map[[2]string]modelLedger{},
		packs:   map[string]*Pack{}, users: map[string]*User{}, removed: map[string]bool{}, env: map[[2]string]*EnvVariable{}, uploads: map[[2]string][3]int64{}, level: 1,
	}
}

// begin starts an entry.
func (m *model) begin(index uint64, now int64) {
	m.index, m.now, m.number = index, max(m.now, now), 0
	m.times[index], m.byHolder, m.splitting = m.now, m.level >= Level3, false
}

// clock returns the time by the members' clocks.
func (m *model) clock() int64 { return m.now - m.ahead }

// command applies the next command of the entry and returns the expected outcome.
func (m *model) command(c *Command) *Outcome {
	m.sub, m.what, m.current = c.Actor.GetUser(), "", c
	out := &Outcome{Code: Code_INVALID}
	if m.isRevoked(c.Actor) {
		out = m.refuseRevoked(c)
	} else if len(m.sub) <= 64 {
		out = m.obey(c)
		m.settle()
	}
	m.audit(m.number, c, out)
	m.number++
	return out
}

func (m *model) obey(c *Command) *Outcome {
	switch k := c.Kind.(type) {
	case *Command_Submit:
		return m.submit(k.Submit)
	case *Command_Assign:
		return m.assign(k.Assign)
	case *Command_Finish:
		return m.finish(k.Finish)
	case *Command_Checkpoint:
		return m.checkpoint(k.Checkpoint)
	case *Command_Requeue:
		t, out := m.running(k.Requeue.Key, k.Requeue.Attempt)
		if t != nil {
			out = &Outcome{Status: m.requeue(t, k.Requeue.Reason)}
		}
		return out
	case *Command_Cancel:
		return m.cancel(k.Cancel.Id)
	case *Command_FilesDelete:
		return m.filesDelete(k.FilesDelete)
	case *Command_TaskDelete:
		return m.delete(k.TaskDelete.Id)
	case *Command_Tick:
		return m.tick(k.Tick)
	case *Command_Purge:
		return m.purge(k.Purge)
	case *Command_NodeUp:
		return m.nodeUp(k.NodeUp)
	case *Command_NodeDown:
		return m.nodeDown(k.NodeDown)
	case *Command_NodeDrain:
		return m.nodeDrain(k.NodeDrain)
	case *Command_NodePacks:
		return m.changeNode(k.NodePacks.NodeBoot, func(n *Node) { n.Packs = k.NodePacks.Packs })
	case *Command_NodeLabel:
		return m.nodeLabel(k.NodeLabel)
	case *Command_PackPut:
		return m.packPut(k.PackPut)
	case *Command_PackUse:
		return m.packUse(k.PackUse)
	case *Command_UserPut:
		out, name := m.userPut(k.UserPut), k.UserPut.Name
		if out.Code == Code_OK && m.level >= Level5 && !slices.Contains(m.users[name].Scopes, "admin") {
			m.dropInvitations(func(i *Invitation) bool { return i.CreatedBy == name })
		}
		return out
	case *Command_UserRemove:
		return m.userRemove(k.UserRemove.Name)
	case *Command_SigningKeysPut:
		return m.keysPut(k.SigningKeysPut)
	case *Command_SecretRotate:
		return m.secretPut(k.SecretRotate)
	case *Command_EnvPut:
		return m.envPut(k.EnvPut)
	case *Command_EnvRemove:
		return m.envRemove(k.EnvRemove)
	case *Command_FilePut:
		return m.filePut(k.FilePut)
	case *Command_SchedulePut:
		return m.schedulePut(k.SchedulePut)
	case *Command_ScheduleRemove:
		return m.scheduleRemove(k.ScheduleRemove)
	case *Command_ScheduleFire:
		return m.scheduleFire(k.ScheduleFire)
	case *Command_LimitPut:
		return m.limitPut(k.LimitPut)
	case *Command_LimitRemove:
		return m.limitRemove(k.LimitRemove.Type)
	case *Command_WorkflowStart:
		return m.workflowStart(k.WorkflowStart)
	case *Command_StepRun:
		return m.stepRun(k.StepRun)
	case *Command_StepEnd:
		return m.stepEnd(k.StepEnd)
	case *Command_WorkflowCancel:
		return m.workflowCancel(k.WorkflowCancel)
	case *Command_WorkflowDelete:
		return m.workflowDelete(k.WorkflowDelete)
	case *Command_WorkflowRerun:
		return m.workflowRerun(k.WorkflowRerun)
	case *Command_WebhookPut:
		return m.webhookPut(k.WebhookPut, c.Actor == nil)
	case *Command_WebhookRemove:
		if m.webhooks[k.WebhookRemove.Name] == nil {
			return &Outcome{Code: Code_NOT_FOUND}
		}
		delete(m.webhooks, k.WebhookRemove.Name)
		return &Outcome{}
	case *Command_WebhookAck:
		return m.webhookAck(k.WebhookAck)
	case *Command_AuthorityPut:
		return &Outcome{Code: m.authorityPut(k.AuthorityPut)}
	case *Command_InvitationPut:
		return &Outcome{Code: m.invitationPut(k.InvitationPut.Invitation)}
	case *Command_InvitationRemove:
		return &Outcome{Code: m.invitationRemove(k.InvitationRemove.Id)}
	case *Command_InvitationRedeem:
		return &Outcome{Code: m.invitationRedeem(k.InvitationRedeem)}
	case *Command_CredentialRemove:
		return &Outcome{Code: m.credentialRemove(k.CredentialRemove)}
	case *Command_RunReport:
		return &Outcome{Code: m.runReport(k.RunReport)}
	case *Command_RunCancel:
		return &Outcome{Code: m.runCancel(k.RunCancel)}
	case *Command_LedgerAppend:
		return &Outcome{Code: m.ledgerAppend(k.LedgerAppend)}
	case *Command_LedgerRemove:
		return &Outcome{Code: m.ledgerRemove(k.LedgerRemove)}
	case *Command_LevelRaise:
		m.level = max(m.level, k.LevelRaise.Level)
		return &Outcome{}
	case *Command_ClockStep:
		m.ahead = k.ClockStep.OffsetMs
		return &Outcome{}
	default:
		return m.packRemove(c.GetPackRemove())
	}
}

// byID returns the task with an id.
func (m *model) byID(id string) *Task {
	for k, t := range m.tasks {
		if t.CustomId == id || t.CustomId == "" && k.String() == id {
			return t
		}
	}
	return nil
}

// inOrder returns the tasks that match, in the order of the queue.
func (m *model) inOrder(fits func(*Task) bool) []*Task {
	var ts []*Task
	for _, t := range m.tasks {
		if fits(t) {
			ts = append(ts, t)
		}
	}
	slices.SortFunc(ts, func(a, b *Task) int { return cmp.Compare(a.Order, b.Order) })
	return ts
}

// change applies f to a copy of a task's record.
func (m *model) change(t *Task, f func(*Task)) Status {
	t = proto.CloneOf(t)
	f(t)
	key := Key(t.Key)
	if t.Status == Status_SUCCESS || t.Status == Status_FAILURE || t.Status == Status_REVOKED {
		t.FinishedMs, t.Saved = m.clock(), nil
		m.keepOutcome(t)
		m.useUploads(t)
		m.ended[key] = m.index
		m.file(t, m.now, m.index)
		m.justEnded = append(m.justEnded, key)
		if t.Parts.GetFirstKey() != nil {
			_, failed := m.partsOf(t)
			t.Parts.Failed = uint32(failed)
		}
	}
	if old := m.tasks[key]; old == nil || old.Status != t.Status || old.Attempt != t.Attempt {
		m.addEvent(Event{Key: key, Status: t.Status, Attempt: t.Attempt})
	}
	m.followRun(t)
	m.tasks[key] = t
	return t.Status
}

func (m *model) submit(c *Submit) *Outcome {
	ids := make([]string, len(c.Tasks))
	for i, n := range c.Tasks {
		if ids[i] = n.CustomId; n.CustomId == "" && len(n.Key) == 16 {
			ids[i] = Key(n.Key).String()
		}
	}
	if out := m.answered(c.IdempotencyKey, c.BodyHash); out != nil {
		return out
	}
	for i, n := range c.Tasks {
		if len(n.Key) != 16 || len(n.CustomId) > 1024 || !nameable(n.ArgsBlob) || n.ArgsBlob != nil && len(n.Args) != 0 || !fileable(n.Files) || !cacheable(n.Cache) {
			return &Outcome{Code: Code_INVALID}
		}
		if m.tasks[Key(n.Key)] != nil {
			return m.again(ids)
		}
		if n.CustomId == "" && misplaced(n) {
			return &Outcome{Code: Code_INVALID}
		}
		if n.CustomId == "" && !m.takes(n) {
			return &Outcome{Code: Code_NO_PACK}
		}
		if n.CustomId == "" {
			continue
		}
		old := m.byID(n.CustomId)
		if old != nil && len(c.Tasks) == 1 && old.CustomId == n.CustomId && old.Owner == m.sub && old.Type == n.Type && bytes.Equal(old.Args, n.Args) &&
			bytes.Equal(old.ArgsBlob.GetDigest(), n.ArgsBlob.GetDigest()) {
			return m.again(ids)
		}
		if old != nil || slices.Contains(ids[:i], n.CustomId) {
			return &Outcome{Code: Code_ID_TAKEN, Ids: []string{n.CustomId}}
		}
		if misplaced(n) {
			return &Outcome{Code: Code_INVALID}
		}
		if !m.takes(n) {
			return &Outcome{Code: Code_NO_PACK}
		}
	}
	out := &Outcome{Ids: ids}
	for i, n := range c.Tasks {
		if s := m.queue(n); i == 0 {
			out.Status = s
		}
	}
	m.remember(c.IdempotencyKey, c.BodyHash, c.KeepKeyMs, ids)
	return out
}

// misplaced reports whether the limit of a task, its run, its folder, or the labels that it requires, are invalid.
func misplaced(n *NewTask) bool {
	return n.Where == "zone=,x" || n.Where == "b=1,a=1" || !limitable(n.Limit) || len(n.Run) > 512 || n.Run == "" && n.Resume != nil ||
		len(n.Folder) == 1
}

// once returns the key in m.keys for an Idempotency-Key. Two users can use the same one independently.
func (m *model) once(key string) string {
	if key != "" && m.sub != "" {
		return m.sub + "\x00" + key
	}
	return key
}

// answered returns the outcome of a request with an Idempotency-Key that is in use or invalid.
func (m *model) answered(key string, hash []byte) *Outcome {
	r := m.keys[m.once(key)]
	switch {
	case len(key) > 1024:
		return &Outcome{Code: Code_INVALID}
	case r != nil && r.ExpiresMs > m.now && !bytes.Equal(r.BodyHash, hash):
		return &Outcome{Code: Code_KEY_REUSED}
	case r != nil && r.ExpiresMs > m.now:
		return m.again(r.Ids)
	}
	return nil
}

func (m *model) remember(key string, hash []byte, keepMs int64, ids []string) {
	if key != "" {
		m.keys[m.once(key)] = &IdempotencyRecord{BodyHash: hash, Ids: ids, ExpiresMs: m.now + keepMs}
	}
}

// again returns the outcome of a Submit that was applied before, with these ids.
func (m *model) again(ids []string) *Outcome {
	out := &Outcome{Ids: ids}
	if t := m.byID(ids[0]); t != nil {
		out.Status = t.Status
	} else if key, ok := ParseKey(ids[0]); ok {
		out.Status = m.workflows[key].GetStatus()
	}
	return out
}

// newTask returns the record of a new task, without a status.
func (m *model) newTask(n *NewTask) *Task {
	m.order++
	t := &Task{
		Key: n.Key, CustomId: n.CustomId, Type: n.Type, Args: n.Args, Priority: min(n.Priority, 9), Retry: n.Retry, Tags: n.Tags,
		TimeoutMs: n.TimeoutMs, CreatedMs: m.clock(), DueMs: n.EtaMs, Order: m.order, Release: n.Release, ArgsBlob: n.ArgsBlob,
		Schedule: m.ticking, Owner: m.sub, Where: n.Where, Resources: n.Resources, Files: n.Files, Limit: n.Limit, Tagged: n.Tagged,
		Parent: n.Parent, LostAfterMs: n.LostAfterMs, Run: n.Run, Calls: n.Calls, Resume: n.Resume,
		ProgramStart: n.ProgramStart, Folder: n.Folder, Open: n.Open,
	}
	if m.level >= Level2 {
		t.OwnerEpoch = m.users[m.sub].GetEpoch()
	}
	t.Expires, t.Deadline = m.moment(n.Expires), m.moment(n.Deadline)
	if n.EtaMs == 0 && n.DelayMs > 0 {
		t.DueMs = m.clock() + n.DelayMs
	}
	t.Cache = m.taskCache(n.Cache)
	return t
}

func (m *model) queue(n *NewTask) Status {
	return m.change(m.newTask(n), func(t *Task) {
		m.joinRun(t, n)
		switch {
		case m.runOf(t).GetCancelled():
			if t.Status, t.Reason = Status_REVOKED, "run_cancelled"; t.DueMs > m.clock() {
				t.ClockOffsetMs = m.ahead
			}
		case t.DueMs > m.clock():
			t.Status, t.ClockOffsetMs = Status_SCHEDULED, m.ahead
		case n.Cache == nil && m.open(n.NodeBoot) && !m.isOver(t) && len(m.limitsOf(t)) == 0:
			m.start(t, n.NodeBoot)
		default:
			t.Status = Status_PENDING
			m.share(t)
		}
	})
}

// open reports whether p is the current boot of a node that takes tasks.
func (m *model) open(p *NodeBoot) bool {
	n := m.nodes[p.GetNode()]
	return n != nil && n.Boot == p.Boot && !n.Down && !n.Gone && !n.Draining && n.Drain == nil
}

func (m *model) start(t *Task, p *NodeBoot) {
	t.Status, t.NodeBoot, t.AssignedMs = Status_STARTED, p, m.clock()
	t.Attempt++
}

func (m *model) assign(c *Assign) *Outcome {
	t := m.tasks[keyOf(c.Key)]
	if t == nil {
		return &Outcome{Code: Code_NOT_FOUND}
	}
	gone := slices.ContainsFunc(m.abandoned(), func(part *Task) bool { return part == t })
	unchecked := t.Status == Status_SCHEDULED && t.Cache != nil
	if t.Status != Status_PENDING && !m.due(t) || unchecked || m.isOver(t) || gone || c.Attempt != t.Attempt+1 || !m.open(c.NodeBoot) || !m.mayStart(t) {
		return &Outcome{Code: Code_INVALID, Status: t.Status}
	}
	m.countStart(t)
	return &Outcome{Status: m.change(t, func(t *Task) {
		if m.start(t, c.NodeBoot); t.Cache != nil && m.level >= Level6 {
			t.Cache.Covers = m.order
		}
	})}
}

// due reports whether a waiting task is due.
func (m *model) due(t *Task) bool {
	return (t.Status == Status_SCHEDULED || t.Status == Status_RETRY) && dueOf(t) <= m.now
}

// keyOf returns the key in b, or a key that no task has if b is invalid.
func keyOf(b []byte) Key {
	if len(b) != 16 {
		return Key{0: 0xff}
	}
	return Key(b)
}

// running returns a task if the attempt is the current one and is running, or else the outcome.
func (m *model) running(key []byte, attempt uint32) (*Task, *Outcome) {
	t := m.tasks[keyOf(key)]
	if t == nil {
		return nil, &Outcome{Code: Code_NOT_FOUND}
	}
	if t.Status != Status_STARTED || t.Attempt != attempt || t.NodeBoot == nil {
		return nil, &Outcome{Code: Code_STALE, Status: t.Status}
	}
	return t, nil
}

// nameable reports whether a reference to a blob is valid. It may be nil.
func nameable(b *Blob) bool { return b == nil || len(b.Digest) == 32 && b.Size > 0 }

func (m *model) finish(c *Finish) *Outcome {
	if !nameable(c.ResultBlob) || !fileable(c.Files) {
		return &Outcome{Code: Code_INVALID}
	}
	t, out := m.running(c.Key, c.Attempt)
	if t == nil {
		return out
	}
	return &Outcome{Status: m.change(t, func(t *Task) {
		defer m.addUsage(t, c.Usage)
		t.StartedMs = max(min(t.AssignedMs, m.clock()), m.clock()-c.RunUs/1000)
		t.Log = c.Log[max(0, len(c.Log)-64<<10):]
		if c.Error == nil {
			t.Status, t.Result, t.ResultBlob, t.ResultFiles = Status_SUCCESS, c.Result, c.ResultBlob, c.Files
			return
		}
		t.Failures++
		attempts := max(1, t.Retry.GetMaxAttempts())
		if c.WantsRetry && t.Retry == nil && m.level >= Level3 {
			attempts = 10
		}
		defer func() {
			if t.Status == Status_FAILURE && m.level >= Level3 {
				t.ResultFiles = c.Files
			}
		}()
		if c.Permanent || t.Failures >= attempts {
			t.Status, t.Error, t.Reason = Status_FAILURE, c.Error, c.Reason
			if c.WantsRetry && !c.Permanent {
				text := fmt.Sprintf("%s: no attempts are left (max_attempts is %d)", c.Error.Message, t.Failures)
				t.Error = &Failure{Type: c.Error.Type, Message: text}
			}
			return
		}
		if t.Deadline != nil && m.now+max(0, c.RetryInMs) >= t.Deadline.TimerMs {
			t.Status, t.Reason = Status_FAILURE, "deadline"
			t.Error = &Failure{Type: c.Error.Type, Message: c.Error.Message + ": the deadline leaves no time for another attempt"}
			return
		}
		t.Status, t.DueMs, t.ClockOffsetMs = Status_RETRY, m.clock()+max(0, c.RetryInMs), m.ahead
		m.past(t, c.Reason, c.Error.Message)
		if m.level >= Level2 {
			t.PastAttempts[len(t.PastAttempts)-1].Log = c.Log[max(0, len(c.Log)-8<<10):]
		}
	})}
}

// past adds the current attempt to the past ones. A record keeps the last twenty.
func (m *model) past(t *Task, reason, message string) {
	t.PastAttempts = append(t.PastAttempts, &PastAttempt{
		Attempt: t.Attempt, GivenBack: t.GivenBack, Node: t.NodeBoot.Node, StartMs: t.AssignedMs, EndMs: m.clock(), Reason: reason, Message: message,
	})
	t.PastAttempts = t.PastAttempts[max(0, len(t.PastAttempts)-20):]
}

// requeue ends an attempt without an outcome. The third lost node makes the task fail.
func (m *model) requeue(t *Task, reason string) Status {
	return m.change(t, func(t *Task) {
		if reason == "worker_lost" {
			t.Lost++
		}
		if reason == "not_started" && m.level >= Level4 {
			t.GivenBack++
		}
		if on := t.Retry.GetOn(); on != nil && on.Failures == nil && reason != "not_started" {
			t.Status, t.Reason, t.Error = Status_FAILURE, "worker_lost", notAgain(reason)
			return
		}
		if t.Lost >= 3 {
			t.Status, t.Reason = Status_FAILURE, reason
			t.Error = &Failure{Type: "WorkerLost", Message: "the node that ran it was lost 3 times: the task may be what kills it"}
			return
		}
		t.Status = Status_PENDING
		if reason != "not_started" {
			m.past(t, reason, "")
		}
	})
}

func (m *model) cancel(id string) *Outcome {
	t := m.byID(id)
	switch {
	case t == nil:
		return &Outcome{Code: Code_NOT_FOUND}
	case m.ended[Key(t.Key)] != 0:
		return &Outcome{Code: Code_FINISHED, Status: t.Status}
	}
	reason := map[bool]string{false: "cancelled", true: "run_cancelled"}[m.runOf(t).GetCancelled()]
	return &Outcome{Status: m.change(t, func(t *Task) { t.Status, t.Reason = Status_REVOKED, reason })}
}

func (m *model) tick(c *Tick) *Outcome {
	limit := int(c.Limit)
	for ; limit > 0 && m.endOne(); limit-- {
	}
	for _, t := range m.abandoned() {
		if limit > 0 {
			m.change(t, func(t *Task) { t.Status, t.Reason = Status_REVOKED, "cancelled" })
			limit--
		}
	}
	for ; limit > 0 && m.answerOne(); limit-- {
	}
	due := m.inOrder(m.due)
	slices.SortStableFunc(due, func(a, b *Task) int { return cmp.Compare(a.DueMs+a.ClockOffsetMs, b.DueMs+b.ClockOffsetMs) })
	for _, t := range due[:min(len(due), limit)] {
		m.order++
		m.change(t, func(t *Task) {
			isNew := t.Status == Status_SCHEDULED
			if t.Status, t.Order = Status_PENDING, m.order; isNew {
				m.share(t)
			}
		})
	}
	return &Outcome{}
}

func (m *model) delete(id string) *Outcome {
	t := m.byID(id)
	switch {
	case t == nil:
		return &Outcome{Code: Code_NOT_FOUND}
	case m.ended[Key(t.Key)] == 0:
		return &Outcome{Code: Code_UNFINISHED, Status: t.Status}
	case t.Step != nil && (m.level < Level3 || m.workflows[Key(t.Step.Workflow)] != nil):
		return &Outcome{Code: Code_INVALID, Status: t.Status}
	}
	m.deleteFinished(t)
	return &Outcome{Status: t.Status}
}

func (m *model) deleteFinished(t *Task) {
	k := Key(t.Key)
	m.keepsOutcome(t, true)
	m.deleted = append(m.deleted, m.filed[k])
	m.wasDeleted[k] = true
	m.forget(k)
}

// finishedSize returns the size of a finished task in bytes, including its blobs.
func finishedSize(t *Task) int64 {
	return int64(proto.Size(t)) + t.ArgsBlob.GetSize() + t.ResultBlob.GetSize()
}
