package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"pytasks/taskpacks/internal/launch"
	"pytasks/taskpacks/internal/procgroup"
	"pytasks/taskpacks/internal/scratch"
	"pytasks/taskpacks/internal/workers"
	"pytasks/taskpacks/machine"
	"pytasks/taskpacks/sandbox"
)

type (
	// Program is a program to start.
	Program = launch.Program
	// Request is a call of a task.
	Request = workers.Request
	// StartError means that the system could not start a program.
	StartError = launch.StartError
)

// Config configures a Host.
type Config struct {
	Dir       string        // for the folders of running calls; created if missing
	Env       []string      // "KEY=value", added to the clean environment of every process
	Start     time.Duration // how long a worker may take until it is ready; 0 means 60 s
	Idle      time.Duration // how long to keep an idle worker; 0 means 60 s
	MaxCalls  int           // replace a worker after this many calls; 0 means only if it leaks
	MaxRSS    int64         // replace a worker that holds more bytes after a call; only on Linux; 0 means never
	MaxMemory int64         // limit for all processes of a call together, in bytes; only on Linux; 0 means no limit
	Memory    int64         // bytes for all calls together, of which warm workers get what is left; 0 means the machine's
	MaxResult int64         // limit for a result, in bytes; 0 means 1 MiB

	// When the context of a call ends, its worker or the process group of its command gets SIGINT. After
	// Soft, the process group gets SIGTERM, and after another Term, SIGKILL. 0 means 2 s each.
	Soft, Term time.Duration

	// CPUs is how many CPUs the node gives to tasks. 0 means those of the machine.
	CPUs int
	// GPUs is how many GPUs the node gives to tasks. If it has some, or the machine has NVIDIA GPUs,
	// each call sees only its own.
	GPUs int
	// Cluster tells whether any node has a GPU. Then workers without one warn if code looks for one. May be nil.
	Cluster interface{ HasGPUs() bool }

	// Guest gives tasks the lowest priority for CPUs, disks and memory. See also Host.Yield.
	Guest bool

	Sandbox *sandbox.Sandbox // restricts the processes; nil does not
	Logger  *slog.Logger     // nil means slog.Default()
}

func (c *Config) fill() {
	c.Start = cmp.Or(c.Start, time.Minute)
	c.Idle = cmp.Or(c.Idle, time.Minute)
	c.MaxResult = cmp.Or(c.MaxResult, 1<<20)
	c.Soft = cmp.Or(c.Soft, 2*time.Second)
	c.Term = cmp.Or(c.Term, 2*time.Second)
	c.Logger = cmp.Or(c.Logger, slog.Default())
}

func (c *Config) validate() error {
	switch {
	case c.Dir == "":
		return errors.New("process: Config.Dir is empty: set a folder for the files of running tasks")
	case c.Start < 0 || c.Idle < 0 || c.Soft < 0 || c.Term < 0:
		return errors.New("process: a duration in Config is negative: use 0 for the default")
	case c.MaxCalls < 0 || c.MaxRSS < 0 || c.MaxMemory < 0 || c.MaxResult < 0:
		return errors.New("process: a limit in Config is negative: use 0 for the default")
	}
	for i, kv := range c.Env {
		if key, _, ok := strings.Cut(kv, "="); !ok || key == "" {
			return fmt.Errorf("process: entry %d of Config.Env: use KEY=value", i+1) // its text may be a secret
		}
	}
	return nil
}

// Host runs code in other processes. A node has one Host for all of its packs. It is safe for
// concurrent use.
type Host struct {
	cfg     Config
	log     *slog.Logger
	space   *scratch.Space
	groups  *procgroup.Owner
	starter *launch.Starter
	keeper  *keeper
	close   sync.Once
}

// New returns a Host. Two Hosts must not share cfg.Dir. If an earlier Host was killed with its
// node, call Clear first. To limit memory, New moves this process to a cgroup below its current
// one, if it may.
func New(cfg Config) (*Host, error) { return open(cfg, "/proc") }

// open implements New. Tests replace proc, the folder where the kernel describes processes.
func open(cfg Config, proc string) (*Host, error) {
	cfg.fill()
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("process: make scratch folder: %w", err)
	}
	dir, err := scratch.RealPath(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("process: scratch folder: %w", err)
	}
	cfg.Dir = dir
	if err := cfg.Sandbox.Admit(dir); err != nil {
		return nil, fmt.Errorf("process: let tasks enter the scratch folder: %w", err)
	}
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return nil, fmt.Errorf("process: %w", err)
	}
	log := cfg.Logger.With("component", "process")
	if err := scratch.CheckExecutable(dir); err != nil {
		log.Warn("command packs and Python packages with native code will not work", "err", err)
	}
	k := &keeper{
		idle: cfg.Idle, log: log, pools: map[*Pool]struct{}{}, starts: newStartGate(max(2, machine.CPUs())),
		warmChanged: make(chan struct{}, 1),
	}
	k.groups = procgroup.NewOwner(procgroup.Config{
		Dir: dir, MaxMemory: cfg.MaxMemory, Memory: cfg.Memory, Soft: cfg.Soft, Term: cfg.Term, Guest: cfg.Guest,
		Log: log, Proc: proc, EndIdle: k.endIdle,
	})
	space := &scratch.Space{Dir: dir, Sandbox: cfg.Sandbox, Log: log}
	_, chosen := os.LookupEnv("CUDA_VISIBLE_DEVICES")
	starter := &launch.Starter{
		Groups: k.groups, Space: space, Null: null, Env: cfg.Env, Cluster: cfg.Cluster,
		HideGPUs: cfg.GPUs > 0 || chosen || len(machine.GPUs()) > 0, FreeGPUs: k.freeGPUs,
	}
	k.workers = &workers.Config{
		Starter: starter, Ready: cfg.Start, MaxCalls: cfg.MaxCalls, MaxRSS: cfg.MaxRSS, MaxResult: cfg.MaxResult,
		Soft: cfg.Soft, Term: cfg.Term, Log: log, CPUs: cmp.Or(cfg.CPUs, machine.CPUs()),
	}
	k.groups.Go(k.keepWarm)
	return &Host{cfg: cfg, log: log, space: space, groups: k.groups, starter: starter, keeper: k}, nil
}

// Close closes all pools, kills all processes and waits until they are gone. Running calls return
// taskpacks.ErrClosed.
func (h *Host) Close() (err error) {
	h.close.Do(func() {
		h.groups.Stop()
		for _, p := range h.keeper.allPools() {
			p.Close()
		}
		h.groups.Close()
		h.space.Close()
		err = h.starter.Null.Close()
	})
	return err
}

// NewPool returns a Pool. It starts the first worker with the first call.
func (h *Host) NewPool(program Program) *Pool { return h.keeper.newPool(program) }

// MemoryLimiter returns how the memory of calls is limited: "cgroup" (by the kernel), "polling" (by
// measuring at least ten times a second), or "" if this system cannot do it. The error says why it is not
// "cgroup".
func (h *Host) MemoryLimiter() (by string, err error) { return h.groups.MemoryLimiter() }

// Yield leaves the machine to other people until ctx ends. It is for a Host with Config.Guest. Every second, it
// reports how many of the node's cpus, and how many bytes of Config.Memory, tasks must leave to them.
func (h *Host) Yield(ctx context.Context, cpus int, report func(cpus int, memory int64)) {
	h.groups.Yield(ctx, cpus, report)
}

// Gaps returns a sentence for each thing that the kernel lacks: what that costs, and why.
func (h *Host) Gaps() []string {
	if runtime.GOOS != "linux" || procgroup.CanAdoptOrphans() {
		return nil
	}
	return []string{"workers cannot be forked, and the node reads all of /proc after each call, because it cannot " +
		"adopt and list orphans: that needs /bin/sh, and Linux with CONFIG_PROC_CHILDREN"}
}

// Env returns Config.Env.
func (h *Host) Env() []string { return slices.Clone(h.cfg.Env) }

// Sandbox returns Config.Sandbox, which may be nil.
func (h *Host) Sandbox() *sandbox.Sandbox { return h.cfg.Sandbox }

// NewUser returns a user for several programs that write to the same folders: see Program.User.
func (h *Host) NewUser() sandbox.User { return h.cfg.Sandbox.NewUser() }

// Share lets programs read a folder of the node, whatever user they run as. No program may be able
// to write to it.
func (h *Host) Share(dir string) error {
	real, err := scratch.RealPath(dir)
	if err == nil {
		err = h.cfg.Sandbox.Share(real)
	}
	if err != nil {
		return fmt.Errorf("let tasks read %s: %w", dir, err)
	}
	return nil
}
