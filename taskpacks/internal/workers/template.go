package workers

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"pytasks/taskpacks/internal/launch"
	"pytasks/taskpacks/internal/procgroup"
	"pytasks/taskpacks/internal/scratch"
	"pytasks/taskpacks/sandbox"
)

const (
	// FirstStage makes a template load all that it can. Only the program knows the other stages.
	FirstStage = "globals"
	// linger is how long a template waits for another call after its last fork has been used up.
	linger = 5 * time.Second
	// maxReport limits the texts in a Report, in characters.
	maxReport = 300
)

// Report is what a template says when it has loaded its program.
type Report struct {
	Forks bool   `json:"forks"` // otherwise, it has become a worker
	Why   string `json:"why"`   // it could not use the stage that it was started with; may be empty
	Stage string `json:"stage"` // for the next template; "" if none can fork
}

// Template is a process that loads a program once, and forks its workers. It ends with the last of them.
type Template struct {
	Report
	w       *Worker // its process
	orders  *net.UnixConn
	source  *launch.Template
	own     sandbox.Forks // what its code may have found while it was loading, so that forks need it, too
	program Spec

	mu      sync.Mutex
	berths  []berth // the unused ones; guarded by mu
	forks   int     // guarded by mu
	retired bool    // guarded by mu
	timer   *time.Timer
}

// berth has the folders of one fork at a time. They exist before the template starts, because Landlock lets a fork use
// only what its template may. A rule for a folder around them would let the template replace one with a link.
type berth struct {
	base string
	// tmp is in base. It is "" unless it is mounted at /tmp, which hides the folders around it from Landlock. Between
	// forks, it belongs to the node: see sandbox.Plan.Entrance.
	tmp string
}

// StartTemplate starts a template, and waits until it has loaded so much as stage says. req is the call that needs it.
// If it forks, the caller must call Fork at least once, and otherwise AsWorker.
func StartTemplate(
	ctx context.Context, cfg *Config, program Spec, stage string, req Request, log io.Writer,
) (*Template, error) {
	orders, theirs, err := launch.NewSocket()
	if err != nil {
		return nil, err
	}
	defer theirs.Close()
	t := &Template{orders: orders, program: program}
	t.w, err = startProcess(ctx, cfg, program, origin{prepare: func(p *launch.Spec) error {
		return t.prepare(cfg, p, stage)
	}, socket: theirs}, log)
	if err == nil {
		err = t.load(ctx, req)
	}
	if err != nil || !t.Forks {
		orders.Close()
		t.removeBerths(cfg)
		return t, err
	}
	t.source, t.w.folder = launch.NewTemplate(t.w.Process, orders, t.w.folder), nil
	t.own.Read = t.w.files.paths()
	t.w.log.FinishCall()
	t.w.SetIdle(true)
	t.timer = time.AfterFunc(linger, t.endIfUnused)
	return t, nil
}

// prepare runs when the template has its own folders.
func (t *Template) prepare(cfg *Config, p *launch.Spec, stage string) error {
	settings, _ := json.Marshal(map[string]string{"stage": stage, "home": p.Home, "tmp": p.Tmp}) // cannot fail
	p.Env, p.Forks = append(slices.Clip(p.Env), "_PYTASKS_FORK="+string(settings)), &sandbox.Forks{}
	t.own.Write = []string{p.Home, p.Tmp}
	count := 2*cfg.CPUs + 8 // the workers of a pool stay a while after the next one has begun
	for range count {
		var b berth
		var err error
		if b.base, err = cfg.Space.MakeBase(p.User); err != nil {
			return err
		}
		if p.User != 0 {
			if b.tmp, err = cfg.Space.MakeFolder(b.base, 0); err == nil {
				err = errors.Join(os.Chmod(b.tmp, 0o755), os.WriteFile(b.tmp+sandbox.PasswdSuffix, nil, 0o644))
			}
			p.Forks.Read, p.Forks.Write = append(p.Forks.Read, b.tmp+sandbox.PasswdSuffix), append(p.Forks.Write, b.tmp)
		}
		if t.berths, p.Forks.Write = append(t.berths, b), append(p.Forks.Write, b.base); err != nil {
			return err
		}
	}
	return p.Folder.Reserve(count, p.Forks)
}

// load sets the Report. After an error, the process is gone.
func (t *Template) load(ctx context.Context, req Request) error {
	w := t.w
	return w.await(ctx, t.program.Loading, func(ctx context.Context) (a answer, isReady bool, err error) {
		if a, err = w.exchange(ctx, nil); err != nil || !a.Loaded {
			return a, false, err
		}
		if _, needsArgs := req.ForkGroup(); !needsArgs {
			req.Args = nil
		}
		w.files = w.inputs.forCall(ctx)
		if req.Args, err = w.files.provide(req.Args); err != nil {
			return a, false, err
		}
		w.stack.pause()
		defer w.stack.resume()
		if a, err = w.exchange(ctx, req.frame("", "", w.files.paths())); a.Template != nil {
			t.Report = *a.Template
			t.Why, t.Stage = fmt.Sprintf("%.*s", maxReport, t.Why), fmt.Sprintf("%.*s", maxReport, t.Stage)
		}
		if errors.Is(err, ErrUnread) {
			err = io.EOF
		}
		return a, a.Template != nil, err
	})
}

// AsWorker waits until a template that does not fork is ready for calls.
func (t *Template) AsWorker(ctx context.Context) (*Worker, error) {
	return t.w, t.w.awaitReady(ctx, t.program.Loading)
}

// ErrNoFork means that a template could not fork. No code of the call has run. It wraps launch.ErrStale if a new
// template may do.
var ErrNoFork = errors.New("the worker could not be forked")

// Fork is Start for a fork. After ErrNoFork, the template is retired.
func (t *Template) Fork(ctx context.Context, program Spec, log io.Writer) (*Worker, error) {
	b, err := t.take()
	if err != nil {
		t.Retire()
		return nil, fmt.Errorf("%w: %w", ErrNoFork, err)
	}
	cfg := t.w.cfg
	forkCtx, cancel := context.WithTimeout(ctx, cfg.Ready)
	defer cancel()
	program.From, program.Context = t.source, forkCtx
	program.Read, program.Write = slices.Concat(program.Read, t.own.Read), slices.Concat(program.Write, t.own.Write)
	w, err := startProcess(ctx, cfg, program, origin{template: t, berth: b}, log)
	if err == nil {
		return w, w.awaitReady(ctx, program.Loading)
	}
	if ctx.Err() != nil {
		return nil, StoppedError(ctx, nil)
	}
	t.Retire()
	return nil, fmt.Errorf("%w: %w", ErrNoFork, err)
}

func (t *Template) take() (b berth, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.retired || len(t.berths) == 0 || t.w.IsOutdated() || !t.w.ready() {
		return b, launch.ErrStale
	}
	b, t.berths = t.berths[len(t.berths)-1], t.berths[:len(t.berths)-1]
	t.forks++
	return b, nil
}

// release takes the berth of a fork that has ended. If that was the last one, the template ends, too, unless another
// call may follow.
func (t *Template) release(b berth, mayBeNeeded bool) {
	space := t.w.cfg.Space
	isClean := empty(b.base, b.tmp, b.tmp+sandbox.PasswdSuffix) &&
		(b.tmp == "" || os.Lchown(b.tmp, 0, 0) == nil && os.Chmod(b.tmp, 0o755) == nil && empty(b.tmp))
	if !isClean {
		space.Remove(b.base)
	}
	t.mu.Lock()
	if t.forks--; isClean {
		t.berths = append(t.berths, b)
	}
	waits := mayBeNeeded && !t.retired
	t.mu.Unlock()
	if waits {
		t.timer.Reset(linger)
	} else {
		t.endIfUnused()
	}
}

// empty removes the entries of a folder, but for some. It reports whether the folder is as good as new.
func empty(dir string, kept ...string) bool {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if path := filepath.Join(dir, e.Name()); !slices.Contains(kept, path) {
			err = errors.Join(err, scratch.RemoveAll(path))
		}
	}
	info, noInfo := os.Lstat(dir)
	return err == nil && noInfo == nil && info.Mode().Perm()&0o722 == 0o700
}

// Retire ends the process. Its forks go on.
func (t *Template) Retire() {
	t.mu.Lock()
	t.retired = true
	t.mu.Unlock()
	t.orders.Close()
	t.timer.Reset(0)
}

// Group returns the processes of the template itself.
func (t *Template) Group() *procgroup.Group { return t.w.Group }

// IsRetired reports whether the template forks no more.
func (t *Template) IsRetired() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.retired
}

// endIfUnused removes a template that has no forks, and waits for that.
func (t *Template) endIfUnused() {
	t.mu.Lock()
	isLast := t.forks == 0
	if isLast {
		t.retired, t.forks = true, -1
	}
	t.mu.Unlock()
	if isLast {
		t.orders.Close()
		t.removeBerths(t.w.cfg)
		t.w.shutDown(nil)
	}
}

func (t *Template) removeBerths(cfg *Config) {
	for _, b := range t.berths {
		cfg.Space.Remove(b.base)
	}
}
