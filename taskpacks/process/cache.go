package process

import (
	"fmt"
	"io/fs"
	"os"
	"time"

	"pytasks/taskpacks/internal/caches"
	"pytasks/taskpacks/internal/scratch"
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
		h.starter.Caches, err = caches.Open(cfg, cacheHost{h}, h.log)
	}
	if err == nil {
		err = h.cfg.Sandbox.Admit(cfg.Dir)
	}
	if err != nil {
		return nil, fmt.Errorf("the folder for caches: %w", err)
	}
	return h.starter.Caches, nil
}

// cacheHost implements caches.Host.
type cacheHost struct{ host *Host }

func (c cacheHost) EndIdle(match func(*caches.Hold) bool) {
	for _, w := range c.host.keeper.removeIdle(func(w *worker) bool { return match(w.Cache) && time.Since(w.idleAt) > time.Second }) {
		<-w.CleanedUp
	}
}

func (c cacheHost) Walk(root *os.Root, dir string, visit func(string, fs.FileInfo) error) error {
	return (&Folder{Root: root}).WalkIn(dir, visit)
}

func (cacheHost) LastUse(info fs.FileInfo) time.Time {
	used := scratch.ChangeTime(info)
	if info.Mode().IsRegular() { // Walk itself reads folders
		used = max(used, scratch.ReadTime(info))
	}
	return time.Unix(0, min(used, time.Now().UnixNano()))
}

func (c cacheHost) Remove(dir string) { c.host.space.Remove(dir) }
