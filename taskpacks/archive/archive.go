// Package archive packs folders into archives, and unpacks them. We do not trust the authors of
// archives, so Unpack checks the whole archive before it writes anything.
//
// It supports zip and tar.gz. It does not unpack archives inside an archive. Start reading at
// Unpack.
package archive

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
)

// Limits limits what Unpack writes.
type Limits struct {
	Files int   // files and folders, including folders without their own entry; 0 means 10,000
	Bytes int64 // size of all files together, in a tar.gz including its headers; 0 means 1 GiB
	Ratio int64 // unpacked bytes for each byte of the archive; applies above 1 MiB; 0 means 200
	Path  int   // bytes of a path; 0 means 512
	Depth int   // folders above a file, including the top folder; 0 means 32
}

// ratioFrom is how many bytes Unpack writes regardless of Limits.Ratio, because a few repetitive
// lines compress better than any ratio allows.
const ratioFrom = 1 << 20

func (l Limits) withDefaults() Limits {
	return Limits{
		Files: cmp.Or(l.Files, 10_000),
		Bytes: cmp.Or(l.Bytes, 1<<30),
		Ratio: cmp.Or(l.Ratio, 200),
		Path:  cmp.Or(l.Path, 512),
		Depth: cmp.Or(l.Depth, 32),
	}
}

// bytes returns how many bytes an archive of this size may unpack to.
func (l Limits) bytes(size int64) int64 {
	if size > l.Bytes/l.Ratio { // size*l.Ratio could overflow
		return l.Bytes
	}
	return min(l.Bytes, max(ratioFrom, size*l.Ratio))
}

// Error describes why an archive is refused.
type Error struct {
	Entry  string // the name of the entry with the problem; "" means the whole archive
	Reason string // the rest of the sentence "the archive ..."
	Err    error  // the cause; may be nil
}

// Error returns a complete sentence.
func (e *Error) Error() string {
	text := "the archive " + e.Reason
	if e.Entry != "" {
		text = fmt.Sprintf("the archive's entry %.200q %s", e.Entry, e.Reason)
	}
	if e.Err != nil {
		text += ": " + e.Err.Error()
	}
	return text
}

// Unwrap returns e.Err.
func (e *Error) Unwrap() error { return e.Err }

// Unpack unpacks a zip or tar.gz file into dir, which must be empty. size is the size of the
// archive. If everything in it is in one top folder, as in archives from code hosts, Unpack leaves
// this folder out and returns its name as root.
//
// Files get the mode 0644, or 0755 if their owner may execute them. Folders get 0755. Times are not
// kept.
//
// Unpack returns an *Error if the archive is damaged, empty or exceeds a limit, or if it has an
// entry that is not a file or folder, that appears twice (upper and lower case count as the same),
// or whose path leads out of dir or is not valid on all systems. After any error, dir is empty.
func Unpack(r io.ReaderAt, size int64, dir string, l Limits) (root string, err error) {
	l = l.withDefaults()
	src, err := open(r, size, l)
	if err != nil {
		return "", err
	}
	return unpackSource(src, size, dir, l)
}

func unpackSource(src source, size int64, dir string, l Limits) (root string, err error) {
	target, err := os.OpenRoot(dir)
	if err != nil {
		return "", fmt.Errorf("unpack to %s: %w", dir, err)
	}
	defer target.Close()
	if entries, err := fs.ReadDir(target.FS(), "."); err != nil {
		return "", fmt.Errorf("unpack to %s: %w", dir, err)
	} else if len(entries) > 0 {
		return "", fmt.Errorf("unpack to %s: the folder must be empty, but it contains %s", dir, entries[0].Name())
	}

	plan := newPlan(l, l.bytes(size))
	if err := src(func(h header, _ opener) error { return plan.add(h) }); err != nil {
		return "", err
	}
	root, err = plan.finish()
	if err != nil {
		return "", err
	}
	if err := write(target, src, plan); err != nil {
		return "", errors.Join(err, empty(target))
	}
	return root, nil
}

// write reads the archive a second time and writes the entries in plan.
func write(target *os.Root, src source, plan *plan) error {
	n := 0
	err := src(func(h header, open opener) error {
		if n == len(plan.entries) || plan.entries[n].header != h {
			return &Error{Reason: "changed while it was being read"}
		}
		e := plan.entries[n]
		n++
		switch {
		case e.path == "":
			return nil
		case e.dir:
			return makeDir(target, e.path)
		}
		if err := makeDir(target, path.Dir(e.path)); err != nil {
			return err
		}
		return writeFile(target, e, open)
	})
	if err == nil && n < len(plan.entries) {
		err = &Error{Reason: "changed while it was being read"}
	}
	return err
}

// makeDir creates a folder and its parents. They get the same mode under any umask.
func makeDir(target *os.Root, name string) error {
	if name == "." {
		return nil
	}
	if info, err := target.Lstat(name); err == nil && info.IsDir() {
		return nil
	}
	if err := makeDir(target, path.Dir(name)); err != nil {
		return err
	}
	if err := target.Mkdir(name, dirMode); err != nil {
		return fmt.Errorf("unpack: %w", err)
	}
	return target.Chmod(name, dirMode)
}

// These are the modes of unpacked files and folders.
const (
	dirMode  fs.FileMode = 0o755
	fileMode fs.FileMode = 0o644
	execMode fs.FileMode = 0o755
)

// modeOf returns the mode for a file that had this mode in the archive.
func modeOf(mode fs.FileMode) fs.FileMode {
	if mode&0o100 != 0 {
		return execMode
	}
	return fileMode
}

func writeFile(target *os.Root, e entry, open opener) (err error) {
	body, err := open()
	if err != nil {
		return &Error{Entry: e.name, Reason: "cannot be read", Err: err}
	}
	defer body.Close()

	mode := modeOf(e.mode)
	// With O_EXCL, this does not follow a link that someone else may have created in the meantime.
	f, err := target.OpenFile(e.path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return fmt.Errorf("unpack: %w", err)
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := f.Chmod(mode); err != nil {
		return fmt.Errorf("unpack: %w", err)
	}
	from := &entryReader{entry: e.name, r: body}
	if n, err := io.Copy(f, from); err != nil {
		return fmt.Errorf("unpack: %w", err)
	} else if n != e.size {
		return &Error{Entry: e.name, Reason: fmt.Sprintf("has %d bytes, but its header says %d", n, e.size)}
	}
	return nil
}

// entryReader marks errors from reading the archive, to tell them from errors such as a full disk.
type entryReader struct {
	entry string
	r     io.Reader
}

func (r *entryReader) Read(p []byte) (int, error) {
	n, err := r.r.Read(p)
	if err != nil && err != io.EOF {
		err = &Error{Entry: r.entry, Reason: "is damaged or incomplete", Err: err}
	}
	return n, err
}

// empty removes everything in a folder.
func empty(root *os.Root) error {
	entries, err := fs.ReadDir(root.FS(), ".")
	for _, e := range entries {
		err = errors.Join(err, root.RemoveAll(e.Name()))
	}
	return err
}
