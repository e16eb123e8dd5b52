package process

import (
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"pytasks/taskpacks/internal/caches"
	"pytasks/taskpacks/sandbox"
)

type (
	// Cache says which lasting folder is ~/.cache for the processes of a Program.
	Cache = caches.Spec
	// Caches has the lasting folders of a Host.
	Caches = caches.Caches
	// CacheConfig configures Caches.
	CacheConfig = caches.Config
)

// KeepCaches makes Program.Cache work. Call it before any process starts, and run the result.
func (h *Host) KeepCaches(cfg CacheConfig) (_ *Caches, err error) {
	if cfg.Dir, err = RealPath(cfg.Dir); err == nil {
		h.caches, err = caches.Open(cfg, cacheHost{h}, h.log)
	}
	if err == nil {
		err = h.cfg.Sandbox.Admit(cfg.Dir)
	}
	if err != nil {
		return nil, fmt.Errorf("the folder for caches: %w", err)
	}
	return h.caches, nil
}

// linkCache gives a process that is about to start the cache that it holds.
func (p *Program) linkCache(access *sandbox.Access) error {
	at, env, err := p.cache.Link(access.Home, p.User != 0)
	if err != nil {
		return fmt.Errorf("prepare ~/.cache: %w", err)
	}
	access.Cache, access.CacheAt = p.cache.Dir(), at
	// Otherwise, a model would have files in a folder that other models share, and could not be removed alone.
	p.Env = slices.Concat([]string{"HF_HUB_DISABLE_SHARED_BLOBS=1"}, p.Env, env)
	return nil
}

// cacheHost implements caches.Host.
type cacheHost struct{ host *Host }

func (c cacheHost) EndIdle(match func(*caches.Hold) bool) {
	for _, w := range c.host.removeIdle(func(w *worker) bool { return match(w.cache) && time.Since(w.idleAt) > time.Second }) {
		<-w.cleanedUp
	}
}

func (c cacheHost) Walk(root *os.Root, dir string, visit func(string, fs.FileInfo) error) error {
	return (&Folder{Root: root, host: c.host}).WalkIn(dir, visit)
}

func (cacheHost) LastUse(info fs.FileInfo) time.Time {
	used := changeTime(info)
	if info.Mode().IsRegular() { // Walk itself reads folders
		used = max(used, readTime(info))
	}
	return time.Unix(0, min(used, time.Now().UnixNano()))
}

func (c cacheHost) Remove(dir string) { c.host.removeFolder(dir) }
