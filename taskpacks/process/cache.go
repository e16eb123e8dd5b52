package process

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"pytasks/taskpacks"
)

// This file gives processes a ~/.cache that lasts. cachespace.go keeps it within its limit.

// Cache says which lasting folder is ~/.cache for the processes of a Program. A cache may have code, so a process with
// one never runs the calls of somebody else.
type Cache struct {
	// Name is the same for all programs that share the folder.
	Name string
	// PerAccount gives each taskpacks.Call.Account a folder of its own. Calls with Request.RunsCode always get one,
	// because their callers could change the cache of everybody else.
	PerAccount bool

	// Models are in the folder before a process of one of their owners starts. nil means none.
	Models *taskpacks.Models
	// Open returns the content of one of their files.
	Open func(ctx context.Context, f *taskpacks.ModelFile) (io.ReadCloser, error)
}

// CacheConfig configures Caches.
type CacheConfig struct {
	Dir   string // must exist; it may have the caches of an earlier Host
	Limit int64  // for each cache, in bytes

	// Spare returns how many bytes are free on the disk, beyond what the node keeps free. It may be negative.
	Spare func() int64
	// CheckSpace returns an error if the disk has no room for more bytes. It may call MakeRoom.
	CheckSpace func(size int64) error
}

// Caches has the lasting folders of a Host.
type Caches struct {
	cfg  CacheConfig
	host *Host
	wake chan struct{} // capacity 1

	sweeping sync.Mutex // held while caches are measured and entries removed

	mu  sync.Mutex
	all map[string]*cache // by the name of its folder; guarded by mu
}

// The folders in CacheConfig.Dir. Only the node can enter the first two. A process with another user finds its cache
// mounted on the third.
const allCaches, cacheTrash, ownCache = "all", "trash", "own"

type cache struct {
	dir     string
	placing chan struct{} // has an element while somebody writes models

	holds   map[*cacheHold]struct{} // guarded by Caches.mu, like the next two
	named   map[string]time.Time    // when a process that needed a model last ended, by its path
	isKnown bool                    // no process has had it since it was measured

	entries []cacheEntry // as last measured, least recently used first; guarded by Caches.sweeping
}

// cacheHold is the use of a cache by one process.
type cacheHold struct {
	*cache
	caches *Caches
	models []taskpacks.Model
}

// KeepCaches makes Program.Cache work. Call it before any process starts, and run the result.
func (h *Host) KeepCaches(cfg CacheConfig) (_ *Caches, err error) {
	if cfg.Dir, err = RealPath(cfg.Dir); err != nil {
		return nil, fmt.Errorf("the folder for caches: %w", err)
	}
	c := &Caches{cfg: cfg, host: h, wake: make(chan struct{}, 1), all: map[string]*cache{}}
	for _, name := range []string{allCaches, cacheTrash, ownCache} {
		err = cmp.Or(err, os.MkdirAll(filepath.Join(cfg.Dir, name), 0o700))
	}
	if err = cmp.Or(err, h.cfg.Sandbox.Admit(cfg.Dir)); err != nil {
		return nil, fmt.Errorf("the folder for caches: %w", err)
	}
	for _, dir := range entriesOf(filepath.Join(cfg.Dir, allCaches), "") {
		c.cacheAt(dir)
	}
	h.caches = c
	return c, nil
}

// cacheAt returns the cache in a folder. mu is held.
func (c *Caches) cacheAt(dir string) *cache {
	if c.all[dir] == nil {
		c.all[dir] = &cache{
			dir: dir, placing: make(chan struct{}, 1), holds: map[*cacheHold]struct{}{}, named: map[string]time.Time{},
		}
	}
	return c.all[dir]
}

// accountOf returns whose cache the call of ctx gets, or "" if it is that of all callers. c may be nil.
func (c *Cache) accountOf(ctx context.Context, runsCode bool) string {
	if call, _ := taskpacks.CallFrom(ctx); c != nil && (c.PerAccount || runsCode) {
		return call.Account
	}
	return ""
}

// holdCache prepares the cache of a program for a result of accountOf. The caller must call p.cache.release, unless it fails.
func (h *Host) holdCache(ctx context.Context, p *Program, account string) error {
	c := h.caches
	if c == nil || p.Cache == nil {
		return nil
	}
	hold := &cacheHold{caches: c}
	if m := p.Cache.Models; m != nil && slices.Contains(m.Owners, account) {
		hold.models = m.Models
	}
	sum := sha256.Sum256([]byte(p.Cache.Name + "\x00" + account))
	c.mu.Lock()
	hold.cache = c.cacheAt(filepath.Join(c.cfg.Dir, allCaches, fmt.Sprintf("%x", sum[:16])))
	hold.holds[hold], hold.isKnown = struct{}{}, false
	c.mu.Unlock()
	select {
	case c.wake <- struct{}{}:
	default:
	}
	if err := hold.fill(ctx, p.Cache); err != nil {
		hold.release()
		return fmt.Errorf("prepare ~/.cache: %w", err)
	}
	p.cache = hold
	return nil
}

// release does nothing if h is nil. It is safe to call twice.
func (h *cacheHold) release() {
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

// fill creates the folder, and the files of the models that it lacks.
func (h *cacheHold) fill(ctx context.Context, from *Cache) error {
	root, err := h.open()
	if err != nil {
		return err
	}
	defer root.Close()
	for _, m := range h.models {
		for _, f := range m.Files {
			name := path.Join(m.Path, f.Path)
			if hasModelFile(root, name, &f) {
				continue
			}
			select {
			case h.placing <- struct{}{}:
			case <-ctx.Done():
				return stoppedError(ctx, nil)
			}
			if !hasModelFile(root, name, &f) {
				err = h.place(ctx, root, name, &f, from)
			}
			if <-h.placing; err != nil {
				return fmt.Errorf("the model %s: %w", m.Name, err)
			}
		}
	}
	return nil
}

// modelTime returns the time that the node gives a file of a model. It stands for the digest, so that the node need not
// read the file to know it again. It is between 1981 and 1999.
func modelTime(f *taskpacks.ModelFile) time.Time {
	bits, _ := strconv.ParseInt((f.SHA256 + "00000000")[:8], 16, 64)
	return time.Unix(350_000_000+bits>>3, 0)
}

func hasModelFile(root *os.Root, name string, f *taskpacks.ModelFile) bool {
	if f.Link != "" {
		target, _ := root.Readlink(name)
		return target == f.Link
	}
	info, err := root.Lstat(name)
	return err == nil && info.Mode().IsRegular() && info.Size() == f.Size && info.ModTime().Equal(modelTime(f))
}

// place writes a file of a model. It is a copy: through a hard link, a task could change the model for other users.
func (h *cacheHold) place(ctx context.Context, root *os.Root, name string, f *taskpacks.ModelFile, from *Cache) error {
	for i := range len(name) + 1 { // what a task has left in the way must not fail all later ones
		if i == len(name) || name[i] == '/' {
			if info, err := root.Lstat(name[:i]); err == nil && info.IsDir() == (i == len(name)) {
				_ = root.RemoveAll(name[:i]) // the next steps fail if it stays
			}
		}
	}
	part := path.Join(path.Dir(name), ".pytasks-part")
	if err := cmp.Or(root.MkdirAll(path.Dir(name), 0o755), root.RemoveAll(part)); err != nil {
		return err
	}
	defer root.Remove(part)
	if f.Link != "" {
		return cmp.Or(root.Symlink(f.Link, part), root.Rename(part, name))
	}
	file, err := root.OpenFile(part, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return err
	}
	if f.Size > 0 {
		var content io.ReadCloser
		if content, err = from.Open(ctx, f); err == nil {
			if err = h.caches.cfg.CheckSpace(f.Size); err == nil {
				_, err = io.Copy(file, content) // on some file systems, both share the same blocks
			}
			err = errors.Join(err, content.Close(), file.Sync())
		}
	}
	if err = errors.Join(err, file.Close(), root.Chtimes(part, time.Now(), modelTime(f))); err != nil {
		return err
	}
	return root.Rename(part, name)
}

// link makes .cache in the HOME of a process lead to the cache. It returns Access.Cache and Access.CacheAt.
func (h *cacheHold) link(p *Program, home string) (dir, at string, err error) {
	if at = h.dir; p.User != 0 {
		at = filepath.Join(h.caches.cfg.Dir, ownCache)
	}
	// Otherwise, a model would have files in a folder that other models share, and could not be removed alone.
	p.Env = slices.Concat([]string{"HF_HUB_DISABLE_SHARED_BLOBS=1"}, p.Env, taskpacks.ModelVariables(h.models, at))
	return h.dir, at, os.Symlink(at, filepath.Join(home, ".cache"))
}
