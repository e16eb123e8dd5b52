package workers

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/launch"
)

// errNotReady means that a worker did not become ready within Config.Ready.
var errNotReady = errors.New("the worker was not ready in time")

// Spec describes a worker to start.
type Spec struct {
	launch.Spec
	Account     string // whose ~/.cache it has; "" unless each user has their own
	Concurrency int    // 0 if it runs one call at a time
	Echo        bool   // it can ask for what it has printed

	// Loading runs in the background while the process loads its program. Its ctx ends with that.
	Loading func(ctx context.Context, pid int)
}

// origin says how the process of a worker comes about. The zero value is an ordinary start.
type origin struct {
	// For a fork:
	template *Template
	berth    berth

	// For a template:
	prepare func(*launch.Spec) error
	socket  *os.File // its descriptor 7
}

// Start starts a worker and waits until it is ready. Its output goes to log.
func Start(ctx context.Context, cfg *Config, program Spec, log io.Writer) (*Worker, error) {
	program.Env = slices.Concat(sharedEnv(program.Concurrency), program.Env)
	w, err := startProcess(ctx, cfg, program, origin{}, log)
	if err != nil {
		return nil, err
	}
	if program.Concurrency > 0 {
		w.Cgroup.AllowThreads(program.Concurrency)
		if err := w.makeFolders(); err != nil {
			w.shutDown(nil)
			return nil, err
		}
	}
	return w, w.awaitReady(ctx, program.Loading)
}

// awaitReady waits until the worker has loaded its program. After an error, it is gone.
func (w *Worker) awaitReady(ctx context.Context, loading func(context.Context, int)) error {
	err := w.await(ctx, loading, func(ctx context.Context) (answer, bool, error) {
		a, err := w.exchange(ctx, nil)
		return a, a.Ready, err
	})
	w.Reusable = err == nil
	return err
}

// await gives talk the time of Config.Ready. Unless the process is then ready, await ends it, and returns why.
func (w *Worker) await(
	ctx context.Context, loading func(context.Context, int), talk func(context.Context) (a answer, isReady bool, err error),
) error {
	startCtx, cancel := context.WithTimeoutCause(ctx, w.cfg.Ready, errNotReady)
	defer cancel()
	w.cfg.Groups.Go(func() { loading(startCtx, w.PID) })
	a, isReady, err := talk(startCtx)
	if err == nil && isReady && startCtx.Err() == nil {
		return nil
	}
	printed := w.shutDown(err)
	var fatal error
	if a.Fatal != nil {
		a.Fatal.Aborted = true
		fatal = w.taskError(a.Fatal)
		printed = end(a.Fatal.Traceback)
	}
	switch {
	case ctx.Err() != nil:
		return StoppedError(ctx, fatal)
	case startCtx.Err() != nil:
		return &taskpacks.Error{
			Reason: taskpacks.ReasonError, Type: "StartTimeout", Traceback: printed, Aborted: true,
			Message: fmt.Sprintf("the pack was not ready after %v: make sure that its import ends, or start the "+
				"nodes with a higher --pack-timeout", w.cfg.Ready),
		}
	case fatal != nil:
		return fatal
	case err == io.EOF:
		return w.CrashError(printed)
	case err == nil:
		return badFrame("%w: the first one must report that the worker is ready", errFrame)
	}
	return err
}

// startProcess starts the process of a worker.
func startProcess(ctx context.Context, cfg *Config, spec Spec, from origin, log io.Writer) (_ *Worker, err error) {
	w := &Worker{
		cfg: cfg, origin: from, version: cfg.Space.Sandbox.Version(),
		retired: make(chan struct{}), CleanedUp: make(chan struct{}),
	}
	defer func() {
		if err != nil {
			w.release()
		}
	}()
	program, err := w.provide(ctx, spec)
	if err == nil && from.prepare != nil {
		err = from.prepare(&program)
	}
	if err != nil {
		return nil, err
	}
	var pipes launch.Pipes
	// The child* files are the worker's ends of the pipes.
	childFD3, requests := pipes.ToProcess()
	answers, childFD4 := pipes.FromProcess()
	output, childOutput := pipes.FromProcess()
	childFD5, stackRequests := pipes.ToProcess()
	stacks, childFD6 := pipes.FromProcess()
	files := []*os.File{cfg.Null, childOutput, childOutput, childFD3, childFD4, childFD5, childFD6, from.socket}
	w.log = launch.NewLogPipe(output, maxCrashOutput, func(text string) {
		cfg.Log.Debug("a worker printed between calls", "bytes", len(text)) // the text may contain API keys
	})
	loops := []func(){w.log.Run, w.cleanUp}
	if spec.Echo {
		theirs, more := w.log.Echo(&pipes)
		files, loops = append(files, theirs...), append(loops, more...)
		program.Env = append(slices.Clip(program.Env), "_PYTASKS_ECHO=1")
	}
	if w.Process, err = cfg.Start(program, &pipes, files...); err != nil {
		return nil, err
	}
	w.requests, w.fd4, w.answers = requests, answers, bufio.NewReaderSize(answers, 4<<10)
	w.stack = newStackPipes(stackRequests, stacks.File)
	w.log.StartCall(log)
	for _, loop := range loops {
		cfg.Groups.Go(loop)
	}
	return w, nil
}

// provide gives a worker its cache, its user and its folders. The caller must call release, also after an error.
func (w *Worker) provide(ctx context.Context, spec Spec) (program launch.Spec, err error) {
	program, space := spec.Spec, w.cfg.Space
	if w.Cache, err = w.cfg.Caches.Hold(ctx, program.Cache, spec.Account); err != nil {
		return program, err
	}
	values := ""
	if t := w.template; t != nil {
		if w.Cache.Dir() != t.w.Cache.Dir() {
			return program, launch.ErrStale
		}
		w.user, w.base, program.Tmp = t.w.user, w.berth.base, w.berth.tmp
		values = filepath.Join(t.w.inputs.readOnly, filepath.Base(w.base))
		w.folder, err = t.source.NewCallerFolder(ctx)
	} else if w.folder, err = launch.NewCallerFolder(ctx); err == nil {
		w.user = w.folder.User(space.Sandbox)
		w.base, err = space.MakeBase(w.user)
		values = w.base + "-values"
	}
	if err != nil {
		return program, err
	}
	program.Hold, program.Folder, program.User = w.Cache, w.folder, w.user
	program.Write = append(slices.Clip(program.Write), w.base)
	w.inputs = newInputs(space, w.base, values, &program.Program)
	program.Home, err = space.MakeFolder(w.base, w.user)
	if err == nil && program.Tmp == "" { // apart from HOME, where the runner names the files that calls leave
		program.Tmp, err = space.MakeFolder(w.base, w.user)
	}
	if err == nil && w.folder != nil {
		err = w.folder.ShareOutside(w.base, w.user, space.Sandbox)
	}
	return program, err
}

// release gives back what provide has taken. No process is left.
func (w *Worker) release() {
	if w.inputs != nil {
		w.inputs.remove()
	}
	w.folder.Close()
	w.Cache.Release()
	if w.template != nil {
		w.template.release(w.berth, !w.Reusable || w.spent)
	} else if w.base != "" {
		w.cfg.Space.Remove(w.base)
	}
}
