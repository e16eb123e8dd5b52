// Package caches keeps the folders that processes find at ~/.cache, and that outlast them. It writes the models that have
// come with a program into those folders, and removes the least recently used entries when space is short.
package caches

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"pytasks/taskpacks"
)

// Spec says which lasting folder is ~/.cache for the processes of a program. A cache may have code, so a process with
// one never runs the calls of somebody else.
type Spec struct {
	// Name is the same for all programs that share the folder.
	Name string
	// PerAccount gives each taskpacks.Call.Account a folder of its own. Calls that bring code always get one,
	// because their callers could change the cache of everybody else.
	PerAccount bool

	// Models are in the folder before a process of one of their owners starts. nil means none.
	Models *taskpacks.Models
	// Open returns the content of one of their files.
	Open func(ctx context.Context, f *taskpacks.ModelFile) (io.ReadCloser, error)
}

// Config configures Caches.
type Config struct {
	Dir   string // must exist; it may have the caches of an earlier start
	Limit int64  // for each cache, in bytes

	// Spare returns how many bytes are free on the disk, beyond what the node keeps free. It may be negative.
	Spare func() int64
	// CheckSpace returns an error if the disk has no room for more bytes. It may call MakeRoom.
	CheckSpace func(size int64) error
}

// Host runs the processes that use caches. It also knows how to handle their files, whatever they have done to them.
type Host interface {
	// EndIdle ends the idle processes whose Hold matches, and waits until they have released it.
	EndIdle(match func(*Hold) bool)
	// Walk visits everything below dir without following links. visit may return fs.SkipDir.
	Walk(root *os.Root, dir string, visit func(name string, info fs.FileInfo) error) error
	// LastUse returns when a file was last changed or read.
	LastUse(info fs.FileInfo) time.Time
	// Remove removes a folder.
	Remove(dir string)
}

// Caches has the lasting folders of a Host.
type Caches struct {
	cfg  Config
	host Host
	log  *slog.Logger
	wake chan struct{} // capacity 1

	sweeping sync.Mutex // held while caches are measured and entries removed

	mu  sync.Mutex
	all map[string]*cache // by the name of its folder; guarded by mu
}

// The folders in Config.Dir. Only the node can enter the first two. A process with another user finds its cache
// mounted on the third.
const allDir, trashDir, ownDir = "all", "trash", "own"

type cache struct {
	dir     string
	placing chan struct{} // has an element while somebody writes models
	digests sync.Map      // the SHA-256 of each file of a model that the node has written or read, by its path

	holds   map[*Hold]struct{}   // guarded by Caches.mu, like the next two
	named   map[string]time.Time // when a process that needed a model last ended, by its path
	isKnown bool                 // no process has had it since it was measured

	entries []entry // as last measured, least recently used first; guarded by Caches.sweeping
}

// Hold is the use of a cache by one process.
type Hold struct {
	*cache
	caches *Caches
	models []taskpacks.Model
}

// Open takes over the caches in Config.Dir, which must be a path without links. The caller must call Run.
func Open(cfg Config, host Host, log *slog.Logger) (*Caches, error) {
	c := &Caches{cfg: cfg, host: host, log: log, wake: make(chan struct{}, 1), all: map[string]*cache{}}
	for _, name := range []string{allDir, trashDir, ownDir} {
		if err := os.MkdirAll(filepath.Join(cfg.Dir, name), 0o700); err != nil {
			return nil, err
		}
	}
	known, err := os.ReadDir(filepath.Join(cfg.Dir, allDir))
	for _, folder := range known {
		c.cacheAt(filepath.Join(cfg.Dir, allDir, folder.Name()))
	}
	return c, err
}

// cacheAt returns the cache in a folder. mu is held.
func (c *Caches) cacheAt(dir string) *cache {
	if c.all[dir] == nil {
		c.all[dir] = &cache{
			dir: dir, placing: make(chan struct{}, 1), holds: map[*Hold]struct{}{}, named: map[string]time.Time{},
		}
	}
	return c.all[dir]
}

// AccountOf returns whose cache the call of ctx gets, or "" if it is that of all callers. s may be nil.
func (s *Spec) AccountOf(ctx context.Context, runsCode bool) string {
	if call, _ := taskpacks.CallFrom(ctx); s != nil && (s.PerAccount || runsCode) {
		return call.Account
	}
	return ""
}

// Hold prepares a cache for a result of AccountOf. The caller must call Release. If c or s is nil, so is the result.
func (c *Caches) Hold(ctx context.Context, s *Spec, account string) (*Hold, error) {
	if c == nil || s == nil {
		return nil, nil
	}
	hold := &Hold{caches: c}
	if m := s.Models; m != nil && slices.Contains(m.Owners, account) {
		hold.models = m.Models
	}
	sum := sha256.Sum256([]byte(s.Name + "\x00" + account))
	c.mu.Lock()
	hold.cache = c.cacheAt(filepath.Join(c.cfg.Dir, allDir, fmt.Sprintf("%x", sum[:16])))
	hold.holds[hold], hold.isKnown = struct{}{}, false
	c.mu.Unlock()
	select {
	case c.wake <- struct{}{}:
	default:
	}
	if err := hold.fill(ctx, s); err != nil {
		hold.Release()
		return nil, fmt.Errorf("prepare ~/.cache: %w", err)
	}
	return hold, nil
}

// Release does nothing if h is nil. It is safe to call twice.
func (h *Hold) Release() {
	if h == nil {
		return
	}
	h.caches.mu.Lock()
	defer h.caches.mu.Unlock()
	delete(h.holds, h)
	for _, m := range h.models {
		h.named[m.Path] = time.Now()
	}
	h.isKnown = false
}

// open returns the folder of a cache. Tasks may change it at any time, so the node uses it only through the result.
func (c *cache) open() (*os.Root, error) {
	info, err := os.Stat(c.dir)
	if err != nil {
		err = os.MkdirAll(c.dir, 0o700)
	} else if info.Mode()&0o700 != 0o700 {
		err = os.Chmod(c.dir, info.Mode()|0o700)
	}
	if err != nil {
		return nil, err
	}
	return os.OpenRoot(c.dir)
}

// Dir returns the folder of the cache, or "" if h is nil.
func (h *Hold) Dir() string {
	if h == nil {
		return ""
	}
	return h.dir
}

// Link makes .cache in the HOME of a process lead to the cache, unless home is "". It returns where that link points, and
// variables for the process. If the process has another user than the node, the caller must mount Dir at that place.
func (h *Hold) Link(home string, hasOtherUser bool) (at string, env []string, err error) {
	if at = h.dir; hasOtherUser {
		at = filepath.Join(h.caches.cfg.Dir, ownDir)
	}
	if home != "" {
		err = os.Symlink(at, filepath.Join(home, ".cache"))
	}
	return at, taskpacks.ModelVariables(h.models, at), err
}
