package process

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/sandbox"
)

// linkable is an open file of taskpacks.Files that can get a second name.
type linkable interface {
	// LinkTo creates a hard link that all users can read, and only the node's user can change.
	LinkTo(path string) error
	Stat() (fs.FileInfo, error)
}

// inputs are the files that a worker has got for its calls. A file is a hard link to the node's own if
// the worker cannot change it, and a copy otherwise:
//
//   - A worker with another user than the node's gets links.
//   - A worker with the node's user gets links to values, in a folder that the sandbox keeps read-only.
//     It gets copies of other files, because programs may write to them.
//   - Without a sandbox, it gets only copies.
//
// The files of a call stay for the next one, which often has the same, unless the call has changed them.
type inputs struct {
	host     *Host
	base     string       // contains all other folders of the worker
	user     sandbox.User // who runs the worker
	readOnly string       // a folder next to base that the worker can only read; "" if it has none

	placed  map[inputKey]*input
	folders *atomic.Int64 // how many it and its siblings have created
}

type inputKey struct {
	digest, name string
	isValue      bool
}

// input is one file, in a folder of its own.
type input struct {
	path         string
	file, folder fs.FileInfo // as the node has left them
	linked       bool
}

// newInputs returns the inputs of a worker that is about to start, and lets its program read them.
func (h *Host) newInputs(base string, program *Program) *inputs {
	in := &inputs{host: h, base: base, user: program.User, placed: map[inputKey]*input{}, folders: new(atomic.Int64)}
	if dir := base + "-values"; in.user == 0 && h.cfg.Sandbox.Holds() && os.Mkdir(dir, 0o700) == nil {
		in.readOnly = dir
		program.Read = append(slices.Clip(program.Read), dir)
	}
	return in
}

// sibling returns the inputs for one of the calls of a shared worker.
func (in *inputs) sibling() *inputs {
	own := *in
	own.placed = map[inputKey]*input{}
	return &own
}

// remove removes the files that are not below base. Call it when the worker has ended.
func (in *inputs) remove() {
	if in.readOnly != "" {
		in.host.removeFolder(in.readOnly)
	}
}

// keepOnly removes all files but those of the given keys.
func (in *inputs) keepOnly(keys map[inputKey]bool) {
	for key := range in.placed {
		if !keys[key] {
			in.drop(key)
		}
	}
}

func (in *inputs) drop(key inputKey) {
	if old := in.placed[key]; old != nil {
		in.host.removeFolder(filepath.Dir(old.path))
		delete(in.placed, key)
	}
}

// place makes sure that the worker has a file with the given content.
func (in *inputs) place(key inputKey, content io.Reader) (*input, error) {
	if old := in.placed[key]; old != nil && old.unchanged() && (!old.linked || old.isLinkTo(content)) {
		return old, nil
	}
	in.drop(key)
	parent, mayLink := in.base, in.user != 0
	if key.isValue && in.readOnly != "" {
		parent, mayLink = in.readOnly, true
	}
	// The worker may be running, and may own parent. Its links must not lead the node elsewhere.
	root, err := os.OpenRoot(parent)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	folder := "input-" + strconv.FormatInt(in.folders.Add(1), 10)
	name := filepath.Join(folder, key.name)
	file := &input{path: filepath.Join(parent, name)}
	if err := in.makeFolder(root, folder); err != nil {
		return nil, err
	}
	if stored, ok := content.(linkable); ok && mayLink {
		file.linked = stored.LinkTo(file.path) == nil // the folders may be on different file systems
	}
	if !file.linked {
		err = copyInput(root, name, content)
	}
	if err == nil {
		err = file.remember(root, name)
	}
	if err != nil {
		in.host.removeFolder(filepath.Dir(file.path))
		return nil, err
	}
	in.placed[key] = file
	return file, nil
}

// makeFolder creates a folder that no other worker can enter.
func (in *inputs) makeFolder(root *os.Root, name string) error {
	if err := root.Mkdir(name, 0o700); err != nil || in.user == 0 {
		return err
	}
	_, gid := in.host.cfg.Sandbox.Owner(in.user)
	if err := errors.Join(root.Lchown(name, -1, gid), root.Chmod(name, 0o750)); err != nil {
		return fmt.Errorf("let the task enter the folder: %w", err)
	}
	return nil
}

func copyInput(root *os.Root, name string, content io.Reader) error {
	to, err := root.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o400)
	if err != nil {
		return err
	}
	_, err = io.Copy(to, content) // on some file systems, both share the same blocks
	return errors.Join(err, to.Chmod(0o444), to.Close())
}

// remember records the state of a new file and its folder. It first moves their times into the past, so
// that every write changes them.
func (i *input) remember(root *os.Root, name string) (err error) {
	past := time.Now().Add(-timestampSlack)
	if !i.linked {
		err = root.Chtimes(name, past, past)
	}
	if err = errors.Join(err, root.Chtimes(filepath.Dir(name), past, past)); err != nil {
		return err
	}
	if i.file, err = root.Lstat(name); err == nil {
		i.folder, err = root.Lstat(filepath.Dir(name))
	}
	return err
}

// unchanged reports whether the file and its folder are as the node has left them.
func (i *input) unchanged() bool {
	same := func(path string, was fs.FileInfo) bool {
		now, err := os.Lstat(path)
		return err == nil && os.SameFile(now, was) && now.Mode() == was.Mode() && now.Size() == was.Size() &&
			now.ModTime().Equal(was.ModTime()) &&
			(i.linked || changeTime(now) == changeTime(was)) // each new link changes that time
	}
	return same(filepath.Dir(i.path), i.folder) && same(i.path, i.file)
}

// isLinkTo reports whether the file is still the node's own. The node replaces a damaged one.
func (i *input) isLinkTo(content io.Reader) bool {
	stored, ok := content.(linkable)
	if !ok {
		return false
	}
	info, err := stored.Stat()
	return err == nil && os.SameFile(info, i.file)
}

func keyOf(f taskpacks.File) inputKey {
	return inputKey{f.Digest, taskpacks.CleanFileName(f.Name), f.Type == taskpacks.ValueType}
}
