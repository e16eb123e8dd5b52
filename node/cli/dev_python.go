package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"pytasks/node/config"
	pythonclient "pytasks/taskpacks/python/client"
)

// userPython returns the interpreter that the user means: that of the environment from which they have
// started this program, or else of the active one. command is the program as they have typed it. Links
// are not followed, because pipx links to an environment that has none of the user's packages.
func userPython(command string, getenv func(string) string) string {
	var prefixes []string
	if path, err := exec.LookPath(command); err == nil {
		if path, err = filepath.Abs(path); err == nil && isEnvironment(filepath.Dir(filepath.Dir(path))) {
			prefixes = append(prefixes, filepath.Dir(filepath.Dir(path)))
		}
	}
	for _, prefix := range append(prefixes, getenv("VIRTUAL_ENV")) {
		if python, err := exec.LookPath(filepath.Join(prefix, "bin", "python3")); prefix != "" && err == nil {
			return python
		}
	}
	return "python3"
}

// isEnvironment reports whether a folder is a virtual environment or one of conda.
func isEnvironment(dir string) bool {
	return slices.ContainsFunc([]string{"pyvenv.cfg", "conda-meta"}, func(name string) bool {
		_, err := os.Stat(filepath.Join(dir, name))
		return err == nil
	})
}

// describePython prints a pythonSetup on its last line. With an argument, it also looks for folders.
const describePython = `
import sys
if sys.version_info < (3, 8):
    sys.exit("Python %d.%d is too old" % sys.version_info[:2])
if sys.path[0] == "":
    del sys.path[0]
import importlib.util, json, os, site
try:
    client = importlib.util.find_spec("pytasks._cluster") is not None  # an unrelated package has the same name
except Exception:
    client = False
folders = []
if sys.argv[1:]:
    from importlib.metadata import distributions
    from urllib.parse import unquote, urlsplit
    origins = [json.loads(d.read_text("direct_url.json") or "{}") for d in distributions()]
    folders = sys.path + [unquote(urlsplit(o["url"]).path) for o in origins if o.get("dir_info", {}).get("editable")]
print("\n" + json.dumps({
    "Executable": sys.executable,
    "HasClient": client,
    "UserBase": site.USER_BASE if site.USER_SITE in sys.path else "",
    "Folders": [os.path.abspath(folder) for folder in folders if os.path.exists(folder)],
}))
`

// pythonSetup describes an interpreter as the user's programs see it.
type pythonSetup struct {
	Executable string
	HasClient  bool
	UserBase   string   // of `pip install --user`, if such packages are in use
	Folders    []string // from which it imports, with those of editable installs
}

// preparePython changes cfg so that tasks import the same packages as the user's programs. It returns the
// path of the interpreter. If that lacks the package pytasks, it writes the package to a folder in dir,
// and returns that folder as client.
func preparePython(ctx context.Context, cfg *config.Config, dir string) (python, client string, err error) {
	cmd := exec.CommandContext(ctx, cfg.Python, "-c", describePython)
	if cfg.Isolation != config.IsolationOff {
		cmd.Args = append(cmd.Args, "folders")
	}
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	var setup pythonSetup
	if out = bytes.TrimSpace(out); err == nil {
		err = json.Unmarshal(out[bytes.LastIndexByte(out, '\n')+1:], &setup)
	}
	if err != nil {
		return "", "", fmt.Errorf("run %s: %s; install Python 3.8 or later, or pass its path with --python",
			cfg.Python, strings.TrimSpace(err.Error()+" "+stderr.String()))
	}
	cfg.Python, cfg.TaskRead = setup.Executable, append(cfg.TaskRead, setup.Folders...)
	passOn := func(name, value string) {
		isSet := func(entry string) bool { return strings.HasPrefix(entry+"=", name+"=") }
		if value != "" && !slices.ContainsFunc(cfg.TaskEnv, isSet) {
			cfg.TaskEnv = append(cfg.TaskEnv, name+"="+value)
		}
	}
	passOn("LD_LIBRARY_PATH", absolutePaths(os.Getenv("LD_LIBRARY_PATH")))
	// For pytasks/_local_paths.py.
	passOn("_PYTASKS_PYTHONPATH", absolutePaths(os.Getenv("PYTHONPATH")))
	passOn("_PYTASKS_PYTHONUSERBASE", setup.UserBase)
	if !setup.HasClient {
		client = filepath.Join(dir, "client")
		err = writeClient(client)
	}
	return setup.Executable, client, err
}

// absolutePaths makes the paths in a list absolute, because tasks have another working directory.
func absolutePaths(list string) string {
	paths := filepath.SplitList(list)
	for i, path := range paths {
		if absolute, err := filepath.Abs(path); err == nil {
			paths[i] = absolute
		}
	}
	return strings.Join(paths, string(filepath.ListSeparator))
}

// writeClient writes the package pytasks into a folder.
func writeClient(dir string) error {
	for path, text := range pythonclient.Files() {
		path = filepath.Join(dir, path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, text, 0o600)); err != nil {
			return fmt.Errorf("write the Python client: %w", err)
		}
	}
	return nil
}
