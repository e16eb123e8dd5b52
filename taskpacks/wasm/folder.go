package wasm

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/tetratelabs/wazero/experimental/sys"

	"pytasks/taskpacks"
)

const (
	// maxOpen limits the open files of a call, because they count as files of the node.
	maxOpen = 256
	// maxWritten limits what a call can write to its folder, in bytes.
	maxWritten = 1 << 30
)

// folder is the folder of a call, as its module sees it. wazero keeps paths inside the folder, but
// follows symbolic links to anywhere, so a module must not create links.
type folder struct {
	sys.FS
	open    map[*file]struct{}
	used    bool // it may contain files
	written int64
	stop    func(error) // ends the call
}

// takeFolder returns an empty folder for a call.
func (h *Host) takeFolder() (string, error) {
	h.mu.Lock()
	if n := len(h.folders); n > 0 {
		dir := h.folders[n-1]
		h.folders = h.folders[:n-1]
		h.mu.Unlock()
		return dir, nil
	}
	h.mu.Unlock()
	dir, err := os.MkdirTemp(h.cfg.Dir, "wasm-")
	if err != nil {
		return "", fmt.Errorf("create a folder for the task: %w", err)
	}
	return dir, nil
}

// returnFolder takes back the folder of a call. The next call gets it if it is still empty, because
// creating a folder takes longer than running a small module.
func (h *Host) returnFolder(dir string, used bool) {
	if used {
		h.removeFolder(dir)
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.folders = append(h.folders, dir)
}

func (h *Host) removeFolder(dir string) {
	if err := os.RemoveAll(dir); err != nil {
		h.log.Warn("could not remove the folder of a task", "dir", dir, "err", err)
	}
}

// Symlink implements sys.FS.
func (*folder) Symlink(_, _ string) sys.Errno { return sys.EPERM }

// Mkdir implements sys.FS.
func (d *folder) Mkdir(path string, perm fs.FileMode) sys.Errno {
	d.used = true
	return d.FS.Mkdir(path, perm)
}

// Utimens implements sys.FS.
func (d *folder) Utimens(path string, atim, mtim int64) sys.Errno {
	d.used = true // this may change the times of the folder itself
	return d.FS.Utimens(path, atim, mtim)
}

// OpenFile implements sys.FS.
func (d *folder) OpenFile(path string, flag sys.Oflag, perm fs.FileMode) (sys.File, sys.Errno) {
	d.used = true
	if len(d.open) >= maxOpen {
		return nil, sys.EIO // wazero has no EMFILE
	}
	opened, errno := d.FS.OpenFile(path, flag, perm)
	if errno != 0 {
		return nil, errno
	}
	f := &file{File: opened, dir: d}
	d.open[f] = struct{}{}
	return f, 0
}

// close closes the files that the module has left open.
func (d *folder) close() {
	for f := range d.open {
		f.Close()
	}
}

// file is a file that the module has opened.
type file struct {
	sys.File
	dir *folder
}

func (f *file) Write(buf []byte) (int, sys.Errno) {
	if !f.dir.mayWrite(len(buf)) {
		return 0, sys.EIO
	}
	return f.File.Write(buf)
}

func (f *file) Pwrite(buf []byte, off int64) (int, sys.Errno) {
	if !f.dir.mayWrite(len(buf)) {
		return 0, sys.EIO
	}
	return f.File.Pwrite(buf, off)
}

func (f *file) Close() sys.Errno {
	delete(f.dir.open, f)
	return f.File.Close()
}

// mayWrite counts n more bytes, and stops the call if it has written too much.
func (d *folder) mayWrite(n int) bool {
	d.written += int64(n)
	if d.written <= maxWritten {
		return true
	}
	d.stop(taskpacks.Permanent(errors.New("the module wrote more than 1 GiB to its folder: write less")))
	return false
}
