package packs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/node/internal/loops"
	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/packdir"
	"pytasks/taskpacks/python"
)

// release is a release of a pack on this node.
type release struct {
	key    string // "pack@id"
	pack   string
	id     string // "1.0+90a4f2c81be7"
	digest blob.Digest
	size   int64
	parts  []*fsm.Blob // of its environment
	unpin  func()      // allows the archive to be removed

	opening sync.Mutex // held while the release is opened or closed

	// The other fields are guarded by the loader's mu.

	opened    *packdir.Opened // nil until the release is ready
	funcs     map[string]*taskpacks.Func
	err       error     // why the release is not ready
	failures  int       // since it was last ready
	nextTry   time.Time // not earlier than this
	scheduled bool      // a goroutine prepares it, or waits to do so
	installs  int       // running installs that use it; the state may not list it yet

	isApplication bool   // known once it has been unpacked
	envIndex      uint64 // Loader.envIndex at the start of the last try

	began, ready time.Time // of the last try, and when it succeeded
}

// prepare makes a release ready to run, unless it already is. If from is nil, prepare fetches and
// unpacks the archive.
func (l *Loader) prepare(ctx context.Context, r *release, from *unpacked) (err error) {
	r.opening.Lock()
	defer r.opening.Unlock()
	if l.openedOf(r) != nil {
		return nil
	}
	l.mu.Lock()
	r.envIndex, r.began = l.envIndex.Load(), time.Now()
	l.mu.Unlock()
	// A large part may take longer than the timeout. Its transfer must not start again with each try.
	whole := ctx
	parts := releaseParts{r.parts, func(d blob.Digest, size int64) (io.ReadCloser, error) {
		return l.cfg.OpenPart(whole, d, size)
	}, l.cfg.OpenPart}
	ctx, cancel := context.WithTimeoutCause(ctx, l.cfg.Timeout, lateError{l.cfg.Timeout})
	defer cancel()
	defer func() {
		err = explainLate(ctx, err)
		l.mu.Lock()
		r.err = err
		l.mu.Unlock()
		loops.Notify(l.nodePacksChanged)
	}()
	if from == nil {
		if from, err = l.unpack(ctx, r.digest, r.size); err != nil {
			return err
		}
	}
	defer from.discard()
	dir := l.dirOf(r)
	if err := os.RemoveAll(dir); err != nil {
		return fmt.Errorf("remove an old copy of the pack: %w", err)
	}
	if err := os.Rename(from.dir, dir); err != nil {
		return fmt.Errorf("move the unpacked pack: %w", err)
	}
	start := time.Now()
	warnings := secretWarnings(os.DirFS(dir)) // before the pack's code can write there
	opened, err := l.open(l.asSender(ctx, r), r, dir, parts)
	if err != nil {
		return errors.Join(err, os.RemoveAll(dir))
	}
	for _, text := range opened.Warnings {
		// The author may have seen none: a pin of the client stops fitting when the node is upgraded.
		if strings.HasPrefix(text, python.RequirementsWarning) {
			l.log.Warn("pack runs with other requirements than it lists", "pack", r.key, "problem", text)
		}
	}
	opened.Warnings = append(opened.Warnings, warnings...)
	funcs := make(map[string]*taskpacks.Func, len(opened.Pack.Funcs))
	if f := opened.Pack.Fallback; f != nil {
		funcs[f.Name] = f
	}
	for i := range opened.Pack.Funcs {
		funcs[opened.Pack.Funcs[i].Name] = &opened.Pack.Funcs[i]
	}
	l.mu.Lock()
	r.opened, r.funcs, r.failures, r.ready = opened, funcs, 0, time.Now()
	l.mu.Unlock()
	l.log.Info("pack ready", "pack", r.key, "kind", opened.Manifest.Kind, "funcs", len(funcs),
		"took", time.Since(start).Round(time.Millisecond))
	return nil
}

// lateError is the cause of a context that has ended because of LoaderConfig.Timeout.
type lateError struct{ limit time.Duration }

func (e lateError) Error() string {
	return fmt.Sprintf("the pack was not ready within %s; if it needs longer, start the nodes with a higher "+
		"--pack-timeout or PYTASKS_PACK_TIMEOUT", forms.FormatDuration(e.limit))
}

// explainLate names the time limit in the error of a step that it has ended. Most steps only know ctx.Err.
func explainLate(ctx context.Context, err error) error {
	late, ok := errors.AsType[lateError](context.Cause(ctx))
	if err == nil || !ok || strings.Contains(err.Error(), late.Error()) {
		return err
	}
	step, _, _ := strings.Cut(err.Error(), "\n") // further lines have advice for other causes
	for _, stopped := range []string{": " + context.DeadlineExceeded.Error(), ": KeyboardInterrupt."} {
		step = strings.ReplaceAll(step, stopped, "")
	}
	return &maskedError{late.Error() + ". The unfinished step: " + step, err}
}

// open opens the folder of a release. Its error and its warnings do not show the variables of an application.
func (l *Loader) open(ctx context.Context, r *release, dir string, parts python.Parts) (*packdir.Opened, error) {
	open := func() (*packdir.Opened, error) {
		if l.cfg.OpenWithParts == nil {
			return l.cfg.Open(ctx, dir, r.pack, l.packagesOf(r))
		}
		return l.cfg.OpenWithParts(ctx, dir, r.pack, l.packagesOf(r), parts)
	}
	if !isPackedApplication(dir) {
		return open()
	}
	l.mu.Lock()
	r.isApplication = true
	l.mu.Unlock()
	l.masker(r.pack) // makes Known remember the values, which may change during the import
	opened, err := open()
	hide := l.masker(r.pack)
	if err != nil {
		return nil, maskError(err, hide)
	}
	for i, text := range opened.Warnings {
		opened.Warnings[i] = hide(text)
	}
	return opened, nil
}

// isPackedApplication reports whether a folder has what packdir.PackApplication wrote.
func isPackedApplication(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, taskpacks.ApplicationFile))
	return err == nil
}

// reopen closes a release that was opened with the wrong packages. Run then prepares it again.
func (l *Loader) reopen(r *release) {
	r.opening.Lock()
	defer r.opening.Unlock()
	l.mu.Lock()
	opened := r.opened
	r.opened, r.funcs = nil, nil
	l.mu.Unlock()
	if opened == nil {
		return
	}
	if err := opened.Close(); err != nil {
		l.log.Warn("could not close pack", "pack", r.key, "err", err)
	}
	l.Observe()
}

// packagesOf returns the Python packages that the state lists for a release, or nil while the
// release is being installed.
func (l *Loader) packagesOf(r *release) []string {
	if p := l.listed(r); p != nil {
		return infoOf(p, r.pack, l.log).Packages
	}
	return nil
}

// openedOf returns the open pack of a release, or nil if the release is not ready.
func (l *Loader) openedOf(r *release) *packdir.Opened {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return r.opened
}

func (l *Loader) dirOf(r *release) string { return filepath.Join(l.cfg.Dir, r.key) }

// unpacked is a pack in a temporary folder.
type unpacked struct {
	dir  string
	root string // name of the archive's top folder, empty if it had none
}

// discard removes the folder, unless prepare has moved it. If that fails, the next start of the
// node removes the folder.
func (u *unpacked) discard() { _ = os.RemoveAll(u.dir) }

// unpack unpacks an archive. It fetches the archive if this node does not have it, or has a damaged
// copy.
func (l *Loader) unpack(ctx context.Context, d blob.Digest, size int64) (*unpacked, error) {
	u, err := l.unpackWith(ctx, d, size, archive.Limits{})
	if refused, ok := errors.AsType[*archive.Error](err); ok && refused.Entry == "" { // perhaps it has too many files
		if large, _ := l.unpackWith(ctx, d, size, archive.Limits{Files: archive.MaxApplicationFiles}); large != nil {
			if isPackedApplication(large.dir) {
				return large, nil
			}
			large.discard()
		}
	}
	return u, err
}

func (l *Loader) unpackWith(ctx context.Context, d blob.Digest, size int64, limits archive.Limits) (*unpacked, error) {
	f, err := l.cfg.Blobs.Open(ctx, d, size)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	dir, err := os.MkdirTemp(l.cfg.Dir, ".new-")
	if err != nil {
		return nil, fmt.Errorf("unpack: %w", err)
	}
	u := &unpacked{dir: dir}
	if u.root, err = archive.Unpack(f, size, dir, limits); err != nil {
		u.discard()
		return nil, err
	}
	return u, nil
}

// remove closes a release and removes its files, unless it is needed again.
func (l *Loader) remove(r *release) {
	r.opening.Lock()
	defer r.opening.Unlock()
	l.mu.Lock()
	if l.releases[r.key] != r || l.isNeeded(r) {
		l.mu.Unlock()
		return
	}
	opened := r.opened
	r.opened, r.funcs, r.err = nil, nil, nil
	l.mu.Unlock()
	loops.Notify(l.nodePacksChanged)
	var errs []error
	if opened != nil {
		errs = append(errs, opened.Close())
	}
	errs = append(errs, os.RemoveAll(l.dirOf(r)))
	l.mu.Lock()
	if l.isNeeded(r) {
		l.Observe() // prepare it again
	} else {
		delete(l.releases, r.key) // only now, so that a new install waits until the folder is gone
		r.unpin()
	}
	l.mu.Unlock()
	if err := errors.Join(errs...); err != nil {
		l.log.Warn("could not remove all of a pack", "pack", r.key, "err", err)
		return
	}
	l.log.Info("pack removed", "pack", r.key)
}

// isNeeded reports whether an install uses a release, or the state lists it. mu is held.
func (l *Loader) isNeeded(r *release) bool { return r.installs > 0 || l.listed(r) != nil }

// listed returns the record of a release in the state, or nil.
func (l *Loader) listed(r *release) *fsm.PackRelease {
	return l.cfg.State.Pack(r.pack).FindRelease(r.id)
}

// describe returns the description of a release for the log.
func (l *Loader) describe(r *release) (*taskpacks.PackInfo, error) {
	opened := l.openedOf(r)
	if opened == nil {
		return nil, errNotReady // closed since it was prepared
	}
	if len(opened.Pack.Funcs) == 0 {
		return nil, fmt.Errorf("pack %s has no tasks; mark functions with @task", r.pack)
	}
	m := opened.Manifest
	info := &taskpacks.PackInfo{
		Name: r.pack, Version: m.Version, Kind: m.Kind, Description: m.Description, Packages: opened.Packages,
		Environment: opened.Environment,
	}
	for i := range opened.Pack.Funcs {
		spec := opened.Pack.Funcs[i].Spec
		spec.Code = cmp.Or(spec.Code, r.id)
		info.Specs = append(info.Specs, &spec)
	}
	return info, nil
}
