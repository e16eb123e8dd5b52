package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/cgroup"
	"pytasks/taskpacks/internal/procfs"
	"pytasks/taskpacks/machine"
	"pytasks/taskpacks/sandbox"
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

	// When the context of a call ends, its process gets SIGINT. After Soft, its process group gets
	// SIGTERM, and after another Term, SIGKILL. 0 means 2 s each.
	Soft, Term time.Duration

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
	null    *os.File // /dev/null
	loadavg *os.File // read by lastPID
	proc    string   // where the kernel describes processes
	folders atomic.Uint64

	cgroups    *cgroup.Parent // limits memory; nil if the node cannot use cgroups
	cgroupsErr error          // why the node cannot use cgroups
	watcher    *memoryWatcher // limits memory where cgroups do not
	oomScore   int            // of the node

	caches      *Caches // nil without KeepCaches
	starts      *startGate
	nice        int // of tasks
	autogroups  *autogroups
	crowding    crowding
	tmpLink     tmpLink
	hideGPUs    bool          // calls see only the GPUs that they asked for
	closing     chan struct{} // closed by Close
	warmChanged chan struct{} // wakes keepWarm; capacity 1

	gpuStart       sync.Mutex   // held while a process with GPUs starts; see freeGPUs
	orphanKiller   orphanKiller // starts with the first process
	warnKillOnExit sync.Once    // logs only once that newKillOnExit fails

	mu     sync.Mutex
	closed bool                // guarded by mu
	groups map[*group]struct{} // the groups that may still have processes; guarded by mu
	pools  map[*Pool]struct{}  // guarded by mu
	wg     sync.WaitGroup      // calls, and goroutines for groups; added to under mu while not closed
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
	dir, err := RealPath(cfg.Dir)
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
	h := &Host{
		cfg: cfg, log: cfg.Logger.With("component", "process"), null: null, proc: proc,
		groups: map[*group]struct{}{}, pools: map[*Pool]struct{}{}, closing: make(chan struct{}),
		oomScore: ownOOMScore(), starts: newStartGate(max(2, machine.CPUs())),
		nice: min(ownNice()+taskNice, maxNice), autogroups: newAutogroups(), warmChanged: make(chan struct{}, 1),
	}
	if cfg.Guest {
		h.oomScore = oomIdle
	}
	h.crowding.last = procfs.ReadCPUTimes(proc)
	h.loadavg, _ = os.Open("/proc/loadavg") // nil if there is none
	_, chosen := os.LookupEnv("CUDA_VISIBLE_DEVICES")
	h.hideGPUs = cfg.GPUs > 0 || chosen || len(machine.GPUs()) > 0
	if err := CheckExecutable(dir); err != nil {
		h.log.Warn("command packs and Python packages with native code will not work", "err", err)
	}
	h.limitMemory(proc)
	h.wg.Go(func() { h.keepWarm(proc) })
	return h, nil
}

// Close closes all pools, kills all processes and waits until they are gone. Running calls return
// taskpacks.ErrClosed.
func (h *Host) Close() error {
	h.mu.Lock()
	if h.closed {
		h.mu.Unlock()
		h.wg.Wait()
		return nil
	}
	h.closed = true
	close(h.closing)
	pools := slices.Collect(maps.Keys(h.pools))
	groups := slices.Collect(maps.Keys(h.groups))
	h.mu.Unlock()

	for _, g := range groups {
		g.kill()
	}
	for _, p := range pools {
		p.Close()
	}
	h.wg.Wait()
	h.orphanKiller.stop()
	h.tmpLink.remove()
	h.loadavg.Close()
	return h.null.Close()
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
	real, err := RealPath(dir)
	if err == nil {
		err = h.cfg.Sandbox.Share(real)
	}
	if err != nil {
		return fmt.Errorf("let tasks read %s: %w", dir, err)
	}
	return nil
}

// beginCall makes Close wait until the caller calls endCall.
func (h *Host) beginCall() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return taskpacks.ErrClosed
	}
	h.wg.Add(1)
	h.autogroups.addCalls(h, 1)
	return nil
}

func (h *Host) endCall() {
	h.autogroups.addCalls(h, -1)
	h.wg.Done()
}

func (h *Host) isClosed() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.closed
}

// stoppedError is the error of a call that was stopped because ctx ended. codeErr is the error that
// the code returned then, if any.
func stoppedError(ctx context.Context, codeErr error) error {
	if codeErr != nil {
		return fmt.Errorf("the code was stopped: %w: %w", ctx.Err(), codeErr)
	}
	return fmt.Errorf("the code was stopped: %w", ctx.Err())
}
