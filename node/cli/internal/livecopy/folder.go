// Package livecopy keeps a folder up to date with the saves of a submitted program, for `runs attach --live`.
//
// folder.go knows which files are the copy's own, sync.go finds what differs from a save, and download.go gets that.
package livecopy

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"

	"pytasks/httpapi/wire"
	"pytasks/node/client"
	"pytasks/node/internal/localfile"
)

// recordFile has a line of JSON for the program, and one for each change to the copy. Whoever writes the copy locks it.
const recordFile = ".pytasks-live"

// ignoreFiles keep a copy inside of a project from going along with the next program, and into a commit.
var ignoreFiles = []string{".pytasksignore", ".gitignore"}

// copied is a file as the copy has written it.
type copied struct {
	Program string              `json:"program,omitempty"` // only in the first line
	Path    string              `json:"path,omitempty"`
	Blocks  []wire.ProgramBlock `json:"blocks,omitempty"`
	Local   string              `json:"local,omitempty"` // Path on this disk; "" after a deletion
	Size    int64               `json:"size,omitempty"`
	Time    int64               `json:"time,omitempty"` // in nanoseconds, as this disk has stored it
}

// Copy is the folder of one run.
type Copy struct {
	api     *client.Client
	program string // the id of its task
	warn    func(string)
	root    *os.Root
	record  *os.File

	mu    sync.Mutex // guards the following
	names localfile.Names
	files map[string]copied // by their paths in the save
	busy  string            // the path of the large file that is being downloaded
}

// Open opens the copy of a run, in a folder with its name below dir. If that has the files of an earlier start, they
// keep it under another name. warn may be called from any goroutine. The caller must call Close.
func Open(api *client.Client, dir string, run *wire.Run, warn func(string)) (*Copy, error) {
	c := &Copy{api: api, program: run.Program, warn: warn}
	c.names.Dir = filepath.Join(dir, localfile.Legal(run.Name))
	program, err := c.open()
	if err == nil && program != run.Program {
		c.Close()
		if err = moveAside(c.names.Dir, ".start-"); err == nil {
			_, err = c.open()
		}
	}
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("--live: %w", err)
	}
	return c, nil
}

// open reads the record, or makes one. It returns the program whose files the folder has.
func (c *Copy) open() (program string, err error) {
	c.Close()
	dir := c.names.Dir
	c.files = map[string]copied{}
	others, _ := os.ReadDir(dir)
	if _, err := os.Stat(filepath.Join(dir, recordFile)); err != nil && len(others) > 0 {
		return "", fmt.Errorf("%s has other files; name a new folder", dir)
	}
	if err = os.MkdirAll(dir, 0o777); err == nil {
		c.root, err = os.OpenRoot(dir)
	}
	if err == nil {
		c.record, err = c.root.OpenFile(recordFile, os.O_RDWR|os.O_CREATE, 0o666)
	}
	if err != nil {
		return "", err
	}
	if localfile.IsLocked(c.record) {
		return "", fmt.Errorf("another attach already keeps %s up to date", dir)
	}
	for _, other := range others { // what a killed download has left
		if strings.HasPrefix(other.Name(), recordFile+"-") {
			_ = c.root.Remove(other.Name())
		}
	}
	for lines, f := json.NewDecoder(c.record), (copied{}); lines.Decode(&f) == nil; f = (copied{}) {
		if program, c.files[f.Path] = cmp.Or(program, f.Program), f; !c.isIntact(f) {
			delete(c.files, f.Path)
		}
	}
	program = cmp.Or(program, c.program)
	_, err = c.record.Seek(0, io.SeekStart)
	err = errors.Join(err, c.record.Truncate(0), json.NewEncoder(c.record).Encode(copied{Program: program}))
	for _, f := range c.files {
		err = errors.Join(err, json.NewEncoder(c.record).Encode(f))
	}
	for _, name := range ignoreFiles {
		err = errors.Join(err, c.root.WriteFile(name, []byte("*\n"), 0o666))
	}
	return program, err
}

// Close releases the folder.
func (c *Copy) Close() {
	if c.record.Close(); c.root != nil {
		c.root.Close()
	}
}

// moveAside renames a file or folder to the first free name that has a mark and a number at its end.
func moveAside(name, mark string) error {
	for number := 1; ; number++ {
		if _, err := os.Lstat(fmt.Sprint(name, mark, number)); err != nil {
			return os.Rename(name, fmt.Sprint(name, mark, number))
		}
	}
}

// isIntact reports whether a file is still as the copy has written it.
func (c *Copy) isIntact(f copied) bool {
	info, err := c.root.Lstat(f.Local)
	return err == nil && info.Mode().IsRegular() && info.Size() == f.Size && info.ModTime().UnixNano() == f.Time
}

// makeRoom keeps what is at the path of a file under another name, unless the copy has written it.
func (c *Copy) makeRoom(f copied) error {
	if _, err := c.root.Lstat(f.Local); err != nil || c.isIntact(f) {
		return nil
	}
	name := filepath.Join(c.names.Dir, f.Local)
	c.warn(name + " was changed on this machine, so it is kept with the ending .conflict-N")
	return moveAside(name, ".conflict-")
}

// note records that the copy has written a file, or deleted it.
func (c *Copy) note(f copied) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if info, err := c.root.Lstat(f.Local); err == nil {
		f.Size, f.Time = info.Size(), info.ModTime().UnixNano()
		c.files[f.Path] = f
	} else {
		delete(c.files, f.Path)
	}
	return json.NewEncoder(c.record).Encode(f)
}

// remove deletes a file that the save no longer has, and the folders that it leaves empty.
func (c *Copy) remove(f copied) error {
	for name := f.Local; (name != f.Local || c.isIntact(f)) && name != "." && c.root.Remove(name) == nil; {
		name = path.Dir(name)
	}
	return c.note(copied{Path: f.Path})
}
