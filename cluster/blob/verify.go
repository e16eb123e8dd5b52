package blob

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// This file finds damage. SHA-256 proves that bytes deserve their name, so the node that first gets them computes it.
// After that, a CRC is enough: it protects against faults of disks and lines, and the nodes trust each other.

const (
	// trustFor is how long a large blob is not checked again while its file looks unchanged. Thousands of
	// tasks may open it in that time. Only a fault of the disk or the memory can go unnoticed so long.
	trustFor = time.Minute
	// minTrusted is the size below which a blob is hashed whenever it is copied or opened, in bytes.
	minTrusted = 64 << 10
	// timestampSlack is how old the time of a file must be so that every write changes it. Some file
	// systems store only whole seconds.
	timestampSlack = 2 * time.Second
)

// verified is a file that had the right digest at some time.
type verified struct {
	file fs.FileInfo
	at   time.Time
}

// trust records that the file of a blob has just been checked.
func (s *Store) trust(d Digest, file fs.FileInfo, crc uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if file.Size() >= minTrusted {
		s.crcs[d] = crc
	}
	if file.Size() >= minTrusted && time.Since(file.ModTime()).Abs() >= timestampSlack {
		s.verified[d] = verified{file, time.Now()}
	}
}

// CRC returns the CRC-32 (IEEE) that a blob must have. It is known for an ephemeral blob, and for one of at least
// 64 KiB that was stored or opened since Open.
func (s *Store) CRC(d Digest) (crc uint32, known bool) {
	if d.IsEphemeral() {
		return d.CRC(), true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	crc, known = s.crcs[d]
	return crc, known
}

// isTrusted reports whether a file was checked recently, and has not been written since.
func (s *Store) isTrusted(d Digest, f *os.File) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	file, err := f.Stat()
	return err == nil && s.looksVerified(d, file)
}

// looksVerified is isTrusted for a caller that has held mu since it read file, so that no Link came in between.
func (s *Store) looksVerified(d Digest, file fs.FileInfo) bool {
	v, ok := s.verified[d]
	if !ok || time.Since(v.at) >= trustFor ||
		!os.SameFile(v.file, file) || v.file.Size() != file.Size() || !v.file.ModTime().Equal(file.ModTime()) {
		return false
	}
	// A writer can set the other time back, but not this one. It also changes when a worker's link goes.
	was, links := changeOf(v.file)
	now, linksNow := changeOf(file)
	if linksNow < links {
		s.verified[d] = verified{file, v.at}
	}
	return now == was || linksNow < links
}

// Link gives an open blob another name, under which everybody can read it.
func (s *Store) Link(f *os.File, path string) error {
	d, _ := ParseDigest(filepath.Base(f.Name()))
	s.mu.Lock() // until the new times are noted, others would take them for a write
	defer s.mu.Unlock()
	before, err := f.Stat()
	if err != nil {
		return err
	}
	isTrusted := s.looksVerified(d, before)
	if err := f.Chmod(before.Mode() | 0o444); err != nil { // it may be a program under another name
		return err
	}
	if err := os.Link(f.Name(), path); err != nil {
		return err
	}
	if after, err := f.Stat(); err == nil && isTrusted && after.ModTime().Equal(before.ModTime()) {
		s.verified[d] = verified{after, s.verified[d].at}
	}
	return nil
}

// IsLinked reports whether the file of a blob has another name, so that removing the blob would free nothing.
func (s *Store) IsLinked(d Digest) bool {
	info, err := os.Stat(s.path(d))
	if err != nil {
		return false
	}
	_, links := changeOf(info)
	return links > 1
}

// check returns ErrDigest and removes the blob if f, its file, is damaged. It leaves f at its start.
func (s *Store) check(d Digest, f *os.File) error {
	if s.isTrusted(d, f) {
		return nil
	}
	hashed := false
	// Tasks that start together share one pass. If it has failed, each caller checks its own file.
	_, err, _ := s.hashing.Do(d.String(), func() (any, error) {
		hashed = true
		return nil, s.hash(d, f)
	})
	switch {
	case hashed:
		return err
	case s.isTrusted(d, f):
		return nil
	}
	return s.hash(d, f)
}

func (s *Store) hash(d Digest, f *os.File) error {
	info, err := f.Stat()
	if err != nil {
		return fmt.Errorf("read blob: %w", err)
	}
	sum, crc := sha256.New(), crc32.NewIEEE()
	want, hasCRC := s.CRC(d)
	var sums io.Writer = crc
	if s.work.Checksummed.Add(info.Size()); !hasCRC {
		sums = io.MultiWriter(crc, sum)
		s.work.Hashed.Add(info.Size())
	}
	if err := s.buffers.copy(sums, io.NewSectionReader(f, 0, info.Size())); err != nil {
		return fmt.Errorf("read blob: %w", err)
	}
	if hasCRC && crc.Sum32() != want || !hasCRC && Digest(sum.Sum(nil)) != d {
		return errors.Join(fmt.Errorf("blob %s: %w", d, ErrDigest), s.removeDamaged(d, f))
	}
	s.trust(d, info, crc.Sum32())
	return nil
}
