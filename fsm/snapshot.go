package fsm

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"maps"
	"math"
	"os"
	"slices"
	"strings"

	"github.com/hashicorp/raft"
	"github.com/klauspost/compress/s2"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// A snapshot begins with a line that names the format. The rest is compressed with s2. Each bucket
// follows as its name, its records sorted by key, and an empty key. Names, keys and values are
// written as their length and their bytes. The SHA-256 of all this is at the end. The same state
// always gives the same bytes.
const (
	// snapshotFormat6 is for states from Level5 on.
	snapshotFormat6 = "pytasks snapshot 6\n"
	// snapshotFormat5 is for states at Level4, which have no ledgers.
	snapshotFormat5 = "pytasks snapshot 5\n"
	// snapshotFormat4 is for states at Level2 and Level3, which have no runs.
	snapshotFormat4 = "pytasks snapshot 4\n"
	// snapshotFormat3 is for states at Level1, which have no schedules, workflows or limits.
	snapshotFormat3 = "pytasks snapshot 3\n"
	// snapshotFormat2 has no users, signing keys or audit log.
	snapshotFormat2 = "pytasks snapshot 2\n"
	// snapshotFormat1 has no packs and blobs either.
	snapshotFormat1 = "pytasks snapshot 1\n"
	// anySnapshot is the beginning of every format.
	anySnapshot = "pytasks snapshot "
	// SnapshotFormat is the number of the format at Level2 and Level3.
	//
	// Deprecated: Use NewestSnapshotFormat.
	SnapshotFormat = "4"
	// maxRecord limits a key or value of a snapshot, in bytes.
	maxRecord = 64 << 20
	// restoreBatch is the number of records that a restore writes in one transaction.
	restoreBatch = 10_000
)

// format describes one version of the snapshot file.
type format struct {
	header  string
	buckets [][]byte
	level   uint32 // lowest cluster level at which this format is written
}

// formats lists the formats that this build reads, oldest first. It writes the newest one that the
// cluster level allows, so that every member can restore the snapshot.
var formats = []format{
	{snapshotFormat1, tables.BucketsV1, Level1},
	{snapshotFormat2, tables.BucketsV2, Level1},
	{snapshotFormat3, tables.BucketsV3, Level1},
	{snapshotFormat4, tables.BucketsV4, Level2},
	{snapshotFormat5, tables.BucketsV5, Level4},
	{snapshotFormat6, tables.Buckets, Level5},
}

// NewestSnapshotFormat returns the number of the newest format that this build can write. It writes that format once
// the cluster level allows it.
func NewestSnapshotFormat() string {
	return strings.TrimSpace(strings.TrimPrefix(formats[len(formats)-1].header, anySnapshot))
}

var (
	errBadSnapshot = errors.New("the snapshot is damaged")
	errCrashed     = errors.New("the state has simulated a crash")
	errReplaced    = errors.New("another snapshot was restored in the meantime")
)

// snapshot is a read transaction on the store. It sees the same state until Release, even while
// others write and after a restore has replaced the store.
type snapshot struct {
	state *State
	store.Reader
	restores uint64 // State.restores when the snapshot was taken
}

var _ raft.FSMSnapshot = (*snapshot)(nil)

func (s *State) snapshot() (*snapshot, error) {
	if err := s.flush(); err != nil {
		return nil, err
	}
	s.mu.RLock()
	crashed := s.crashed
	s.mu.RUnlock()
	if crashed {
		return nil, errCrashed
	}
	return s.begin()
}

// begin returns a view of the store as it is now.
func (s *State) begin() (*snapshot, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if broken := s.broken.Load(); broken != nil {
		return nil, broken
	}
	r, err := s.db.NewReader()
	if err != nil {
		return nil, s.reportDamage(err)
	}
	return &snapshot{s, r, s.restores.Load()}, nil
}

// viewUnlocked is view for long reads: mu must not be held. f does not see the memtable.
func (s *State) viewUnlocked(f func(tx store.Tx) error) error {
	snap, err := s.begin()
	if err != nil {
		return err
	}
	defer snap.Release()
	return snap.View(f)
}

// View calls f with a transaction that reads the snapshot. If the store is damaged, the node stops.
func (s *snapshot) View(f func(tx store.Tx) error) error {
	return s.state.reportDamage(s.Reader.View(f))
}

// Persist writes the snapshot to sink. It returns an error if a restore has replaced the store,
// because raft would mistake this older snapshot for its latest.
func (s *snapshot) Persist(sink raft.SnapshotSink) error {
	err := s.writeTo(sink)
	if err == nil && s.state.restores.Load() != s.restores {
		err = errReplaced
	}
	if err == nil {
		err = s.state.cfg.Fault.At("fsm.snapshot.before")
	}
	if err != nil {
		return errors.Join(err, sink.Cancel())
	}
	err = sink.Close()
	_ = s.state.cfg.Fault.At("fsm.snapshot.after")
	return err
}

// writeTo writes the snapshot to w.
func (s *snapshot) writeTo(w io.Writer) error {
	f, err := s.format()
	if err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}
	if _, err := io.WriteString(w, f.header); err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}
	packed := s2.NewWriter(w, s2.WriterConcurrency(1))
	sum := sha256.New()
	if err := s.writeRecords(io.MultiWriter(packed, sum), f.buckets); err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}
	if _, err := packed.Write(sum.Sum(nil)); err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}
	if err := packed.Close(); err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}
	return nil
}

// format returns the format in which to write the snapshot.
func (s *snapshot) format() (newest format, err error) {
	err = s.View(func(tx store.Tx) error {
		for _, f := range formats {
			if f.level <= tables.ReadMeta(tx).Level {
				newest = f
			}
		}
		return nil
	})
	return newest, err
}

// writeRecords writes the records of the buckets, without their checksums. It first verifies every
// page of the store, because a read would mistake some damage for missing data.
func (s *snapshot) writeRecords(w io.Writer, buckets [][]byte) error {
	out := bufio.NewWriterSize(w, 64<<10)
	err := s.View(func(tx store.Tx) error {
		if err := tx.Verify(); err != nil {
			return err
		}
		for _, name := range buckets {
			writeBytes(out, name)
			err := tx.Bucket(name).Each(func(k, v []byte) error {
				writeBytes(out, k)
				writeBytes(out, v)
				return nil
			})
			if err != nil {
				return err
			}
			writeBytes(out, nil)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return out.Flush() // bufio.Writer keeps the first error of all writes
}

func writeBytes(w *bufio.Writer, b []byte) {
	_, _ = w.Write(binary.AppendUvarint(w.AvailableBuffer(), uint64(len(b))))
	_, _ = w.Write(b)
}

// Restore replaces the state with a snapshot of any format. It builds the new store next to the old
// one, and swaps them when the new one is complete.
func (s *State) Restore(r io.Reader) error {
	path := s.path() + ".new"
	if err := removeStore(path); err != nil {
		return err
	}
	db, err := store.Open(path, tables.StoreBuckets)
	if err != nil {
		return err
	}
	err = readBuckets(r, func(in *checksumReader, name []byte) error {
		err := in.bucket(db, name)
		if err == nil && bytes.Equal(name, tables.BucketLive) {
			err = s.cfg.Fault.At("fsm.restore.middle")
		}
		return err
	})
	if err == nil {
		err = db.Sync()
	}
	var use func()
	if err == nil {
		use, err = s.load(db)
	}
	s.publishing.Lock()
	defer s.publishing.Unlock()
	if err == nil {
		err = s.swap(path, use)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("restore state: %w", err), db.Close(), removeStore(path))
	}
	s.publishReset()
	return nil
}

// publishReset announces that the whole state was replaced.
func (s *State) publishReset() {
	s.waiters.notifyAll()
	s.publish(Changes{
		Index: s.Applied(), Nodes: true, Packs: true, Users: true, SigningKeys: true, SecretRotation: true,
		Schedules: true, Webhooks: true, Reset: true,
	})
}

// swap replaces the state's store with the one at path. use is what load returned for the new
// store. The old store is closed when its last reader is done. swap does not wait for that: a
// backup may read the old store for minutes, and raft ends its own snapshot only after the restore.
func (s *State) swap(path string, use func()) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.awaitFlush()
	if s.crashed {
		return errCrashed
	}
	if broken := s.broken.Load(); broken != nil {
		return broken
	}
	if err := s.cfg.Fault.At("fsm.restore.swap"); err != nil {
		return err
	}
	if err := os.Rename(path, s.path()); err != nil {
		return err
	}
	old := s.db
	use()
	s.restores.Add(1)
	s.wg.Go(func() {
		if err := old.Close(); err != nil {
			s.cfg.Logger.Warn("could not close the replaced state", "err", err)
		}
	})
	s.advance(s.applied)
	return nil
}

// readBuckets reads a snapshot of any format. It calls f for each bucket, which must read the
// records up to the empty key.
func readBuckets(r io.Reader, f func(in *checksumReader, name []byte) error) error {
	head := make([]byte, len(snapshotFormat3))
	if _, err := io.ReadFull(r, head); err != nil {
		return fmt.Errorf("read snapshot: %w", err)
	}
	known := slices.IndexFunc(formats, func(f format) bool { return f.header == string(head) })
	switch {
	case known >= 0:
	case bytes.HasPrefix(head, []byte(anySnapshot)):
		return fmt.Errorf("read %q: %w", bytes.TrimSpace(head), errNewer)
	default:
		return fmt.Errorf("%w: it does not begin with %q", errBadSnapshot, snapshotFormat3)
	}
	in := &checksumReader{r: bufio.NewReaderSize(s2.NewReader(r), 64<<10), sum: sha256.New()}
	for _, want := range formats[known].buckets {
		name, err := in.bytes()
		if err != nil {
			return fmt.Errorf("read snapshot: %w", err)
		}
		if !bytes.Equal(name, want) {
			return fmt.Errorf("%w: bucket %q where %q should be", errBadSnapshot, name, want)
		}
		if err := f(in, name); err != nil {
			return fmt.Errorf("read snapshot: %w", err)
		}
	}
	want := in.sum.Sum(nil)
	got := make([]byte, sha256.Size)
	if _, err := io.ReadFull(in.r, got); err != nil || !bytes.Equal(got, want) {
		return fmt.Errorf("%w: its checksum does not match", errBadSnapshot)
	}
	return nil
}

// checksumReader reads records and adds their bytes to a checksum.
type checksumReader struct {
	r   *bufio.Reader
	sum hash.Hash
}

func (s *checksumReader) ReadByte() (byte, error) {
	b, err := s.r.ReadByte()
	if err == nil {
		s.sum.Write([]byte{b})
	}
	return b, err
}

func (s *checksumReader) bytes() ([]byte, error) {
	n, err := binary.ReadUvarint(s)
	if err != nil {
		return nil, err
	}
	if n > maxRecord {
		return nil, fmt.Errorf("%w: a record of %d bytes", errBadSnapshot, n)
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(s.r, b); err != nil {
		return nil, err
	}
	s.sum.Write(b)
	return b, nil
}

// record reads the next record of a bucket. The key is empty after the last one.
func (s *checksumReader) record() (key, val []byte, err error) {
	if key, err = s.bytes(); len(key) > 0 {
		val, err = s.bytes()
	}
	return key, val, err
}

// bucket reads records into a bucket until the empty key.
func (s *checksumReader) bucket(db *store.DB, name []byte) error {
	for more := true; more; {
		err := db.Update(func(tx store.Tx) error {
			w := tx.Writer(name)
			w.FillPages()
			for range restoreBatch {
				key, val, err := s.record()
				if err != nil {
					return err
				}
				if len(key) == 0 {
					more = false
					break
				}
				if err := w.Put(key, val); err != nil {
					return err
				}
			}
			return w.Done()
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// Export describes an exported state.
type Export struct {
	Index  uint64                           // index of the last log entry that the state includes
	TimeMs int64                            // time of the state, by the members' clocks, in ms since 1970
	Blobs  map[[record.DigestLen]byte]int64 // sizes of the blobs and pack archives that the state refers to

	Folders map[Stored]bool // the versions that its unfinished tasks need
}

// Export writes a snapshot of the state to w and returns a description of the same state. bbolt
// cannot reuse the store's pages until Export returns, so w must not block.
func (s *State) Export(w io.Writer) (*Export, error) {
	if s.IsExcerpt() {
		return nil, ErrNoLog
	}
	snap, err := s.snapshot()
	if err != nil {
		return nil, err
	}
	defer snap.Release()
	e := &Export{Blobs: map[[record.DigestLen]byte]int64{}, Folders: folderSet{}}
	if err := snap.View(e.describe); err != nil {
		return nil, fmt.Errorf("write snapshot: %w", err)
	}
	return e, snap.writeTo(w)
}

// describe sets the fields of e from the store.
func (e *Export) describe(tx store.Tx) error {
	m := tables.ReadMeta(tx)
	e.Index, e.TimeMs = m.Applied, m.Now-m.ClockOffset
	if err := folderSet(e.Folders).addUnfinished(tx); err != nil {
		return err
	}
	err := tx.Bucket(tables.BucketBlobs).Each(func(key, val []byte) error {
		r, size, err := tables.ParseBlobRef(key, val)
		e.Blobs[r.Digest] = size
		return err
	})
	if err != nil {
		return err
	}
	return tx.Bucket(tables.BucketPacks).Each(func(_, val []byte) error {
		p := new(Pack)
		if err := p.UnmarshalVT(val); err != nil {
			return store.Damaged("decode the record of a pack: %w", err)
		}
		for _, r := range p.Releases {
			if len(r.Digest) == record.DigestLen {
				e.Blobs[[record.DigestLen]byte(r.Digest)] = r.Size
			}
			for _, b := range r.Parts {
				e.Blobs[[record.DigestLen]byte(b.Digest)] = b.Size
			}
		}
		return nil
	})
}

// Summary describes the content of a snapshot.
type Summary struct {
	Index  uint64                  // index of the last log entry that it includes
	Level  uint32                  // cluster level
	TimeMs int64                   // time of the state, by the members' clocks, in ms since 1970
	Tasks  [Status_REVOKED + 1]int // by status
	Packs  []*Pack                 // sorted by name
	Users  []string                // names, sorted
	Nodes  int                     // without removed nodes
	Keys   int                     // stored Idempotency-Keys
}

// Summarize reads and verifies a snapshot of any format. It needs no more memory for a large
// snapshot than for a small one.
func Summarize(r io.Reader) (*Summary, error) {
	sum := &Summary{Level: Level1}
	err := readBuckets(r, func(in *checksumReader, name []byte) error {
		for {
			key, val, err := in.record()
			if err != nil || len(key) == 0 {
				return err
			}
			if err := sum.add(string(name), key, val); err != nil {
				return err
			}
		}
	})
	if err != nil {
		return nil, err
	}
	return sum, nil
}

func (s *Summary) add(bucket string, key, val []byte) error {
	switch bucket {
	case string(tables.BucketMeta):
		switch string(key) {
		case string(tables.MetaApplied):
			s.Index = tables.ReadU64(val)
		case string(tables.MetaNow):
			s.TimeMs += int64(tables.ReadU64(val))
		case string(tables.MetaClockOffset):
			s.TimeMs -= int64(tables.ReadU64(val))
		case string(tables.MetaLevel):
			s.Level = uint32(tables.ReadU64(val))
			return checkLevel(s.Level)
		}
	case string(tables.BucketLive), string(tables.BucketDone):
		t, err := tables.DecodeTask(val)
		if err != nil {
			return err
		}
		if t.Status < 0 || int(t.Status) >= len(s.Tasks) {
			return fmt.Errorf("%w: a task has the status %d", errBadSnapshot, t.Status)
		}
		s.Tasks[t.Status]++
	case string(tables.BucketKeys):
		s.Keys++
	case string(tables.BucketNodes):
		n := new(Node)
		if err := n.UnmarshalVT(val); err != nil {
			return fmt.Errorf("%w: decode the record of a node: %w", errBadSnapshot, err)
		}
		if !n.Gone {
			s.Nodes++
		}
	case string(tables.BucketPacks):
		p := new(Pack)
		if err := p.UnmarshalVT(val); err != nil {
			return fmt.Errorf("%w: decode the record of a pack: %w", errBadSnapshot, err)
		}
		s.Packs = append(s.Packs, p)
	case string(tables.BucketUsers):
		s.Users = append(s.Users, string(key))
	}
	return nil
}

// Digest returns the SHA-256 of the state's records, and the index of the last log entry that they
// include. If two nodes have different digests for the same index, one of them is wrong. Digest
// writes the memtable and reads the whole store, which takes about a second for a few million tasks.
func (s *State) Digest() (index uint64, sum [sha256.Size]byte, err error) {
	snap, err := s.snapshot()
	if err != nil {
		return 0, sum, err
	}
	defer snap.Release()
	f, err := snap.format()
	if err != nil {
		return 0, sum, err
	}
	hash := sha256.New()
	if err := snap.writeRecords(hash, f.buckets); err != nil {
		return 0, sum, err
	}
	err = snap.View(func(tx store.Tx) error {
		index = tables.ReadMeta(tx).Applied
		return nil
	})
	return index, [sha256.Size]byte(hash.Sum(nil)), err
}

// WriteSnapshot writes a snapshot of the state to w.
func (s *State) WriteSnapshot(w io.Writer) error {
	snap, err := s.snapshot()
	if err != nil {
		return err
	}
	defer snap.Release()
	return snap.writeTo(w)
}

// newClusterGap is how many log indexes a new cluster skips after the snapshot. The old cluster may
// have written many more entries since then. If the new one used their indexes again, readers of
// events could not know that they have missed some.
const newClusterGap = 1_000_000_000

// NewClusterChanges counts what StartNewCluster changed.
type NewClusterChanges struct {
	Index    uint64 // index of the last log entry that the state includes now
	Requeued int    // tasks that were assigned to nodes
	Nodes    int    // nodes that were removed
}

// StartNewCluster turns a restored state into the first state of a new cluster:
//
//   - It removes all nodes for good. Their records stay because tasks refer to them, and their
//     numbers are not reused.
//   - It requeues the tasks that were assigned to them, at their old positions. This counts neither
//     as a failure nor as a lost node. Attempts keep their numbers, so that results from the old
//     cluster have no effect. Tasks that must not run twice fail.
//   - It deletes the events, because the old cluster may have written others since the snapshot.
//     Readers get ErrEventsGone.
//   - It deletes the signing keys and the rotation of the secret, because they are encrypted with
//     secrets of the old cluster. Tokens of the old cluster are not valid in the new one, which
//     creates its own keys.
//   - It deletes users' invitations, which may have been used or revoked since the snapshot. Invited
//     nodes keep their credentials.
//
// Everything else stays, including the clock. Environment variables for tasks stay, too: the new
// cluster can decrypt them if it has the old secret. The changes count as one log entry. Call
// StartNewCluster before the first log entry is applied.
func (s *State) StartNewCluster() (*NewClusterChanges, error) {
	s.mu.Lock()
	a := &applier{State: s, byHolder: s.Level() >= Level3, changes: Changes{Index: s.applied + newClusterGap, Nodes: true}}
	out := &NewClusterChanges{Index: a.changes.Index}
	if err := a.startNewCluster(out); err != nil {
		s.mu.Unlock()
		return nil, fmt.Errorf("prepare the state for a new cluster: %w", err)
	}
	s.advance(a.changes.Index)
	s.mu.Unlock()
	s.publish(a.changes)
	return out, s.flush()
}

func (a *applier) startNewCluster(out *NewClusterChanges) error {
	if broken := a.broken.Load(); broken != nil {
		return broken
	}
	for _, number := range slices.Sorted(maps.Keys(a.nodes)) {
		for _, l := range a.index.assignedTo(number) {
			old, err := a.task(l.Key)
			if err != nil {
				return err
			}
			if !a.requeueTask(old, ReasonRestored).Status.Final() {
				out.Requeued++
			}
		}
		if n := a.nodes[number]; !n.Gone {
			n = record.Copy(n)
			n.Down, n.Gone = true, true
			a.putNode(n)
			out.Nodes++
		}
	}
	err := a.continueWorkflows()
	a.queueHandlers()
	if err = cmp.Or(err, a.err); err != nil {
		return err
	}
	a.storeFinished()
	// Delete the events, and let webhooks continue with those of the new cluster.
	if a.Level() >= Level2 {
		a.events.gone, a.events.buf = EventID{Index: a.changes.Index, Position: math.MaxUint32}, nil
		a.webhooks.StartNewCluster(a.changes.Index)
	}
	a.keys.StartNewCluster()
	a.invitations.StartNewCluster()
	a.noteSubjectChanges()
	return nil
}
