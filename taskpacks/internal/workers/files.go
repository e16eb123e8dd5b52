package workers

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/launch"
	"pytasks/taskpacks/internal/scratch"
	"pytasks/taskpacks/sandbox"
)

// callFiles are the files of one call.
type callFiles struct {
	*inputs
	store taskpacks.Files

	provided map[string]taskpacks.File // the files in the arguments, by path
	expected []string                  // paths of the new files in the next item or result
}

// forCall returns the files of a call, or nil if ctx belongs to no call with files.
func (in *inputs) forCall(ctx context.Context) *callFiles {
	call, _ := taskpacks.CallFrom(ctx)
	if call.Files == nil {
		return nil
	}
	return &callFiles{inputs: in, store: call.Files}
}

// provide puts the files in args where the code can read them, and adds their paths to args. It removes
// the files of earlier calls.
func (c *callFiles) provide(args json.RawMessage) (json.RawMessage, error) {
	if c == nil {
		return args, nil
	}
	if !taskpacks.HasFiles(args) {
		c.keepOnly(nil)
		return args, nil
	}
	used := map[inputKey]bool{}
	defer c.keepOnly(used)
	return c.add(args, used)
}

// add is provide for one more value, and removes nothing. It adds the files to used.
func (c *callFiles) add(value json.RawMessage, used map[inputKey]bool) (json.RawMessage, error) {
	if c.provided == nil {
		c.provided = map[string]taskpacks.File{}
	}
	return taskpacks.ReplaceFiles(value, func(f taskpacks.File) (json.RawMessage, error) {
		if _, ok := f.SHA256(); !ok {
			return nil, nil // not a file
		}
		key := keyOf(f)
		if !used[key] {
			if err := c.open(key, f); err != nil {
				return nil, fmt.Errorf("give the file %s to the task: %w", key.name, err)
			}
			used[key] = true
		}
		placed := c.placed[key]
		f.Name, f.Size, f.Path = key.name, placed.file.Size(), ""
		c.provided[placed.path] = f
		f.Path = placed.path
		return json.Marshal(f)
	})
}

// open places a file in the arguments. It asks the store even if the worker has the file, because the
// store checks that this call may use it.
func (c *callFiles) open(key inputKey, f taskpacks.File) error {
	content, err := c.store.Open(f)
	if err != nil {
		return err
	}
	defer content.Close()
	_, err = c.place(key, content)
	return err
}

// paths returns where the code finds the files in its arguments.
func (c *callFiles) paths() []string {
	if c == nil {
		return nil
	}
	return slices.Collect(maps.Keys(c.provided))
}

// expect sets the paths of the new files in the next item or result.
func (c *callFiles) expect(paths []string) {
	if c != nil {
		c.expected = paths
	}
}

// collect stores the new files in a result, and returns the result with their digests. The code leaves
// the digest of a new file empty, and gives its path instead. Only expected paths count: the rest of the
// result may come from the caller, who must not get other files of the task.
func (c *callFiles) collect(result json.RawMessage) (json.RawMessage, error) {
	if c == nil {
		return result, nil
	}
	paths := c.expected
	c.expected = nil
	return c.collectPaths("result", result, paths)
}

// collectPaths is collect with the expected paths. what is the name of the value in errors.
func (c *callFiles) collectPaths(what string, result json.RawMessage, paths []string) (json.RawMessage, error) {
	if c == nil {
		return result, nil
	}
	expected := map[string]bool{}
	for _, path := range paths {
		expected[path] = true
	}
	stored := map[taskpacks.File]json.RawMessage{} // a result may have the same file many times
	return taskpacks.ReplaceFiles(result, func(f taskpacks.File) (json.RawMessage, error) {
		if f.Digest != "" || !expected[f.Path] {
			return nil, nil // the cluster has the file already, or this is not a file
		}
		saved, known := c.provided[f.Path]
		if placed := c.placed[keyOf(saved)]; known && placed != nil && placed.unchanged() {
			// A file in the arguments or the checkpoint, perhaps with another name.
			saved.Name, saved.Type = cmp.Or(f.Name, saved.Name), cmp.Or(f.Type, saved.Type)
			return json.Marshal(saved)
		}
		if stored[f] == nil {
			saved, err := c.save(what, f)
			if err != nil {
				return nil, err
			}
			if stored[f], err = json.Marshal(saved); err != nil {
				return nil, err
			}
		}
		return stored[f], nil
	})
}

// save stores a file of the code. The node may have more rights than the code, so it opens only files
// in the folders of the call, and does not follow links that lead out of them.
func (c *callFiles) save(what string, f taskpacks.File) (taskpacks.File, error) {
	refuse := func(format string, args ...any) (taskpacks.File, error) {
		return f, taskpacks.Permanent(&taskpacks.Error{
			Reason: taskpacks.ReasonError, Type: "FileError", Aborted: true,
			Message: head("the " + what + " has the file " + strconv.Quote(f.Path) + ", " + fmt.Sprintf(format, args...)),
		})
	}
	inside, err := filepath.Rel(c.base, f.Path)
	if err != nil || !filepath.IsLocal(inside) {
		return refuse("which is outside the folders of the task: write it to the working directory, or use the module tempfile")
	}
	root, err := os.OpenRoot(c.base)
	if err != nil {
		return f, fmt.Errorf("open the folder of a task: %w", err)
	}
	defer root.Close()
	file, err := root.OpenFile(inside, os.O_RDONLY|syscall.O_NONBLOCK, 0) // opening a named pipe would wait for its writer
	if err != nil {
		if cause, ok := errors.AsType[*os.PathError](err); ok {
			err = cause.Err
		}
		return refuse("which cannot be read: %v", err)
	}
	defer file.Close()
	info, err := file.Stat()
	switch {
	case err != nil:
		return refuse("which cannot be read: %v", err)
	case !info.Mode().IsRegular():
		return refuse("which is not a regular file")
	case c.space.IsForeign(info, c.user):
		return refuse("which belongs to another user")
	}
	var content io.Reader = file
	// Only a new owner takes a file away from a worker. Landlock would still let it open the file for writing
	// through a descriptor that it has kept. An ephemeral file is no risk, because no other task can get its name.
	mayMove := c.user != 0 && f.Type == taskpacks.ValueType || f.Type == taskpacks.EphemeralType
	if mayMove && strings.HasPrefix(filepath.Base(inside), valuePrefix) {
		content = &valueFile{file, root, inside}
	}
	return c.store.Save(content, cmp.Or(f.Name, filepath.Base(f.Path)), f.Type)
}

// removeValues removes those of the files that the worker has written only for the node.
func (c *callFiles) removeValues(paths []string) {
	if c == nil || len(paths) == 0 {
		return
	}
	root, err := os.OpenRoot(c.base)
	if err != nil {
		return
	}
	defer root.Close()
	for _, path := range paths {
		if inside, err := filepath.Rel(c.base, path); err == nil && strings.HasPrefix(filepath.Base(path), valuePrefix) {
			root.Remove(inside)
		}
	}
}

// valuePrefix starts the names of the files to which a runner writes large values.
const valuePrefix = ".pytasks-"

// valueFile is a file that only the node needs, so the store may move it instead of copying it.
type valueFile struct {
	*os.File
	root *os.Root // the folders of the call
	name string   // inside of root
}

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
	space    *scratch.Space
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

// newInputs returns the inputs of a worker that is about to start, and lets its program read them. dir is the
// path for readOnly; it is relative if there can be none.
func newInputs(space *scratch.Space, base, dir string, program *launch.Program) *inputs {
	in := &inputs{space: space, base: base, user: program.User, placed: map[inputKey]*input{}, folders: new(atomic.Int64)}
	if in.user == 0 && filepath.IsAbs(dir) && space.Sandbox.Holds() && os.Mkdir(dir, 0o700) == nil {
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
		in.space.Remove(in.readOnly)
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
		in.space.Remove(filepath.Dir(old.path))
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
		in.space.Remove(filepath.Dir(file.path))
		return nil, err
	}
	in.placed[key] = file
	return file, nil
}

// MakeFolder creates a folder that no other worker can enter.
func (in *inputs) makeFolder(root *os.Root, name string) error {
	if err := root.Mkdir(name, 0o700); err != nil || in.user == 0 {
		return err
	}
	_, gid := in.space.Sandbox.Owner(in.user)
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
	past := time.Now().Add(-scratch.TimestampSlack)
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
			(i.linked || scratch.ChangeTime(now) == scratch.ChangeTime(was)) // each new link changes that time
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
