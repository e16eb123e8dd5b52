package fsm

import (
	"crypto/sha256"
	"fmt"
	"io"

	"pytasks/fsm/store"
)

// Export describes an exported state.
type Export struct {
	Index  uint64                    // index of the last log entry that the state includes
	TimeMs int64                     // time of the state, by the members' clocks, in ms since 1970
	Blobs  map[[digestLen]byte]int64 // sizes of the blobs and pack archives that the state refers to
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
	e := &Export{Blobs: map[[digestLen]byte]int64{}}
	if err := snap.View(e.describe); err != nil {
		return nil, fmt.Errorf("write snapshot: %w", err)
	}
	return e, snap.writeTo(w)
}

// describe sets the fields of e from the store.
func (e *Export) describe(tx store.Tx) error {
	m := readMeta(tx)
	e.Index, e.TimeMs = m.applied, m.now-m.clockOffset
	err := tx.Bucket(bucketBlobs).Each(func(key, val []byte) error {
		r, size, err := parseBlobRef(key, val)
		e.Blobs[r.digest] = size
		return err
	})
	if err != nil {
		return err
	}
	return tx.Bucket(bucketPacks).Each(func(_, val []byte) error {
		p := new(Pack)
		if err := p.UnmarshalVT(val); err != nil {
			return store.Damaged("decode the record of a pack: %w", err)
		}
		for _, r := range p.Releases {
			if len(r.Digest) == digestLen {
				e.Blobs[[digestLen]byte(r.Digest)] = r.Size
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
	case string(bucketMeta):
		switch string(key) {
		case string(metaApplied):
			s.Index = readU64(val)
		case string(metaNow):
			s.TimeMs += int64(readU64(val))
		case string(metaClockOffset):
			s.TimeMs -= int64(readU64(val))
		case string(metaLevel):
			s.Level = uint32(readU64(val))
			return checkLevel(s.Level)
		}
	case string(bucketLive), string(bucketDone):
		t, err := decodeTask(val)
		if err != nil {
			return err
		}
		if t.Status < 0 || int(t.Status) >= len(s.Tasks) {
			return fmt.Errorf("%w: a task has the status %d", errBadSnapshot, t.Status)
		}
		s.Tasks[t.Status]++
	case string(bucketKeys):
		s.Keys++
	case string(bucketNodes):
		n := new(Node)
		if err := n.UnmarshalVT(val); err != nil {
			return fmt.Errorf("%w: decode the record of a node: %w", errBadSnapshot, err)
		}
		if !n.Gone {
			s.Nodes++
		}
	case string(bucketPacks):
		p := new(Pack)
		if err := p.UnmarshalVT(val); err != nil {
			return fmt.Errorf("%w: decode the record of a pack: %w", errBadSnapshot, err)
		}
		s.Packs = append(s.Packs, p)
	case string(bucketUsers):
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
		index = readMeta(tx).applied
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
