package format

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"strings"
)

// Writer writes a file. Call State, then Blob or Missing for each blob, sorted by name, then Close.
// Close returns an error if the header does not match what was written. After an error, the file is
// unusable.
type Writer struct {
	out  *bufio.Writer
	sum  hash.Hash
	head Header

	seen  Header // sizes and counts so far
	last  []byte // name of the previous blob
	stage Kind   // of the previous record
	chunk []byte
}

// NewWriter writes the header to w.
func NewWriter(w io.Writer, head Header) (*Writer, error) {
	sum := sha256.New()
	f := &Writer{
		out: bufio.NewWriterSize(io.MultiWriter(w, sum), 64<<10), sum: sum, head: head, stage: KindHeader,
		chunk: make([]byte, chunkSize),
	}
	text, err := json.Marshal(&head)
	if err != nil {
		return nil, fmt.Errorf("write the header of a snapshot: %w", err)
	}
	_, _ = f.out.WriteString(magic) // the next write returns the error too
	if _, err := f.record(KindHeader, nil, bytes.NewReader(text)); err != nil {
		return nil, err
	}
	return f, nil
}

// State copies the state from r.
func (f *Writer) State(r io.Reader) (err error) {
	if f.stage != KindHeader {
		return errors.New("write a snapshot: State must be called once, before the blobs")
	}
	f.seen.StateBytes, err = f.record(KindState, nil, r)
	return err
}

// Blob copies a blob from r. name is its SHA-256.
func (f *Writer) Blob(name [sha256.Size]byte, r io.Reader) error {
	if err := f.next(name); err != nil {
		return err
	}
	n, err := f.record(KindBlob, name[:], r)
	f.seen.Blobs, f.seen.BlobBytes = f.seen.Blobs+1, f.seen.BlobBytes+n
	return err
}

// Missing notes that no node had a blob.
func (f *Writer) Missing(name [sha256.Size]byte) error {
	if err := f.next(name); err != nil {
		return err
	}
	_, err := f.record(KindMissing, name[:], bytes.NewReader(nil))
	f.seen.MissingBlobs++
	return err
}

// next checks the order of the blobs.
func (f *Writer) next(name [sha256.Size]byte) error {
	if f.stage == KindHeader {
		return errors.New("write a snapshot: State must be called before the blobs")
	}
	if bytes.Compare(name[:], f.last) <= 0 {
		return fmt.Errorf("write a snapshot: blob %x must come before %x", name, f.last)
	}
	f.last = name[:]
	return nil
}

// Close ends the file. It does not close the underlying writer.
func (f *Writer) Close() error {
	if f.stage == KindHeader {
		return errors.New("write a snapshot: State must be called before Close")
	}
	if got, want := f.seen.contents(), f.head.contents(); got != want {
		return fmt.Errorf("write a snapshot: %s were written, but the header announced %s", got, want)
	}
	_ = f.out.WriteByte(byte(kindEnd))
	_ = f.out.Flush() // completes the sum; the next one returns the error too
	_, _ = f.out.Write(f.sum.Sum(nil))
	if err := f.out.Flush(); err != nil {
		return fmt.Errorf("write a snapshot: %w", err)
	}
	return nil
}

// record writes one record with the content of r, and returns the size of the content.
func (f *Writer) record(kind Kind, name []byte, r io.Reader) (size int64, err error) {
	f.stage = kind
	head := append([]byte{byte(kind)}, name...)
	_, _ = f.out.Write(binary.BigEndian.AppendUint32(head, crc32.Checksum(head, castagnoli)))
	for {
		n, err := io.ReadFull(r, f.chunk)
		if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			return size, fmt.Errorf("write a snapshot: %w", err)
		}
		if n == 0 {
			break
		}
		_, _ = f.out.Write(binary.BigEndian.AppendUint32(f.out.AvailableBuffer(), uint32(n)))
		_, _ = f.out.Write(f.chunk[:n])
		sum := crc32.Checksum(f.chunk[:n], castagnoli)
		_, _ = f.out.Write(binary.BigEndian.AppendUint32(f.out.AvailableBuffer(), sum))
		size += int64(n)
		if err != nil {
			break
		}
	}
	if _, err := f.out.Write(make([]byte, 4)); err != nil {
		return size, fmt.Errorf("write a snapshot: %w", err)
	}
	return size, nil
}

// Reader reads a file and verifies every byte. Only trust the content after Next has returned
// io.EOF.
type Reader struct {
	in   *bufio.Reader
	sum  hash.Hash
	at   int64 // bytes read
	head Header
	err  error // returned by all later calls

	seen    Header
	record  Record
	content hash.Hash // of a blob
	size    int64     // of the content read from the current record
	chunk   []byte    // unread rest of the current one
	buf     []byte
	done    bool // the current record has ended
}

// Record is one part of a file: the state, a blob, or a missing blob.
type Record struct {
	Kind Kind
	Name [sha256.Size]byte // of a blob
}

// NewReader reads the header of a file.
func NewReader(r io.Reader) (*Reader, error) {
	f := &Reader{in: bufio.NewReaderSize(r, 64<<10), sum: sha256.New(), content: sha256.New(), done: true}
	line := make([]byte, len(magic))
	if err := f.fill(line); err != nil && !errors.Is(err, ErrDamaged) {
		return nil, err
	}
	if string(line) != magic { // also if the file is shorter
		return nil, f.wrongFile(line)
	}
	if err := f.begin(); err != nil {
		return nil, err
	}
	if f.record.Kind != KindHeader {
		return nil, f.damage("got a record of kind %q instead of the header", f.record.Kind)
	}
	text, err := io.ReadAll(io.LimitReader(f, maxHeader+1))
	if err != nil {
		return nil, err
	}
	if len(text) > maxHeader {
		return nil, f.damage("the header is larger than %d bytes", maxHeader)
	}
	if err := json.Unmarshal(text, &f.head); err != nil {
		return nil, f.damage("the header cannot be read: %v", err)
	}
	return f, nil
}

// wrongFile returns the error for a file with an unknown first line.
func (f *Reader) wrongFile(line []byte) error {
	version, ok := strings.CutPrefix(strings.TrimRight(string(line), "\x00"), "pytasks backup ")
	if ok && version != "" && version != "1\n" {
		return fmt.Errorf("the file is a snapshot of format %.10q, and this program reads format %d: "+
			"use the release that wrote it, or a newer one", strings.TrimSpace(version), Version)
	}
	return fmt.Errorf("the file is not a snapshot of a cluster: snapshots from `pytasks snapshot save` begin with %q",
		strings.TrimSpace(magic))
}

// Header returns the header of the file.
func (f *Reader) Header() Header { return f.head }

// Offset returns how many bytes of the file have been read.
func (f *Reader) Offset() int64 { return f.at }

// Next goes to the next record. Read returns its content. Next first reads and verifies the rest of
// the previous record. At the end of an undamaged file it returns io.EOF.
func (f *Reader) Next() (Record, error) {
	if f.err != nil {
		return Record{}, f.err
	}
	if _, err := io.Copy(io.Discard, f); err != nil {
		return Record{}, err
	}
	last := f.record
	if err := f.begin(); err != nil {
		return Record{}, err
	}
	r := f.record
	switch {
	case r.Kind == kindEnd:
		return Record{}, f.end()
	case r.Kind == KindHeader, (r.Kind == KindState) != (last.Kind == KindHeader): // the state follows the header
		return Record{}, f.damage("unexpected record of kind %q", r.Kind)
	case last.Kind.named() && bytes.Compare(r.Name[:], last.Name[:]) <= 0:
		return Record{}, f.damage("blob %x is out of order", r.Name)
	}
	return r, nil
}

// Read reads the content of the current record. It returns io.EOF at its end.
func (f *Reader) Read(p []byte) (int, error) {
	for f.err == nil && !f.done && len(f.chunk) == 0 {
		if err := f.nextChunk(); err != nil {
			return 0, err
		}
	}
	if f.err != nil {
		return 0, f.err
	}
	if len(f.chunk) == 0 {
		return 0, io.EOF
	}
	n := copy(p, f.chunk)
	f.chunk = f.chunk[n:]
	return n, nil
}

// begin reads the start of a record.
func (f *Reader) begin() error {
	at := f.at
	var head [1 + sha256.Size + 4]byte
	if err := f.fill(head[:1]); err != nil {
		return err
	}
	f.record = Record{Kind: Kind(head[0])}
	f.size, f.done, f.chunk = 0, false, nil
	f.content.Reset()
	n := 1
	switch {
	case f.record.Kind == kindEnd:
		return nil
	case f.record.Kind.named():
		n += sha256.Size
	case f.record.Kind != KindHeader && f.record.Kind != KindState:
		return f.damageAt(at, "no record begins with %q", head[0])
	}
	if err := f.fill(head[1 : n+4]); err != nil {
		return err
	}
	if binary.BigEndian.Uint32(head[n:]) != crc32.Checksum(head[:n], castagnoli) {
		return f.damageAt(at, "wrong checksum at the start of a record")
	}
	copy(f.record.Name[:], head[1:n])
	return nil
}

// nextChunk reads and verifies a chunk, or the end of the record.
func (f *Reader) nextChunk() error {
	at := f.at
	var number [4]byte
	if err := f.fill(number[:]); err != nil {
		return err
	}
	n := int(binary.BigEndian.Uint32(number[:]))
	if n > maxChunk {
		return f.damageAt(at, "a chunk has %d bytes, more than allowed", n)
	}
	if n == 0 {
		return f.endRecord()
	}
	if len(f.buf) < n {
		f.buf = make([]byte, n)
	}
	if err := f.fill(f.buf[:n]); err != nil {
		return err
	}
	if err := f.fill(number[:]); err != nil {
		return err
	}
	if binary.BigEndian.Uint32(number[:]) != crc32.Checksum(f.buf[:n], castagnoli) {
		return f.damageAt(at, "wrong checksum for %d bytes of %s", n, f.what())
	}
	f.chunk = f.buf[:n]
	f.size += int64(n)
	if f.record.Kind == KindBlob {
		f.content.Write(f.chunk)
	}
	return nil
}

// what describes the current record in errors.
func (f *Reader) what() string {
	switch f.record.Kind {
	case KindHeader:
		return "the header"
	case KindState:
		return "the state"
	}
	return fmt.Sprintf("blob %x", f.record.Name)
}

func (f *Reader) endRecord() error {
	f.done = true
	switch f.record.Kind {
	case KindState:
		f.seen.StateBytes = f.size
	case KindBlob:
		if [sha256.Size]byte(f.content.Sum(nil)) != f.record.Name {
			return f.damage("wrong SHA-256 of %s", f.what())
		}
		f.seen.Blobs++
		f.seen.BlobBytes += f.size
	case KindMissing:
		if f.size != 0 {
			return f.damage("%s is listed as missing, but has %d bytes", f.what(), f.size)
		}
		f.seen.MissingBlobs++
	}
	return nil
}

// end verifies the end of the file.
func (f *Reader) end() error {
	want := f.sum.Sum(nil)
	got := make([]byte, sha256.Size)
	if err := f.fill(got); err != nil {
		return err
	}
	if !bytes.Equal(got, want) {
		return f.damage("wrong checksum of the whole file")
	}
	if got, want := f.seen.contents(), f.head.contents(); got != want {
		return f.damage("the file contains %s, but its header announces %s", got, want)
	}
	switch _, err := f.in.ReadByte(); {
	case err == nil:
		return f.damage("there is more data after the end")
	case !errors.Is(err, io.EOF):
		return f.fail(fmt.Errorf("read snapshot: %w", err))
	}
	return f.fail(io.EOF)
}

// fill reads len(b) bytes.
func (f *Reader) fill(b []byte) error {
	n, err := io.ReadFull(f.in, b)
	f.sum.Write(b[:n])
	f.at += int64(n)
	switch {
	case err == io.EOF, err == io.ErrUnexpectedEOF: // compare directly: errors of broken connections may wrap these
		return f.damage("the file is cut off")
	case err != nil:
		return f.fail(fmt.Errorf("read snapshot: %w", err))
	}
	return nil
}

func (f *Reader) fail(err error) error {
	f.err = err
	return err
}

func (f *Reader) damage(format string, args ...any) error { return f.damageAt(f.at, format, args...) }

// damageAt returns an error about the bytes from an offset on.
func (f *Reader) damageAt(at int64, format string, args ...any) error {
	return f.fail(fmt.Errorf("%w at byte %d: %s", ErrDamaged, at, fmt.Sprintf(format, args...)))
}
