// Package launch starts the process of a program: with its pipes, its environment, its sandbox and the folder of its
// caller. Package procgroup then owns it.
package launch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/caches"
	"pytasks/taskpacks/internal/procgroup"
	"pytasks/taskpacks/internal/scratch"
	"pytasks/taskpacks/sandbox"
)

// Program is a program to start.
type Program struct {
	Name   string   // of its pack, for the node's log; may be empty
	Argv   []string // Argv[0] is an absolute path
	Env    []string // "KEY=value", added to Config.Env
	Dir    string   // for RunOnce: the working directory; "" means the empty folder of the process
	Stdout bool     // for RunOnce: return standard output instead of logging it

	// Read and Write are files and folders that the program may use in the sandbox, in addition to
	// its own folder and those of the system.
	Read, Write []string

	// User runs the program. 0 means a new user for each process, if the Sandbox has users.
	User sandbox.User
	// Unlimited programs may use more memory than Config.MaxMemory.
	Unlimited bool
	// Background programs of RunOnce get a tenth of the usual share of the CPUs, where autogroups decide that.
	Background bool
	// Threads is how many threads its libraries should start if it runs for no task. 0 leaves that to
	// them, and most start one for each CPU of the machine.
	Threads int
	// Linger is how long the other processes of its group may still run when it has exited.
	Linger time.Duration
	// Cache is its ~/.cache, if the Host keeps caches. nil means that nothing in its HOME outlasts it.
	Cache *caches.Spec
	// NamesLost gives it a TMPDIR apart from its HOME, and makes RunOnce set Output.Lost.
	NamesLost bool

	folder *CallerFolder // set by Folder.GiveTo; may be nil
}

// StartError means that the system could not start a program.
type StartError struct {
	Program string // an absolute path
	Err     error
}

func (e *StartError) Error() string { return "start " + e.Program + ": " + e.Err.Error() }

// Unwrap returns the error of the system.
func (e *StartError) Unwrap() error { return e.Err }

// Spec is one start of a Program.
type Spec struct {
	Program
	Resources procgroup.Resources // of the call that it runs for
	Outside   *taskpacks.Outside  // of its first call; may be nil
	Folder    *CallerFolder       // may be nil
	Hold      *caches.Hold        // of Program.Cache; may be nil
	Home      string              // its HOME, and also its working directory if Dir is empty
	Tmp       string              // its TMPDIR and /tmp; "" means its HOME

	Forks   *sandbox.Forks  // makes it a template; may be nil
	From    *Template       // forks it; may be nil
	Context context.Context // with From, ends the wait for the fork

	translates bool // its arguments come from the caller, and may have paths in that folder
}

// NewSpec returns the Spec of a program for the call of ctx.
func NewSpec(ctx context.Context, p Program) Spec {
	call, _ := taskpacks.CallFrom(ctx)
	return Spec{
		Program: p, Resources: procgroup.ResourcesOf(ctx), Outside: call.Outside,
		Folder: p.folder, translates: p.folder != nil,
	}
}

// Starter starts the processes of a Host.
type Starter struct {
	Groups *procgroup.Owner
	Space  *scratch.Space
	Caches *caches.Caches // may be nil
	Null   *os.File       // /dev/null

	Env      []string // see process.Config, also for the next one
	Cluster  interface{ HasGPUs() bool }
	HideGPUs bool // calls see only the GPUs that they asked for

	// FreeGPUs makes room for a new process. started is called when that has its group.
	FreeGPUs func(procgroup.Resources) (started func())
}

// Process is a program that has started.
type Process struct {
	*procgroup.Group
	outside taskpacks.OutsideWatch // may be nil
	env     []string
	shows   bool // see sandbox.Plan.Shows
}

// Start runs a program. files become its descriptors 0, 1, 2 and so on, unless nil. Start closes the process's ends of
// the pipes in this process. If it fails, it closes all of them. The caller must have called BeginCall.
func (s *Starter) Start(p Spec, pipes *Pipes, files ...*os.File) (started *Process, err error) {
	defer func() {
		for _, f := range pipes.theirs {
			f.Close()
		}
		for _, f := range pipes.ours {
			if err != nil {
				f.Close()
			}
		}
	}()
	plan, access, err := s.prepare(&p, pipes)
	if err != nil {
		return nil, err
	}
	defer plan.Close()
	defer s.FreeGPUs(p.Resources)()
	group := procgroup.Spec{
		User: p.User, Resources: p.Resources, Threads: p.Threads, Unlimited: p.Unlimited, Linger: p.Linger,
		Home: p.Home, Pipes: pipes.ours,
	}
	if p.From != nil {
		group.Template, group.SharesUser = p.From.process.Group, true
	}
	g, err := s.Groups.NewGroup(group)
	if err != nil {
		return nil, err
	}
	started = &Process{Group: g, env: s.env(&p), shows: plan.Shows()}
	if p.Outside != nil {
		started.outside = p.Outside.NewWatch(ownPaths(access))
	}
	if p.From != nil {
		return started, started.fork(&p, plan, files)
	}
	pid, err := started.forkExec(&p, plan, files)
	if err != nil {
		g.Discard()
	} else {
		err = g.Adopt(pid)
	}
	if err != nil {
		return nil, &StartError{Program: p.Argv[0], Err: err}
	}
	return started, nil
}

// prepare decides what a process may use, and changes p to suit that. The caller must close the plan.
func (s *Starter) prepare(p *Spec, pipes *Pipes) (*sandbox.Plan, *sandbox.Access, error) {
	if p.User != 0 {
		pipes.giveTo(s.Space.Sandbox.Owner(p.User))
	}
	if pipes.err != nil {
		return nil, nil, fmt.Errorf("start a process: %w", pipes.err)
	}
	if len(p.Argv) == 0 || !filepath.IsAbs(p.Argv[0]) {
		return nil, nil, fmt.Errorf("start %q: the program must be an absolute path", p.Argv)
	}
	access := sandbox.Access{
		Read: append(slices.Clip(p.Read), p.Argv[0]), Write: p.Write, User: p.User, Home: p.Home, Tmp: p.Tmp,
		GPUs: p.Resources.GPUs != "", Forks: p.Forks,
	}
	if p.Folder != nil {
		p.Folder.allow(&access)
	}
	if p.Hold != nil {
		if err := p.linkCache(&access); err != nil {
			return nil, nil, err
		}
	}
	plan, err := s.Space.Sandbox.Prepare(access)
	if err != nil {
		return nil, nil, err
	}
	if p.Folder != nil {
		if err := p.Folder.adapt(p, plan.Shows()); err != nil {
			plan.Close()
			return nil, nil, fmt.Errorf("give the task its data: %w", err)
		}
		p.Folder.watchOutside(&access, s.Space.Sandbox)
	}
	return plan, &access, nil
}

// forkExec makes the process, and waits for it in the background.
func (g *Process) forkExec(p *Spec, plan *sandbox.Plan, files []*os.File) (pid int, err error) {
	attr := &syscall.ProcAttr{Dir: cmp.Or(p.Dir, p.Home), Env: g.env, Sys: g.SysProcAttr()}
	for _, f := range files {
		attr.Files = append(attr.Files, f.Fd()) // Fd makes the descriptor blocking, as programs expect
	}
	started := make(chan error)
	// The kernel kills the process when the thread that started it ends (PR_SET_PDEATHSIG). So this
	// thread waits for the process.
	sandbox.OnNewThread(func() {
		if g.outside != nil {
			g.outside.Start(p.Folder.copy(), p.User != 0)
			defer g.outside.Stop()
		}
		if p.Folder != nil {
			p.Folder.Watch()
		}
		if folder, ok := p.Folder.copy().(interface{ IsUnguarded() bool }); ok && folder.IsUnguarded() {
			started <- errors.New("the node can neither watch its folder nor copy it; the disk may be full")
			return
		}
		var err error
		pid, err = plan.ForkExec(p.Argv, attr)
		started <- err
		if err == nil {
			g.Wait()
		}
	})
	err = <-started
	runtime.KeepAlive(files)
	if errors.Is(err, syscall.EACCES) {
		if cause := scratch.CheckExecutable(p.Argv[0]); cause != nil {
			err = fmt.Errorf("%w: %w", err, cause)
		}
	}
	return pid, err
}

// linkCache gives a process that is about to start the cache that it holds.
func (p *Spec) linkCache(access *sandbox.Access) error {
	home := access.Home
	if p.From != nil { // a fork makes the link itself, because its template can already change its folders
		home = ""
	}
	at, env, err := p.Hold.Link(home, p.User != 0)
	if err != nil {
		return fmt.Errorf("prepare ~/.cache: %w", err)
	}
	access.Cache, access.CacheAt = p.Hold.Dir(), at
	// Otherwise, a model would have files in a folder that other models share, and could not be removed alone.
	p.Env = slices.Concat([]string{"HF_HUB_DISABLE_SHARED_BLOBS=1"}, p.Env, env)
	return nil
}

// env returns the environment of a process. If a key is set more than once, the last value counts.
func (s *Starter) env(p *Spec) []string {
	path := cmp.Or(os.Getenv("PATH"), procgroup.DefaultPath)
	tmp := s.Space.ShortTmp(cmp.Or(p.Tmp, p.Home))
	all := slices.Concat([]string{"PATH=" + path, "LANG=C.UTF-8", "HOME=" + p.Home, "TMPDIR=" + tmp},
		threadEnv(cmp.Or(p.Resources.Threads, p.Threads)), s.gpuEnv(p.Resources), s.Env, p.Env)
	at := make(map[string]int, len(all))
	env := all[:0]
	for _, kv := range all {
		key, _, _ := strings.Cut(kv, "=")
		if i, ok := at[key]; ok {
			env[i] = kv
			continue
		}
		at[key] = len(env)
		env = append(env, kv)
	}
	return env
}

// threadVariables tell libraries and languages how many threads to start. Otherwise, most start one
// for each CPU of the machine.
var threadVariables = []string{
	"OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "BLIS_NUM_THREADS", "VECLIB_MAXIMUM_THREADS",
	"NUMEXPR_NUM_THREADS", "NUMBA_NUM_THREADS", "POLARS_MAX_THREADS", "RAYON_NUM_THREADS", "TF_NUM_INTRAOP_THREADS",
	"JULIA_NUM_THREADS", "GOMAXPROCS", "PYTHON_CPU_COUNT", "ORT_INTRA_OP_NUM_THREADS", "ORT_INTER_OP_NUM_THREADS",
	"SLURM_CPUS_ON_NODE", // the only one that DuckDB reads
}

// threadEnv returns the threadVariables as "KEY=value", or nothing for 0 threads.
func threadEnv(threads int) (env []string) {
	if threads == 0 {
		return nil
	}
	for _, name := range threadVariables {
		env = append(env, name+"="+strconv.Itoa(threads))
	}
	return env
}

// gpuEnv returns the variables that show a call its GPUs, as "KEY=value". AMD's libraries obey
// CUDA_VISIBLE_DEVICES, too, so on a node that does not hand out GPUs, an empty value would hide those that all
// tasks may use.
func (s *Starter) gpuEnv(r procgroup.Resources) (env []string) {
	if r.Threads == 0 {
		return nil
	}
	if r.GPUs != "" || s.HideGPUs { // with this order, the GPUs have the same numbers as in nvidia-smi
		env = []string{"CUDA_DEVICE_ORDER=PCI_BUS_ID", "CUDA_VISIBLE_DEVICES=" + r.GPUs}
	}
	if r.GPUs == "" && s.Cluster != nil && s.Cluster.HasGPUs() {
		env = append(env, "_PYTASKS_GPUS_ELSEWHERE=1")
	}
	if r.Share > 0 { // JAX and TensorFlow would take most of the card's memory at their start
		env = append(env, "XLA_PYTHON_CLIENT_PREALLOCATE=false", "TF_FORCE_GPU_ALLOW_GROWTH=true")
	}
	return env
}

// HasOldReads reports whether the processes may remember a file on the node's disks that has changed.
func (g *Process) HasOldReads(ctx context.Context) bool {
	call, _ := taskpacks.CallFrom(ctx)
	return g.outside != nil && g.outside.IsOutdated(call.Outside.Start)
}

// DescribeOutside adds what the processes have read to the usage of a call that has ended.
func (g *Process) DescribeOutside(ctx context.Context, hasSucceeded bool) {
	if call, _ := taskpacks.CallFrom(ctx); g.outside != nil {
		taskpacks.UsageFrom(ctx).Outside = g.outside.Describe(call.ID, hasSucceeded && ctx.Err() == nil)
	}
}
