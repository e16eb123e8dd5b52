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
	"syscall"

	"pytasks/taskpacks"
	"pytasks/taskpacks/sandbox"
)

// callFiles are the files of one call. The code gets copies of the files in its arguments, because it
// may run as the node's own user, and could change the originals.
type callFiles struct {
	host  *Host
	store taskpacks.Files
	base  string       // a folder of the node that contains all folders of the call
	user  sandbox.User // who runs the code
	dir   string       // contains the copies; "" if there are none

	copies   map[string]taskpacks.File // by path
	expected []string                  // paths of the new files in the next item or result
}

// newCallFiles returns the files of a call, or nil if ctx belongs to no call with files.
func (h *Host) newCallFiles(ctx context.Context, base string, user sandbox.User) *callFiles {
	call, _ := taskpacks.CallFrom(ctx)
	if call.Files == nil {
		return nil
	}
	return &callFiles{host: h, store: call.Files, base: base, user: user, copies: map[string]taskpacks.File{}}
}

// provide copies the files in args to a folder that the code can read, and adds their paths to args.
func (c *callFiles) provide(args json.RawMessage) (json.RawMessage, error) {
	if c == nil {
		return args, nil
	}
	paths := map[string]string{} // by digest and name
	return taskpacks.ReplaceFiles(args, func(f taskpacks.File) (json.RawMessage, error) {
		if _, ok := f.SHA256(); !ok {
			return nil, nil // not a file
		}
		f.Name = taskpacks.CleanFileName(f.Name)
		key := f.Digest + "/" + f.Name
		if paths[key] == "" {
			path, err := c.copy(&f)
			if err != nil {
				return nil, fmt.Errorf("copy the file %s for the task: %w", f.Name, err)
			}
			paths[key] = path
			c.copies[path] = f
		}
		f.Path = paths[key]
		return json.Marshal(f)
	})
}

// paths returns where the code finds the files in its arguments.
func (c *callFiles) paths() []string {
	if c == nil {
		return nil
	}
	return slices.Collect(maps.Keys(c.copies))
}

// expect sets the paths of the new files in the next item or result.
func (c *callFiles) expect(paths []string) {
	if c != nil {
		c.expected = paths
	}
}

// copy copies a file in the arguments and returns the path. It sets the size of f.
func (c *callFiles) copy(f *taskpacks.File) (path string, err error) {
	if c.dir == "" {
		if c.dir, err = c.host.newFolder(c.base, 0); err == nil {
			err = os.Chmod(c.dir, 0o755)
		}
		if err != nil {
			return "", err
		}
	}
	dir := filepath.Join(c.dir, strconv.Itoa(len(c.copies)))
	if err := os.Mkdir(dir, 0o755); err != nil {
		return "", err
	}
	if err := os.Chmod(dir, 0o755); err != nil { // whatever the umask is
		return "", err
	}
	from, err := c.store.Open(*f)
	if err != nil {
		return "", err
	}
	defer from.Close()
	path = filepath.Join(dir, f.Name)
	to, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o400)
	if err != nil {
		return "", err
	}
	f.Size, err = io.Copy(to, from) // on some file systems, both share the same blocks
	return path, errors.Join(err, to.Chmod(0o444), to.Close())
}

// collect stores the new files in a result, and returns the result with their digests. The code leaves
// the digest of a new file empty, and gives its path instead. Only expected paths count: the rest of the
// result may come from the caller, who must not get other files of the task.
func (c *callFiles) collect(result json.RawMessage) (json.RawMessage, error) {
	if c == nil {
		return result, nil
	}
	expected := map[string]bool{}
	for _, path := range c.expected {
		expected[path] = true
	}
	c.expected = nil
	return taskpacks.ReplaceFiles(result, func(f taskpacks.File) (json.RawMessage, error) {
		if f.Digest != "" || !expected[f.Path] {
			return nil, nil // the cluster has the file already, or this is not a file
		}
		saved, known := c.copies[f.Path]
		if known { // a file in the arguments, perhaps with another name
			saved.Name, saved.Type = cmp.Or(f.Name, saved.Name), cmp.Or(f.Type, saved.Type)
			return json.Marshal(saved)
		}
		saved, err := c.save(f)
		if err != nil {
			return nil, err
		}
		return json.Marshal(saved)
	})
}

// save stores a file of the code. The node may have more rights than the code, so it opens only files
// in the folders of the call, and does not follow links that lead out of them.
func (c *callFiles) save(f taskpacks.File) (taskpacks.File, error) {
	refuse := func(format string, args ...any) (taskpacks.File, error) {
		return f, taskpacks.Permanent(&taskpacks.Error{
			Reason: taskpacks.ReasonError, Type: "FileError",
			Message: head("the result has the file " + strconv.Quote(f.Path) + ", " + fmt.Sprintf(format, args...)),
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
	case c.user != 0 && !c.owns(info): // a hard link to another user's file
		return refuse("which belongs to another user")
	}
	return c.store.Save(file, cmp.Or(f.Name, filepath.Base(f.Path)), f.Type)
}

// owns reports whether a file belongs to the user who runs the code.
func (c *callFiles) owns(info os.FileInfo) bool {
	stat, ok := info.Sys().(*syscall.Stat_t)
	uid, _ := c.host.cfg.Sandbox.Owner(c.user)
	return ok && stat.Uid == uint32(uid)
}

// remove removes the copies.
func (c *callFiles) remove() {
	if c != nil && c.dir != "" {
		c.host.removeFolder(c.dir)
	}
}
