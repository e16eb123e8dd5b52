package fsm

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"math"
	"strings"
	"time"

	"github.com/google/uuid"

	"pytasks/fsm/internal/ready"
	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
	"pytasks/taskpacks/ids"
)

func (a *applier) submit(c *Submit) (*Outcome, error) {
	if len(c.IdempotencyKey) > record.MaxNameLen {
		return &Outcome{Code: Code_INVALID}, nil
	}
	idempotencyKey, owner := a.scopedKey(c.IdempotencyKey), a.taskOwner()
	if out, err := a.storedAnswer(idempotencyKey, c.BodyHash); out != nil || err != nil {
		return out, err
	}
	tasks := make([]*Task, len(c.Tasks))
	var names map[string]bool
	for i, n := range c.Tasks {
		if len(n.Key) != len(Key{}) || len(n.CustomId) > record.MaxNameLen || !validInput(n) {
			return &Outcome{Code: Code_INVALID}, nil
		}
		old, err := a.task(Key(n.Key))
		if err != nil {
			return nil, err
		}
		if old != nil { // the same command, applied again
			return a.alreadyApplied(c)
		}
		if n.CustomId != "" {
			if out, err := a.checkCustomID(c, n, owner, names); out != nil || err != nil {
				return out, err
			}
			if names == nil {
				names = map[string]bool{}
			}
			names[n.CustomId] = true
		}
		if !validNeeds(n) {
			return &Outcome{Code: Code_INVALID}, nil
		}
		if !a.releaseInstalled(n) {
			return &Outcome{Code: Code_NO_PACK}, nil
		}
		tasks[i] = a.newTask(n, owner)
	}
	if out, err := a.checkInputs(tasks); out != nil || err != nil {
		return out, err
	}
	for i, t := range tasks {
		if t.Run != "" {
			a.keepError(a.joinRun(t, c.Tasks[i]))
		}
		a.enqueue(nil, t)
		if t.CustomId != "" {
			k := Key(t.Key)
			a.mem.Names.Put(t.CustomId, &k)
		}
	}
	a.keepError(a.countReaders(tasks))
	ids := idsOf(c.Tasks)
	out := &Outcome{Ids: ids}
	if len(tasks) > 0 {
		out.Status = tasks[0].Status
	}
	return out, a.rememberKey(idempotencyKey, c.BodyHash, c.KeepKeyMs, ids)
}

// enqueue stores a task at the end of the queue. old is its previous record, nil for a new task. If
// the task has just become ready, and there is a cached result for it, it ends at once: see
// useCache.
func (a *applier) enqueue(old, t *Task) {
	a.lastOrder++
	t.Order = a.lastOrder
	a.follow(t)
	if t.Status == Status_PENDING && old.GetStatus() != Status_RETRY {
		a.keepError(a.useCache(t))
	}
	a.putTask(old, t)
}

// rememberKey stores the answer to a request with an Idempotency-Key. Without one, key is "".
func (a *applier) rememberKey(key string, hash []byte, keepMs int64, ids []string) error {
	if key == "" {
		return nil
	}
	if old, err := lookUp(a.State, a.mem.Keys, key); err != nil {
		return err
	} else if old != nil { // it has expired, and gets a new expiry time
		a.mem.KeyExpiries.Delete(tables.ExpiryKey(old.ExpiresMs, key))
		a.keyStats.remove(key, old.SizeVT())
	}
	r := &IdempotencyRecord{BodyHash: hash, Ids: ids, ExpiresMs: a.now + keepMs}
	a.mem.Keys.Put(key, r)
	a.keyStats.add(key, r.SizeVT(), r.ExpiresMs)
	return nil
}

// RepeatedSubmit returns the outcome of a Submit that was applied before, or whose custom id or
// Idempotency-Key is in use. It returns nil if the Submit is new. The tasks of a Submit are queued
// together, so it is enough to check the first one. The leader calls RepeatedSubmit before it
// applies a limit, because tasks that are already queued need no room.
func (s *State) RepeatedSubmit(c *Command) (*Outcome, error) {
	if s.IsExcerpt() {
		return nil, ErrNoLog
	}
	submit := c.GetSubmit()
	s.mu.RLock()
	defer s.mu.RUnlock()
	a := &applier{State: s, actor: c.Actor}
	out, err := a.storedAnswer(a.scopedKey(submit.GetIdempotencyKey()), submit.GetBodyHash())
	if out != nil || err != nil || len(submit.GetTasks()) == 0 || len(submit.Tasks[0].Key) != len(Key{}) {
		return out, err
	}
	first := submit.Tasks[0]
	if old, err := a.task(Key(first.Key)); err != nil {
		return nil, err
	} else if old != nil {
		return a.alreadyApplied(submit)
	}
	if first.CustomId == "" {
		return nil, nil
	}
	return a.checkCustomID(submit, first, a.taskOwner(), nil)
}

// storedAnswer returns the first answer to a request with an Idempotency-Key, nil if the key is new
// or has expired.
func (a *applier) storedAnswer(key string, hash []byte) (*Outcome, error) {
	if key == "" {
		return nil, nil
	}
	r, err := lookUp(a.State, a.mem.Keys, key)
	if err != nil || r == nil || r.ExpiresMs <= a.now {
		return nil, err
	}
	if !bytes.Equal(r.BodyHash, hash) {
		return &Outcome{Code: Code_KEY_REUSED}, nil
	}
	return a.existing(r.Ids)
}

// alreadyApplied returns the outcome of a Submit that was applied before.
func (a *applier) alreadyApplied(c *Submit) (*Outcome, error) { return a.existing(idsOf(c.Tasks)) }

// idsOf returns the ids of new tasks. They are parts of one string, which shares no memory with the log entry.
func idsOf(tasks []*NewTask) []string {
	const keyText = 36
	var all strings.Builder
	all.Grow(keyText * len(tasks))
	ids := make([]string, len(tasks))
	for i, n := range tasks {
		start := all.Len()
		if n.CustomId != "" {
			all.WriteString(n.CustomId)
		} else {
			all.WriteString(Key(n.Key).String())
		}
		ids[i] = all.String()[start:]
	}
	return ids
}

// checkCustomID returns an outcome if a custom id is in use, or else nil. If the owner repeats the
// request for a single task, the outcome is the same as before. Otherwise it is ID_TAKEN.
func (a *applier) checkCustomID(c *Submit, n *NewTask, owner string, seen map[string]bool) (*Outcome, error) {
	taken := &Outcome{Code: Code_ID_TAKEN, Ids: []string{n.CustomId}}
	if seen[n.CustomId] {
		return taken, nil
	}
	old, err := a.taskByID(n.CustomId)
	if err != nil || old == nil {
		return nil, err
	}
	same := old.CustomId == n.CustomId && old.Owner == owner && old.Type == n.Type && wasSubmittedWith(old, n)
	if len(c.Tasks) == 1 && same {
		return a.existing([]string{n.CustomId})
	}
	return taken, nil
}

// existing returns the outcome of a repeated command, whose tasks or workflow exist already.
func (a *applier) existing(ids []string) (*Outcome, error) {
	out := &Outcome{Ids: ids}
	if len(ids) == 0 {
		return out, nil
	}
	t, err := a.taskByID(ids[0])
	if t != nil || err != nil {
		out.Status = t.GetStatus()
		return out, err
	}
	if key, ok := ParseKey(ids[0]); ok {
		w, err := a.workflow(key)
		out.Status = w.GetStatus()
		return out, err
	}
	return out, nil
}

// assignAtOnce assigns a task that has just become ready to b, the node that the leader has chosen,
// if any. Tasks with a limit first wait for their turn, and tasks with a cache may get a result
// without running.
func (a *applier) assignAtOnce(t *Task, ty *ready.Type, b *NodeBoot) {
	if a.canAssign(b) && !t.IsOver(a.now) && t.Limit == nil && !ty.Limited() && t.Cache == nil {
		startAttempt(t, a.clock(), b)
	}
}

// canAssign reports whether b is the current boot of a node that takes tasks.
func (a *applier) canAssign(b *NodeBoot) bool {
	n := a.nodes[b.GetNode()]
	return n != nil && n.Boot == b.Boot && n.AcceptsTasks()
}

// NewKey returns a new key: a UUIDv7 whose 12 bits after the milliseconds are their fraction (RFC
// 9562, section 6.2, method 3).
func NewKey(now time.Time) Key { return withTime(Key(uuid.New()), now, 0) }

// NewKeys returns keys for a batch, in ascending order. Their times are 244 ns apart, which is less than it takes to
// queue a task. Each has 62 random bits of its own, like one from NewKey.
func NewKeys(now time.Time, count int) []Key {
	keys, random := make([]Key, count), make([]byte, 8*count)
	rand.Read(random) // it never returns an error
	for i := range keys {
		k := &keys[i]
		copy(k[8:], random[8*i:])
		k[8] = 0x80 | k[8]&0x3f // the variant
		*k = withTime(*k, now, int64(i))
	}
	return keys
}

// withTime sets the time and the version of a key. later is in 4096ths of a millisecond.
func withTime(k Key, now time.Time, later int64) Key {
	ns := now.UnixNano()
	ticks := uint64(ns/1e6<<12 + ns%1e6<<12/1e6 + later)
	binary.BigEndian.PutUint64(k[:8], ticks>>12<<16|7<<12|ticks&0xfff)
	return k
}

// ParseKey parses the canonical text of a key.
func ParseKey(s string) (Key, bool) {
	if len(s) != 36 {
		return Key{}, false
	}
	u, err := uuid.Parse(s)
	return Key(u), err == nil
}

// PackKey returns what a node needs to run a task: "pack" for a pack that is compiled into the
// nodes, or "pack@release" for an installed one.
func PackKey(taskType, release string) string { return ids.PackKey(taskType, release) }

// PackOf returns the pack of a task type: the text before the first dot.
func PackOf(taskType string) string { return ids.PackOf(taskType) }

// RetryID returns the id for the retry of the task with this id. It is always the same, so two
// requests to retry a task queue it only once.
func RetryID(id string) string { return ids.RetryID(id) }

// FindRetry returns the retry of a task and its id. If there is none yet, it returns nil and the id to give it. task
// and user return nil for a record that does not exist.
//
// Anybody can choose RetryID as the id of a task. That must not use up the retry, so FindRetry goes on to another id
// if the task belongs to a user who may not retry t.
func FindRetry(t *Task, task func(id string) (*Task, error), user func(name string) *User) (string, *Task, error) {
	mayRetry := func(name string) bool {
		u := user(name) // anonymous callers and tokens from outside have none, and a removed user's retries remain
		return t.Owner == name || t.Owner == "" || u == nil || record.HasScope(u, "tasks:write")
	}
	for id := RetryID(t.ID()); ; id = RetryID("\x00" + id) {
		if retry, err := task(id); err != nil || retry == nil || mayRetry(retry.Owner) {
			return id, retry, err
		}
	}
}

// storedBytes returns the size of a finished task: its record and the blobs that it refers to.
func storedBytes(t *Task) int64 { return int64(t.SizeVT()) + blobBytes(t) }

// validInput reports whether the arguments of a new task are valid.
func validInput(n *NewTask) bool {
	return validBlob(n.ArgsBlob) && (n.ArgsBlob == nil || len(n.Args) == 0) && validFiles(n.Files) && validCache(n.Cache)
}

// validNeeds reports whether the labels, resources and limit of a new task are valid, and what links it to
// other tasks.
func validNeeds(n *NewTask) bool {
	return validWhere(n.Where) && validResources(n.Resources) && validLimit(n.Limit) && validLostAfter(n.LostAfterMs) &&
		len(n.Parent) <= record.MaxNameLen && record.TraceSize(n.Trace) <= MaxTrace && validHandler(n.OnAbort, n.Type) &&
		validRun(n) && validGraph(n) && (len(n.Folder) == 0 || len(n.Folder) == sha256.Size) &&
		(len(n.After) == 0 || validAfter(n.After, cmp.Or(n.CustomId, record.KeyText(n.Key))))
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

// validScheduled reports whether a schedule can queue the task. Such tasks have no custom id, and their
// arguments contain no blobs or files.
func validScheduled(n *NewTask) bool {
	return len(n.Key) == len(Key{}) && n.CustomId == "" && n.ArgsBlob == nil && n.Files == nil && validCache(n.Cache) &&
		validNeeds(n) && n.Run == "" && n.Inputs == 0 && n.Readers == 0
}

// newTask returns the record of a new task. The record shares no memory with the log entry:
// otherwise the whole entry would stay in memory as long as the task.
func (a *applier) newTask(n *NewTask, owner string) *Task {
	ty := a.index.ready.Intern(n.Type, n.Release)
	var t *Task
	if n.NodeBoot != nil {
		t = a.starting.next(len(n.Args))
	} else {
		t = new(Task)
	}
	*t = Task{
		Key: bytes.Clone(n.Key), CustomId: strings.Clone(n.CustomId),
		Type: ty.Name, Release: ty.Release, Args: bytes.Clone(n.Args),
		Priority: min(n.Priority, MaxPriority), Retry: n.Retry, TimeoutMs: n.TimeoutMs,
		CreatedMs: a.clock(), DueMs: n.EtaMs, Status: Status_PENDING, ArgsBlob: record.Detach(n.ArgsBlob),
		Owner: owner, Where: strings.Clone(n.Where), Resources: record.Detach(n.Resources), Files: cloneFiles(n.Files),
		Limit: cloneLimit(n.Limit), Schedule: a.scheduleTick, Expires: n.Expires, Deadline: n.Deadline,
		Cache: a.newTaskCache(n.Cache), Tagged: n.Tagged,
		Parent: strings.Clone(n.Parent), Trace: record.Detach(n.Trace), Latest: n.Latest, After: record.CloneStrings(n.After),
		OnAbort: record.Detach(n.OnAbort), Tags: record.CloneStrings(n.Tags), Unconfirmed: n.Unconfirmed,
		RunsCode: n.RunsCode, Protected: n.Protected, LostAfterMs: n.LostAfterMs,
		Run: strings.Clone(n.Run), Calls: n.Calls, Resume: record.Detach(n.Resume), ProgramStart: n.ProgramStart,
		Folder: bytes.Clone(n.Folder), Program: n.Program, Open: n.Open,
	}
	if n.Inputs > 0 || n.Readers > 0 {
		t.Graph = &Graph{Inputs: n.Inputs, Readers: n.Readers}
	}
	if a.Level() >= Level2 {
		t.OwnerEpoch = a.users.Record(owner).GetEpoch()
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

// dueAt returns the due time of a task that is SCHEDULED or in RETRY, by the cluster's time.
func dueAt(t *Task) int64 {
	if t.WaitsForSteps() || t.Cache.GetWaiting() || t.Status == Status_STARTED && t.NodeBoot == nil {
		return neverDue
	}
	return t.DueMs + t.ClockOffsetMs
}

// neverDue is the due time of a task that waits for others.
const neverDue = math.MaxInt64

// keyUsage is the number and size of some Idempotency-Keys.
type keyUsage struct {
	count int64
	bytes int64 // in the store
}

// ownerKeys are the Idempotency-Keys of one user.
type ownerKeys struct {
	keyUsage
	// sinceMs is where a purge starts to look for them: none expires earlier. It only saves time, and may
	// differ between nodes.
	sinceMs int64
}

// idempotencyStats are the number and size of the stored Idempotency-Keys.
type idempotencyStats struct {
	keyUsage
	owners map[string]*ownerKeys
}

// ownerOfKey returns the user in the result of scopedKey.
func ownerOfKey(key string) string {
	if owner, _, ok := strings.Cut(key, "\x00"); ok {
		return owner
	}
	return ""
}

// add counts a key whose record has the given size. If its expiry is not known, expiresMs is 0.
func (r *idempotencyStats) add(key string, size int, expiresMs int64) {
	o := r.owners[ownerOfKey(key)]
	if o == nil {
		if r.owners == nil {
			r.owners = map[string]*ownerKeys{}
		}
		o = &ownerKeys{sinceMs: never}
		r.owners[strings.Clone(ownerOfKey(key))] = o
	}
	o.sinceMs = min(o.sinceMs, expiresMs)
	r.change(key, size, 1)
	o.change(key, size, 1)
}

func (r *idempotencyStats) remove(key string, size int) {
	o := r.owners[ownerOfKey(key)]
	r.change(key, size, -1)
	if o.change(key, size, -1); o.count == 0 {
		delete(r.owners, ownerOfKey(key))
	}
}

func (u *keyUsage) change(key string, size int, by int64) {
	u.count += by
	u.bytes += by * int64(2*len(key)+8+size) // the key is in two buckets
}

// keyLimits returns the limits of a Purge for Idempotency-Keys, and how much each user keeps of them.
func (a *applier) keyLimits(c *Purge) *fairLimits[ownerKeys] {
	l := &fairLimits[ownerKeys]{owners: a.keyStats.owners}
	if c.MaxKeys > 0 {
		l.add(&a.keyStats.count, c.MaxKeys, func(o *ownerKeys) int64 { return o.count })
	}
	if c.MaxKeyBytes > 0 {
		l.add(&a.keyStats.bytes, c.MaxKeyBytes, func(o *ownerKeys) int64 { return o.bytes })
	}
	return l
}

// purgeKeys deletes the Idempotency-Keys that have expired, and more of them until the rest is within the
// limits: below Level3 those that expire first, and from then on those of the users who have most.
func (a *applier) purgeKeys(tx store.Tx, c *Purge) (deleted uint32, err error) {
	limits := a.keyLimits(c)
	cur := tx.Bucket(tables.BucketKeyExpiry).Cursor()
	hasRoom := func() bool { return uint32(a.mem.KeyExpiries.Size()) < c.Limit }
	k, _ := cur.First()
	for ; k != nil && hasRoom(); k, _ = cur.Next() {
		if int64(tables.ReadU64(k[:8])) > a.now && (a.byHolder || !limits.exceeded()) {
			break
		}
		if err := a.purgeKey(tx, k); err != nil {
			return deleted, err
		}
		deleted++
	}
	if k == nil || !hasRoom() || !a.byHolder {
		return deleted, nil
	}

	limits = a.keyLimits(c)
	over, atMs := limits.over(), int64(never)
	for _, o := range over {
		atMs = min(atMs, max(o.sinceMs, a.now+1))
	}
	for k, _ = cur.Seek(tables.U64(uint64(atMs))); k != nil && hasRoom() && limits.exceeded(); k, _ = cur.Next() {
		atMs = int64(tables.ReadU64(k[:8]))
		name := string(k[8:])
		if _, changed := a.mem.Keys.Changed(name); changed || !limits.isOver(ownerOfKey(name)) {
			continue
		}
		o := over[ownerOfKey(name)]
		o.sinceMs = max(o.sinceMs, atMs)
		if err := a.purgeKey(tx, k); err != nil {
			return deleted, err
		}
		deleted++
	}
	for name, r := range a.mem.Keys.Changes { // the cursor has not seen the keys of this log entry
		if o := over[ownerOfKey(name)]; o != nil && r != nil {
			o.sinceMs = min(o.sinceMs, r.ExpiresMs)
		}
	}
	return deleted, nil
}

// purgeKey deletes a record of tables.BucketKeyExpiry, and its Idempotency-Key unless that was replaced since.
func (a *applier) purgeKey(tx store.Tx, expiry []byte) error {
	a.mem.KeyExpiries.Delete(bytes.Clone(expiry))
	name := string(expiry[8:])
	if _, changed := a.mem.Keys.Changed(name); changed {
		return nil
	}
	val, ok := tx.Bucket(tables.BucketKeys).Get(expiry[8:])
	if !ok {
		return store.Damaged("Idempotency-Key %q expires, but has no record", name)
	}
	r, err := a.mem.Keys.Parse(val)
	if err == nil && r.ExpiresMs == int64(tables.ReadU64(expiry[:8])) {
		a.mem.Keys.Put(name, nil)
		a.keyStats.remove(name, len(val))
	}
	return err
}

// IdempotencyKeys returns how many Idempotency-Keys are stored, and how many bytes they take.
func (s *State) IdempotencyKeys() (count int, bytes int64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return int(s.keyStats.count), s.keyStats.bytes
}
