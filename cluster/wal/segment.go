package wal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/disk"
)

// A segment starts with a head:
//
//	magic      8 bytes
//	seed       uint32, random
//	checksum   uint32, of the seed
//
// The entries follow. All numbers are little-endian. The checksum of an entry covers everything after
// it and starts from the segment's seed, so that remains of deleted files never pass for an entry.
//
//	checksum   uint32
//	size       uint32, of the data
//	index      uint64
//	append     uint64, index of the first entry that was appended together with this one
//	term       uint64
//	appended   int64, Log.AppendedAt in nanoseconds since 1970; 0 = unknown
//	type       uint8
//	data
//
// After them, the file has zeros: it grows in a few large steps, because a sync is faster if the size
// of the file is unchanged.
const (
	magic     = "raftlog\x01"
	headSize  = len(magic) + 4 + 4
	entrySize = 4 + 4 + 8 + 8 + 8 + 8 + 1 // without data
	extension = ".log"
	// unfinishedExtension is that of a segment whose first entries are not on disk yet.
	unfinishedExtension = ".new"
	growths             = 16 // steps until a segment is full
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// segment is one file of a log.
type segment struct {
	path   string
	file   *os.File
	seed   uint32
	first  uint64  // index of the first entry
	ends   []int64 // where each entry ends in the file
	space  int64   // size of the file
	growth int64   // how many bytes the file grows at a time
}

// next returns the index after the last entry.
func (s *segment) next() uint64 { return s.first + uint64(len(s.ends)) }

// size returns where the last entry ends.
func (s *segment) size() int64 { return s.start(s.next()) }

// start returns where an entry starts in the file.
func (s *segment) start(index uint64) int64 {
	if index == s.first {
		return int64(headSize)
	}
	return s.ends[index-s.first-1]
}

// createSegment creates a segment that begins with the given entries. The file gets its name when
// they are on disk, so a crash leaves no incomplete segment.
func createSegment(dir string, entries []*raft.Log, growth int64) (_ *segment, err error) {
	first := entries[0].Index
	s := &segment{
		path: filepath.Join(dir, fmt.Sprintf("%020d%s", first, extension)), seed: rand.Uint32(), first: first, growth: growth,
	}
	s.file, err = os.OpenFile(s.path+unfinishedExtension, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.file.Close())
		}
	}()
	head := binary.LittleEndian.AppendUint32([]byte(magic), s.seed)
	head = binary.LittleEndian.AppendUint32(head, crc32.Checksum(head[len(magic):], castagnoli))
	if _, err := s.file.WriteAt(head, 0); err != nil {
		return nil, err
	}
	if s.ends, err = s.append(entries); err != nil {
		return nil, err
	}
	if err := os.Rename(s.path+unfinishedExtension, s.path); err != nil {
		return nil, err
	}
	return s, disk.SyncDir(dir)
}

// append writes entries to the disk and returns where each of them ends.
func (s *segment) append(entries []*raft.Log) (ends []int64, err error) {
	size := 0
	for _, e := range entries {
		size += entrySize + len(e.Data)
	}
	start := s.size()
	buf := make([]byte, 0, size)
	for _, e := range entries {
		buf = s.encode(buf, e, entries[0].Index)
		ends = append(ends, start+int64(len(buf)))
	}
	if end := start + int64(size); end > s.space {
		s.space = end + s.growth
		buf = append(buf, make([]byte, s.growth)...)
	}
	if _, err := s.file.WriteAt(buf, start); err != nil {
		return nil, err
	}
	return ends, syncData(s.file)
}

// encode appends an entry to buf.
func (s *segment) encode(buf []byte, e *raft.Log, first uint64) []byte {
	at := len(buf)
	var appended int64
	if !e.AppendedAt.IsZero() {
		appended = e.AppendedAt.UnixNano()
	}
	buf = append(buf, 0, 0, 0, 0)
	buf = binary.LittleEndian.AppendUint32(buf, uint32(len(e.Data)))
	buf = binary.LittleEndian.AppendUint64(buf, e.Index)
	buf = binary.LittleEndian.AppendUint64(buf, first)
	buf = binary.LittleEndian.AppendUint64(buf, e.Term)
	buf = binary.LittleEndian.AppendUint64(buf, uint64(appended))
	buf = append(buf, byte(e.Type))
	buf = append(buf, e.Data...)
	binary.LittleEndian.PutUint32(buf[at:], crc32.Update(s.seed, castagnoli, buf[at+4:]))
	return buf
}

// decode reads the entry at the start of raw. It returns the entry's size in the file, or 0 if there
// is no valid entry. The entry uses the memory of raw.
func (s *segment) decode(raw []byte, e *raft.Log) (size int) {
	if len(raw) < entrySize {
		return 0
	}
	size = entrySize + int(binary.LittleEndian.Uint32(raw[4:]))
	if size > len(raw) || crc32.Update(s.seed, castagnoli, raw[4:size]) != binary.LittleEndian.Uint32(raw) {
		return 0
	}
	*e = raft.Log{
		Index: binary.LittleEndian.Uint64(raw[8:]),
		Term:  binary.LittleEndian.Uint64(raw[24:]),
		Type:  raft.LogType(raw[40]),
		Data:  raw[entrySize:size:size],
	}
	if appended := int64(binary.LittleEndian.Uint64(raw[32:])); appended != 0 {
		e.AppendedAt = time.Unix(0, appended)
	}
	return size
}

// read reads an entry of the segment.
func (s *segment) read(index uint64, e *raft.Log) error {
	start := s.start(index)
	raw := make([]byte, s.ends[index-s.first]-start)
	if _, err := s.file.ReadAt(raw, start); err != nil {
		return err
	}
	if s.decode(raw, e) != len(raw) || e.Index != index {
		return DamageError("its checksum is wrong")
	}
	return nil
}

// openSegment opens a file and checks its entries.
func openSegment(path string, growth int64) (_ *segment, err error) {
	raw, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	if len(raw) < headSize || string(raw[:len(magic)]) != magic || crc32.Checksum(raw[len(magic):headSize-4],
		castagnoli) != binary.LittleEndian.Uint32(raw[headSize-4:]) {
		return nil, damaged("the head of %s is invalid", filepath.Base(path))
	}
	s := &segment{path: path, growth: growth, seed: binary.LittleEndian.Uint32(raw[len(magic):])}
	at := headSize
	for {
		var e raft.Log
		size := s.decode(raw[at:], &e)
		if size == 0 {
			break
		}
		if len(s.ends) == 0 {
			s.first = e.Index
		}
		if e.Index != s.next() {
			return nil, damaged("entry %d follows entry %d", e.Index, s.next()-1)
		}
		at += size
		s.ends = append(s.ends, int64(at))
	}
	if len(s.ends) == 0 {
		return nil, damaged("the first entry in %s is invalid", filepath.Base(path))
	}
	if s.hasLaterAppend(raw[at:]) {
		return nil, damaged("entry %d: its checksum is wrong", s.next())
	}
	s.file, err = os.OpenFile(path, os.O_RDWR, 0)
	return s, err
}

// prepareEnd prepares an opened segment for appends. It removes what remains of an interrupted append.
// And it writes the last append again: if its sync failed, the file seems to have these entries, but
// they may not be on the disk.
func (s *segment) prepareEnd() error {
	last := s.start(s.next() - 1)
	first := make([]byte, 8)
	if _, err := s.file.ReadAt(first, last+16); err != nil {
		return err
	}
	start := s.start(binary.LittleEndian.Uint64(first))
	entries := make([]byte, s.size()-start)
	if _, err := s.file.ReadAt(entries, start); err != nil {
		return err
	}
	if _, err := s.file.WriteAt(entries, start); err != nil {
		return err
	}
	return s.truncate(s.next())
}

// hasLaterAppend reports whether raw, which begins where the entry next should be, has an entry of a
// later append anywhere.
func (s *segment) hasLaterAppend(raw []byte) bool {
	most := s.next() + uint64(len(raw)/entrySize) // so many entries fit; it saves most checksums
	for ; len(raw) >= entrySize; raw = raw[1:] {
		first := binary.LittleEndian.Uint64(raw[16:])
		if s.next() < first && first <= most && s.decode(raw, new(raft.Log)) > 0 {
			return true
		}
	}
	return false
}

// truncate removes all entries from next on.
func (s *segment) truncate(next uint64) error {
	s.space = s.start(next)
	s.ends = s.ends[:next-s.first]
	return errors.Join(s.file.Truncate(s.space), s.file.Sync())
}

// remove deletes the file.
func (s *segment) remove() error {
	return errors.Join(s.file.Close(), os.Remove(s.path), disk.SyncDir(filepath.Dir(s.path)))
}
