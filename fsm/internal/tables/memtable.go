// Package tables lists the buckets of the store, encodes their keys and values, and holds the changes that
// are not written yet. It does not know what a command does. The caller's lock guards everything in it.
package tables

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/store"
	"pytasks/taskpacks/ids"
)

// The buckets of the store. Unfinished and finished tasks have separate buckets. So the data that
// changes stays small, and each finished task is written only once.
var (
	BucketMeta      = []byte("meta")      // see the meta keys
	BucketLive      = []byte("live")      // task key -> Task, unfinished
	BucketDone      = []byte("done")      // task key -> Task, finished
	BucketFinished  = []byte("expiry")    // finishedKey -> finished tasks, see appendFinished
	BucketFailed    = []byte("failed")    // task key -> nothing; for tasks with the status FAILURE or REVOKED
	BucketNames     = []byte("names")     // custom id -> task key
	BucketKeys      = []byte("keys")      // Idempotency-Key -> IdempotencyRecord
	BucketKeyExpiry = []byte("keyuntil")  // expires_ms, Idempotency-Key -> nothing
	BucketNodes     = []byte("nodes")     // number -> Node
	BucketPacks     = []byte("packs")     // name -> Pack
	BucketBlobs     = []byte("blobs")     // digest, task key, BlobKind -> size; for uploads, see UploadKey
	BucketUsers     = []byte("users")     // name -> User
	BucketAuth      = []byte("auth")      // encrypted records and invitations, see loadAuth
	BucketAudit     = []byte("audit")     // class, log index -> AuditBatch
	BucketWorkflows = []byte("workflows") // key -> Workflow
	BucketSchedules = []byte("schedule")  // name -> Schedule
	bucketLimits    = []byte("limits")    // task type -> TypeLimit
	BucketCache     = []byte("cache")     // callKey -> key of the task whose outcome equal tasks get
	BucketRates     = []byte("rates")     // slots.id -> slots.nextUs, if it is in the future
	BucketDeleted   = []byte("deleted")   // task key -> entries of BucketFinished to ignore, see taskDelete
	BucketEvents    = []byte("events")    // log index -> time_ms and the events of the entry, see addEvent
	bucketRuns      = []byte("runs")      // owner, a zero byte, name -> Run
	bucketLedgers   = []byte("ledgers")   // owner, a zero byte, name -> Ledger
	bucketPages     = []byte("pages")     // key of a ledger, a zero byte, number -> a part of its text

	// buckets has all buckets, in the order in which they are in snapshots: see NewMemtable.
	Buckets = NewMemtable().buckets
	// BucketsV1 has the buckets of the first release, BucketsV2 those of the first release with
	// packs, BucketsV3 those of all states at Level1, BucketsV4 those of all states below Level4, and
	// BucketsV5 those at Level4.
	BucketsV1    = Buckets[:9:9]
	BucketsV2    = Buckets[:11:11]
	BucketsV3    = Buckets[:14:14]
	BucketsV4    = Buckets[:21:21]
	BucketsV5    = Buckets[:22:22]
	StoreBuckets = store.Buckets{Names: Buckets, Required: len(BucketsV1)}

	MetaApplied     = []byte("applied") // index of the last log entry that the store includes
	MetaNow         = []byte("now")     // the cluster's time, ms
	metaLastOrder   = []byte("seq")     // Task.Order of the newest task
	MetaLevel       = []byte("level")   // cluster level; missing at Level1
	MetaClockOffset = []byte("ahead")   // see ClockOffset, ms; missing at Level1
	metaEventsGone  = []byte("gone")    // eventState.gone; missing at Level1
)

// Memtable has the changes that are not in the store yet, and all records of the Resident tables.
type Memtable struct {
	Tasks       *TaskTable
	Finished    *Journal
	Names       *Table[string, *record.Key]
	Keys        *Table[string, *record.IdempotencyRecord]
	KeyExpiries *expiryJournal
	Nodes       *Table[uint32, *record.Node]
	Packs       *Resident[*record.Pack]
	Blobs       *Table[BlobRef, *record.Blob]
	Uploads     *Table[UploadKey, *Upload]
	Users       *Resident[*record.User]
	SigningKeys *Resident[*record.SigningKeys]    // has at most one record, with the name ""
	Rotation    *Resident[*record.SecretRotation] // the same
	Authority   *Resident[*record.Authority]      // the same
	Invitations *Resident[*record.Invitation]
	Credentials *Resident[*record.NodeCredential] // by the id of the node
	Variables   *Resident[*record.EnvVariable]
	Webhooks    *Resident[*record.Webhook]
	Audits      *Journal
	Schedules   *Resident[*record.Schedule]
	Workflows   *Table[record.Key, *record.Workflow]
	Limits      *Resident[*record.TypeLimit]
	Rates       *Table[string, int64]
	Events      *Journal
	Cache       *Table[string, *record.Key]
	Deleted     *Table[record.Key, []byte]
	Runs        *Table[string, *record.Run]
	Ledgers     *Resident[*record.Ledger]
	LedgerPages *Table[string, []byte]

	overlays []overlay // all of the above
	buckets  [][]byte  // that they write to

	DirtySince time.Time // time of the first active change
	Bytes      int       // size of the arguments, results, logs and packs in the active changes
	Flushing   *Meta     // of the state at the last swap; nil when those changes are written
}

// NewMemtable returns a memtable without changes. Its lines are in the order of the buckets in
// snapshots, so only append to them. A new bucket also needs a new snapshot format: see formats.
func NewMemtable() *Memtable {
	m := &Memtable{buckets: [][]byte{BucketMeta}}
	m.Tasks = addOverlay(m, new(TaskTable), BucketLive, BucketDone, BucketFinished, BucketFailed)
	m.Finished = addJournal(m, BucketFinished)
	m.Names = addTable(m, BucketNames, nameKey, taskKeyCodec)
	m.Keys = addTable(m, BucketKeys, nameKey, messageCodec[record.IdempotencyRecord]())
	m.KeyExpiries = addOverlay(m, &expiryJournal{keys: m.Keys}, BucketKeyExpiry)
	m.Nodes = addTable(m, BucketNodes, nodeKey, messageCodec[record.Node]())
	m.Packs = addResident[record.Pack](m, BucketPacks, "")
	m.Blobs = addTable(m, BucketBlobs, BlobRef.key, codec[*record.Blob]{encode: encodeSize})
	m.Uploads = addTable(m, BucketBlobs, UploadKey.key, codec[*Upload]{encode: (*Upload).encode})
	m.Users = addResident[record.User](m, BucketUsers, "")
	m.SigningKeys = addResident[record.SigningKeys](m, BucketAuth, signingKeysKey)
	m.Rotation = addResident[record.SecretRotation](m, BucketAuth, rotationKey)
	m.Variables = addResident[record.EnvVariable](m, BucketAuth, "")
	m.Webhooks = addResident[record.Webhook](m, BucketAuth, webhookPrefix)
	m.Authority = addResident[record.Authority](m, BucketAuth, authorityKey)
	m.Invitations = addResident[record.Invitation](m, BucketAuth, invitationPrefix)
	m.Credentials = addResident[record.NodeCredential](m, BucketAuth, credentialPrefix)
	m.Audits = addJournal(m, BucketAudit)
	m.Schedules = addResident[record.Schedule](m, BucketSchedules, "")
	m.Workflows = addTable(m, BucketWorkflows, record.Key.Bytes, messageCodec[record.Workflow]())
	m.Limits = addResident[record.TypeLimit](m, bucketLimits, "")
	m.Rates = addTable(m, BucketRates, nameKey, numberCodec)
	m.Events = addJournal(m, BucketEvents)
	m.Cache = addTable(m, BucketCache, nameKey, taskKeyCodec)
	m.Deleted = addTable(m, BucketDeleted, record.Key.Bytes, bytesCodec)
	m.Runs = addTable(m, bucketRuns, nameKey, messageCodec[record.Run]())
	m.Ledgers = addResident[record.Ledger](m, bucketLedgers, "")
	m.LedgerPages = addTable(m, bucketPages, nameKey, bytesCodec)
	return m
}

// addOverlay adds an overlay to m, and those of the buckets that m does not have yet.
func addOverlay[O overlay](m *Memtable, o O, buckets ...[]byte) O {
	m.overlays = append(m.overlays, o)
	for _, name := range buckets {
		if !slices.ContainsFunc(m.buckets, func(other []byte) bool { return bytes.Equal(other, name) }) {
			m.buckets = append(m.buckets, name)
		}
	}
	return o
}

func addTable[K comparable, V any](m *Memtable, bucket []byte, key func(K) []byte, c codec[V]) *Table[K, V] {
	return addOverlay(m, &Table[K, V]{bucket: bucket, key: key, codec: c, Active: map[K]V{}}, bucket)
}

func addJournal(m *Memtable, bucket []byte) *Journal {
	return addOverlay(m, &Journal{bucket: bucket, bytes: &m.Bytes}, bucket)
}

// Size returns the number of active changes.
func (m *Memtable) Size() (n int) {
	for _, o := range m.overlays {
		n += o.Size()
	}
	return n
}

// The usual size of a memtable.
const (
	FlushSize  = 16 << 10 // changes
	FlushBytes = 8 << 20  // of arguments and results; writing them takes three times as much memory
)

// Full reports whether the memtable has reached a multiple of its usual size.
func (m *Memtable) Full(times int) bool {
	return m.Size() >= times*FlushSize || m.Bytes >= times*FlushBytes
}

// Swap hands the active changes to the flusher, together with the state's values for BucketMeta.
func (m *Memtable) Swap(at Meta) {
	for _, o := range m.overlays {
		o.swap()
	}
	m.Flushing, m.DirtySince, m.Bytes = &at, time.Time{}, 0
}

// Write writes the changes from before the last swap to the store, in one transaction. It does not need mu.
func (m *Memtable) Write(db *store.DB) error {
	return db.Update(func(tx store.Tx) error {
		for _, o := range m.overlays {
			if err := o.write(tx); err != nil {
				return err
			}
		}
		return m.Flushing.write(tx)
	})
}

// Written drops the changes that write has written.
func (m *Memtable) Written() {
	for _, o := range m.overlays {
		o.written()
	}
	m.Flushing = nil
}

// Meta has the values in BucketMeta.
type Meta struct {
	Applied, LastOrder uint64
	Now, ClockOffset   int64
	Level              uint32
	EventsGone         ids.EventID
}

// ReadMeta returns the values of a store. A new one has none.
func ReadMeta(tx store.Tx) Meta {
	number := func(key []byte) uint64 {
		val, _ := tx.Bucket(BucketMeta).Get(key)
		return ReadU64(val)
	}
	m := Meta{
		Applied: number(MetaApplied), LastOrder: number(metaLastOrder), Level: max(record.Level1, uint32(number(MetaLevel))),
		Now: int64(number(MetaNow)), ClockOffset: int64(number(MetaClockOffset)),
	}
	if gone, _ := tx.Bucket(BucketMeta).Get(metaEventsGone); len(gone) == 12 {
		m.EventsGone = ids.EventID{Index: binary.BigEndian.Uint64(gone), Position: binary.BigEndian.Uint32(gone[8:])}
	}
	return m
}

func (m *Meta) write(tx store.Tx) error {
	w := tx.Writer(BucketMeta)
	if m.Level > record.Level1 { // at Level1, the store must be the same as in the previous release
		err := errors.Join(
			w.Put(MetaLevel, U64(uint64(m.Level))),
			w.Put(MetaClockOffset, U64(uint64(m.ClockOffset))),
			w.Put(metaEventsGone, binary.BigEndian.AppendUint32(U64(m.EventsGone.Index), m.EventsGone.Position)),
		)
		if err != nil {
			return err
		}
	}
	return errors.Join(
		w.Put(MetaApplied, U64(m.Applied)),
		w.Put(MetaNow, U64(uint64(m.Now))),
		w.Put(metaLastOrder, U64(m.LastOrder)),
		w.Done(),
	)
}

func nameKey(name string) []byte { return []byte(name) }

func nodeKey(number uint32) []byte { return binary.BigEndian.AppendUint32(nil, number) }

func U64(v uint64) []byte { return binary.BigEndian.AppendUint64(make([]byte, 0, 8), v) }

func ReadU64(b []byte) uint64 {
	if len(b) != 8 {
		return 0
	}
	return binary.BigEndian.Uint64(b)
}
