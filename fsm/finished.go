package fsm

import (
	"encoding/binary"
	"slices"
	"strings"

	"github.com/google/btree"
	"google.golang.org/protobuf/encoding/protowire"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/runs"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// This file counts the finished tasks: in total, by owner and by workflow. The tasks of an unfinished
// workflow are pinned, and so are those in the After of an unfinished task: no purge deletes them. All others
// are kept until a purge does.

// Usage is a number of tasks and their size.
type Usage struct {
	Count     int64
	Bytes     int64 // as in Counts
	FileBytes int64 // of the files that they refer to, each counted once
}

// holding counts some finished tasks.
type holding struct {
	count, bytes int64
	files        fileStats
}

func (h *holding) usage() Usage { return Usage{h.count, h.bytes, h.files.bytes} }

// change adds a task if by is 1, and removes it if by is -1.
func (h *holding) change(r *result, by int) {
	h.count += int64(by)
	h.bytes += int64(by) * r.size
	for _, f := range r.files {
		h.files.change(f.digest, f.size, by)
	}
}

// merge adds all tasks of another holding if by is 1, and removes them if by is -1.
func (h *holding) merge(other *holding, by int) {
	h.count += int64(by) * other.count
	h.bytes += int64(by) * other.bytes
	for digest, f := range other.files.refs {
		h.files.change(digest, f.size, by*f.count)
	}
}

// holdings counts kept and pinned tasks apart.
type holdings struct{ kept, pinned holding }

func (h *holdings) side(pinned bool) *holding {
	if pinned {
		return &h.pinned
	}
	return &h.kept
}

// ownerResults are the finished tasks of one user.
type ownerResults struct {
	holdings
	// sinceMs is where a purge starts to look for them: tables.BucketFinished has no earlier record of this user,
	// except in archives. It only saves time, and may differ between nodes.
	sinceMs int64
}

// workflowResults are the finished tasks of one workflow.
type workflowResults struct {
	holding // without the awaited ones, which are pinned in any case
	awaited int64
	owner   *ownerResults
	pinned  bool
}

// holder is whom a finished task belongs to.
type holder struct {
	owner    string
	workflow Key // zero if it belongs to none
}

func holderOf(t *Task) holder {
	h := holder{owner: t.Owner}
	copy(h.workflow[:], t.Step.GetWorkflow())
	return h
}

// result is what finishedStats needs to know about a finished task.
type result struct {
	holder
	status  Status
	size    int64 // storedBytes
	files   []fileRef
	failed  packRelease // the release on which it has failed; zero for other tasks and compiled packs
	awaited bool        // it is in the After of an unfinished task
}

// fileRef is a reference to a file.
type fileRef struct {
	digest [record.DigestLen]byte
	size   int64
}

type packRelease struct{ pack, release string }

func resultOf(t *Task) result { return resultWithSize(t, t.SizeVT()) }

// resultWithSize is resultOf for a caller that knows the size of the record.
func resultWithSize(t *Task, size int) result {
	r := result{holder: holderOf(t), status: t.Status, size: int64(size) + blobBytes(t), failed: failedOn(t)}
	if t.Files != nil || t.ResultFiles != nil {
		r.files = fileRefs(t)
	}
	return r
}

func failedOn(t *Task) packRelease {
	if t.Status != Status_FAILURE || t.Release == "" {
		return packRelease{}
	}
	return packRelease{PackOf(t.Type), t.Release}
}

// finishedStats are the number and size of the finished tasks that have a record.
type finishedStats struct {
	counts    [Status_REVOKED + 1]int
	bytes     int64
	files     fileStats
	total     holdings
	owners    map[string]*ownerResults
	workflows map[Key]*workflowResults
	failed    map[packRelease]int // number of tasks that have failed on a release

	mixed        int   // records of tables.BucketFinished without a holder, see finishedKey
	mixedSinceMs int64 // none of them is earlier; it only saves time, and may differ between nodes
}

// add counts a task that has finished. unfinished has the workflows that pin their tasks.
func (f *finishedStats) add(r *result, unfinished map[Key]*Workflow) {
	o := f.owners[r.owner]
	if o == nil {
		o = new(ownerResults)
		f.owners[strings.Clone(r.owner)] = o
	}
	if r.workflow != (Key{}) && f.workflows[r.workflow] == nil {
		f.workflows[r.workflow] = &workflowResults{owner: o, pinned: unfinished[r.workflow] != nil}
	}
	f.change(r, o, 1)
}

// remove undoes add, when the task is deleted.
func (f *finishedStats) remove(t *Task) {
	r, o := resultOf(t), f.owners[t.Owner]
	f.change(&r, o, -1)
	if o.kept.count+o.pinned.count == 0 {
		delete(f.owners, t.Owner)
	}
}

// setAwaited counts a task anew when the first task begins to wait for it, or the last one stops.
func (f *finishedStats) setAwaited(t *Task, awaited bool, unfinished map[Key]*Workflow) {
	r := resultOf(t)
	r.awaited = awaited
	f.add(&r, unfinished)
	r.awaited = !awaited
	f.change(&r, f.owners[t.Owner], -1)
}

func (f *finishedStats) change(r *result, o *ownerResults, by int) {
	f.counts[r.status] += by
	f.bytes += int64(by) * r.size
	for _, file := range r.files {
		f.files.change(file.digest, file.size, by)
	}
	pinned := r.awaited
	if r.workflow != (Key{}) {
		w := f.workflows[r.workflow]
		if r.awaited {
			w.awaited += int64(by)
		} else {
			w.change(r, by)
		}
		if w.count+w.awaited == 0 {
			delete(f.workflows, r.workflow)
		}
		pinned = pinned || w.pinned
	}
	f.total.side(pinned).change(r, by)
	o.side(pinned).change(r, by)
	if r.failed != (packRelease{}) {
		on := packRelease{strings.Clone(r.failed.pack), strings.Clone(r.failed.release)} // r may point into the store
		if f.failed[on] += by; f.failed[on] == 0 {
			delete(f.failed, on)
		}
	}
}

// pin moves the finished tasks of a workflow to the other side when it ends, or runs again.
func (f *finishedStats) pin(workflow Key, pinned bool) {
	w := f.workflows[workflow]
	if w == nil || w.pinned == pinned {
		return
	}
	w.pinned = pinned
	for _, h := range []*holdings{&f.total, &w.owner.holdings} {
		h.side(!pinned).merge(&w.holding, -1)
		h.side(pinned).merge(&w.holding, 1)
	}
}

// load counts the finished tasks. It leaves out those that users have deleted, which are still in
// tables.BucketFinished: see taskDelete. files has the files of each finished task.
func (f *finishedStats) load(tx store.Tx, unfinished map[Key]*Workflow, files map[Key][]fileRef) error {
	f.owners, f.workflows = map[string]*ownerResults{}, map[Key]*workflowResults{}
	type entry struct {
		key    Key
		status Status
		size   int64
	}
	deleted := map[entry]int{}
	err := tx.Bucket(tables.BucketDeleted).Each(func(_, val []byte) error {
		return eachFinished(val, func(key Key, status Status, size int64) error {
			deleted[entry{key, status, size}]++
			return nil
		})
	})
	if err != nil {
		return err
	}
	done := tx.Bucket(tables.BucketDone)
	return tx.Bucket(tables.BucketFinished).Each(func(k, val []byte) error {
		at, err := parseFinishedKey(k)
		if err != nil {
			return err
		}
		if at.mixed {
			f.mixed++
		}
		return eachFinished(val, func(key Key, status Status, size int64) error {
			if !status.Final() || status > Status_REVOKED {
				return store.Damaged("a finished task has the status %d", status)
			}
			if e := (entry{key, status, size}); deleted[e] > 0 {
				deleted[e]--
				return nil
			}
			r := result{holder: at.holder, status: status, size: size, files: files[key]}
			if at.mixed || status == Status_FAILURE {
				record, ok := done.Get(key[:])
				if !ok {
					return store.Damaged("finished task %s has no record", key)
				}
				if err := r.readRecord(record); err != nil {
					return err
				}
			}
			f.add(&r, unfinished)
			return nil
		})
	})
}

// readRecord sets the fields that only the encoded record of the task has.
func (r *result) readRecord(val []byte) error {
	var t Task
	if err := t.UnmarshalVTUnsafe(val); err != nil { // arguments and results are not copied
		return store.Damaged("decode task record: %w", err)
	}
	r.holder, r.failed = holderOf(&t), failedOn(&t)
	return nil
}

// finishedKey is a key of tables.BucketFinished. Keys sort by time. Each record has tasks that finished in one
// log entry, or that a purge had to keep.
type finishedKey struct {
	ms    int64
	index uint64
	// mixed is true for the records from before Level3, which have the tasks of all users. Later records
	// have those of one holder, so a purge can pass over them without reading any task.
	mixed bool
	holder
	run *runs.Entry // whose archive has the record, if any; parseFinishedKey cannot tell
}

const mixedKeyLen = 16

func (k *finishedKey) bytes() []byte {
	key := make([]byte, 0, mixedKeyLen+1+len(k.workflow)+len(k.owner))
	if k.run != nil {
		key = archivePrefix(k.run)
	}
	key = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(key, uint64(k.ms)), k.index)
	switch {
	case k.mixed:
		return key
	case k.workflow == Key{}:
		key = append(key, 0)
	default:
		key = append(append(key, byte(len(k.workflow))), k.workflow[:]...)
	}
	return append(key, k.owner...)
}

func parseFinishedKey(key []byte) (k finishedKey, err error) {
	if isArchiveKey(key) {
		key = key[archivePrefixLen:]
	}
	if len(key) < mixedKeyLen || len(key) > mixedKeyLen && len(key) <= mixedKeyLen+int(key[mixedKeyLen]) {
		return k, store.Damaged("the finished tasks have a record with the key %x", key)
	}
	k.ms, k.index, k.mixed = int64(tables.ReadU64(key[:8])), tables.ReadU64(key[8:mixedKeyLen]), len(key) == mixedKeyLen
	if !k.mixed {
		n, rest := key[mixedKeyLen], key[mixedKeyLen+1:]
		copy(k.workflow[:], rest[:n])
		k.owner = string(rest[n:])
	}
	return k, nil
}

// finishedRecord is a record of tables.BucketFinished that the current log entry adds.
type finishedRecord struct {
	key   finishedKey
	tasks []byte // see appendFinished
}

// fileFinished records where a purge finds a finished task: at a time and a log index.
func (a *applier) fileFinished(r *result, task Key, ms int64, index uint64) {
	key := finishedKey{ms: ms, index: index, mixed: !a.byHolder}
	if a.byHolder {
		key.holder = r.holder
	}
	a.fileAt(key, r, task)
}

func (a *applier) fileAt(key finishedKey, r *result, task Key) {
	i := len(a.finishedRecords) - 1 // most tasks belong with the one before them
	for i >= 0 && a.finishedRecords[i].key != key {
		i--
	}
	if i < 0 {
		i, a.finishedRecords = len(a.finishedRecords), append(a.finishedRecords, finishedRecord{key: key})
	}
	record := &a.finishedRecords[i]
	record.tasks = appendFinishedEntry(record.tasks, task, r.status, r.size)
}

// storeFinished puts the records of fileFinished into the memtable.
func (a *applier) storeFinished() {
	for _, r := range a.finishedRecords {
		if r.key.mixed {
			a.finished.mixed++
		}
		a.mem.Finished.Add(r.key.bytes(), r.tasks)
	}
}

// Kept returns the finished tasks to which the limits of a Purge apply. From Level3 on, pinned
// tasks are not among them.
func (s *State) Kept() Usage {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.Level() >= Level3 {
		return s.finished.total.kept.usage()
	}
	return s.finished.all()
}

// all returns the kept and the pinned tasks together.
func (f *finishedStats) all() Usage {
	return Usage{f.total.kept.count + f.total.pinned.count, f.bytes, f.files.bytes}
}

// appendFinished appends a task to a value of tables.BucketFinished: its key, status and size.
func appendFinished(val []byte, t *Task) []byte {
	return appendFinishedEntry(val, Key(t.Key), t.Status, storedBytes(t))
}

func appendFinishedEntry(val []byte, k Key, status Status, size int64) []byte {
	return protowire.AppendVarint(append(append(val, k[:]...), byte(status)), uint64(size))
}

// eachFinished calls f for every task in a value of tables.BucketFinished.
func eachFinished(val []byte, f func(k Key, status Status, size int64) error) error {
	for len(val) > 0 {
		const head = len(Key{}) + 1
		if len(val) < head {
			return store.Damaged("the record of finished tasks is cut short")
		}
		size, n := protowire.ConsumeVarint(val[head:])
		if n < 0 {
			return store.Damaged("the record of finished tasks: %w", protowire.ParseError(n))
		}
		if err := f(Key(val), Status(val[head-1]), int64(size)); err != nil {
			return err
		}
		val = val[head+n:]
	}
	return nil
}

// All users share the limits of the cluster, and one user may take all of a limit that nobody else needs.
// Share and the rest of this file keep that user from taking it away from the others.

// fairLevel returns the highest level at which all amounts together fit into a limit, if each is cut down
// to that level. It sorts amounts.
func fairLevel(amounts []int64, limit uint64) int64 {
	slices.Sort(amounts)
	for i, amount := range amounts {
		if level := limit / uint64(len(amounts)-i); uint64(amount) > level {
			return int64(level)
		}
		limit -= uint64(amount)
	}
	return never
}

// never is a level that no amount exceeds, or a time that never comes.
const never = 1<<63 - 1

// fairLimits decides whose records a purge deletes to get within some limits: those of the users who are
// above the fairLevel of a limit that is exceeded. O is what one user has. The amounts may only fall while
// it is in use.
type fairLimits[O any] struct {
	owners map[string]*O
	limits []fairLimit[O]
}

type fairLimit[O any] struct {
	total  *int64
	max    uint64
	level  int64
	amount func(*O) int64
}

// add adds a limit for the sum at total, of which each user has an amount.
func (f *fairLimits[O]) add(total *int64, limit uint64, amount func(*O) int64) {
	if uint64(*total) <= limit {
		return
	}
	amounts := make([]int64, 0, len(f.owners))
	for _, o := range f.owners {
		amounts = append(amounts, amount(o))
	}
	f.limits = append(f.limits, fairLimit[O]{total, limit, fairLevel(amounts, limit), amount})
}

// exceeded reports whether any limit is still exceeded.
func (f *fairLimits[O]) exceeded() bool {
	return slices.ContainsFunc(f.limits, func(l fairLimit[O]) bool { return uint64(*l.total) > l.max })
}

// isOver reports whether a user still has too much.
func (f *fairLimits[O]) isOver(owner string) bool {
	o := f.owners[owner]
	return o != nil && slices.ContainsFunc(f.limits, func(l fairLimit[O]) bool { return l.isOver(o) })
}

func (l fairLimit[O]) isOver(o *O) bool { return uint64(*l.total) > l.max && l.amount(o) > l.level }

// over returns the users who have too much.
func (f *fairLimits[O]) over() map[string]*O {
	over := map[string]*O{}
	for name, o := range f.owners {
		if f.isOver(name) {
			over[name] = o
		}
	}
	return over
}

// Portion is what one user has of something that all users share.
type Portion struct {
	Own, Total Usage
	Users      int // who have some of it, and this user in any case
}

// ownerWorkflows are the unfinished workflows of one user.
type ownerWorkflows struct {
	keys  *btree.BTreeG[Key]
	bytes int64 // see listBytes
}

// countWorkflow adds an unfinished workflow if by is 1, and removes it if by is -1. w may be nil.
func (c *contents) countWorkflow(w *Workflow, by int64) {
	if w == nil {
		return
	}
	o := c.workflowsOf[w.Owner]
	if o == nil {
		o = &ownerWorkflows{keys: btree.NewG(8, func(a, b Key) bool { return a.Compare(b) < 0 })}
		c.workflowsOf[strings.Clone(w.Owner)] = o
	}
	size := by * listBytes(w)
	c.workflowBytes += size
	o.bytes += size
	if by > 0 {
		o.keys.ReplaceOrInsert(Key(w.Key))
	} else if o.keys.Delete(Key(w.Key)); o.keys.Len() == 0 {
		delete(c.workflowsOf, w.Owner)
	}
}

// Queued returns a user's portion of the unfinished tasks, without their files.
func (s *State) Queued(owner string) Portion {
	s.mu.RLock()
	defer s.mu.RUnlock()
	owners, bytes := s.index.ready.Totals()
	p := Portion{Total: Usage{Count: int64(len(s.index.tasks)), Bytes: bytes + s.workflowBytes}, Users: owners}
	if p.Own.Count, p.Own.Bytes = s.index.ready.Owned(owner); p.Own.Count == 0 {
		p.Users++
	}
	if o := s.workflowsOf[owner]; o != nil {
		p.Own.Bytes += o.bytes
	}
	return p
}

// Pinned returns a user's portion of the finished tasks that unfinished workflows and tasks keep, and the key
// of the user's newest unfinished workflow, which is zero if there is none.
func (s *State) Pinned(owner string) (p Portion, newest Key) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	p = Portion{Total: s.finished.total.pinned.usage(), Users: len(s.workflowsOf) + 1}
	if o := s.finished.owners[owner]; o != nil {
		p.Own = o.pinned.usage()
	}
	if o := s.workflowsOf[owner]; o != nil {
		newest, _ = o.keys.Max()
		p.Users--
	}
	return p, newest
}

// Queues returns a user's portions of the queues. ready counts the queues with tasks that may start now, all
// counts every queue whose tasks need more than their pack and one CPU. Own has the queues that no other user
// has tasks in. Queues looks at every line.
func (s *State) Queues(owner string) (ready, all Portion) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	readyShared, allShared := map[QueueKey]bool{}, map[QueueKey]bool{} // true if others have tasks in it
	mark := func(shared map[QueueKey]bool, line *Line) {
		shared[line.Queue] = shared[line.Queue] || line.Owner != owner
	}
	users := map[string]bool{owner: true}
	s.index.ready.EachLine(func(line *Line, isReady, isPlain bool) {
		if isReady {
			mark(readyShared, line)
		}
		if !isPlain {
			mark(allShared, line)
			users[line.Owner] = true
		}
	})
	portion := func(shared map[QueueKey]bool) Portion {
		p := Portion{Total: Usage{Count: int64(len(shared))}, Users: len(users)}
		for _, isShared := range shared {
			if !isShared {
				p.Own.Count++
			}
		}
		return p
	}
	return portion(readyShared), portion(allShared)
}
