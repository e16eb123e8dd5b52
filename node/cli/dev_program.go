package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"pytasks/node/config"
	pythonclient "pytasks/taskpacks/python/client"
)

// devProgram runs a Python program on a private node, and then ends this process as the program has
// ended. It returns only if the program could not be started. args are the file and its arguments.
func (c *cli) devProgram(ctx context.Context, args []string) error {
	if _, err := os.Stat(args[0]); err != nil {
		return usagef("pytasks dev takes a Python file to run: %w", err)
	}
	if filepath.Ext(args[0]) == ".ipynb" {
		return usagef("%s is a notebook: open it, and call pytasks.local() in its first cell", args[0])
	}
	// The node gets the same options as this process. They come before the file.
	options := slices.DeleteFunc(slices.Clone(os.Args[:len(os.Args)-len(args)]), func(s string) bool { return s == "--" })
	node, stop, err := startPrivate(ctx, options)
	if err != nil {
		return err
	}
	program := exec.Command(node.Python, append([]string{"--"}, args...)...)
	program.Stdin, program.Stdout, program.Stderr = os.Stdin, os.Stdout, os.Stderr
	program.Env = programEnv(os.Environ(), node)
	err = runWithSignals(ctx, program)
	stop()
	if program.ProcessState == nil {
		return fmt.Errorf("run %s: %w", args[0], err)
	}
	exitAs(program.ProcessState.Sys().(syscall.WaitStatus))
	return nil
}

// startPrivate starts a private node in a new process. argv is the command line of `pytasks dev`. stop
// returns when the node has deleted its files.
func startPrivate(ctx context.Context, argv []string) (node privateNode, stop func(), err error) {
	self, err := os.Executable()
	if err != nil {
		return node, nil, fmt.Errorf("start the temporary node: %w", err)
	}
	cmd := &exec.Cmd{
		Path: self, Args: append(argv, "--"+privateFlag), SysProcAttr: &syscall.SysProcAttr{Setsid: true},
		Stderr:    struct{ io.Writer }{os.Stderr}, // a pipe: on a terminal, the node would show a password
		WaitDelay: time.Second,
	}
	lifeline, err1 := cmd.StdinPipe()
	answer, err2 := cmd.StdoutPipe()
	if err = errors.Join(err1, err2); err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return node, nil, fmt.Errorf("start the temporary node: %w", err)
	}
	stop = func() {
		lifeline.Close()
		_ = cmd.Wait() // the node prints its own errors
	}
	defer context.AfterFunc(ctx, func() { lifeline.Close() })()
	if err := json.NewDecoder(answer).Decode(&node); err != nil {
		stop()
		return node, nil, errors.Join(errors.New("the temporary node did not start"), context.Cause(ctx))
	}
	return node, stop, nil
}

// programEnv returns an environment in which programs use a private node, and no other cluster.
func programEnv(env []string, node privateNode) []string {
	path := node.Client
	env = slices.DeleteFunc(env, func(entry string) bool {
		name, value, _ := strings.Cut(entry, "=")
		if name == "PYTHONPATH" && node.Client != "" && value != "" {
			path += string(filepath.ListSeparator) + value
		}
		return slices.Contains([]string{"PYTASKS_USER", "PYTASKS_PASSWORD", "PYTASKS_PASSWORD_FILE", "PYTASKS_CA"}, name)
	})
	if path != "" {
		env = append(env, "PYTHONPATH="+path) // exec uses the last value
	}
	return append(env, "PYTASKS_ADDR="+node.URL, "PYTASKS_TOKEN="+node.Token, "_PYTASKS_TEMPORARY="+node.URL)
}

// runWithSignals runs a program in this process group, so that the terminal and job control work as
// usual. The program gets each signal once, whether it was sent to this process or to the group.
func runWithSignals(ctx context.Context, program *exec.Cmd) error {
	signal.Reset(syscall.SIGINT, syscall.SIGTERM) // the program decides what a second Ctrl-C means
	signals := make(chan os.Signal, 8)
	for _, s := range []os.Signal{
		syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2,
	} {
		if !signal.Ignored(s) { // as under nohup; the program inherits that
			signal.Notify(signals, s)
		}
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err := program.Start(); err != nil {
		return err
	}
	w := startWitness(program.Process.Pid)
	ended := make(chan error, 1)
	go func() { ended <- program.Wait() }()
	for {
		select {
		case err := <-ended:
			w.stop()
			return err
		case s := <-signals:
			if w.wasSignalled() {
				w.stop()
				w = startWitness(program.Process.Pid)
			} else {
				_ = program.Process.Signal(s) // it may have just ended
			}
		}
	}
}

// witnessScript answers each line. At the end of its input this process is dead, so it kills the program $1.
const witnessScript = `ulimit -c 0; while read -r _; do echo; done; kill -9 "$1"`

// witness is a shell in this process group. Go does not say where a signal was sent. But one for the whole
// group, such as that of Ctrl-C, also ends the shell. A nil witness sees no signals.
type witness struct {
	shell    *exec.Cmd
	question io.Writer
	answer   io.Reader
}

// startWitness returns nil if the shell cannot be started.
func startWitness(program int) *witness {
	shell := exec.Command("/bin/sh", "-c", witnessScript, "sh", strconv.Itoa(program))
	question, err1 := shell.StdinPipe()
	answer, err2 := shell.StdoutPipe()
	if err1 != nil || err2 != nil || shell.Start() != nil {
		return nil
	}
	return &witness{shell, question, answer}
}

func (w *witness) wasSignalled() bool {
	if w == nil {
		return false
	}
	_, _ = w.question.Write([]byte{'\n'})
	_, err := w.answer.Read(make([]byte, 1))
	return err != nil
}

func (w *witness) stop() {
	if w != nil {
		_ = w.shell.Process.Kill()
		_ = w.shell.Wait()
	}
}

// exitAs ends this process with the status of another one. A shell leaves a loop after Ctrl-C only if
// the command has died of the signal.
func exitAs(status syscall.WaitStatus) {
	if !status.Signaled() {
		os.Exit(status.ExitStatus())
	}
	switch s := status.Signal(); s {
	case syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGKILL: // for others, Go would print its stacks
		signal.Reset(s)
		_ = syscall.Kill(os.Getpid(), s)
		time.Sleep(time.Second) // another thread may get the signal
	}
	os.Exit(128 + int(status.Signal()))
}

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
    import pytasks
    client = hasattr(pytasks, "task") and hasattr(pytasks, "Permanent")  # an unrelated package has the same name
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
	// For runner/base/local_paths.py.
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
