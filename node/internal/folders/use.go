package folders

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/node/internal/loops"
	"pytasks/taskpacks"
	"pytasks/taskpacks/sandbox"
)

// awaitPeers is how long a task asks again for a version. A node that has it may be restarting.
const awaitPeers, retryPeers = 5 * time.Second, 250 * time.Millisecond

// manyEntries take as long to link as a worker takes to start.
const manyEntries = 2000

// Use is the folder of one attempt. It implements taskpacks.Folder.
type Use struct {
	shelf   *shelf
	version *version
	task    *fsm.Task
	changes []taskpacks.File

	savedState Hash // of the tree when a program saved changes; see planSave
}

// Fetch returns the folder of a task, when this node has all of it. The caller must call Close. If no node has it, the
// error is fsm.ErrValueLost.
func (s *Store) Fetch(ctx context.Context, t *fsm.Task) (*Use, error) {
	if len(t.Folder) != len(Hash{}) {
		return nil, errLost
	}
	for end := time.Now().Add(awaitPeers); ; {
		sh, v, err := s.fetch(ctx, t.Owner, Hash(t.Folder))
		switch {
		case err == nil && v.head.Proof != "" && !s.isInPlace(&v.head):
			sh.release(v)
			return nil, fsm.ErrValueLost.WithMessage(fmt.Sprintf("the other nodes use %s in place, but this one does not "+
				"share it: mount it here, and run `pytasks up --shared` or use --task-write", v.head.Root))
		case err == nil:
			return &Use{shelf: sh, version: v, task: t}, nil
		case !errors.Is(err, fsm.ErrValueLost) || time.Now().After(end):
			return nil, err
		}
		if !loops.Sleep(ctx, retryPeers) {
			return nil, context.Cause(ctx)
		}
	}
}

// Close lets the node remove the version.
func (u *Use) Close() {
	u.shelf.release(u.version)
	if u.changes != nil { // its files have joined the shelf as links, without asking for space
		u.shelf.store.MakeRoom(0)
	}
}

// Changes returns the files that describe what the call has changed.
func (u *Use) Changes() []taskpacks.File { return u.changes }

// Group implements taskpacks.Folder.
func (u *Use) Group() string { return u.Family() + u.version.head.Session }

// Family implements taskpacks.Folder.
func (u *Use) Family() string {
	data := ""
	for _, one := range u.version.data { // a worker keeps its layouts, so other data needs another one
		data += one.head.Root + "\x00" + one.id.String()
	}
	return fmt.Sprint(u.shelf.dir, "\x00", u.version.head.Root, "\x00", u.version.head.Proof != "", data, "\x00")
}

// Wants implements taskpacks.Folder. The workers of an earlier start would keep their trees for minutes.
func (u *Use) Wants(group string) bool {
	s, count := u.shelf.store, 0
	if group == u.Group() || !strings.HasPrefix(group, u.Family()) {
		return false
	}
	for _, p := range &u.version.pages {
		if p != nil {
			count += len(p.entries)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	isFilled := func(t *tree) bool { return u.fits(t) && t.version.text != nil }
	return (count >= manyEntries || count > 0 && s.noTrap.Load()) && !slices.ContainsFunc(s.idle, isFilled)
}

func (u *Use) fits(t *tree) bool {
	return t.shelf == u.shelf && t.path == u.version.head.Root && slices.Equal(t.data.roots, u.version.head.dataRoots())
}

// WorkDir implements taskpacks.Folder.
func (u *Use) WorkDir() string { return u.version.head.Dir }

// NewCopy implements taskpacks.Folder. An idle tree of the same folder needs only the changes since its last use,
// whatever user it had then.
func (u *Use) NewCopy(ctx context.Context) (_ taskpacks.FolderCopy, err error) {
	root, user := u.version.head.Root, u.shelf.store.cfg.Sandbox.NewTaskUser()
	if u.version.head.Proof != "" {
		if call, _ := taskpacks.CallFrom(ctx); u.task.Program {
			err = u.saveList(call.Files, nil, &wire.ProgramFiles{Root: root, Dir: u.WorkDir(), InPlace: true})
		}
		return inPlace{Path: root, User: uint32(user)}, err
	}
	t := u.takeIdle(u.fits)
	if t == nil {
		if t, err = newTree(u.shelf, root, u.version.head.dataRoots()...); err != nil {
			return nil, notCopied(err)
		}
	}
	if err := u.begin(ctx, t, user); err != nil {
		return nil, err
	}
	return t, nil
}

// takeIdle returns the last idle tree that matches, or nil.
func (u *Use) takeIdle(matches func(*tree) bool) *tree {
	s := u.shelf.store
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, idle := range slices.Backward(s.idle) {
		if matches(idle) {
			s.idle = slices.Delete(s.idle, i, i+1)
			return idle
		}
	}
	return nil
}

// begin prepares a tree for a new worker. After an error, the tree is gone.
func (u *Use) begin(ctx context.Context, t *tree, user sandbox.User) error {
	t.reads = reads{isWatched: u.task.Resume != nil, paths: map[string]reading{}, ever: map[string]reading{}}
	t.reads.first = map[readPath]term{}
	if t.openings = (openings{}); u.task.Program {
		t.openings = newOpenings()
	}
	err := t.start(ctx, u.version, user)
	if err == nil {
		err = t.holdData(ctx)
	}
	if err != nil {
		t.remove()
		return notCopied(err)
	}
	return nil
}

func notCopied(err error) error {
	return fmt.Errorf("give the task its folder: %w", asDiskFull(err))
}

// useOf returns the folder of the call in ctx.
func useOf(ctx context.Context) (*Use, taskpacks.Call) {
	call, _ := taskpacks.CallFrom(ctx)
	return call.Folder.(*Use), call
}

// counts reports whether an attempt that ends with err is sure to be the last one.
func (u *Use) counts(err error) bool {
	code, _ := errors.AsType[*taskpacks.Error](err)
	_, wantsRetry := errors.AsType[*taskpacks.RetryError](err)
	return err == nil || code != nil && code.Again == nil &&
		(taskpacks.IsPermanent(err) || !wantsRetry && u.task.Failures+1 >= u.task.Retry.GetMaxAttempts())
}

// inPlace is a folder on a disk that the caller shares with the nodes.
type inPlace taskpacks.FolderPlace

func (p inPlace) Place() taskpacks.FolderPlace        { return taskpacks.FolderPlace(p) }
func (inPlace) Watch()                                {}
func (inPlace) Begin(context.Context, int) error      { return nil }
func (inPlace) End(context.Context, int, error) error { return nil }
func (inPlace) Release()                              {}
