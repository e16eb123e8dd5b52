// Package packdir opens and runs packs of any kind. A Runtime reads the manifest in the folder of a
// pack, and lets the package for that kind open the folder.
package packdir

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/application"
	"pytasks/taskpacks/command"
	"pytasks/taskpacks/cron"
	"pytasks/taskpacks/internal/project"
	"pytasks/taskpacks/machine"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/python"
	"pytasks/taskpacks/sandbox"
	"pytasks/taskpacks/wasm"
)

// Opened is a pack that is ready to run.
type Opened struct {
	Manifest *taskpacks.Manifest
	Pack     taskpacks.Pack
	Packages []string // what was installed for a Python pack's requirements, such as "numpy==2.1.0"
	Warnings []string // for the author of the pack, who sees them when installing or testing it

	Environment *taskpacks.EnvironmentInfo // see python.Pack
	Libraries   map[string]string          // likewise

	// Test runs the pack's own tests and writes their output to out. It is nil if the kind does not
	// support tests.
	Test func(ctx context.Context, out io.Writer) error

	// Workers returns the number of idle and of busy processes. It is nil if packs of this kind do
	// not keep processes.
	Workers func() (idle, busy int)

	// Models is python.Pack.Models, and nil for other packs.
	Models func() int

	// KeepWarm is python.Pack.KeepWarm for an application, and nil for other packs.
	KeepWarm func(spec *taskpacks.Spec) error

	// Close releases the pack's resources. Later calls fail. It is never nil, and you can call it
	// twice.
	Close func() error
}

// Open opens the pack in a folder, which must exist as long as the pack is in use. The name
// replaces the one in the manifest, unless it is empty. If there is no name at all, it is that of
// the folder.
//
// packages are Opened.Packages of the node that installed the pack. nil installs the newest
// versions. ctx limits the time: installing the requirements of a Python pack may take minutes, and
// compiling a WebAssembly module seconds.
//
// Errors are for the pack's author. They wrap taskpacks.ErrNotEligible if the pack is fine but
// cannot run on this machine.
func (r *Runtime) Open(ctx context.Context, dir, name string, packages []string) (*Opened, error) {
	return r.OpenWithParts(ctx, dir, name, packages, nil)
}

// OpenWithParts is Open for a pack that may have a taskpacks.Environment. It needs KeepShipments.
func (r *Runtime) OpenWithParts(
	ctx context.Context, dir, name string, packages []string, parts python.Parts,
) (*Opened, error) {
	m, err := taskpacks.ReadManifest(dir, name, NameOf(filepath.Base(dir)))
	if err != nil {
		return nil, err
	}
	if dir, err = process.RealPath(dir); err != nil {
		return nil, fmt.Errorf("the folder of the pack: %w", err)
	}
	if m.Kind != taskpacks.PackWASM {
		if r.cfg.Require && !r.cfg.Sandbox.Holds() {
			return nil, fmt.Errorf("%w: it was started with --isolation require, and %s",
				taskpacks.ErrNotEligible, strings.Join(r.cfg.Sandbox.Gaps(), "; "))
		}
		if err := r.processes.Share(dir); err != nil {
			return nil, err
		}
	}
	opened := &Opened{Manifest: m, Close: func() error { return nil }}
	switch m.Kind {
	case taskpacks.PackPython:
		err = r.openPython(ctx, dir, packages, parts, opened)
	case taskpacks.PackCommand:
		err = r.openCommand(ctx, dir, parts, opened)
	case taskpacks.PackWASM:
		err = r.openWASM(ctx, dir, opened)
	default:
		err = fmt.Errorf("pack %s: unknown kind %q", m.Name, m.Kind)
	}
	if err != nil {
		return nil, err
	}
	// The node would refuse an invalid pack later. Checking here shows the error to its author.
	_, err = taskpacks.NewRegistry(opened.Pack)
	if err == nil {
		err = checkSchedules(opened.Pack)
	}
	if err != nil {
		return nil, errors.Join(err, opened.Close())
	}
	return opened, nil
}

// CheckNew returns an error if a file that Open parses is too large or too complex, or if Open may install the wrong
// packages. Call it before Open for a pack that is new. Open does not, so that installed packs always load.
func CheckNew(dir string, m *taskpacks.Manifest) error {
	switch m.Kind {
	case taskpacks.PackPython:
		return python.CheckNew(dir, m)
	case taskpacks.PackWASM:
		return wasm.CheckLimits(dir, m)
	}
	return nil
}

// checkSchedules returns an error if a task of the pack cannot run by itself, although it should.
func checkSchedules(p taskpacks.Pack) error {
	for _, f := range p.Funcs {
		for _, named := range f.Spec.Schedules {
			times := named.Times()
			cron.Normalize(times)
			if field, err := cron.Check(times); err != nil {
				return fmt.Errorf("the schedule %s of %s: %s: %w", named.Name, f.Spec.Name, field, err)
			}
		}
		s := f.Spec.Schedule
		if s == nil {
			continue
		}
		cron.Normalize(s) // the log gets the spelling that every release reads
		if field, err := cron.Check(s); err != nil {
			return fmt.Errorf("the schedule of %s: %s: %w", f.Spec.Name, field, err)
		}
		if err := f.Spec.Check([]byte("{}")); err != nil {
			return fmt.Errorf("%s has a schedule, so all its parameters need defaults: %w", f.Spec.Name, err)
		}
	}
	return nil
}

func (r *Runtime) pythonOptions(dir string, m *taskpacks.Manifest, packages []string, parts python.Parts) python.Options {
	return python.Options{
		Dir: dir, Manifest: m, Host: r.processes, Envs: r.cfg.EnvDir, Python: r.cfg.Python,
		Packages: packages, Interpreters: &r.interpreters, Parts: parts, Shipments: r.shipments,
		Variables: func() ([]string, error) { return r.variables(m.Name) },
	}
}

// Libraries returns the versions of the packages of this node's Python, by name.
func (r *Runtime) Libraries(ctx context.Context) map[string]string {
	o := r.pythonOptions("", nil, nil, nil)
	return o.Libraries(ctx)
}

func (r *Runtime) openCommand(ctx context.Context, dir string, parts python.Parts, opened *Opened) (err error) {
	if opened.Pack, err = command.Open(dir, opened.Manifest, r.processes); err != nil || !opened.Manifest.Calls {
		return err
	}
	o := r.pythonOptions(dir, opened.Manifest, nil, parts)
	env, err := python.Activate(ctx, o)
	if err != nil {
		return err
	}
	if env == nil {
		env = &python.Activated{Close: opened.Close}
	} else { // the scripts of a submitted program get the same
		env.Program.Env = append(env.Program.Env, "_PYTASKS_ENVIRONMENT="+filepath.Join(dir, taskpacks.EnvironmentFile))
	}
	opened.Packages, opened.Warnings, opened.Environment, opened.Close = env.Packages, env.Warnings, env.Info, env.Close
	env.Program.Read = append(env.Program.Read, dir)
	if err = python.AddCache(ctx, o, &env.Program); err == nil {
		opened.Pack, err = command.OpenShell(opened.Manifest, r.processes, env.Program)
	}
	if err == nil {
		err = r.processes.Share(dir)
	}
	if err != nil {
		return errors.Join(err, env.Close())
	}
	return nil
}

func (r *Runtime) openPython(ctx context.Context, dir string, packages []string, parts python.Parts, opened *Opened) error {
	p, err := python.Open(ctx, r.pythonOptions(dir, opened.Manifest, packages, parts))
	if err != nil {
		return err
	}
	opened.Pack, opened.Packages, opened.Warnings = p.Pack, p.Packages, p.Warnings
	opened.Close, opened.Workers, opened.Models = p.Close, p.Workers, p.Models
	opened.Environment, opened.Libraries = p.Environment, p.Libraries
	if p.Environment == nil && parts != nil && opened.Manifest.Script == "" && project.WantsLocal(dir) {
		opened.Warnings = append(opened.Warnings, python.RequirementsWarning+`environment = "local" has no effect, `+
			"because the pack has come without packages; only `pytasks pack install DIR` sends them")
	}
	if opened.Manifest.Application == nil { // an application has its own test runner
		opened.Test = func(ctx context.Context, out io.Writer) error { return p.Test(ctx, out) }
		opened.Warnings = append(opened.Warnings, project.IgnoredOptions(dir)...)
	} else {
		opened.KeepWarm = p.KeepWarm
	}
	return nil
}

func (r *Runtime) openWASM(ctx context.Context, dir string, opened *Opened) error {
	p, err := wasm.Open(ctx, dir, opened.Manifest, r.modules)
	if err != nil {
		return err
	}
	opened.Pack, opened.Close = p.Pack, p.Close
	return nil
}

// Traceback returns the Python traceback in an error from Open, or "".
func Traceback(err error) string {
	if imported, ok := errors.AsType[*python.ImportError](err); ok {
		return imported.Traceback
	}
	return ""
}

// NameOf returns a valid pack name for the top folder of an archive. It removes the branch that
// code hosts append: "physicsjs-master" becomes "physicsjs". "01-load" becomes "_01_load".
func NameOf(folder string) string { return taskpacks.NameOf(folder) }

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

	CPUs    int                         // how many CPUs the node gives to tasks; 0 means all of the machine
	GPUs    int                         // how many GPUs the node gives to tasks
	Cluster interface{ HasGPUs() bool } // see process.Config; may be nil
	Memory  int64                       // how many bytes it gives to them; 0 means all of the machine
	Guest   bool                        // see process.Config.Guest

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
	shipments    *python.Shipments                   // see KeepShipments
	variables    func(pack string) ([]string, error) // see SetVariables
}

// New returns a Runtime. The caller must close it.
func New(cfg Config) (*Runtime, error) { return NewWithEnv(cfg, nil) }

// NewWithEnv is New for tasks that get more environment variables, as "KEY=value". They are not a
// field of Config, because programs may compare it.
func NewWithEnv(cfg Config, env []string) (*Runtime, error) {
	processes, err := process.New(process.Config{
		Dir: filepath.Join(cfg.WorkDir, "process"), Start: cfg.StartTimeout, Idle: cfg.WorkerIdle,
		MaxRSS: cfg.WorkerMaxRSS, MaxMemory: cfg.MaxMemory, MaxResult: cfg.MaxResult, Env: env,
		CPUs: cfg.CPUs, GPUs: cfg.GPUs, Cluster: cfg.Cluster,
		Memory: cfg.Memory, Guest: cfg.Guest, Sandbox: cfg.Sandbox, Logger: cfg.Logger,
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
	none := func(string) ([]string, error) { return nil, nil }
	return &Runtime{cfg: cfg, processes: processes, modules: modules, variables: none}, nil
}

// SetVariables says where applications get their variables, as "KEY=value" in a fixed order. The function is
// called for each import and each attempt. Call SetVariables before Open.
func (r *Runtime) SetVariables(of func(pack string) ([]string, error)) { r.variables = of }

// KeepShipments says where to unpack the packages that callers send; see python.NewShipments. The caller must run the
// result.
func (r *Runtime) KeepShipments(dir string, checkSpace func(size int64) error) (_ *python.Shipments, err error) {
	if err = os.MkdirAll(dir, 0o700); err == nil {
		dir, err = process.RealPath(dir)
	}
	r.shipments = python.NewShipments(dir, r.processes, checkSpace, r.cfg.Logger)
	return r.shipments, err
}

// KeepCaches makes ~/.cache outlast the processes of tasks; see process.Host.KeepCaches.
func (r *Runtime) KeepCaches(cfg process.CacheConfig) (*process.Caches, error) {
	return r.processes.KeepCaches(cfg)
}

// MemoryLimiter returns how the memory of tasks is limited: see process.Host.MemoryLimiter.
func (r *Runtime) MemoryLimiter() (by string, err error) { return r.processes.MemoryLimiter() }

// Gaps is process.Host.Gaps.
func (r *Runtime) Gaps() []string { return r.processes.Gaps() }

// Run compiles the Python runner and removes unused Python environments, until ctx ends.
func (r *Runtime) Run(ctx context.Context) error {
	var compiler sync.WaitGroup
	defer compiler.Wait()
	compiler.Go(func() { r.interpreters.Run(ctx) })
	tick := time.Tick(sweepEvery)
	for {
		select {
		case <-tick:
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

type (
	// ApplicationOptions configure PackApplication.
	ApplicationOptions = project.Options
	// PackedApplication describes the archive that PackApplication has written.
	PackedApplication = project.Packed
)

// PackApplication writes the archive of an ordinary Python project to w. Open takes what is unpacked from that
// archive, and not the project's own folder. If dir is no application, and no option makes it one, PackApplication
// writes nothing and returns nil.
func PackApplication(w io.Writer, dir string, o ApplicationOptions) (*PackedApplication, error) {
	return application.Pack(w, dir, o)
}

// IsApplication reports whether PackApplication packs a folder even without options. declared means that its
// pyproject.toml asks for that.
func IsApplication(dir string) (is, declared bool, err error) { return application.Is(dir) }

// WatchGPUs reports samples of the GPUs until ctx ends: see process.Host.WatchGPUs.
func (r *Runtime) WatchGPUs(ctx context.Context, names []string, report func([]machine.Card)) {
	r.processes.WatchGPUs(ctx, names, report)
}

// Yield leaves the machine to other people until ctx ends; see process.Host.Yield.
func (r *Runtime) Yield(ctx context.Context, cpus int, report func(cpus int, memory int64)) {
	r.processes.Yield(ctx, cpus, report)
}
