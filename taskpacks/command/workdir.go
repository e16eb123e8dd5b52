package command

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
)

// workdir is the folder of one program with its input files. It finds out what the program has changed.
type workdir struct {
	*process.Folder
	store  taskpacks.Files
	dir    string           // the working directory in the folder; paths of entries are relative to it
	before map[string]stamp // by the name in the folder
}

// stamp changes whenever a file does. Programs can restore the modification time, but not the change time.
type stamp struct {
	isDir    bool
	size     int64
	modified int64
	changed  unix.Timespec
}

// newWorkdir creates a folder with the subfolder dir. The caller must call Remove.
func newWorkdir(ctx context.Context, h *process.Host, dir string) (*workdir, error) {
	call, _ := taskpacks.CallFrom(ctx)
	if call.Files == nil {
		return nil, taskpacks.Permanent(errors.New("there is no cluster to store files: this runs outside a task"))
	}
	folder, err := h.NewFolderFor(ctx)
	if err != nil {
		return nil, err
	}
	w := &workdir{Folder: folder, store: call.Files, dir: path.Clean(dir), before: map[string]stamp{}}
	if err := w.Root.MkdirAll(w.dir, 0o755); err != nil {
		w.Remove()
		return nil, fmt.Errorf("create the working directory: %w", err)
	}
	return w, nil
}

func (w *workdir) name(e Entry) string { return path.Join(w.dir, string(e.Path)) }

// fill creates the input files. They are copies, because programs may change them.
func (w *workdir) fill(ctx context.Context, t *Tree) error {
	return t.Each(w.store.Open, func(e Entry, content io.Reader) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := w.create(e, content); err != nil && !errors.Is(err, fs.ErrExist) { // a file and its folder may both be inputs
			return fmt.Errorf("create the input file %s: %w", e.Path, err)
		}
		return nil
	})
}

func (w *workdir) create(e Entry, content io.Reader) error {
	// A process that the node starts now would inherit the descriptor for a moment. If that lasts until the
	// command runs this file, it fails with "text file busy".
	if e.Kind != KindFolder && e.Mode&0o111 != 0 {
		defer waitForForks()
	}
	return e.Create(w.Root, w.name(e), content)
}

// waitForForks waits until the processes that the node is starting have closed the descriptors that they inherit.
// Go holds ForkLock for that long.
func waitForForks() {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
}

// giveTo makes the folder the working directory of p, and notes what is in it.
func (w *workdir) giveTo(p *process.Program) error {
	if err := w.GiveTo(p, w.dir); err != nil {
		return err
	}
	return w.Walk(func(name string, info fs.FileInfo) error {
		w.before[name] = w.stampOf(name, info)
		return nil
	})
}

func (w *workdir) stampOf(name string, info fs.FileInfo) stamp {
	if info.IsDir() {
		return stamp{isDir: true}
	}
	var stat unix.Stat_t
	_ = unix.Lstat(path.Join(w.Root.Name(), name), &stat) // without the change time, the others still count
	return stamp{size: info.Size(), modified: info.ModTime().UnixNano(), changed: stat.Ctim}
}

// changes returns what the program has created, changed and deleted, without contents. special has the paths
// of sockets and named pipes.
func (w *workdir) changes() (entries []Entry, special []string, err error) {
	relative := func(name string) string {
		rel, _ := filepath.Rel("/"+w.dir, "/"+name) // cannot fail for absolute paths
		return rel
	}
	gone := maps.Clone(w.before)
	err = w.Walk(func(name string, info fs.FileInfo) error {
		old, existed := gone[name]
		delete(gone, name)
		switch {
		case existed && old == w.stampOf(name, info):
		case len(entries)+len(special) == MaxEntries:
			return fmt.Errorf("there are more than %d new files; put them into an archive", MaxEntries)
		case info.IsDir() || info.Mode().IsRegular():
			entries = append(entries, NewEntry(relative(name), info))
		case info.Mode()&fs.ModeSymlink != 0:
			target, err := w.Root.Readlink(name)
			entries = append(entries, Entry{Path: Text(relative(name)), Kind: KindLink, Target: Text(target)})
			return err
		default:
			special = append(special, relative(name))
		}
		return nil
	})
	for _, name := range slices.Sorted(maps.Keys(gone)) {
		if _, withFolder := gone[path.Dir(name)]; !withFolder && err == nil {
			entries = append(entries, Entry{Path: Text(relative(name)), Kind: KindDeleted})
		}
	}
	return entries, special, err
}

// save stores the content of a file.
func (w *workdir) save(e Entry) (taskpacks.File, error) {
	file, err := w.Open(w.name(e))
	if err != nil {
		return taskpacks.File{}, err
	}
	defer file.Close()
	return w.store.Save(file, string(e.Path), "")
}

// openEntry opens a file with the size that it had in the listing. A log may grow during a checkpoint.
func (w *workdir) openEntry(e Entry) (io.ReadCloser, error) {
	file, err := w.Open(w.name(e))
	if err != nil {
		return nil, err
	}
	return struct {
		io.Reader
		io.Closer
	}{io.LimitReader(file, e.Size), file}, nil
}

// saveTree stores entries. If some cannot be stored, it returns the others and an error.
func (w *workdir) saveTree(entries []Entry) (t Tree, err error) {
	const maxFiles = maxResultFiles - 2 // standard output and error are files, too
	listed, archives := Split(entries)
	var errs []error
	for _, group := range archives {
		s := &spool{store: w.store, name: "files.tar"}
		err := WriteArchive(s, group, w.openEntry)
		if file, saveErr := s.file(); err != nil || saveErr != nil {
			errs = append(errs, cmp.Or(saveErr, err))
		} else {
			t.Archives = append(t.Archives, *file)
		}
	}
	for _, e := range listed {
		if len(t.Entries)+len(t.Archives) >= maxFiles {
			errs = append(errs, fmt.Errorf("there are more than %d large files", maxFiles))
			break
		}
		if e.Size > 0 {
			file, err := w.save(e)
			if err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", e.Path, err))
				continue
			}
			e.Content = &file
		}
		t.Entries = append(t.Entries, e)
	}
	return t, errors.Join(errs...)
}

// maxShort is how much output a Stream has as text, in bytes.
const maxShort = 4 << 10

// spool stores what is written to it as a file. While that is short, it keeps it in memory. The caller must call
// file or stream.
type spool struct {
	store taskpacks.Files
	name  string

	short []byte
	pipe  *io.PipeWriter // to store.Save; nil until that runs
	done  chan struct{}  // closed when saved and err are set
	saved taskpacks.File
	err   error
}

func (s *spool) Write(p []byte) (int, error) {
	if s.pipe == nil && len(s.short)+len(p) <= maxShort {
		s.short = append(s.short, p...)
		return len(p), nil
	}
	s.begin()
	return s.pipe.Write(p)
}

// begin starts to store the file, unless it has done so.
func (s *spool) begin() {
	if s.pipe != nil {
		return
	}
	r, w := io.Pipe()
	s.pipe, s.done = w, make(chan struct{})
	go func() {
		defer close(s.done)
		if s.saved, s.err = s.store.Save(io.MultiReader(bytes.NewReader(s.short), r), s.name, ""); s.err != nil {
			s.err = fmt.Errorf("store %s: %w", s.name, s.err)
		}
		r.CloseWithError(s.err)
	}()
}

// file ends the output and returns it.
func (s *spool) file() (*taskpacks.File, error) {
	s.begin()
	s.pipe.Close()
	<-s.done
	if s.err != nil {
		return nil, s.err
	}
	return &s.saved, nil
}

// stream ends the output and returns it. With allowText, short output needs no file.
func (s *spool) stream(allowText bool) (Stream, error) {
	if s.pipe == nil && (allowText || len(s.short) == 0) {
		return Stream{Text: Text(s.short)}, nil
	}
	file, err := s.file()
	return Stream{File: file}, err
}

// discard ends output that nobody needs. It does nothing after file or stream.
func (s *spool) discard() {
	if s.pipe != nil {
		s.pipe.CloseWithError(io.ErrClosedPipe)
		<-s.done
	}
}

// fileError is the error of a task whose output cannot be stored.
func fileError(err error) error {
	return taskpacks.Permanent(&taskpacks.Error{
		Reason: taskpacks.ReasonError, Type: "FileError", Message: "cannot return the output: " + err.Error(),
	})
}
