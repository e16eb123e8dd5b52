package archive

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
)

// MaxApplicationFiles is Limits.Files for the archive of an application.
const MaxApplicationFiles = 50_000

// File is an entry for PackFiles.
type File struct {
	Path    string      // in the archive, with /
	Mode    fs.FileMode // of a regular file or a folder
	Size    int64
	Source  string // where the file is on the disk, or ""
	Content []byte // for a file without Source
}

// PathProblem returns why an archive cannot have this path, as the rest of a sentence, or "".
func PathProblem(path string) string { return newPlan(Limits{}.withDefaults(), 0).pathProblem(path) }

// Fold returns the same text for paths that an archive cannot have both of.
func Fold(path string) string { return fold(path) }

// IsLeftOut reports whether Pack leaves out the files and folders with this name.
func IsLeftOut(name string) bool { return isLeftOut(name) }

// PackFiles is like Pack for a list of up to MaxApplicationFiles entries, which it writes in this order.
func PackFiles(w io.Writer, files []File) error {
	limits := Limits{Files: MaxApplicationFiles}.withDefaults()
	plan := newPlan(limits, limits.Bytes)
	for _, f := range files {
		if err := plan.add(newHeader(f.Path, f.Mode, f.Size)); err != nil {
			return err
		}
	}
	z := gzip.NewWriter(w)
	t := tar.NewWriter(z)
	for i, e := range plan.entries {
		if e.path == "" {
			continue
		}
		if err := packEntry(t, e, files[i].open); err != nil {
			return fmt.Errorf("pack %s: %w", e.path, err)
		}
	}
	return errors.Join(t.Close(), z.Close())
}

func (f *File) open() (io.ReadCloser, error) {
	if f.Source == "" {
		return io.NopCloser(bytes.NewReader(f.Content)), nil
	}
	return os.Open(f.Source)
}
