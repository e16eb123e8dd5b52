package fsm

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"time"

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

	// buckets has all buckets, in the order in which they are in snapshots: see newMemtable.
	buckets = newMemtable().buckets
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

// memtable has the changes that are not in the store yet.
type memtable struct {
	tasks       *taskTable
	finished    *journal
	names       *table[string, *Key]
	keys        *table[string, *IdempotencyRecord]
	keyExpiries *expiryJournal
	nodes       *table[uint32, *Node]
	packs       *table[string, *Pack]
	blobs       *table[blobRef, *Blob]
	uploads     *table[uploadKey, *upload]
	users       *table[string, *User]
	auth        *table[string, []byte]
	audits      *journal
	schedules   *table[string, *Schedule]
	workflows   *table[Key, *Workflow]
	limits      *table[string, *TypeLimit]
	rates       *table[string, int64]
	events      *journal
	cache       *table[string, *Key]
	deleted     *table[Key, []byte]

	overlays []overlay // all of the above
	buckets  [][]byte  // that they write to

	dirtySince time.Time // time of the first active change
	bytes      int       // size of the arguments, results, logs and packs in the active changes
	flushing   *meta     // of the state at the last swap; nil when those changes are written
}

// newMemtable returns a memtable without changes. Its lines are in the order of the buckets in
// snapshots, so only append to them. A new bucket also needs a new snapshot format: see formats.
func newMemtable() *memtable {
	m := &memtable{buckets: [][]byte{bucketMeta}}
	m.tasks = addOverlay(m, newTaskTable(), bucketLive, bucketDone, bucketFinished, bucketFailed)
	m.finished = addJournal(m, bucketFinished)
	m.names = addTable(m, bucketNames, nameKey, taskKeyCodec)
	m.keys = addTable(m, bucketKeys, nameKey, messageCodec[IdempotencyRecord]())
	m.keyExpiries = addOverlay(m, &expiryJournal{keys: m.keys}, bucketKeyExpiry)
	m.nodes = addTable(m, bucketNodes, nodeKey, messageCodec[Node]())
	m.packs = addTable(m, bucketPacks, nameKey, messageCodec[Pack]())
	m.blobs = addTable(m, bucketBlobs, blobRef.key, codec[*Blob]{encode: (*Blob).encodeSize})
	m.uploads = addTable(m, bucketBlobs, uploadKey.key, codec[*upload]{encode: (*upload).encode})
	m.users = addTable(m, bucketUsers, nameKey, messageCodec[User]())
	m.auth = addTable(m, bucketAuth, nameKey, bytesCodec)
	m.audits = addJournal(m, bucketAudit)
	m.schedules = addTable(m, bucketSchedules, nameKey, messageCodec[Schedule]())
	m.workflows = addTable(m, bucketWorkflows, Key.Bytes, messageCodec[Workflow]())
	m.limits = addTable(m, bucketLimits, nameKey, messageCodec[TypeLimit]())
	m.rates = addTable(m, bucketRates, nameKey, numberCodec)
	m.events = addJournal(m, bucketEvents)
	m.cache = addTable(m, bucketCache, nameKey, taskKeyCodec)
	m.deleted = addTable(m, bucketDeleted, Key.Bytes, bytesCodec)
	return m
}

// addOverlay adds an overlay to m, and those of the buckets that m does not have yet.
func addOverlay[O overlay](m *memtable, o O, buckets ...[]byte) O {
	m.overlays = append(m.overlays, o)
	for _, name := range buckets {
		if !slices.ContainsFunc(m.buckets, func(other []byte) bool { return bytes.Equal(other, name) }) {
			m.buckets = append(m.buckets, name)
		}
	}
	return o
}

func addTable[K comparable, V any](m *memtable, bucket []byte, key func(K) []byte, c codec[V]) *table[K, V] {
	return addOverlay(m, &table[K, V]{bucket: bucket, key: key, codec: c, active: map[K]V{}}, bucket)
}

func addJournal(m *memtable, bucket []byte) *journal {
	return addOverlay(m, &journal{bucket: bucket}, bucket)
}

// size returns the number of active changes.
func (m *memtable) size() (n int) {
	for _, o := range m.overlays {
		n += o.size()
	}
	return n
}

// full reports whether the memtable has reached a multiple of its usual size.
func (m *memtable) full(times int) bool {
	return m.size() >= times*flushSize || m.bytes >= times*flushBytes
}

// swap hands the active changes to the flusher, together with the state's values for bucketMeta.
func (m *memtable) swap(at meta) {
	for _, o := range m.overlays {
		o.swap()
	}
	m.flushing, m.dirtySince, m.bytes = &at, time.Time{}, 0
}

// write writes the changes from before the last swap to the store, in one transaction. It does not need mu.
func (m *memtable) write(db *store.DB) error {
	return db.Update(func(tx store.Tx) error {
		for _, o := range m.overlays {
			if err := o.write(tx); err != nil {
				return err
			}
		}
		return m.flushing.write(tx)
	})
}

// written drops the changes that write has written.
func (m *memtable) written() {
	for _, o := range m.overlays {
		o.written()
	}
	m.flushing = nil
}

// meta has the values in bucketMeta.
type meta struct {
	applied, lastOrder uint64
	now, clockOffset   int64
	level              uint32
	eventsGone         EventID
}

// readMeta returns the values of a store. A new one has none.
func readMeta(tx store.Tx) meta {
	number := func(key []byte) uint64 {
		val, _ := tx.Bucket(bucketMeta).Get(key)
		return readU64(val)
	}
	m := meta{
		applied: number(metaApplied), lastOrder: number(metaLastOrder), level: max(Level1, uint32(number(metaLevel))),
		now: int64(number(metaNow)), clockOffset: int64(number(metaClockOffset)),
	}
	if gone, _ := tx.Bucket(bucketMeta).Get(metaEventsGone); len(gone) == 12 {
		m.eventsGone = EventID{Index: binary.BigEndian.Uint64(gone), Position: binary.BigEndian.Uint32(gone[8:])}
	}
	return m
}

func (m *meta) write(tx store.Tx) error {
	w := tx.Writer(bucketMeta)
	if m.level > Level1 { // at Level1, the store must be the same as in the previous release
		err := errors.Join(
			w.Put(metaLevel, u64(uint64(m.level))),
			w.Put(metaClockOffset, u64(uint64(m.clockOffset))),
			w.Put(metaEventsGone, binary.BigEndian.AppendUint32(u64(m.eventsGone.Index), m.eventsGone.Position)),
		)
		if err != nil {
			return err
		}
	}
	return errors.Join(
		w.Put(metaApplied, u64(m.applied)),
		w.Put(metaNow, u64(uint64(m.now))),
		w.Put(metaLastOrder, u64(m.lastOrder)),
		w.Done(),
	)
}

func nameKey(name string) []byte { return []byte(name) }

func nameOf(key []byte) string { return string(key) }

func nodeKey(number uint32) []byte { return binary.BigEndian.AppendUint32(nil, number) }

func u64(v uint64) []byte { return binary.BigEndian.AppendUint64(make([]byte, 0, 8), v) }

func readU64(b []byte) uint64 {
	if len(b) != 8 {
		return 0
	}
	return binary.BigEndian.Uint64(b)
}
