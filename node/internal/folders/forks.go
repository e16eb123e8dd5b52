package folders

import (
	"context"
	"maps"
	"slices"
	"time"

	"pytasks/taskpacks"
)

// This file has the trees of the workers that a template forks. Each gets a tree and a trap like any other worker. But
// Landlock lets a fork use only what its template may, so all of those trees must exist before the template starts.

// Reserve returns the places of the trees that forks may get: at least count, of which half are idle. New ones stay empty
// until a worker needs them. Other programs in the same folder may take them, too.
func (t *tree) Reserve(count int) (places []taskpacks.FolderPlace, err error) {
	s := t.shelf.store
	isOther := func(other *tree) bool {
		return other.shelf != t.shelf || other.path != t.path || !slices.Equal(other.data.roots, t.data.roots)
	}
	s.mu.Lock()
	all := slices.DeleteFunc(slices.Collect(maps.Keys(s.all)), isOther)
	idle := slices.DeleteFunc(slices.Clone(s.idle), isOther)
	s.mu.Unlock()
	for range max(count-len(all), count/2-len(idle)) {
		empty, err := newTree(t.shelf, t.path, t.data.roots...)
		if err != nil {
			return nil, notCopied(err)
		}
		all, empty.idleAt = append(all, empty), time.Now()
		s.mu.Lock()
		s.idle = slices.Insert(s.idle, 0, empty) // the last to be used, and the first to be removed
		s.mu.Unlock()
	}
	t.reserved = all
	for _, one := range all {
		places = append(places, taskpacks.FolderPlace{Path: one.path, Top: one.top, Notes: one.notes})
	}
	return places, nil
}

// Forks returns what replaces Use.NewCopy for the forks of a process that has loaded its program. The tree may then be
// released. The error of the function is taskpacks.ErrOldFile if the call needs another template.
func (t *tree) Forks() func(context.Context) (taskpacks.FolderCopy, error) {
	t.mu.Lock()
	read, hasLinks, isBlind := maps.Clone(t.reads.ever), t.reads.hasLinks, t.isBlind
	t.mu.Unlock()
	loaded, terms, reserved, user := t.version, t.termsOf(read), t.reserved, t.user
	isWatched, hasTrap, data := t.reads.isWatched, t.stopTrap != nil, t.data.places
	return func(ctx context.Context) (taskpacks.FolderCopy, error) {
		u, _ := useOf(ctx)
		// An answer from an old file must not be stored as one for the new file.
		isUnknown := u.task.Cache != nil || isWatched && (isBlind || hasLinks)
		if isWatched != (u.task.Resume != nil) || u.version != loaded && isUnknown {
			return nil, taskpacks.ErrOldFile
		}
		fork := u.takeIdle(func(idle *tree) bool { return slices.Contains(reserved, idle) })
		if fork == nil {
			return nil, taskpacks.ErrOldFile
		}
		if err := u.begin(ctx, fork, user); err != nil {
			return nil, err
		}
		fork.reads.paths, fork.reads.ever, fork.reads.hasLinks = maps.Clone(read), maps.Clone(read), hasLinks
		fork.needsTrap = hasTrap
		hasOtherData := !slices.Equal(fork.data.places, data) // the template may not read a layout that was made again
		if hasOtherData || !maps.Equal(fork.termsOf(read), terms) || isWatched && isBlind && fork.loseSight() != nil {
			fork.Release()
			return nil, taskpacks.ErrOldFile
		}
		return fork, nil
	}
}

// termsOf returns what stands for some reads.
func (t *tree) termsOf(read map[string]reading) map[readPath]term {
	terms := map[readPath]term{}
	for name, ways := range read {
		e := t.lookup(name)
		if name != "." && !e.isFolder() {
			ways &^= readsList | readsAll
		}
		for how := readsName; how <= readsAll; how <<= 1 {
			if p := (readPath{Path: name, How: ways & how}); p.How != 0 {
				if e != nil && e.kind == kindFile && ways&readsTime != 0 {
					p.Time = e.mtime
				}
				terms[p] = t.termAt(p)
			}
		}
	}
	return terms
}

// WatchFork is Watch for a tree from Forks. The template's filter makes the calls of its trap fail until the fork has its
// own, so even a blind tree may need one.
func (t *tree) WatchFork(fork taskpacks.Fork) (err error) {
	if t.blind() && !t.needsTrap {
		t.Watch()
		return nil
	}
	t.stopTrap, err = startTrap(t, t.outside, t.user != 0, fork)
	return err
}

// Reserve and Forks give all forks the same folder.
func (inPlace) Reserve(int) ([]taskpacks.FolderPlace, error) { return nil, nil }
func (inPlace) WatchFork(taskpacks.Fork) error               { return nil }

func (p inPlace) Forks() func(context.Context) (taskpacks.FolderCopy, error) {
	return func(context.Context) (taskpacks.FolderCopy, error) { return p, nil }
}

// StartFork is Start for a fork. It may remember all that its template has read.
func (w *outsideWatch) StartFork(
	template taskpacks.OutsideWatch, folder taskpacks.FolderCopy, hasOwnUser bool, fork taskpacks.Fork,
) (err error) {
	from := template.(*outsideWatch)
	w.Inherit(from.Watch)
	if t, ok := folder.(*tree); ok {
		t.outside = w.Watch
	} else if from.stop != nil {
		w.stop, err = startTrap(nil, w.Watch, hasOwnUser, fork)
	}
	return err
}
