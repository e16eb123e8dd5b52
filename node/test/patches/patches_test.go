// Package patches lists what pytasks replaces in Python's standard library, and compares that with live processes.
package patches

import (
	"encoding/json"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

const (
	pools   = "pool folder windows extras"
	scripts = "script concurrency " + pools
	workers = "pack " + scripts
	some    = "some" // depends on the machine, the version of Python or the program, so it may be missing
)

// patches has the kinds of processes, the module with the hook, and the functions that get the hook. A later row's
// hook runs first. "value" stands for a replacement without hooks. Names without a dot are import finders and
// audit hooks.
var patches = []struct{ kinds, module, names string }{
	{"caller terminal " + workers, "patches", "Finder"},
	{"caller", "tracebacks", "sys.excepthook"},
	{"terminal", "screens", "builtins.input TextIOWrapper.write"},

	{workers, "modules", "Modules"},
	{workers, "logs", "RootLogger.addHandler"},
	{workers, "value", "sys.stdout sys.stderr sys.__stdout__ sys.__stderr__"},
	{"pack script " + pools, "value", "importlib._bootstrap._ModuleLockManager"},

	{"concurrency", "children", "Thread.start ThreadPoolExecutor.submit Popen.__init__ BaseProcess.start os.system"},
	{"concurrency", "stop", "time.sleep _thread.start_new_thread _thread.start_new"},
	{"concurrency", "value", "Handle._run"},

	{workers, "watcher", `builtins.open io.open os.access os.listdir os.lstat os.mkdir os.open os.remove os.scandir
		os.stat os.system os.unlink`},
	{scripts, "watcher", "Popen._execute_child"},
	{scripts, "value", "_Environ._data"},

	{pools, "output", "Output.write"},
	{pools, "sockets", "socket.connect"},
	{some, "executor", "py_compile.compile"},
	{pools, "value", "multiprocessing.process._parent_process"},
	{"folder", "folder_copy", "FileFinder._fill_cache FastPath.children"},
	{"extras", "left_out", "LeftOutModules ExtensionFileLoader.create_module"},
	{"extras", "modules", "builtins.__import__ importlib.import_module"},

	// Callers on a Mac have the next row, too. Do not extend this imitation.
	{"windows", "laptop", `builtins.open io.open os.access os.chdir os.chmod os.chown os.getxattr os.link os.listdir
		os.listxattr os.lstat os.mkdir os.open os.readlink os.remove os.rename os.replace os.rmdir os.scandir
		os.setxattr os.stat os.symlink os.truncate os.unlink os.utime os.path.expanduser sqlite3.connect
		sqlite3.dbapi2.connect`},
	{"windows", "laptop", `os.listdir os.scandir os.path.abspath os.path.basename os.path.commonpath os.path.dirname
		os.path.isabs os.path.join os.path.normcase os.path.normpath os.path.realpath os.path.relpath os.path.split
		os.path.splitdrive os.path.splitext PosixPath.__eq__ PosixPath.__ge__ PosixPath.__gt__ PosixPath.__le__
		PosixPath.__lt__ PosixPath.glob PosixPath.match PosixPath.resolve PosixPath.rglob TarFile.gettarinfo
		fnmatch.filter fnmatch.fnmatch glob.iglob locale.getpreferredencoding`},
	{"windows", "value", `os.path os.linesep os.__getattr__ os._pytasks_laptop io.TextIOWrapper io.text_encoding
		PosixPath.__hash__ PosixPath.__str__ WindowsPath.__new__`},

	{some, "laptop", "PosixPath.__init__"},
	{some, "value", "PosixPath._parse_args"},
	{some, "process", "os.truncate refuse_writes"},
	{some, "folder_copy", "hook"},
	{some, "project_copy", "hook"},
	{some, "written_files", "claim"},
	{some, "loader", "LeftOut"},
	{some, "stdlib", "builtins.__import__"},
}

// report is the result of testdata/probe/survey.py.
type report struct {
	Patches map[string][]string // the modules of the hooks, in the order in which they run
	Strays  []string            // changes that have not gone through pytasks/_base/patches.py
}

func TestPatches(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	node := harness.StartCluster(t, 1)[0]
	node.CLI("pack", "install", "testdata/probe")
	for _, kind := range strings.Fields("caller terminal " + workers) {
		t.Run(kind, func(t *testing.T) {
			got := survey(t, node, kind)
			if len(got.Strays) > 0 {
				t.Errorf("replaced without pytasks/_base/patches.py: %v", got.Strays)
			}
			compare(t, kind, got.Patches)
		})
	}
	t.Run("finds strays", func(t *testing.T) {
		want := []string{"Stray", "os.devnull", "os.getcwdb", "pathlib.Path.touch", "time.perf_counter"}
		got := survey(t, node, "strays").Strays
		if slices.ContainsFunc(want, func(name string) bool { return !slices.Contains(got, name) }) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}

func survey(t *testing.T, node *harness.Process, kind string) (got report) {
	var out []byte
	var err error
	if kind == "pack" {
		out = node.RunTask("probe.main.alone", "{}").Result
	} else {
		cmd := exec.CommandContext(t.Context(), "python3", "-B", "main.py", kind)
		cmd.Dir, cmd.Stderr = "testdata/probe", t.Output()
		cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+node.URL,
			"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
		if kind == "windows" {
			cmd.Env = append(cmd.Env, "_PYTASKS_CONVENTIONS=windows,case,encoding=cp1252")
		}
		out, err = cmd.Output()
	}
	if err != nil || json.Unmarshal(out, &got) != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return got
}

func compare(t *testing.T, kind string, got map[string][]string) {
	want := map[string][]string{}
	for _, row := range patches {
		for _, name := range strings.Fields(row.names) {
			if row.kinds == some {
				got[name] = slices.DeleteFunc(got[name], func(module string) bool { return module == row.module })
			} else if slices.Contains(strings.Fields(row.kinds), kind) {
				want[name] = slices.Insert(want[name], 0, row.module)
			}
		}
	}
	all := maps.Clone(got)
	maps.Copy(all, want)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		// Before Python 3.11, pathlib has copies of the functions of os.
		if !strings.HasPrefix(name, "_NormalAccessor.") && !slices.Equal(got[name], want[name]) {
			t.Errorf("%s: got %v, want %v", name, got[name], want[name])
		}
	}
}
