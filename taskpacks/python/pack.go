package python

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/project"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/rawjson"
)

// Options configure Open.
type Options struct {
	Dir      string              // the pack's unpacked folder; it must exist as long as the Pack is in use
	Manifest *taskpacks.Manifest // nil reads it from Dir; without a name in it, the pack is named after Dir
	Host     *process.Host       // runs the pack's processes
	Envs     string              // the folder for the virtual environments of all packs; created if missing
	Python   string              // the interpreter: a path, or a name on the PATH; "" means python3
	Packages []string            // Pack.Packages of the node that installed the pack; nil installs the newest versions

	// Variables returns the current variables of an application as "KEY=value". nil means none.
	Variables func() ([]string, error)

	Interpreters *Interpreters // shared by all packs, to open them faster; nil means a new one

	// A pack with a taskpacks.Environment needs these.
	Parts     Parts
	Shipments *Shipments
}

func (o *Options) fill() (err error) {
	if o.Dir == "" || o.Envs == "" || o.Host == nil {
		return errors.New("python: Options need Dir, Host and Envs")
	}
	if o.Dir, err = filepath.Abs(o.Dir); err != nil {
		return fmt.Errorf("the folder of the pack: %w", err)
	}
	if o.Envs, err = filepath.Abs(o.Envs); err != nil {
		return fmt.Errorf("the folder of Python environments: %w", err)
	}
	if !isDir(o.Dir) {
		return fmt.Errorf("the pack's folder %s does not exist", o.Dir)
	}
	o.Interpreters = cmp.Or(o.Interpreters, &Interpreters{})
	if o.Manifest == nil {
		o.Manifest, err = taskpacks.ReadManifest(o.Dir, "", filepath.Base(o.Dir))
	}
	return err
}

// ImportError describes why a pack cannot be imported.
type ImportError struct {
	Type      string // the class of the exception, such as "ModuleNotFoundError"
	Message   string
	Traceback string // starts at the pack's first frame; may be empty

	script string // the file of a script, or ""
	where  string // the node and the interpreter
	hint   string // for a missing module

	isApplication bool
}

// Error describes the exception in one line.
func (e *ImportError) Error() string {
	if e.Type == "PackError" { // from the runner; the message is a complete sentence
		return e.Message
	}
	text := cmp.Or(e.script, "the pack") + " cannot be imported: " + e.Type + ": " + e.Message
	if e.where != "" && dependsOnMachine(e.Type) {
		text = e.where + ", " + text
	}
	if hint := cmp.Or(libraryHint(e.Message), gpuHint(e.Message), e.hint); hint != "" {
		return text + "; " + hint
	}
	if e.isApplication {
		return text + applicationHint(e)
	}
	return text
}

// missingModule matches an error about a module, unless the worker has given a reason. It finds its first name.
var missingModule = regexp.MustCompile(`No module named '(\w+)[\w.]*'($|[^:])`)

// importHint names the change that gives tasks the module which a message is about. Without one, it returns "".
func (p *Pack) importHint(message string) string {
	m, s := missingModule.FindStringSubmatch(message), p.shipment
	switch {
	case m == nil || strings.Contains(message, "'tasks.packs."): // a module of the pack
		return ""
	case s.hasPackages() && slices.Contains(s.Excluded, m[1]):
		return "remove its package from exclude-packages under [tool.pytasks]"
	case s.hasPackages() && slices.Contains(s.LeftOut, m[1]):
		return "to send it, import it in your program"
	case s.hasPackages():
		return "install its package on your machine, and send the code again"
	case p.app != nil || project.HasAddedDependencies(p.dir):
		return "if it is a package, add it to the dependencies in pyproject.toml or to " + requirementsFile +
			"; if it is a file of the project, check that .gitignore does not list it"
	case p.script != "" && p.env.path != "":
		return "add its package to the dependencies in the header of " + p.script
	case p.script != "":
		return `to give tasks the packages of your machine, use environment="local" or --environment local`
	case m[1] == "celery":
		return `use "from pytasks import task" instead: see docs/migrate/celery.md.` +
			" A pack for the old pytasks can add celery to " + requirementsFile
	}
	return "add its package to " + requirementsFile
}

// dependsOnMachine reports whether an import that failed with this class of exception may work on another
// machine. A SyntaxError may mean that Python is too old.
func dependsOnMachine(class string) bool {
	return class == "ImportError" || class == "ModuleNotFoundError" || class == "SyntaxError"
}

// RequirementsWarning begins the warnings about requirements that a node does not follow. Clients
// also show these for scripts.
const RequirementsWarning = taskpacks.RequirementsWarning

// Pack is a pack in Python.
type Pack struct {
	taskpacks.Pack
	Packages []string // what was installed for its requirements, such as "numpy==2.1.0"
	Warnings []string // for its author: which tasks are left out, and what could be better

	Environment *taskpacks.EnvironmentInfo // nil unless it has a taskpacks.Environment
	Libraries   map[string]string          // if a script uses the packages of this node, their versions by name

	shipment *shipment // nil unless it has a taskpacks.Environment

	dir    string
	script string       // Manifest.Script
	calls  bool         // Manifest.Calls
	forks  bool         // its workers may come from a template
	flags  *callerFlags // nil if the pack is installed
	app    *application // nil for other packs
	host   *process.Host
	base   interpreter
	env    environment
	cache  *process.Cache
	pool   *process.Pool
}

// Open builds the virtual environment of a pack, imports the pack once to find its tasks, and
// returns it. ctx limits all of this. Building an environment may take minutes.
//
// If the code cannot be imported or defines an invalid task, the error is an *ImportError. It names
// the node of the taskpacks.Call in ctx, if there is one. If the node has no Python, the error wraps
// taskpacks.ErrNotEligible. If the requirements cannot be installed, the error contains the end of
// the installer's output. If ctx ends first, the error wraps ctx.Err().
func Open(ctx context.Context, o Options) (*Pack, error) {
	if err := o.fill(); err != nil {
		return nil, err
	}
	p, err := open(ctx, &o)
	if err != nil {
		return nil, fmt.Errorf("pack %s: %w", o.Manifest.Name, err)
	}
	return p, nil
}

func open(ctx context.Context, o *Options) (_ *Pack, err error) {
	if err := os.MkdirAll(o.Envs, 0o700); err != nil {
		return nil, fmt.Errorf("make the folder of Python environments: %w", err)
	}
	shipment, err := openShipment(ctx, o)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			shipment.close()
		}
	}()
	base, err := o.choosePython(ctx, shipment)
	if err != nil {
		return nil, err
	}
	if err := o.Host.Share(filepath.Dir(base.Runner)); err != nil {
		return nil, err
	}
	if o.Manifest.Script != "" {
		if err := applyMetadata(o, base); err != nil {
			return nil, err
		}
	}
	flags, err := readCallerFlags(o.Dir, o.Manifest)
	if err != nil {
		return nil, err
	}
	cache, err := o.openCache(ctx)
	if err != nil {
		return nil, err
	}
	app, err := newApplication(o, base)
	if err != nil {
		return nil, err
	}
	var env environment
	if shipment.hasPackages() {
		env, err = shipment.open(ctx)
	} else {
		env, err = openEnvironment(ctx, base, o)
	}
	if err != nil {
		return nil, err
	}
	p := &Pack{
		Pack:     taskpacks.Pack{Name: o.Manifest.Name, Version: o.Manifest.Version},
		Packages: env.packages, dir: o.Dir, script: o.Manifest.Script, calls: o.Manifest.Calls,
		flags: flags, app: app, host: o.Host, base: base, env: env, shipment: shipment, Environment: shipment.info(),
		cache: cache, forks: flags != nil && lookup(o.Host.Env(), "FORK_WORKERS") != "0",
	}
	specs, err := p.describe(asOwner(ctx, cache))
	if err != nil {
		env.release()
		return nil, err
	}
	warnings := clientWarnings(env.client)
	if shipment.hasPackages() {
		warnings = shipment.warnings()
	}
	for _, text := range warnings {
		p.Warnings = append(p.Warnings, RequirementsWarning+text)
	}
	p.Warnings = append(p.Warnings, flags.warnings(base.Version, o.Host.Env())...)
	p.pool = o.Host.NewPool(p.program("serve"))
	for _, spec := range specs {
		spec.Settings, spec.AllSecrets = p.script != "", app != nil
		if spec.RunsCode && flags != nil {
			spec.Secrets = flags.Secrets
		}
		p.Funcs = append(p.Funcs, p.newFunc(spec))
	}
	p.Fallback = new(p.newFunc(*taskpacks.CallSpec(p.Name)))
	return p, nil
}

func (p *Pack) newFunc(spec taskpacks.Spec) taskpacks.Func {
	f := taskpacks.NewFunc(spec, p.run(&spec))
	f.Stacks, f.Tags = true, true
	f.InWorker = true
	f.CallsReady = p.app != nil || spec.Concurrency > 1 // the timeout then starts after the worker's import
	return f
}

// Close ends each of the pack's workers as soon as it is idle, and does not wait for that. Later
// calls fail.
func (p *Pack) Close() error {
	p.env.release()
	p.shipment.close()
	return p.pool.Close()
}

// Workers returns the number of idle processes and of processes that run a call.
func (p *Pack) Workers() (idle, busy int) { return p.pool.Workers() }

// Models returns the number of its processes that are kept, usually because they have loaded a model.
func (p *Pack) Models() int { return p.pool.Models() }

// KeepWarm keeps a worker ready for calls like those of spec, or none if spec is nil; see process.Pool.KeepWarm. Call it
// again when the variables of an application may have changed.
func (p *Pack) KeepWarm(spec *taskpacks.Spec) error {
	if spec == nil {
		p.pool.KeepWarm(nil)
		return nil
	}
	env, err := p.app.startEnv()
	if err != nil {
		p.pool.KeepWarm(nil)
		return err
	}
	p.pool.KeepWarm(&process.Warm{
		CPU: cmp.Or(spec.CPU, 1), Memory: int64(spec.Memory), Concurrency: spec.Concurrency, StartEnv: env,
	})
	return nil
}

// Test runs the pack's tests, the files test_*.py, with unittest. It writes their output to out
// while they run. args are passed to unittest, such as "-v" or "-k" and a pattern. The tests get
// the environment variables of the taskpacks.Call in ctx. The error is nil if the pack has no
// tests.
func (p *Pack) Test(ctx context.Context, out io.Writer, args ...string) error {
	call, _ := taskpacks.CallFrom(ctx)
	call.Log = out
	ctx = taskpacks.WithCall(ctx, call)
	program := p.program("test")
	program.Env = append(program.Env, call.Env...)
	program.Argv = append(program.Argv, args...)
	output, err := p.host.RunOnce(ctx, program, nil)
	if err != nil {
		return fmt.Errorf("run the tests of pack %s: %w", p.Name, err)
	}
	if output.Exit != 0 {
		return fmt.Errorf("the tests of pack %s failed", p.Name)
	}
	return nil
}

// where says where an import has failed, because other nodes may have other packages. node may be empty.
func (p *Pack) where(node string) string {
	text := "with Python " + p.base.Version + " at " + p.base.Executable
	if p.shipment.hasPackages() {
		text = "with Python " + p.base.Version + " and the packages of your machine"
	} else if p.env.path != "" {
		text += " in a virtual environment"
	}
	if node != "" {
		text = "on node " + node + " " + text
	}
	return text
}

// program returns the command that starts the runner for the pack.
func (p *Pack) program(mode string) process.Program {
	python, active := p.base.Executable, activate(p.host, p.base, p.env, p.shipment)
	if p.env.path != "" {
		python = pythonOf(p.env.path)
	}
	active.Env = append(active.Env, p.flags.variables()...)
	vars := active.Env
	if p.calls {
		vars = append(vars, "_PYTASKS_CALLS=1")
	}
	if p.app != nil {
		vars = append(vars, p.app.options)
	}
	options, startVars := p.flags.launch(p.base.Runner, slices.Concat(p.host.Env(), active.Env))
	return process.Program{
		Name: p.Name,
		Argv: slices.Concat([]string{python}, options, []string{p.base.Runner, mode, p.dir, p.Name, p.script}),
		Env:  append(vars, startVars...),
		Read: append(active.Read, p.dir), Cache: p.cache,
	}
}

// describe imports the pack in a new process, returns its tasks, and sets p.Warnings.
func (p *Pack) describe(ctx context.Context) ([]taskpacks.Spec, error) {
	program := p.program("describe")
	program.Threads = 1 // libraries such as OpenBLAS would start a thread for each CPU of the machine
	variables, err := p.app.startEnv()
	if err != nil {
		return nil, err
	}
	program.Env = slices.Concat(variables, program.Env)
	output, err := p.host.RunOnce(ctx, program, nil)
	if err != nil {
		return nil, fmt.Errorf("import the pack: %w", err)
	}
	var answer struct {
		Specs    []taskpacks.Spec `json:"specs"`
		Warnings []string         `json:"warnings"`
		Fatal    *ImportError     `json:"fatal"`
	}
	if len(output.FD4) < 4 || int(binary.BigEndian.Uint32(output.FD4)) != len(output.FD4)-4 {
		return nil, &ImportError{
			Type:      "ProcessEnded",
			Message:   fmt.Sprintf("the pack's code ended the process that imported it, with status %d", output.Exit),
			Traceback: string(output.Stderr),
		}
	}
	if err := json.Unmarshal(output.FD4[4:], &answer); err != nil {
		return nil, fmt.Errorf("read the signatures of the pack: %w", err)
	}
	if answer.Fatal != nil {
		call, _ := taskpacks.CallFrom(ctx)
		answer.Fatal.script, answer.Fatal.where = p.script, p.where(call.Node)
		answer.Fatal.isApplication = p.app != nil
		answer.Fatal.hint = p.importHint(answer.Fatal.Message)
		return nil, answer.Fatal
	}
	for i := range answer.Specs { // the pack's code may have changed them
		if err := answer.Specs[i].Validate(); err != nil {
			return nil, err
		}
		if err := taskpacks.CheckTypeName(answer.Specs[i].Name); err != nil && p.app != nil {
			return nil, err
		}
	}
	p.Warnings = answer.Warnings
	if p.flags != nil && p.env.path == "" {
		p.Libraries = p.base.libraries()
	}
	return answer.Specs, nil
}

func (p *Pack) run(spec *taskpacks.Spec) taskpacks.Run {
	return func(ctx context.Context, args json.RawMessage) (json.RawMessage, error) {
		call, _ := taskpacks.CallFrom(ctx)
		check := spec.CheckOpen
		if call.Tagged {
			check = spec.CheckTagged
		}
		// They may have been checked against another release. The tasks of adapters pass them by position, so a new
		// name of a parameter does not matter, and Python reports other differences.
		if err := check(args, nil); err != nil && len(spec.Meta) == 0 {
			return nil, taskpacks.Permanent(&taskpacks.Error{
				Reason: taskpacks.ReasonError, Type: taskpacks.ErrorType(err), Message: err.Error(), Aborted: true,
			})
		}
		startEnv, err := p.app.startEnv()
		if err != nil {
			return nil, err
		}
		if spec.RunsCode && len(spec.Secrets) > 0 { // its workers serve only this pool, so their import may have them
			startEnv = slices.DeleteFunc(slices.Clone(call.Env), func(v string) bool { return strings.HasPrefix(v, "PYTASKS_") })
		}
		group, keep := workerGroup(spec, &call, args)
		result, err := p.pool.CallFor(ctx, group, process.Request{
			ID: call.ID, Attempt: max(1, call.Attempt), Node: call.Node, Task: cmp.Or(call.Type, spec.Name),
			Args: args, Env: call.Env, Tags: call.Tagged, Step: call.PassedOn, RunsCode: spec.RunsCode,
			MaxResult: call.MaxResult, StartEnv: startEnv, Saved: len(call.Saved) > 0, Keep: keep,
			Concurrency: call.Concurrency, Parent: call.Parent, Traceparent: call.Traceparent,
			ForkGroup: p.forkGroup(spec, &call, group, args),
		})
		// An import at the top of a script may fail, and raise a RuntimeError once a call needs it.
		if failed, ok := errors.AsType[*taskpacks.Error](err); ok && (slices.Contains(failed.Classes, "ImportError") ||
			strings.Contains(failed.Message, " failed there: ModuleNotFoundError")) {
			failed.Message += " (" + p.where(call.Node) + ")"
			if hint := cmp.Or(libraryHint(failed.Message), p.importHint(failed.Message)); hint != "" {
				failed.Message += "; " + hint
			}
		}
		return result, err
	}
}

// workerGroup returns which calls may share workers with this one, and whether those are kept for the next start of the
// program. Code that a caller sends can change its worker, so only the same user gets that worker again.
func workerGroup(spec *taskpacks.Spec, call *taskpacks.Call, args json.RawMessage) (group string, keep bool) {
	switch {
	case spec.RunsCode:
		name := poolName(args)
		return call.Owner + " pool " + name, strings.HasPrefix(name, `"kept-`)
	case !spec.Settings: // of an installed pack
		return "", spec.KeepWorkers
	case spec.KeepWorkers:
		return call.Owner + " kept" + settingsGroup(args, true), true
	case call.ProgramStart != 0:
		group = call.Owner + " start " + strconv.FormatUint(call.ProgramStart, 16)
	}
	return group + settingsGroup(args, call.Concurrency > 1), false
}

// forkGroup returns process.Request.ForkGroup. group is the result of workerGroup. The pools of one program name the same
// template: see template_for in the client's _executor/workers.py.
func (p *Pack) forkGroup(
	spec *taskpacks.Spec, call *taskpacks.Call, group string, args json.RawMessage,
) func() (string, bool) {
	if !p.forks {
		return nil
	}
	return func() (string, bool) {
		var pool struct {
			Data struct {
				Template string
				Shares   bool
			}
		}
		if !spec.RunsCode || json.Unmarshal(args, &pool) != nil || pool.Data.Template == "" {
			return group, false
		}
		return fmt.Sprintf("%s template %.64s", call.Owner, pool.Data.Template), pool.Data.Shares
	}
}

// poolName returns the first argument of a pool's call, "workers", as JSON: see workers.py in the client's _executor.
func poolName(args json.RawMessage) string {
	const maxName = 64 // bytes
	for key, value := range rawjson.Members(args) {
		if string(key) == "workers" {
			return string(value[:min(len(value), maxName)])
		}
		break
	}
	return ""
}

// settingsGroup returns a text that differs if calls of a script cannot use the same worker: their imports must read
// other data. With needsAll, they also need the same global variables.
func settingsGroup(args json.RawMessage, needsAll bool) string {
	var parts []byte
	for key, settings := range rawjson.Members(args) {
		if string(key) != taskpacks.SettingsKey {
			continue
		}
		for name, value := range rawjson.Members(settings) {
			if needsAll || string(name) == "tables" {
				parts = append(append(parts, name...), value...)
			}
		}
	}
	if parts == nil {
		return ""
	}
	return fmt.Sprintf(" %x", sha256.Sum256(parts))
}

// Systems limit the size of each variable of a process, and of all together.
const (
	maxOptions  = 120 << 10 // bytes of an application's options, as JSON
	maxStartEnv = 512 << 10 // bytes of its variables
)

// application is what a Pack needs to start the processes of a taskpacks.Application.
type application struct {
	options   string // the variable that runner/packs/application.py reads
	defaults  []string
	variables func() ([]string, error) // may be nil
}

// newApplication returns nil if the pack is not an application.
func newApplication(o *Options, base interpreter) (*application, error) {
	if o.Manifest.Application == nil {
		return nil, nil
	}
	app := *o.Manifest.Application
	if err := base.satisfies("the project", app.RequiresPython); err != nil {
		return nil, err
	}
	app.Name = o.Manifest.Name
	options, err := json.Marshal(app)
	if err != nil {
		return nil, fmt.Errorf("encode the options of the application: %w", err)
	}
	if len(options) > maxOptions {
		return nil, fmt.Errorf("the options and the names of the modules with tasks have %d bytes, but the limit is %d",
			len(options), maxOptions)
	}
	a := &application{options: "_PYTASKS_APPLICATION=" + string(options), variables: o.Variables}
	for _, name := range slices.Sorted(maps.Keys(app.Env)) {
		if err := taskpacks.CheckEnvName(name); err != nil {
			return nil, err
		}
		a.defaults = append(a.defaults, name+"="+app.Env[name])
	}
	return a, nil
}

// startEnv returns the variables that a process has before it imports the application. a may be nil.
func (a *application) startEnv() ([]string, error) {
	if a == nil {
		return nil, nil
	}
	if a.variables == nil {
		return a.defaults, nil
	}
	variables, err := a.variables()
	if err != nil {
		return nil, err
	}
	env := slices.DeleteFunc(slices.Clone(a.defaults), func(variable string) bool {
		start := variable[:strings.IndexByte(variable, '=')+1]
		return slices.ContainsFunc(variables, func(other string) bool { return strings.HasPrefix(other, start) })
	})
	env = append(env, variables...)
	size := 0
	for _, variable := range env {
		size += len(variable)
	}
	if size > maxStartEnv {
		return nil, taskpacks.Permanent(fmt.Errorf("the variables of the pack have %d bytes, but the limit is %d; "+
			"remove some with `pytasks var rm`", size, maxStartEnv))
	}
	return env, nil
}

// missingVariable matches how os.environ, Django and the usual libraries for settings report a missing variable.
var missingVariable = regexp.MustCompile(`^KeyError: '[A-Z][A-Z0-9_]*'$|(?i:environment variable|envvar)|` +
	`^ImproperlyConfigured: .*must not be empty|^ValidationError: .* for \w*Settings`)

// applicationHint returns the end of the message for an application that cannot be imported.
func applicationHint(e *ImportError) string {
	switch {
	case strings.HasPrefix(e.Message, "Unable to configure handler"):
		return "; if it writes to a file, note that tasks cannot write to the project's folders: use " +
			"logging.StreamHandler, whose output goes to the log of each task"
	case missingVariable.MatchString(e.Type+": "+e.Message) && !strings.Contains(e.Message, "pytasks var set"):
		return "; to set variables, use `pytasks var set NAME --pack PACK` or `pytasks var import .env --pack PACK`"
	}
	return ""
}
