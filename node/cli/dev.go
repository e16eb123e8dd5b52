package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pytasks/node/cli/internal/commands"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/foreground"
	"pytasks/node/cli/internal/term"
	"pytasks/node/cli/internal/userpython"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/internal/remembered"
)

// A private node belongs to one program, its owner: `pytasks dev FILE` or pytasks.local(). The owner
// starts `pytasks dev --private` in a session of its own, so that signals for the owner's process group
// do not reach it. The node prints a privateNode as a line of JSON when it is ready. It stops on SIGTERM,
// at the end of its standard input, or when its parent has died.

const (
	privateFlag = "private"
	// parentPoll is how often a private node checks that its parent is alive. The end of its input does
	// not always tell, because the owner's children may have inherited the pipe.
	parentPoll = 200 * time.Millisecond
	// privateFreeDisk replaces the default of --min-free-disk, because /tmp is often a small file system.
	privateFreeDisk = 32 << 20
)

// privateNode tells the owner how to use its node. pytasks.local() of every release reads it.
type privateNode struct {
	URL    string `json:"url"`
	Token  string `json:"token"`
	Python string `json:"python"` // the interpreter of tasks
	Client string `json:"client"` // a folder with the package pytasks, if Python does not have it
}

// secretsUser is a Node that can take the secrets of tasks from elsewhere.
type secretsUser interface {
	LookUpSecrets(lookup func(name string) (value string, ok bool))
}

// makePrivate changes the defaults of `pytasks dev` to those of a private node.
func (c *cli) makePrivate(cfg *config.Config, flags *pflag.FlagSet) {
	// The variables for these two are meant for nodes that others use.
	if !flags.Changed("http") {
		cfg.HTTP = "127.0.0.1:0"
	}
	if !flags.Changed("anonymous") {
		cfg.Anonymous = "none"
	}
	isSet := func(flag, variable string) bool { return flags.Changed(flag) || c.Getenv(variable) != "" }
	// The owner has imported the same code without a sandbox, and expects tasks to see its files.
	// Only the sandbox can run tasks as another user.
	if !isSet("isolation", "PYTASKS_ISOLATION") && cfg.TaskUser == "" {
		cfg.Isolation = config.IsolationOff
	}
	if !isSet("log-level", "PYTASKS_LOG_LEVEL") {
		cfg.LogLevel = "error"
	}
	if !isSet("python", "PYTASKS_PYTHON") {
		cfg.Python = c.userPython(".")
	}
	cfg.DrainTimeout, cfg.MinFreeDisk = 0, privateFreeDisk
}

// runPrivate runs a private node in this process.
func (c *cli) runPrivate(ctx context.Context, cfg config.Config) error {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // the owner's pipes close when it dies
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // runs until the process exits
		_, _ = io.Copy(io.Discard, c.In)
		cancel()
	}()
	go func(parent int) {
		for os.Getppid() == parent && client.Pause(ctx, parentPoll) == nil {
		}
		cancel()
	}(os.Getppid())

	dir, remove, err := temporaryFolder()
	if err != nil {
		return err
	}
	defer remove()
	// Keep the token and the secret apart from those of the user's other nodes.
	if err := os.Setenv("XDG_RUNTIME_DIR", dir); err != nil {
		return err
	}
	cfg.DataDir = filepath.Join(dir, "node")
	ready := privateNode{}
	if ready.Python, ready.Client, err = preparePython(ctx, &cfg, dir); err != nil {
		return err
	}
	n, err := c.Open(ctx, cfg)
	if err != nil {
		return err
	}
	// Nobody can run `pytasks var set` before the owner starts. As in `pytasks pack test`, its environment counts.
	if n, ok := n.(secretsUser); ok {
		n.LookUpSecrets(os.LookupEnv)
	}
	running, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	stopped := make(chan error, 1)
	go func() { stopped <- n.Run(running) }()
	if err = client.AwaitReady(ctx, n.URL(), stopped); err == nil {
		ready.URL, ready.Token = n.URL(), client.ReadLocalToken(client.LocalTokenDir(os.Getenv), n.URL())
		err = json.NewEncoder(c.Out).Encode(ready)
	}
	if err == nil {
		select {
		case err := <-stopped:
			return err
		case <-ctx.Done():
			c.reportUnfinished(running, ready)
		}
	}
	stop()
	return errors.Join(err, <-stopped)
}

// reportUnfinished warns about tasks that are lost with a private node. On a cluster they would go on.
func (c *cli) reportUnfinished(ctx context.Context, node privateNode) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	api, err := client.New(client.Options{Addrs: []string{node.URL}, Token: node.Token})
	if err != nil {
		return
	}
	counts, err := api.Count(ctx, url.Values{"status": {"SCHEDULED", "PENDING", "STARTED", "RETRY"}})
	if err == nil && counts.Total > 0 {
		c.Warn(fmt.Sprintf("the development node stops with %s unfinished; to let tasks finish, wait for their results",
			console.Plural(counts.Total, "task")))
	}
}

// removeScript deletes the folder $1 at the end of its input. It tries again, because processes of tasks
// may still be writing there, or may have left folders without permissions.
const removeScript = `read -r _
for try in 1 2 3 4 5; do
	rm -rf -- "$1" && exit
	chmod -R u+rwx "$1"
	[ $try = 1 ] || sleep 1
done`

// temporaryFolder creates a folder, and a shell that deletes it even if this process is killed. remove
// deletes it and waits for that.
func temporaryFolder() (dir string, remove func(), err error) {
	if dir, err = os.MkdirTemp("", "pytasks-dev-"); err != nil {
		return "", nil, fmt.Errorf("create a scratch data directory: %w", err)
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return "", nil, err
	}
	shell := exec.Command("/bin/sh", "-c", removeScript, "sh", dir)
	shell.Dir, shell.SysProcAttr = "/", &syscall.SysProcAttr{Setsid: true}
	shell.Env = []string{"PATH=/usr/bin:/bin:" + os.Getenv("PATH")}
	pipe, err := shell.StdinPipe()
	if err != nil || shell.Start() != nil { // a container may have no shell
		return dir, func() { os.RemoveAll(dir) }, nil
	}
	return dir, func() {
		pipe.Close()
		_ = shell.Wait()
	}, nil
}

func (c *cli) devCommand() *cobra.Command {
	cfg := config.Default()
	cfg.Name, cfg.LogLevel = "dev", "warn"
	cfg.Anonymous = "read" // so that the first steps work without a login
	cmd := &cobra.Command{
		Use: "dev [FILE [ARG...]]",
		Long: `Start a development node, to try things out. Its data is deleted when you stop it with Ctrl-C.

All programs on this machine can submit tasks and read everything without a token. To change
that, use --anonymous none.

With a file, run that Python program on a node of its own, and stop the node when the program ends.
The exit status is the program's. Put options before the file: what follows it goes to the program.
The program and its tasks use the Python of your virtual environment. This node has a free port,
needs a token, and has no sandbox unless you pass --isolation default.`,
		Example: `  pytasks dev
  pytasks dev sim.py
  pytasks dev --cpus 2 sim.py --seeds 100`,
		Args: cobra.ArbitraryArgs,
	}
	config.Bind(cmd.Flags(), &cfg, "http", "cpus", "memory", "gpus", "log-level", "log-format",
		"task-timeout", "pack-timeout", "task-max-memory", "isolation", "task-read", "task-write", "task-env",
		"task-user", "python", "packs", "index", "allow-private", "anonymous")
	private := cmd.Flags().Bool(privateFlag, false, "run a node for the parent process")
	cmd.Flags().Lookup(privateFlag).Hidden = true
	cmd.Flags().SetInterspersed(false)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := config.Load(cmd.Flags(), c.Getenv, ""); err != nil {
			return err
		}
		if len(args) > 0 {
			return c.devProgram(cmd.Context(), args)
		}
		cfg.Packs = commands.ReferencePacks(cfg.Packs, c.Getenv(commands.ReferencePacksEnv))
		cfg.Gossip, cfg.Cluster = "127.0.0.1:0", "127.0.0.1:0" // random ports, so that no other node joins by accident
		if *private {
			c.makePrivate(&cfg, cmd.Flags())
			return c.runPrivate(cmd.Context(), cfg)
		}
		dir, err := os.MkdirTemp("", "pytasks-dev-")
		if err != nil {
			return fmt.Errorf("create a scratch data directory: %w", err)
		}
		defer os.RemoveAll(dir)
		cfg.DataDir = dir
		wantHTTP := cfg.HTTP
		if !cmd.Flags().Changed("http") {
			cfg.HTTP = freeAddr(cfg.HTTP)
		}
		if err := cfg.Validate(); err != nil {
			return err
		}
		return c.dev(cmd.Context(), cfg, wantHTTP)
	}
	return cmd
}

// dev runs a node and prints how to use it once it is ready. If it could not listen at wantHTTP,
// dev says why.
func (c *cli) dev(ctx context.Context, cfg config.Config, wantHTTP string) error {
	n, err := c.Open(ctx, cfg)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancelCause(ctx)
	stopped := make(chan error, 1)
	go func() { stopped <- n.Run(ctx) }()
	if err := client.AwaitReady(ctx, n.URL(), stopped); err != nil {
		stop(err)
		return errors.Join(err, <-stopped)
	}
	withdraw, err := remembered.AnnounceDev(client.LocalTokenDir(c.Getenv), n.URL())
	if err == nil {
		defer withdraw()
	}
	if name := c.Store().CurrentName(); name != remembered.None && err == nil {
		fmt.Fprintf(c.Err, "While this node runs, new commands and programs use it instead of the cluster %s.\n", name)
	} else if name != remembered.None {
		c.Warn(fmt.Sprintf("programs keep using the cluster %s unless you set PYTASKS_ADDR=%s: %v", name, n.URL(), err))
	}
	// The link comes first and alone, so that people see it and can click on it.
	fmt.Fprintf(c.Out, `%s

Open this link in a browser to run tasks and watch them. It signs you in once, within
an hour. For a new link, run: pytasks dashboard

To run a Python function on this node, save it as hello.py:

  from pytasks import task

  @task
  def add(x: int, y: int) -> int:
      return x + y

Then call it in another terminal:

%s  pytasks call hello.py x=1 y=2 --wait

Press Ctrl-C to stop the node and delete its data.
`, c.devLink(ctx, n.URL()), exportAddr(n.URL()))
	if cfg.HTTP != wantHTTP {
		fmt.Fprintf(c.Out, "\nThe usual address %s is in use by another program.\n", wantHTTP)
	}
	defer stop(nil)
	return <-stopped
}

// devLink returns a link that signs a browser in at the node in this process. If that is
// impossible, it returns the address alone: the page also works without a login.
func (c *cli) devLink(ctx context.Context, url string) string {
	api, err := client.New(client.Options{Addrs: []string{url}, TokenDir: client.LocalTokenDir(c.Getenv)})
	if err != nil {
		return url
	}
	_, code, err := api.LoginCode(ctx, time.Hour)
	if err != nil {
		return url
	}
	return url + "/#login=" + code
}

// exportAddr returns the command that makes other programs use a node, or "" if they use it by
// default.
func exportAddr(url string) string {
	if url == client.DefaultAddr {
		return ""
	}
	return "  export PYTASKS_ADDR=" + url + "\n"
}

// freeAddr returns addr if it is free, or else the same host with port 0.
func freeAddr(addr string) string {
	if l, err := net.Listen("tcp", addr); err == nil {
		l.Close()
		return addr
	}
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return addr // Config.Validate returns the error
	}
	return net.JoinHostPort(host, "0")
}

// devProgram runs a Python program on a private node, and then ends this process as the program has
// ended. It returns only if the program could not be started. args are the file and its arguments.
func (c *cli) devProgram(ctx context.Context, args []string) error {
	if _, err := os.Stat(args[0]); err != nil {
		return console.Usagef("pytasks dev takes a Python file to run: %w", err)
	}
	if filepath.Ext(args[0]) == ".ipynb" {
		return console.Usagef("%s is a notebook: open it, and call pytasks.local() in its first cell", args[0])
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
	err = foreground.Run(ctx, program)
	stop()
	if program.ProcessState == nil {
		return fmt.Errorf("run %s: %w", args[0], err)
	}
	foreground.ExitAs(program.ProcessState)
	return nil
}

// startPrivate starts a private node in a new process. argv is the command line of `pytasks dev`. stop
// returns when the node has deleted its files.
func startPrivate(ctx context.Context, argv []string) (node privateNode, stop func(), err error) {
	self, err := os.Executable()
	if err != nil {
		return node, nil, fmt.Errorf("start the development node: %w", err)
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
		return node, nil, fmt.Errorf("start the development node: %w", err)
	}
	stop = func() {
		lifeline.Close()
		_ = cmd.Wait() // the node prints its own errors
	}
	defer context.AfterFunc(ctx, func() { lifeline.Close() })()
	if err := json.NewDecoder(answer).Decode(&node); err != nil {
		stop()
		return node, nil, errors.Join(errors.New("the development node did not start"), context.Cause(ctx))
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

// userPython returns the user's interpreter for a file or folder. It names one that `python3` would not start.
func (c *cli) userPython(source string) string {
	python := userpython.Find(source, c.Getenv)
	if first, _ := exec.LookPath("python3"); python.Why != "" && python.Path != first {
		fmt.Fprintln(c.Err, "pytasks: using "+term.Printable(python.String()))
	}
	return python.Path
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
		err = userpython.WriteClient(client)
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
