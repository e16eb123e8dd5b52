package folders

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// syncSingly is the number of files up to which syncing each is faster than syncing their whole file system.
const syncSingly = 64

// maxThreads limits inParts. More would only wait for the locks of the file system.
const maxThreads = 4

// build is the work on one version. It goes on if its callers give up, because they usually ask again.
type build struct {
	done    chan struct{}
	missing []Hash // blocks that no node has
	err     error
}

// want is a block that a file needs from another node.
type want struct {
	slot slot
	part
}

// hold returns a version, which stays until release is called. Without the text of its head, it returns nil for one
// that the shelf lacks.
func (sh *shelf) hold(id Hash, text []byte) (*version, error) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	v := sh.versions[id]
	if v == nil && text == nil {
		return nil, nil
	}
	if v == nil {
		h, err := parseHead(id, text)
		if err != nil {
			return nil, err
		}
		v = &version{id: id, head: h, text: text, data: h.dataVersions(), isChecked: true}
		sh.versions[id] = v
		sh.charge(v.cost())
	}
	v.users, v.usedAt = v.users+1, time.Now()
	return v, nil
}

func (sh *shelf) release(v *version) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	v.users, v.usedAt = v.users-1, time.Now()
}

// complete makes sure that the shelf has all files of a version that the caller holds. Otherwise, it returns blocks
// that no node has.
func (sh *shelf) complete(ctx context.Context, owner string, v *version) (missing []Hash, err error) {
	sh.mu.Lock()
	if v.isWhole {
		sh.mu.Unlock()
		return nil, nil
	}
	b := v.build
	if b == nil {
		b = &build{done: make(chan struct{})}
		v.build, v.users = b, v.users+1
		sh.store.wg.Go(func() {
			defer close(b.done)
			b.missing, b.err = sh.build(sh.store.base, sh.store.peersFor(owner, v.id), v)
			sh.mu.Lock()
			defer sh.mu.Unlock()
			v.isWhole, v.build, v.users = b.err == nil && b.missing == nil, nil, v.users-1
		})
	}
	sh.mu.Unlock()
	select {
	case <-b.done:
		return b.missing, b.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (sh *shelf) build(ctx context.Context, from *peers, v *version) (missing []Hash, err error) {
	sh.building <- struct{}{}
	defer func() { <-sh.building }()
	var entries []*entry
	for ref := range v.allPages() {
		entries = append(entries, ref.asEntry())
	}
	if missing, err = sh.fill(ctx, from, entries); missing != nil || err != nil {
		return missing, err
	}
	if err := sh.readPages(v); err != nil {
		return nil, err
	}
	sh.checkNewest(v.head.Root)
	entries = nil
	for _, p := range v.allPages() {
		if p != nil && !p.isWhole {
			entries = slices.AppendSeq(entries, maps.Values(p.entries))
		}
	}
	entries = slices.DeleteFunc(entries, func(e *entry) bool { return e.kind != kindFile })
	// Slots follow the order in which files were written, so the disk gets to them in that order again.
	slices.SortFunc(entries, func(a, b *entry) int { return slices.Compare(a.slot[:], b.slot[:]) })
	if missing, err = sh.fill(ctx, from, entries); missing != nil || err != nil {
		return missing, err
	}
	for _, p := range v.allPages() {
		if p != nil {
			p.isWhole = true
		}
	}
	return nil, asDiskFull(os.WriteFile(sh.pathOf(v.id), v.text, 0o600))
}

// checkNewest makes the blocks of a folder from before the node's start known, so that a new version can use them.
func (sh *shelf) checkNewest(root string) {
	var newest *version
	sh.mu.Lock()
	for _, v := range sh.versions {
		if !v.isChecked && v.head.Root == root && (newest == nil || v.usedAt.After(newest.usedAt)) {
			newest = v
		}
	}
	sh.mu.Unlock()
	if newest != nil {
		sh.checkAll(newest)
	}
}

// checkAll calls check for the files of a version.
func (sh *shelf) checkAll(v *version) {
	sh.mu.Lock()
	entries := slices.Collect(v.allEntries())
	sh.mu.Unlock()
	for _, e := range entries {
		if e.kind == kindFile {
			sh.check(e)
		}
	}
	sh.mu.Lock()
	defer sh.mu.Unlock()
	v.isChecked = true
}

// fill seals the files of some entries, or returns blocks that no node has.
func (sh *shelf) fill(ctx context.Context, from *peers, entries []*entry) (missing []Hash, err error) {
	for _, e := range entries {
		sh.check(e)
	}
	for range 2 {
		if missing, err = from.fetch(ctx, sh, sh.wantsOf(entries)); missing != nil || err != nil {
			return missing, err
		}
		err = inParts(entries, func(some []*entry) (err error) {
			for i := 0; i < len(some) && err == nil; i++ {
				err = errors.Join(ctx.Err(), sh.seal(some[i]))
			}
			return err
		})
		if !errors.Is(err, fs.ErrNotExist) { // otherwise, the file with a block has had to make room
			break
		}
	}
	return nil, err
}

// inParts divides much work on files among some threads, because the kernel needs the CPU for it.
func inParts[T any](items []T, do func([]T) error) error {
	var group errgroup.Group
	for some := range slices.Chunk(items, max(manyEntries, 1+len(items)/min(runtime.GOMAXPROCS(0), maxThreads))) {
		group.Go(func() error { return do(some) })
	}
	return group.Wait()
}

// wantsOf returns the blocks of some entries that the shelf lacks, each once.
func (sh *shelf) wantsOf(entries []*entry) (wants []want) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	seen := map[Hash]bool{}
	for _, e := range entries {
		offset := int64(0)
		for _, b := range e.blocks {
			if _, has := sh.blocks[b.hash]; !has && !seen[b.hash] {
				wants, seen[b.hash] = append(wants, want{e.slot, part{b, offset}}), true
			}
			offset += b.size
		}
	}
	return wants
}

// seal completes the file of an entry with blocks from other files, and gives it its mode and its time.
func (sh *shelf) seal(e *entry) error {
	sh.mu.Lock()
	o := sh.objectOf(e.slot)
	isSealed, has := o.isSealed, make(map[part]bool, len(o.parts))
	mayBeLonger := o.charged > e.size+fileCost // it was damaged while the node was down
	for _, p := range o.parts {
		has[p] = true
	}
	sh.mu.Unlock()
	for _, p := range e.parts() {
		if has[p] {
			delete(has, p)
		} else if isSealed {
			return invalid("%.80q has the slot of another file", e.path)
		} else if err := sh.copyBlock(e.slot, p); err != nil {
			return err
		}
	}
	switch {
	case len(has) > 0:
		return invalid("the slot of %.80q has other blocks", e.path)
	case isSealed:
		return nil
	case e.size == 0:
		if err := sh.put(e.slot, part{}, strings.NewReader("")); err != nil {
			return err
		}
	}
	if e.mode&0o111 != 0 {
		waitForForks()
	}
	o.writing.Lock()
	defer o.writing.Unlock()
	dir, name := int(sh.files.Fd()), e.slot.String()
	if mayBeLonger {
		if err := os.Truncate(filepath.Join(sh.files.Name(), name), e.size); err != nil {
			return err
		}
	}
	if sh.store.cfg.Sandbox.MapsOwners() { // the group may be that of an earlier task, or of the data directory
		if err := unix.Fchownat(dir, name, 0, 0, 0); err != nil {
			return err
		}
	}
	if err := errors.Join(unix.Fchmodat(dir, name, uint32(e.mode|0o400), 0), setTime(dir, name, e.mtime)); err != nil {
		return err
	}
	sh.mu.Lock()
	defer sh.mu.Unlock()
	o.isSealed = true
	return nil
}

func (sh *shelf) copyBlock(to slot, p part) error {
	source, _, err := sh.openBlock(p.hash)
	if err != nil {
		return err
	}
	defer source.Close()
	return sh.put(to, p, source)
}

// waitForForks waits until the processes that the node is starting have closed the descriptors that they inherit.
// Until then, a program that was just written cannot run: its "text file is busy".
func waitForForks() {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
}

// sync writes a whole version to the disk.
func (sh *shelf) sync(v *version) error {
	var unsynced []*object
	names := []string{sh.pathOf(v.id), filepath.Dir(sh.pathOf(v.id)), sh.files.Name(), sh.dir, filepath.Dir(sh.dir)}
	sh.mu.Lock()
	if v.isSynced {
		sh.mu.Unlock()
		return nil
	}
	for s := range v.slots() {
		if o := sh.objects[s]; o != nil && !o.isSynced {
			unsynced, names = append(unsynced, o), append(names, filepath.Join(sh.files.Name(), s.String()))
		}
	}
	sh.mu.Unlock()
	if len(unsynced) > syncSingly && syncFileSystem(sh.files) == nil {
		names = nil
	}
	for _, name := range names {
		file, err := os.Open(name)
		if err == nil {
			err = errors.Join(file.Sync(), file.Close())
		}
		if err != nil {
			return asDiskFull(err)
		}
	}
	sh.mu.Lock()
	defer sh.mu.Unlock()
	for _, o := range unsynced {
		o.isSynced = true
	}
	v.isSynced = true
	return nil
}
