package datadir

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/google/uuid"

	"pytasks/cluster/disk"
	"pytasks/fsm"
	"pytasks/node/config"
	"pytasks/taskpacks/process"
)

// IdentityFile contains the node's id and its boot number, as JSON.
const IdentityFile = "node.json"

// identity is the content of IdentityFile. A directory without one belongs to a new node.
type identity struct {
	ID string `json:"id"` // a UUID that never changes
	// Boot identifies the current run, and is higher than that of all earlier ones: see nextBoot.
	Boot uint64 `json:"boot"`

	// Level is the highest cluster level that the build which last ran here supports. Upgraded is
	// when such a build first ran here, in Unix seconds, or 0 if all builds so far had this level.
	// Builds from before cluster levels remove both fields.
	Level    uint32 `json:"level"`
	Upgraded int64  `json:"upgraded,omitempty"`
}

// ErrInUse means that another process has locked the directory.
var ErrInUse = errors.New("is in use by another process")

// Dir is a node's data directory, locked against a second process.
type Dir struct {
	Path string // after Open: absolute and without links
	identity
	lock  *os.File
	fault fsm.Fault

	temporary bool // Close removes the directory
}

// IsTemporary reports whether Close removes the directory.
func (d *Dir) IsTemporary() bool { return d.temporary }

// Open creates the directory if it does not exist, locks it and begins a new boot. fault is nil
// except in tests, which use it to make a node fail while it writes its identity.
func Open(path string, fault fsm.Fault) (*Dir, error) {
	path, err := makeFolder(filepath.Clean(path))
	if err != nil {
		return nil, err
	}
	if err := makePrivate(path); err != nil {
		return nil, err
	}
	return open(path, fault, (*Dir).beginBoot)
}

// OpenOffline locks the directory of a node that is not running. It does not count as a start.
func OpenOffline(path string) (*Dir, error) {
	if _, err := os.Stat(filepath.Join(path, IdentityFile)); err != nil {
		return nil, fmt.Errorf("%s is not the data directory of a node: %w", path, err)
	}
	return open(path, nil, (*Dir).read)
}

// open locks a directory, and then gets its identity with load.
func open(path string, fault fsm.Fault, load func(*Dir) error) (*Dir, error) {
	lock, err := lockDir(path)
	if err != nil {
		return nil, err
	}
	d := &Dir{Path: path, lock: lock, fault: fault}
	if err := load(d); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

// InUse reports whether a process has locked a data directory. It changes nothing there.
func InUse(path string) bool {
	lock, err := os.Open(filepath.Join(path, "lock"))
	if err != nil {
		return false
	}
	defer lock.Close()
	return errors.Is(syscall.Flock(int(lock.Fd()), syscall.LOCK_SH|syscall.LOCK_NB), syscall.EWOULDBLOCK)
}

// lockDir locks a data directory against other processes until the returned file is closed.
func lockDir(path string) (*os.File, error) {
	if _, err := os.Stat(filepath.Join(path, RestoringFile)); err == nil {
		return nil, fmt.Errorf("%s contains an unfinished restore of a snapshot; empty the directory and restore again", path)
	}
	lock, err := os.OpenFile(filepath.Join(path, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("lock data directory: %w", err)
	}
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		_ = lock.Close()
		if !errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, fmt.Errorf("lock data directory %s: %w", path, err)
		}
		return nil, fmt.Errorf("data directory %s %w; stop that process, or use another --data-dir", path, ErrInUse)
	}
	return lock, nil
}

// makePrivate makes sure that other users cannot read a data directory. It changes the mode only of
// an empty directory. Otherwise it returns an error, because other users may already have read the
// secrets in it.
func makePrivate(path string) error {
	if config.CheckPrivate(path) == nil {
		return nil
	}
	if inside, err := os.ReadDir(path); err == nil && len(inside) == 0 && os.Chmod(path, 0o700) == nil {
		return nil // a container or a service manager created it for the node
	}
	return fmt.Errorf("data directory: %w", config.CheckPrivate(path))
}

// nextBoot returns a boot number above the previous one: the time in Unix seconds. A counter would not be enough.
// After the directory has gone back to an older copy, it would repeat numbers that the other nodes already know,
// and they would ignore this node's messages as outdated.
func nextBoot(previous uint64) uint64 { return max(previous+1, uint64(time.Now().Unix())) }

// beginBoot reads the identity, or creates it for a new node, and stores the next boot number.
func (d *Dir) beginBoot() error {
	err := d.read()
	if errors.Is(err, os.ErrNotExist) {
		d.ID, d.Level, err = uuid.NewString(), fsm.MaxLevel, nil
	}
	if err != nil {
		return err
	}
	if now := time.Now().Unix(); d.Level != fsm.MaxLevel || d.Upgraded > now {
		d.Level, d.Upgraded = fsm.MaxLevel, now
	}
	d.Boot = nextBoot(d.Boot)
	return d.write()
}

// UpgradedAt returns when a build with the same highest cluster level as this one first ran here.
// It is zero if all builds so far had this level.
func (d *Dir) UpgradedAt() time.Time {
	if d.Upgraded == 0 {
		return time.Time{}
	}
	return time.Unix(d.Upgraded, 0)
}

// read reads the identity. The error is os.ErrNotExist if there is none yet.
func (d *Dir) read() error {
	file := filepath.Join(d.Path, IdentityFile)
	text, err := os.ReadFile(file)
	if err != nil {
		return fmt.Errorf("read identity: %w", err)
	}
	if err := json.Unmarshal(text, &d.identity); err != nil || d.ID == "" {
		return fmt.Errorf("identity file %s is damaged; restore it from a backup, or move the data directory away "+
			"to start as a new node", file)
	}
	return nil
}

func (d *Dir) write() error {
	text, err := json.Marshal(d.identity)
	if err == nil {
		failpoint := func() error { return d.fault.At("node.identity.middle") }
		err = disk.Replace(filepath.Join(d.Path, IdentityFile), append(text, '\n'), failpoint)
	}
	if err != nil {
		return fmt.Errorf("write identity: %w", err)
	}
	return nil
}

// WriteDurably replaces a file atomically: after a crash, it has either the old or the new
// contents.
func WriteDurably(file string, text []byte) error { return disk.Replace(file, text, nil) }

// Sub returns the path of a subdirectory, without links. It creates the subdirectory if it does not exist.
func (d *Dir) Sub(name string) (string, error) { return makeFolder(filepath.Join(d.Path, name)) }

// makeFolder creates a folder if it does not exist, and returns its absolute path without links.
func makeFolder(path string) (string, error) {
	err := os.MkdirAll(path, 0o700)
	if err == nil {
		path, err = process.RealPath(path)
	}
	if err != nil {
		return "", fmt.Errorf("create data directory: %w", err)
	}
	return path, nil
}

// Close unlocks the directory. It removes a temporary one.
func (d *Dir) Close() (err error) {
	if d.temporary {
		d.temporary, err = false, d.remove()
	}
	return errors.Join(err, d.lock.Close())
}

// SyncDir syncs a directory, so that created, renamed and removed files stay that way after a
// crash.
func SyncDir(path string) error { return disk.SyncDir(path) }

// maxPool is how many nodes can share a pool of data directories.
const maxPool = 1000

// Claim opens the first data directory of cfg.DataPool that no other node uses, and changes DataDir
// and Name in cfg to match it. Without a pool it returns nil. See Open for fault.
//
// So nodes with the same configuration get different directories. A node that restarts, even on
// another machine with another host name, continues as one of the old nodes, because the directory
// contains its identity. A directory is free if no process has locked it; a lock ends with its
// process.
//
// A temporary node without a name or a directory gets new ones.
func Claim(cfg *config.Config, fault fsm.Fault) (*Dir, error) {
	isUnnamed := cfg.Temporary && cfg.Name == ""
	if isUnnamed {
		cfg.Name = temporaryName()
	}
	if cfg.Temporary && cfg.DataDir == "" && cfg.DataPool == "" {
		dir, err := openTemporary(cfg.Invitation, fault)
		if err != nil {
			return nil, err
		}
		if cfg.DataDir = dir.Path; isUnnamed && cfg.Invitation != nil {
			cfg.Name = dir.keepName(cfg.Name)
		}
		return dir, nil
	}
	if cfg.DataPool == "" {
		return nil, nil
	}
	for i := 1; i <= maxPool; i++ {
		name := cfg.Name + "-" + strconv.Itoa(i)
		dir, err := Open(filepath.Join(cfg.DataPool, name), fault)
		if errors.Is(err, ErrInUse) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("--data-dirs: %w", err)
		}
		cfg.DataDir, cfg.Name = dir.Path, name
		return dir, nil
	}
	return nil, fmt.Errorf("--data-dirs %s: all %d data directories are in use; use another --name or folder",
		cfg.DataPool, maxPool)
}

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

// openTemporary opens a data directory that Close removes. It is a new one if invitation is nil.
func openTemporary(invitation *config.Invitation, fault fsm.Fault) (d *Dir, err error) {
	root, path := TemporaryRoot(), ""
	if err = config.MakeOwnDir(root); err == nil {
		removeAbandoned(root)
	}
	if err == nil && invitation == nil {
		path, err = os.MkdirTemp(root, "")
	}
	if err != nil {
		return nil, fmt.Errorf("create a scratch data directory: %w; set TMPDIR or --data-dir", err)
	}
	if invitation != nil {
		d, err = openInvited(root, invitation.ID, fault)
	} else if d, err = Open(path, fault); err != nil {
		err = errors.Join(err, os.RemoveAll(path))
	}
	if err != nil {
		return nil, err
	}
	d.temporary = true
	return d, nil
}

// removeAbandoned removes the directories of temporary nodes that were killed. It leaves that of a node
// which is just starting, because a node takes its lock before it writes its identity.
func removeAbandoned(root string) {
	entries, _ := os.ReadDir(root)
	for _, e := range entries {
		path := filepath.Join(root, e.Name())
		if inside, _ := os.ReadDir(path); isKept(path) && !slices.ContainsFunc(inside, os.DirEntry.IsDir) {
			continue // with the lock, its own node would take it for one that is in use
		}
		if d, err := OpenOffline(path); err == nil {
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
			folder := filepath.Join(d.Path, e.Name())
			err = errors.Join(err, process.Clear(folder), os.Remove(folder))
		}
	}
	if err != nil {
		return fmt.Errorf("remove the scratch data directory: %w", err)
	}
	if isKept(d.Path) {
		return nil
	}
	return os.RemoveAll(d.Path)
}
