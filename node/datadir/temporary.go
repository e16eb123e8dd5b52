package datadir

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"pytasks/fsm"
	"pytasks/node/config"
	"pytasks/taskpacks/process"
)

// shortHostname returns the host name without its domain, in a form that can start a node's name.
func shortHostname() string {
	host, _ := os.Hostname()
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_"
	end := len(host) - len(strings.TrimLeft(host, allowed))
	return cmp.Or(strings.TrimLeft(host[:min(end, 50)], "-_"), "node")
}

// temporaryName returns a new name for a node on this machine.
func temporaryName() string { return shortHostname() + "-" + strings.ToLower(rand.Text()[:6]) }

// TemporaryRoot returns the folder for the data directories of this user's temporary nodes. Each machine
// has its own, because locks on a shared file system do not always reach other machines.
func TemporaryRoot() string {
	return filepath.Join(os.TempDir(), fmt.Sprintf("pytasks-%d-%s", os.Geteuid(), shortHostname()))
}

// openTemporary opens a new data directory, which Close removes.
func openTemporary(fault fsm.Fault) (*Dir, error) {
	root, path := TemporaryRoot(), ""
	err := config.MakeOwnDir(root)
	if err == nil {
		removeAbandoned(root)
		path, err = os.MkdirTemp(root, "")
	}
	if err != nil {
		return nil, fmt.Errorf("create a temporary data directory: %w; set TMPDIR or --data-dir", err)
	}
	d, err := Open(path, fault)
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(path))
	}
	d.temporary = true
	return d, nil
}

// removeAbandoned removes the directories of temporary nodes that were killed. It leaves that of a node
// which is just starting, because a node takes its lock before it writes its identity.
func removeAbandoned(root string) {
	entries, _ := os.ReadDir(root)
	for _, e := range entries {
		if d, err := OpenOffline(filepath.Join(root, e.Name())); err == nil {
			d.temporary = true
			_ = d.Close() // the next node tries again
		}
	}
}

// remove deletes the directory, and ends the processes that tasks have left there. The identity goes
// last, so that removeAbandoned continues if this is interrupted.
func (d *Dir) remove() error {
	entries, err := os.ReadDir(d.Path)
	for _, e := range entries {
		if e.IsDir() {
			err = errors.Join(err, process.Clear(filepath.Join(d.Path, e.Name())))
		}
	}
	if err != nil {
		return fmt.Errorf("remove the temporary data directory: %w", err)
	}
	return os.RemoveAll(d.Path)
}
