package fsm

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"pytasks/fsm/store"
)

// The buckets of the store. Unfinished and finished tasks have separate buckets. So the data that
// changes stays small, and each finished task is written only once.
var (
	bucketMeta      = []byte("meta")      // see the meta keys
	bucketLive      = []byte("live")      // task key -> Task, unfinished
	bucketDone      = []byte("done")      // task key -> Task, finished
	bucketFinished  = []byte("expiry")    // finishedKey -> finished tasks, see appendFinished
	bucketFailed    = []byte("failed")    // task key -> nothing; for tasks with the status FAILURE or REVOKED
	bucketNames     = []byte("names")     // custom id -> task key
	bucketKeys      = []byte("keys")      // Idempotency-Key -> IdempotencyRecord
	bucketKeyExpiry = []byte("keyuntil")  // expires_ms, Idempotency-Key -> nothing
	bucketNodes     = []byte("nodes")     // number -> Node
	bucketPacks     = []byte("packs")     // name -> Pack
	bucketBlobs     = []byte("blobs")     // digest, task key, blobKind -> size; for uploads, see uploadKey
	bucketUsers     = []byte("users")     // name -> User
	bucketAuth      = []byte("auth")      // what the cluster secret encrypts, see authState
	bucketAudit     = []byte("audit")     // class, log index -> AuditBatch
	bucketWorkflows = []byte("workflows") // key -> Workflow
	bucketSchedules = []byte("schedule")  // name -> Schedule
	bucketLimits    = []byte("limits")    // task type -> TypeLimit
	bucketCache     = []byte("cache")     // Task.callKey -> key of the task whose outcome equal tasks get
	bucketRates     = []byte("rates")     // slots.id -> slots.nextUs, if it is in the future
	bucketDeleted   = []byte("deleted")   // task key -> entries of bucketFinished to ignore, see taskDelete
	bucketEvents    = []byte("events")    // log index -> time_ms and the events of the entry, see addEvent

	// buckets has all buckets, in the order in which they are in snapshots. Only append to it.
	buckets = [][]byte{
		bucketMeta, bucketLive, bucketDone, bucketFinished, bucketFailed,
		bucketNames, bucketKeys, bucketKeyExpiry, bucketNodes, bucketPacks, bucketBlobs,
		bucketUsers, bucketAuth, bucketAudit, bucketSchedules, bucketWorkflows, bucketLimits, bucketRates,
		bucketEvents, bucketCache, bucketDeleted,
	}
	// bucketsV1 has the buckets of the first release, bucketsV2 those of the first release with
	// packs, and bucketsV3 those of all states at Level1.
	bucketsV1    = buckets[:9:9]
	bucketsV2    = buckets[:11:11]
	bucketsV3    = buckets[:14:14]
	storeBuckets = store.Buckets{Names: buckets, Required: len(bucketsV1)}

	metaApplied     = []byte("applied") // index of the last log entry that the store includes
	metaNow         = []byte("now")     // the cluster's time, ms
	metaLastOrder   = []byte("seq")     // Task.Order of the newest task
	metaLevel       = []byte("level")   // cluster level; missing at Level1
	metaClockOffset = []byte("ahead")   // see ClockOffset, ms; missing at Level1
	metaEventsGone  = []byte("gone")    // eventState.gone; missing at Level1
)

// memtable has the changes that are not in the store yet. A nil value means that a record was
// deleted.
type memtable struct {
	tasks     map[Key]taskChange
	names     map[string]*Key
	keys      map[string]*IdempotencyRecord
	nodes     map[uint32]*Node
	packs     map[string]*Pack
	blobs     map[blobRef]*Blob
	uploads   map[uploadKey]*upload
	users     map[string]*User
	auth      map[string][]byte // records of bucketAuth
	workflows map[Key]*Workflow
	schedules map[string]*Schedule
	limits    map[string]*TypeLimit
	rates     map[string]int64 // 0 for a deleted record
	cache     map[string]*Key
	deleted   map[Key][]byte // see taskDelete
	// Records to add.
	finished []keyValue // to bucketFinished
	audits   []keyValue // to bucketAudit
	events   []keyValue // to bucketEvents
	// Keys of records to delete before the others are written.
	purgedTasks    []Key                  // finished tasks; one that a user deletes may still be in bucketLive
	purgedFinished [][]byte               // from bucketFinished
	purgedExpiries [][]byte               // from bucketKeyExpiry
	purgedAudits   [auditClasses][][]byte // from bucketAudit, by class
	purgedEvents   [][]byte               // from bucketEvents
	// Values of the state when the memtable was complete, for bucketMeta.
	applied, lastOrder uint64
	now, clockOffset   int64
	level              uint32
	eventsGone         EventID

	dirtySince time.Time // time of the first change
	bytes      int       // size of the arguments, results, logs and packs in it
}

// taskChange is the latest record of a task. Task is nil if the task was purged.
type taskChange struct {
	*Task
	inStore bool // bucketLive has a record of the task
}

// keyValue is a record for the store.
type keyValue struct{ key, val []byte }

// newMemtable returns a memtable with room for a number of tasks.
func newMemtable(tasks int) *memtable {
	return &memtable{
		tasks:     make(map[Key]taskChange, tasks),
		names:     map[string]*Key{},
		keys:      map[string]*IdempotencyRecord{},
		nodes:     map[uint32]*Node{},
		packs:     map[string]*Pack{},
		blobs:     map[blobRef]*Blob{},
		uploads:   map[uploadKey]*upload{},
		users:     map[string]*User{},
		auth:      map[string][]byte{},
		workflows: map[Key]*Workflow{},
		schedules: map[string]*Schedule{},
		limits:    map[string]*TypeLimit{},
		rates:     map[string]int64{},
		cache:     map[string]*Key{},
		deleted:   map[Key][]byte{},
	}
}

func (m *memtable) size() int {
	return len(m.tasks) + len(m.names) + len(m.keys) + len(m.nodes) + len(m.packs) + len(m.blobs) + len(m.uploads) +
		len(m.users) + len(m.auth) + len(m.workflows) + len(m.schedules) + len(m.limits) + len(m.rates) +
		len(m.audits) + len(m.purgedAudits[0]) + len(m.purgedAudits[1]) + len(m.purgedTasks) + len(m.purgedExpiries) +
		len(m.events) + len(m.purgedEvents)
}

// full reports whether the memtable has reached a multiple of its usual size.
func (m *memtable) full(times int) bool {
	return m.size() >= times*flushSize || m.bytes >= times*flushBytes
}

// write writes the memtable to the store, in one transaction.
func (m *memtable) write(db *store.DB) error {
	return db.Update(func(tx store.Tx) error {
		for _, write := range []func(store.Tx) error{
			m.writeTasks, m.writeNames, m.writeKeys, m.writeNodes, m.writePacks,
			m.writeBlobs, m.writeUploads, m.writeUsers, m.writeAuth, m.writeAudits,
			m.writeSchedules, m.writeWorkflows, m.writeLimits, m.writeRates, m.writeEvents,
			m.writeCache, m.writeDeleted,
		} {
			if err := write(tx); err != nil {
				return err
			}
		}
		meta := tx.Writer(bucketMeta)
		if m.level > Level1 { // at Level1, the store must be the same as in the previous release
			err := errors.Join(
				meta.Put(metaLevel, u64(uint64(m.level))),
				meta.Put(metaClockOffset, u64(uint64(m.clockOffset))),
				meta.Put(metaEventsGone, binary.BigEndian.AppendUint32(u64(m.eventsGone.Index), m.eventsGone.Position)),
			)
			if err != nil {
				return err
			}
		}
		return errors.Join(
			meta.Put(metaApplied, u64(m.applied)),
			meta.Put(metaNow, u64(uint64(m.now))),
			meta.Put(metaLastOrder, u64(m.lastOrder)),
			meta.Done(),
		)
	})
}

// writeRecords writes the changed records of a bucket. encode returns nil for a deleted record.
func writeRecords[K comparable, R any](
	tx store.Tx, bucket []byte, records map[K]R, keyOf func(K) []byte, encode func(R) ([]byte, error),
) error {
	w := tx.Writer(bucket)
	for k, record := range records {
		val, err := encode(record)
		switch {
		case err != nil:
		case val == nil:
			err = w.Delete(keyOf(k))
		default:
			err = w.Put(keyOf(k), val)
		}
		if err != nil {
			return err
		}
	}
	return w.Done()
}

// readRecords reads all records of a bucket.
func readRecords[K comparable, R any, P interface {
	*R
	UnmarshalVT(val []byte) error
}](tx store.Tx, bucket []byte, keyOf func([]byte) K, records map[K]P) error {
	return tx.Bucket(bucket).Each(func(k, val []byte) error {
		record := P(new(R))
		records[keyOf(k)] = record
		return record.UnmarshalVT(val)
	})
}

func nameKey(name string) []byte { return []byte(name) }

func nameOf(key []byte) string { return string(key) }

func nodeKey(number uint32) []byte { return binary.BigEndian.AppendUint32(nil, number) }

func (m *memtable) writeNodes(tx store.Tx) error {
	return writeRecords(tx, bucketNodes, m.nodes, nodeKey, (*Node).MarshalVT)
}

func (m *memtable) writePacks(tx store.Tx) error {
	return writeRecords(tx, bucketPacks, m.packs, nameKey, (*Pack).MarshalVT)
}

func (m *memtable) writeLimits(tx store.Tx) error {
	return writeRecords(tx, bucketLimits, m.limits, nameKey, func(l *TypeLimit) ([]byte, error) {
		if l == nil {
			return nil, nil
		}
		return l.MarshalVT()
	})
}

func (m *memtable) writeRates(tx store.Tx) error {
	return writeRecords(tx, bucketRates, m.rates, nameKey, func(nextUs int64) ([]byte, error) {
		if nextUs == 0 {
			return nil, nil
		}
		return u64(uint64(nextUs)), nil
	})
}

func (m *memtable) writeTasks(tx store.Tx) error {
	live, done := tx.Writer(bucketLive), tx.Writer(bucketDone)
	expiry, failed := tx.Writer(bucketFinished), tx.Writer(bucketFailed)
	done.FillPages()
	expiry.FillPages()
	for _, k := range m.purgedFinished {
		if err := expiry.Delete(k); err != nil {
			return err
		}
	}
	for _, k := range m.purgedTasks {
		if err := errors.Join(live.Delete(k[:]), done.Delete(k[:]), failed.Delete(k[:])); err != nil {
			return err
		}
	}
	for _, e := range m.finished {
		if err := expiry.Put(e.key, e.val); err != nil {
			return err
		}
	}
	keys := make([]Key, 0, len(m.tasks))
	for k := range m.tasks {
		keys = append(keys, k)
	}
	slices.SortFunc(keys, func(a, b Key) int { return bytes.Compare(a[:], b[:]) })
	var arena []byte
	for i := range keys {
		k, t := keys[i][:], m.tasks[keys[i]]
		if t.Task == nil {
			continue // purged, deleted above
		}
		val, err := appendRecord(&arena, t.Task, len(keys)-i)
		if err != nil {
			return err
		}
		if !t.Status.Final() {
			if err := live.Put(k, val); err != nil {
				return err
			}
			continue
		}
		if t.inStore {
			if err := live.Delete(k); err != nil {
				return err
			}
		}
		if err := done.Put(k, val); err != nil {
			return err
		}
		if t.Status != Status_SUCCESS {
			if err := failed.Put(k, nil); err != nil {
				return err
			}
		}
	}
	return errors.Join(live.Done(), done.Done(), expiry.Done(), failed.Done())
}

func (m *memtable) writeNames(tx store.Tx) error {
	return writeRecords(tx, bucketNames, m.names, nameKey, func(k *Key) ([]byte, error) {
		if k == nil {
			return nil, nil
		}
		return k[:], nil
	})
}

func (m *memtable) writeKeys(tx store.Tx) error {
	keys, until := tx.Writer(bucketKeys), tx.Writer(bucketKeyExpiry)
	for _, k := range m.purgedExpiries {
		if err := until.Delete(k); err != nil {
			return err
		}
	}
	for key, r := range m.keys {
		if r == nil {
			if err := keys.Delete([]byte(key)); err != nil {
				return err
			}
			continue
		}
		val, err := r.MarshalVT()
		if err != nil {
			return err
		}
		if err := errors.Join(keys.Put([]byte(key), val), until.Put(expiryKey(r.ExpiresMs, key), nil)); err != nil {
			return err
		}
	}
	return errors.Join(keys.Done(), until.Done())
}

// recordArena is the largest buffer that appendRecord allocates for several records, in bytes.
const recordArena = 64 << 10

// appendRecord encodes t into *buf and returns the record, with room for its checksum. left is the
// number of records still to be encoded, including this one. If *buf is full, appendRecord
// allocates a new one that is about large enough for them, because most writes have only a few
// records.
func appendRecord(buf *[]byte, t *Task, left int) ([]byte, error) {
	size := t.SizeVT()
	if need := size + store.ChecksumSize; cap(*buf)-len(*buf) < need {
		*buf = make([]byte, 0, max(need, min(left*need, recordArena)))
	}
	n := len(*buf)
	*buf = (*buf)[:n+size+store.ChecksumSize]
	val := (*buf)[n : n+size : n+size+store.ChecksumSize]
	_, err := t.MarshalToSizedBufferVT(val)
	return val, err
}

func decodeTask(val []byte) (*Task, error) {
	t := new(Task)
	if err := t.UnmarshalVT(val); err != nil {
		return nil, store.Damaged("decode task record: %w", err)
	}
	return t, nil
}

func decodeIdempotencyRecord(val []byte) (*IdempotencyRecord, error) {
	r := new(IdempotencyRecord)
	if err := r.UnmarshalVT(val); err != nil {
		return nil, store.Damaged("decode Idempotency-Key: %w", err)
	}
	return r, nil
}

// appendFinished appends a task to a value of bucketFinished: its key, status and size.
func appendFinished(val []byte, t *Task) []byte {
	return appendFinishedEntry(val, Key(t.Key), t.Status, t.storedBytes())
}

func appendFinishedEntry(val []byte, k Key, status Status, size int64) []byte {
	return protowire.AppendVarint(append(append(val, k[:]...), byte(status)), uint64(size))
}

// eachFinished calls f for every task in a value of bucketFinished.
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

func expiryKey(ms int64, key string) []byte { return append(u64(uint64(ms)), key...) }

func u64(v uint64) []byte { return binary.BigEndian.AppendUint64(make([]byte, 0, 8), v) }

func readU64(b []byte) uint64 {
	if len(b) != 8 {
		return 0
	}
	return binary.BigEndian.Uint64(b)
}
