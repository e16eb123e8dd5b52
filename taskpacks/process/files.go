package process

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"pytasks/taskpacks"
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
	case c.host.isForeign(info, c.user):
		return refuse("which belongs to another user")
	}
	var content io.Reader = file
	// Only a new owner takes a file away from a worker. Landlock would still let it open the file for writing
	// through a descriptor that it has kept.
	if c.user != 0 && f.Type == taskpacks.ValueType && strings.HasPrefix(filepath.Base(inside), valuePrefix) {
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
