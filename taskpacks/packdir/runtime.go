package packdir

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"time"

	"pytasks/taskpacks/process"
	"pytasks/taskpacks/python"
	"pytasks/taskpacks/sandbox"
	"pytasks/taskpacks/wasm"
)

const (
	// sweepEvery is how often Run looks for unused Python environments.
	sweepEvery = time.Hour
	// keepUnused is how long an unused Python environment is kept. The next release of a pack
	// usually needs the same one.
	keepUnused = 7 * 24 * time.Hour
)

// Config configures a Runtime.
type Config struct {
	WorkDir string // for temporary files; must be empty
	EnvDir  string // for the virtual environments of Python packs; created if missing
	WASMDir string // for compiled WebAssembly modules; "" compiles them at each start
	Python  string // name or path of the interpreter; empty means python3

	StartTimeout time.Duration // how long a worker process may take to start
	WorkerIdle   time.Duration // a worker process ends after it was idle for this long
	WorkerMaxRSS int64         // a worker process that uses more bytes after a call is replaced; 0 means no limit
	MaxMemory    int64         // how many bytes of memory a task may use; 0 means no limit
	MaxResult    int64         // maximum size of a result, in bytes

	GPUs int // how many GPUs the node gives to tasks

	Sandbox *sandbox.Sandbox // for all processes; nil for none
	Require bool             // run no Python and command packs unless Sandbox holds
	Logger  *slog.Logger
}

// Runtime runs the code of installed packs: Python and commands in other processes, WebAssembly in
// this one.
type Runtime struct {
	cfg       Config
	processes *process.Host
	modules   *wasm.Host

	interpreters python.Interpreters
}

// New returns a Runtime. The caller must close it.
func New(cfg Config) (*Runtime, error) { return NewWithEnv(cfg, nil) }

// NewWithEnv is New for tasks that get more environment variables, as "KEY=value". They are not a
// field of Config, because programs may compare it.
func NewWithEnv(cfg Config, env []string) (*Runtime, error) {
	processes, err := process.New(process.Config{
		Dir: filepath.Join(cfg.WorkDir, "process"), Start: cfg.StartTimeout, Idle: cfg.WorkerIdle,
		MaxRSS: cfg.WorkerMaxRSS, MaxMemory: cfg.MaxMemory, MaxResult: cfg.MaxResult, Env: env,
		GPUs: cfg.GPUs, Sandbox: cfg.Sandbox, Logger: cfg.Logger,
	})
	if err != nil {
		return nil, err
	}
	log := cfg.Logger.With("component", "process")
	switch by, why := processes.MemoryLimiter(); {
	case by == "cgroup":
		log.Info("memory of tasks is bounded", "by", by)
	case by != "":
		log.Info("memory of tasks is bounded", "by", by, "err", why)
	}
	modules, err := wasm.New(wasm.Config{
		Dir: filepath.Join(cfg.WorkDir, "wasm"), Cache: cfg.WASMDir,
		MaxMemory: cfg.MaxMemory, MaxResult: cfg.MaxResult, Logger: cfg.Logger,
	})
	if err != nil {
		return nil, errors.Join(err, processes.Close())
	}
	modules.SetEnv(env)
	return &Runtime{cfg: cfg, processes: processes, modules: modules}, nil
}

// MemoryLimiter returns how the memory of tasks is limited: see process.Host.MemoryLimiter.
func (r *Runtime) MemoryLimiter() (by string, err error) { return r.processes.MemoryLimiter() }

// Run removes unused Python environments until ctx ends.
func (r *Runtime) Run(ctx context.Context) error {
	tick := time.NewTicker(sweepEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			if err := python.Sweep(r.cfg.EnvDir, keepUnused); err != nil {
				r.cfg.Logger.Warn("could not remove unused Python environments", "component", "packs", "err", err)
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// Close stops all worker processes and frees the modules. It is safe to call twice.
func (r *Runtime) Close() error { return errors.Join(r.modules.Close(), r.processes.Close()) }
