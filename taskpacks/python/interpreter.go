package python

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/python/client"
	"pytasks/taskpacks/python/internal/embedfs"
	"pytasks/taskpacks/python/runner"
)

// killGrace is how long to wait for the output of an interpreter that was killed.
const killGrace = time.Second

// maxOutput limits how much of a failed program's output goes into an error, in bytes.
const maxOutput = 4 << 10

// runnerPackage is the name under which Python imports the folder runner. It must differ from the
// names of all modules that a pack may have.
const runnerPackage = "_pytasks_runner"

// sharedBytecode is the environment variable that names a folder in which nodes share the compiled runner. It
// is for the tests: compiling takes over a second, and they start hundreds of nodes.
const sharedBytecode = "PREBUILT_PYTASKS_BYTECODE"

// interpreter is a Python that can run packs.
type interpreter struct {
	Executable string   // an absolute path
	Folders    []string // with everything that belongs to it
	Path       []string // its sys.path
	Version    string   // such as "3.11.7"
	Platform   string   // such as "linux-x86_64"
	Runner     string   // the runner's __main__.py, compiled for this interpreter; its folder has all that it needs

	Real    string            // the program itself, which is neither a link nor in a virtual environment
	ABI     string            // the ending of its compiled modules
	Library string            // the name of the folder with its standard library, such as "python3.11"
	Markers map[string]string // the variables of PEP 508

	// These are only set if a caller has sent it.
	Prefix  string   `json:"-"` // its folder
	Lacking []string `json:"-"` // the libraries that some of its modules need, and this machine lacks
}

// probe prints what type interpreter contains, and compiles the runner and the package pytasks. Their
// folder is argv[1]. Otherwise, every interpreter would parse them first and take a quarter longer to
// start. If argv[2] is not empty, it copies the modules that another node has compiled from there, and
// leaves its own there. If argv[3] is "main", it compiles only the runner's __main__.py; with "background", it
// runs with a low priority. sys.executable may differ from the program that was started, because that can be a script.
const probe = `
import json, sys
if sys.version_info < (3, 8):
    sys.exit("Python %d.%d is too old" % sys.version_info[:2])
import importlib.machinery, importlib.util, marshal, os, sysconfig
folder, shared, mode = sys.argv[1:]
os.nice(19 if mode == "background" else 0)  # below the workers
os.umask(0o022)  # tasks of other users may already have access to the folder
runner = os.path.join(folder, "runner.%s.pyc" % sys.implementation.cache_tag)
tree = [] if mode == "main" else os.walk(folder)
paths = [os.path.join(parent, name) for parent, _, names in tree for name in names if name.endswith(".py")]
files = {path: importlib.util.cache_from_source(path) for path in paths if not path.endswith("__main__.py")}
files[os.path.join(folder, "` + runnerPackage + `", "__main__.py")] = runner  # the last one
def read(path):
    with open(path, "rb") as file:
        return file.read()
def write(path, data):  # never replaces the file, because tasks may already have access to it
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path + "." + os.urandom(8).hex(), "wb") as new:
        new.write(data)
    try:
        os.link(new.name, path)
    except OSError:
        if not os.path.exists(path):  # the disk has no hard links
            return os.rename(new.name, path)
    os.remove(new.name)
for source, compiled in files.items():
    if os.path.exists(compiled):
        continue
    copy = os.path.join(shared, importlib.util.MAGIC_NUMBER.hex(), os.path.relpath(compiled, os.path.dirname(folder)))
    is_shared = shared and compiled != runner  # an import corrects the path in the code, but running it does not
    if is_shared and os.access(copy, os.R_OK):
        write(compiled, read(copy))
        continue
    # An unchecked file of PEP 552, because the folder's name has a hash of the sources. py_compile is slow to import.
    text = read(source)
    header = importlib.util.MAGIC_NUMBER + b"\1\0\0\0" + importlib.util.source_hash(text)
    write(compiled, header + marshal.dumps(compile(text, source, "exec", dont_inherit=True)))
    if is_shared and os.access(shared, os.W_OK):
        write(copy, read(compiled))
print(json.dumps({
    "Executable": sys.executable,
    "Folders": sorted({
        sys.prefix, sys.exec_prefix, sys.base_prefix, sys.base_exec_prefix, os.path.dirname(os.__file__),
        os.path.dirname(os.path.realpath(sys.executable)),
    }),
    "Path": sys.path,
    "Version": "%d.%d.%d" % sys.version_info[:3],
    "Platform": sysconfig.get_platform(),
    "Runner": runner,
    "Real": os.path.realpath(getattr(sys, "_base_executable", sys.executable)),
    "ABI": importlib.machinery.EXTENSION_SUFFIXES[0],
    "Library": os.path.basename(os.path.dirname(os.__file__)),
    "Markers": {
        "os_name": os.name, "sys_platform": sys.platform, "platform_machine": os.uname().machine, "extra": "",
        "platform_system": os.uname().sysname, "implementation_name": sys.implementation.name,
        "platform_python_implementation": {"cpython": "CPython", "pypy": "PyPy"}.get(sys.implementation.name, ""),
        "python_version": "%d.%d" % sys.version_info[:2], "python_full_version": "%d.%d.%d" % sys.version_info[:3],
    },
}))
`

// Interpreters remembers the interpreters that it has found. Starting one to ask for its version takes
// longer than opening a small pack. The zero value is ready to use. It is safe for concurrent use.
type Interpreters struct {
	mu    sync.Mutex
	found map[[3]string]knownInterpreter // by path, dir of find and environment; guarded by mu
	later chan func(context.Context)     // nil unless Run runs; guarded by mu
}

// compileDelay leaves the CPUs to the first task. A low priority is not enough, because it counts only within a cgroup
// or a session, and workers have their own.
const compileDelay = 1500 * time.Millisecond

// Run compiles the runner for new interpreters, until ctx ends. That takes over a second. Without Run, the first pack
// waits for it. With Run, only the first workers parse the few modules that they import.
func (i *Interpreters) Run(ctx context.Context) {
	later := make(chan func(context.Context), 8)
	i.mu.Lock()
	i.later = later
	i.mu.Unlock()
	for {
		select {
		case compile := <-later:
			select {
			case <-time.After(compileDelay):
				compile(ctx)
			case <-ctx.Done():
			}
		case <-ctx.Done():
			return
		}
	}
}

type knownInterpreter struct {
	interpreter
	changed [2]time.Time // when the program and the interpreter were changed
}

// find finds the interpreter with this name or path ("" means python3) and writes the runner for it
// into dir. env has the variables that all processes of tasks get. If there is no suitable
// interpreter, the error wraps taskpacks.ErrNotEligible.
func (i *Interpreters) find(ctx context.Context, name, dir string, env ...string) (interpreter, error) {
	name = cmp.Or(name, "python3")
	path, err := exec.LookPath(name)
	if err != nil {
		return interpreter{}, fmt.Errorf("%w: %w; install Python 3.8 or later, or pass its path with --python",
			taskpacks.ErrNotEligible, err)
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	key := [3]string{path, dir, strings.Join(env, "\x00")}
	known, ok := i.found[key]
	if ok && known.changed == changeTimes(path, known.Executable) && exists(known.Runner) {
		return known.interpreter, nil
	}
	folder, err := writeRunner(dir)
	if err != nil {
		return interpreter{}, err
	}
	mode := "all"
	if len(i.later) < cap(i.later) && os.Getenv(sharedBytecode) == "" {
		mode = "main"
	}
	found, err := probeInterpreter(ctx, path, folder, mode, env)
	if err == nil && mode == "main" { // if this fails, workers only start more slowly
		i.later <- func(ctx context.Context) { _, _ = probeInterpreter(ctx, path, folder, "background", env) }
	}
	if err == nil {
		if i.found == nil {
			i.found = map[[3]string]knownInterpreter{}
		}
		i.found[key] = knownInterpreter{found, changeTimes(path, found.Executable)}
	}
	return found, err
}

// metadataFolder matches the name and the version of an installed package.
var metadataFolder = regexp.MustCompile(`^([^-]+)-([^-]+).*\.(dist|egg)-info$`)

// Libraries returns the versions of the packages that o.Python has now, by name. It is empty without that Python.
func (o *Options) Libraries(ctx context.Context) map[string]string {
	found, _ := o.Interpreters.find(ctx, o.Python, o.Envs, o.Host.Env()...)
	return found.libraries()
}

func (i interpreter) libraries() map[string]string {
	versions, dashes := map[string]string{}, strings.NewReplacer("_", "-", ".", "-")
	for _, folder := range slices.Backward(i.Path) {
		entries, _ := os.ReadDir(folder) // not all exist
		for _, entry := range entries {
			if m := metadataFolder.FindStringSubmatch(entry.Name()); m != nil {
				versions[dashes.Replace(strings.ToLower(m[1]))] = m[2]
			}
		}
	}
	return versions
}

// changeTimes returns when two files were changed. If the first one is a script that chooses an
// interpreter, only a restart of the node notices that it chooses another one.
func changeTimes(a, b string) (times [2]time.Time) {
	for i, path := range []string{a, b} {
		if info, err := os.Stat(path); err == nil {
			times[i] = info.ModTime()
		}
	}
	return times
}

// probeInterpreter starts the interpreter at a path to find out what it is. It compiles the runner in
// folder; see probe for mode.
func probeInterpreter(ctx context.Context, path, folder, mode string, env []string) (interpreter, error) {
	cmd := exec.CommandContext(ctx, path, "-I", "-B", "-c", probe, folder, os.Getenv(sharedBytecode), mode)
	cmd.Env = slices.Concat(installerEnv(os.Environ()), []string{"HOME=" + os.Getenv("HOME")}, env)
	cmd.WaitDelay = killGrace // for the output of a child, if the interpreter is a script
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := runProbe(cmd); err != nil {
		if ctx.Err() != nil {
			return interpreter{}, fmt.Errorf("start %s: %w", path, ctx.Err())
		}
		hint := cmp.Or(libraryHint(stderr.String()), "check that it is Python 3.8 or later, and can write to "+folder)
		return interpreter{}, fmt.Errorf("%w: %s: %w: %s; %s",
			taskpacks.ErrNotEligible, path, err, end(stderr.Bytes()), hint)
	}
	var found interpreter
	if err := json.Unmarshal(stdout.Bytes(), &found); err != nil || !filepath.IsAbs(found.Executable) {
		return interpreter{}, fmt.Errorf("%w: %s is not a Python interpreter: it printed %q",
			taskpacks.ErrNotEligible, path, end(stdout.Bytes()))
	}
	return found, nil
}

// writeRunner writes the runner and the package pytasks into a folder in dir, and returns its path. The
// name of the folder has a hash of its content.
func writeRunner(dir string) (string, error) {
	files := client.Files()
	for name, content := range embedfs.Read(runner.Source) {
		files[runnerPackage+"/"+name] = content
	}
	return client.Keep(dir, "runner", files)
}

// end returns the end of a program's output, without white space around it.
func end(output []byte) []byte {
	output = bytes.TrimSpace(output)
	return bytes.ToValidUTF8(output[max(0, len(output)-maxOutput):], nil)
}

// hashSeedVariable decides how Python hashes text, and with that the order of sets.
const hashSeedVariable = "PYTHONHASHSEED"

// defaultHashSeed is for scripts whose caller has no seed. It does not depend on the release, because a program
// sends a new release whenever it needs more code, and the old and the new workers must agree.
const defaultHashSeed = "0"

// hashWarning begins the warning that workers hash text in another way than the caller. See _program/script.py.
const hashWarning = "hashes: "

// scriptVersion is the version of all scripts that are not installed.
const scriptVersion = "script"

// callerFlags say how the program that has sent a script was started. They are in its manifest.
type callerFlags struct {
	HashSeed      *uint32 `json:"hash_seed"`      // nil if its seed is random
	HashAlgorithm string  `json:"hash_algorithm"` // sys.hash_info.algorithm; "" if its seed is random
	Optimize      uint8   `json:"optimize"`       // 1 for -O, 2 for -OO

	Variables []string `json:"variables"` // KEY=value, from `pytasks submit --env`, and those for offline mode
	Secrets   []string `json:"secrets"`   // that option of a pool
}

// variables returns those that the workers get. f may be nil.
func (f *callerFlags) variables() []string {
	if f == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(f.Variables), func(v string) bool {
		name, _, hasValue := strings.Cut(v, "=")
		return !hasValue || nodeVariable.MatchString(name)
	})
}

// readCallerFlags returns the flags in the manifest of a script, or nil for a pack that somebody has installed.
func readCallerFlags(dir string, m *taskpacks.Manifest) (*callerFlags, error) {
	if m.Script == "" || m.Version != scriptVersion {
		return nil, nil
	}
	text, err := os.ReadFile(filepath.Join(dir, taskpacks.ManifestFile))
	if err != nil {
		return nil, fmt.Errorf("read the manifest of the script: %w", err)
	}
	var manifest struct {
		Flags callerFlags `json:"python_flags"`
	}
	if err := json.Unmarshal(text, &manifest); err != nil {
		return nil, fmt.Errorf("%s: %w", taskpacks.ManifestFile, err)
	}
	return &manifest.Flags, nil
}

// seed returns the hash seed of the workers. env has the operator's variables, which win.
func (f *callerFlags) seed(env []string) string {
	return cmp.Or(lookup(env, hashSeedVariable), f.ownSeed(), defaultHashSeed)
}

// ownSeed returns the caller's seed, or "".
func (f *callerFlags) ownSeed() string {
	if f.HashSeed == nil {
		return ""
	}
	return strconv.FormatUint(uint64(*f.HashSeed), 10)
}

// launch returns the arguments of the interpreter that come before the runner, and its variables. env has the
// operator's variables.
//
// With -I, Python ignores the hash seed along with all its other variables. So the workers of a script start without
// -I, and with those variables empty. runner/seeded.py then gives them their values back.
func (f *callerFlags) launch(runner string, env []string) (args, vars []string) {
	if f == nil {
		return []string{"-I", "-u", "-B"}, nil
	}
	args = []string{"-s", "-u", "-B", "-X", "cpu_count=default"} // the Host sets PYTHON_CPU_COUNT for child processes
	if f.Optimize > 0 {
		args = append(args, "-"+strings.Repeat("O", int(min(f.Optimize, 2))))
	}
	for _, variable := range env {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "PYTHON") {
			vars = append(vars, name+"=", "_PYTASKS_RESTORE_"+variable)
		}
	}
	for _, variable := range []string{hashSeedVariable + "=" + f.seed(env), "PYTHONSAFEPATH=1"} {
		name, _, _ := strings.Cut(variable, "=")
		vars = append(vars, variable, "_PYTASKS_RESTORE_"+name+"="+lookup(env, name))
	}
	if f.HashSeed != nil { // programs that a task starts inherit it, as they do from the caller
		vars = append(vars, "_PYTASKS_RESTORE_"+hashSeedVariable+"="+f.seed(env))
	}
	return append(args, filepath.Join(filepath.Dir(runner), runnerPackage, "seeded.py")), vars
}

// warnings says why the workers cannot hash text as the caller does, although it has a seed. version is that of
// their Python.
func (f *callerFlags) warnings(version string, env []string) []string {
	if f == nil || f.HashSeed == nil {
		return nil
	}
	algorithm := "siphash13"
	if numberOf(minorOf(version)) < 11 {
		algorithm = "siphash24"
	}
	switch {
	case f.seed(env) != f.ownSeed():
		return []string{hashWarning + "the cluster sets its own " + hashSeedVariable}
	case f.HashAlgorithm != algorithm:
		return []string{hashWarning + "the cluster's Python " + version + " has another hash function"}
	}
	return nil
}
