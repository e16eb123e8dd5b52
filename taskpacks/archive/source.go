package archive

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"io/fs"
	"path"
	"path/filepath"
)

// source is an open archive. It calls visit for each entry in order, until visit returns an error. It
// can be called again.
type source func(visit func(header, opener) error) error

// opener opens the content of the entry that is being visited.
type opener func() (io.ReadCloser, error)

// open detects the format of an archive and opens it.
func open(r io.ReaderAt, size int64, l Limits) (source, error) {
	var magic [4]byte
	n, err := r.ReadAt(magic[:min(size, int64(len(magic)))], 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, damaged(err)
	}
	switch {
	case bytes.HasPrefix(magic[:n], []byte("PK\x03\x04")), bytes.HasPrefix(magic[:n], []byte("PK\x05\x06")):
		z, err := OpenZip(r, size, l.Files)
		return func(visit func(header, opener) error) error { return eachInZip(z, visit) }, err
	case bytes.HasPrefix(magic[:n], []byte("\x1f\x8b")):
		return func(visit func(header, opener) error) error {
			return eachInTar(io.NewSectionReader(r, 0, size), l.bytes(size), visit)
		}, nil
	}
	return nil, &Error{Reason: "is neither a zip nor a tar.gz file"}
}

// OpenZip is zip.NewReader, which reads the names of all entries at once. It stops if there are far more than files.
func OpenZip(r io.ReaderAt, size int64, files int) (*zip.Reader, error) {
	const directory, perFile = 1 << 20, 512
	budget := &budgetReader{r: r, left: directory + perFile*int64(files), limit: files}
	z, err := zip.NewReader(budget, size)
	if err != nil {
		return nil, damaged(err)
	}
	budget.off = true
	return z, nil
}

// damaged converts an error from reading an archive to an *Error.
func damaged(err error) error {
	if refusal := (*Error)(nil); errors.As(err, &refusal) {
		return refusal
	}
	return &Error{Reason: "is damaged or incomplete", Err: err}
}

// budgetReader returns an error after it has read more than left bytes. limit is the number of
// files, for the error.
type budgetReader struct {
	r     io.ReaderAt
	left  int64
	limit int
	off   bool // no limit any more
}

func (b *budgetReader) ReadAt(p []byte, at int64) (int, error) {
	n, err := b.r.ReadAt(p, at)
	if b.left -= int64(n); b.left < 0 && !b.off {
		return 0, tooMany(b.limit)
	}
	return n, err
}

func eachInZip(z *zip.Reader, visit func(header, opener) error) error {
	for _, f := range z.File {
		// A size that does not fit into an int64 becomes negative, and plan.add refuses that.
		h := newHeader(f.Name, f.Mode(), int64(f.UncompressedSize64))
		switch {
		case f.Flags&1 != 0:
			h.problem = "is encrypted"
		case f.Method != zip.Store && f.Method != zip.Deflate:
			h.problem = "uses an unsupported compression: use deflate"
		}
		if err := visit(h, f.Open); err != nil {
			return err
		}
	}
	return nil
}

// newHeader describes a file or folder, or something else that is refused.
func newHeader(name string, mode fs.FileMode, size int64) header {
	h := header{name: name, dir: mode.IsDir(), mode: mode.Perm(), size: size}
	switch {
	case mode&fs.ModeSymlink != 0:
		h.problem = linkProblem
	case mode.Type()&^fs.ModeDir != 0:
		h.problem = deviceProblem
	}
	if h.dir {
		h.size = 0
	}
	return h
}

const (
	linkProblem   = "is a link: replace it with the file itself"
	deviceProblem = "is neither a file nor a folder"
)

// eachInTar reads a tar.gz file. limit is for the whole unpacked tar file, in bytes.
func eachInTar(r io.Reader, limit int64, visit func(header, opener) error) error {
	z, err := gzip.NewReader(r)
	if err != nil {
		return damaged(err)
	}
	raw := &boundedReader{r: z, left: limit}
	t := tar.NewReader(raw)
	for {
		h, err := t.Next()
		if err == io.EOF {
			break
		} else if err != nil {
			return damaged(err)
		}
		if h.Typeflag == tar.TypeXGlobalHeader {
			continue
		}
		if err := visit(headerOf(h), func() (io.ReadCloser, error) { return io.NopCloser(t), nil }); err != nil {
			return err
		}
	}
	// Only the checksum follows the last entry. Reading to the end verifies it.
	if _, err := io.Copy(io.Discard, raw); err != nil {
		return damaged(err)
	}
	return nil
}

func headerOf(t *tar.Header) header {
	h := header{name: t.Name, mode: t.FileInfo().Mode().Perm(), size: t.Size}
	switch t.Typeflag {
	case tar.TypeReg:
	case tar.TypeDir:
		h.dir, h.size = true, 0
	case tar.TypeSymlink:
		h.problem, h.link = linkProblem, t.Linkname
	case tar.TypeLink:
		h.problem = linkProblem
		h.link, _ = filepath.Rel(path.Dir(t.Name), t.Linkname)
	default:
		h.problem = deviceProblem
	}
	return h
}

// boundedReader returns an error after more than left bytes.
type boundedReader struct {
	r    io.Reader
	left int64
}

func (b *boundedReader) Read(p []byte) (int, error) {
	n, err := b.r.Read(p)
	if b.left -= int64(n); b.left < 0 {
		return 0, &Error{Reason: "is too large when unpacked"}
	}
	return n, err
}
