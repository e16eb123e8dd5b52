package up

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"pytasks/node/client"
	"pytasks/node/datadir"
	"pytasks/node/internal/remembered"
)

// The files in the folder of a node; see the package's comment.
const (
	programFile = "pytasks"
	configFile  = "node.yaml"
	optionsFile = "options.yaml"
	secretFile  = "secret"
	dataFolder  = "data"
	lockFile    = "up.lock" // of the agent
	logFile     = "node.log"
	runFolder   = "run"
	serviceFile = "service.json"
	runningFile = "run/lock"   // of the supervisor
	exitFile    = "run/exit"   // why the node last ended by itself
	openedFile  = "run/shared" // the shared paths that the running node has opened

	maxLog = 10 << 20 // bytes in each of two files
	poll   = 100 * time.Millisecond
)

func binaryFile(digest string) string { return "bin/pytasks-" + digest[:16] }

// folder is the absolute path of a node's folder.
type folder string

func (f folder) path(name string) string { return filepath.Join(string(f), name) }

// service says how the supervisor runs the node. It is the content of serviceFile.
type service struct {
	Name        string
	Ports       Ports
	Flags, Env  []string
	StopTimeout time.Duration // from SIGTERM to SIGKILL
	Shared      sharing
}

// service returns the zero value if no node is installed.
func (f folder) service() (s service) {
	_ = readJSON(f.path(serviceFile), &s) // the next install replaces a damaged file
	return s
}

// OnHost returns getenv. If this is the program of a node that Up has installed, the result also leads commands to
// that node and its token, unless the user has chosen a cluster.
func OnHost(getenv func(string) string) func(string) string {
	self, _ := os.Executable() // without it, there is no serviceFile
	self, _ = filepath.EvalSymlinks(self)
	f := folder(filepath.Dir(filepath.Dir(self)))
	s := f.service()
	if s.Name == "" || getenv("PYTASKS_ADDR") != "" || getenv(remembered.Variable) != "" {
		return getenv
	}
	own := map[string]string{
		"PYTASKS_ADDR": fmt.Sprint("127.0.0.1:", s.Ports[httpPort]), "XDG_RUNTIME_DIR": f.path(runFolder),
	}
	return func(name string) string { return cmp.Or(own[name], getenv(name)) }
}

// lock locks a file until it is closed. Unlike flock, this kind of lock can name its process.
func lock(path string) (*os.File, error) {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.FcntlFlock(file.Fd(), syscall.F_SETLK, &syscall.Flock_t{Type: syscall.F_WRLCK}); err != nil {
		return nil, errors.Join(fmt.Errorf("lock %s: %w", path, err), file.Close())
	}
	return file, nil
}

// supervisor returns the process id of the running supervisor, or 0.
func (f folder) supervisor() int {
	file, err := os.Open(f.path(runningFile))
	if err != nil {
		return 0
	}
	defer file.Close()
	held := syscall.Flock_t{Type: syscall.F_WRLCK}
	if syscall.FcntlFlock(file.Fd(), syscall.F_GETLK, &held) != nil || held.Type == syscall.F_UNLCK {
		return 0
	}
	return max(0, int(held.Pid))
}

// Supervise runs the node in a folder, and starts it again whenever it ends. It stops the node and returns when ctx
// ends or the folder is deleted.
func Supervise(ctx context.Context, dir string) error {
	f := folder(dir)
	held, err := lock(f.path(runningFile))
	if err != nil {
		return fmt.Errorf("the node may be running already: %w", err)
	}
	defer held.Close()
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP) // the node would inherit signal.Ignore
	runtime.LockOSThread()                                 // see endWithParent
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		for client.Pause(ctx, time.Second) == nil {
			if _, err := os.Stat(held.Name()); errors.Is(err, os.ErrNotExist) {
				stop()
			}
		}
	}()
	for pause := time.Second; ; pause = min(2*pause, time.Minute) {
		started, output := time.Now(), &tail{echo: boundedLog(f.path(logFile))}
		err := f.runNode(ctx, f.service(), output)
		if ctx.Err() != nil {
			return nil
		}
		if time.Since(started) > time.Minute {
			pause = time.Second
		}
		_ = os.WriteFile(f.path(exitFile), fmt.Appendf(nil, "%s (%v)", output.last(1), err), 0o600)
		fmt.Fprintf(output, "%s the node has ended (%v); starting it again in %s\n",
			time.Now().Format(time.RFC3339), err, pause)
		if client.Pause(ctx, pause) != nil {
			return nil
		}
	}
}

func (f folder) runNode(ctx context.Context, s service, output io.Writer) error {
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	shared, err := f.sharingFlags(s.Shared)
	if err != nil {
		fmt.Fprintln(output, time.Now().Format(time.RFC3339), err)
	}
	node := exec.CommandContext(ctx, f.path(programFile),
		slices.Concat([]string{"start", "--config", f.path(configFile)}, s.Flags, shared)...)
	node.Dir, node.Env, node.Stdout, node.Stderr, node.SysProcAttr = string(f), s.Env, w, w, endWithParent()
	node.Cancel, node.WaitDelay = func() error { return node.Process.Signal(syscall.SIGTERM) }, s.StopTimeout
	ended := make(chan error)
	if err = errors.Join(node.Start(), w.Close()); err != nil {
		return err
	}
	go func() {
		err := node.Wait()
		_ = r.SetReadDeadline(time.Now().Add(time.Second)) // its children may still have the pipe
		ended <- err
	}()
	_, _ = io.Copy(output, r)
	return cmp.Or(<-ended, errors.New("exit status 0"))
}

// boundedLog is the path of a file that is renamed when it is full.
type boundedLog string

func (l boundedLog) Write(p []byte) (int, error) {
	if info, err := os.Stat(string(l)); err == nil && info.Size()+int64(len(p)) > maxLog {
		if err := os.Rename(string(l), string(l)+".1"); err != nil {
			return 0, err
		}
	}
	file, err := os.OpenFile(string(l), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return 0, err
	}
	defer file.Close()
	return file.Write(p)
}

// start starts the supervisor so that it outlives the login.
func (f folder) start() error {
	_ = os.Remove(f.path(exitFile))
	if _, err := command("", "systemctl", "--user", "restart", filepath.Base(f.unit())); err != nil {
		cmd := exec.Command(f.path(programFile), "host", "run", string(f))
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		if err := cmd.Start(); err != nil {
			return err
		}
		go cmd.Wait() // only matters if it ends before this process
	}
	for deadline := time.Now().Add(time.Minute); f.supervisor() == 0; time.Sleep(poll / 5) {
		if time.Now().After(deadline) {
			return fmt.Errorf("the supervisor did not start; to see why, run: %s", f.commandLine())
		}
	}
	return nil
}

// stop stops the node gracefully, if it runs. The supervisor limits how long that takes.
func (f folder) stop() error {
	pid := f.supervisor()
	if pid == 0 {
		return nil
	}
	err := syscall.Kill(pid, syscall.SIGTERM)
	for deadline := time.Now().Add(f.service().StopTimeout + time.Minute); f.supervisor() == pid; time.Sleep(poll / 5) {
		if err != nil || time.Now().After(deadline) {
			return errors.Join(fmt.Errorf("cannot stop the node; end process %d yourself", pid), err)
		}
	}
	return nil
}

func (f folder) commandLine() string {
	return fmt.Sprintf("'%s' host run '%s'", f.path(programFile), f)
}

// unit returns the file of the node's systemd service.
func (f folder) unit() string {
	return filepath.Join(os.Getenv("HOME"), ".config/systemd/user", "pytasks-"+nodeName(filepath.Base(string(f)))+".service")
}

const unitText = `# Written by pytasks up, and removed by pytasks down.
[Unit]
Description=pytasks node
# Other machines may share this home folder.
ConditionHost=%s

[Service]
ExecStart=%s
Restart=on-failure
RestartSec=2s
# A task that runs out of memory must not stop the node.
OOMPolicy=continue
KillMode=mixed
# The supervisor has its own limit.
TimeoutStopSec=infinity
TasksMax=infinity

[Install]
WantedBy=default.target
`

// enable makes the node start when the machine boots. Otherwise, the error says what that would need.
func (f folder) enable() error {
	if strings.ContainsAny(string(f), "'%$\\\n") {
		return fmt.Errorf("systemd and cron cannot use the path %q; choose a plain one with --dir", f)
	}
	if f.enableUnit() == nil {
		_ = f.setCron(false) // most machines with systemd have no such entry
		return nil
	}
	if err := f.setCron(true); err != nil {
		return fmt.Errorf("ask an administrator for `loginctl enable-linger %s`, or for a crontab (%w), "+
			"and run `pytasks up` again", os.Getenv("USER"), err)
	}
	return nil
}

func (f folder) enableUnit() error {
	if _, err := command("", "systemctl", "--user", "show-environment"); err != nil {
		return err
	}
	// Without lingering, systemd runs a user's services only during a login.
	if out, _ := command("", "loginctl", "show-user", fmt.Sprint(os.Getuid()), "-p", "Linger"); out != "Linger=yes\n" {
		if _, err := command("", "loginctl", "--no-ask-password", "enable-linger"); err != nil {
			return err
		}
	}
	host, _ := os.Hostname()
	err := os.MkdirAll(filepath.Dir(f.unit()), 0o700)
	if err == nil {
		err = datadir.WriteDurably(f.unit(), fmt.Appendf(nil, unitText, host, f.commandLine()))
	}
	if err == nil {
		_, err = command("", "systemctl", "--user", "enable", f.unit())
	}
	if err != nil {
		_ = os.Remove(f.unit())
	}
	return err
}

// disable reverts enable, except for lingering, which other services may need.
func (f folder) disable() error {
	_, _ = command("", "systemctl", "--user", "disable", filepath.Base(f.unit())) // removing the file is enough
	return errors.Join(os.RemoveAll(f.unit()), f.setCron(false))
}

// setCron adds or removes the node's line in the user's crontab.
func (f folder) setCron(wanted bool) error {
	old, err := command("", "crontab", "-l")
	if err != nil && !wanted {
		return nil
	}
	if err != nil && !strings.Contains(err.Error(), "no crontab") && !strings.Contains(err.Error(), "No such file") {
		return err // writing now could delete the user's entries
	}
	line := "@reboot " + f.commandLine() + "\n"
	if strings.Contains(old, line) == wanted {
		return nil
	}
	text := strings.ReplaceAll(old, line, "")
	if wanted {
		text = line + old
	}
	_, err = command(text, "crontab", "-")
	return err
}

// endsAtLogout reports whether the machine kills the processes of a login when it ends.
func (f folder) endsAtLogout() bool {
	out, _ := command("", "busctl", "get-property", "org.freedesktop.login1", "/org/freedesktop/login1",
		"org.freedesktop.login1.Manager", "KillUserProcesses")
	return out == "b true\n" && !exists(f.unit())
}

// command runs a tool of the system, and returns its output. An error has its last message.
func command(input, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	cmd, stderr := exec.CommandContext(ctx, name, args...), &tail{}
	cmd.Stdin, cmd.Stderr, cmd.WaitDelay = strings.NewReader(input), stderr, time.Second
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	out, err := cmd.Output()
	if text := stderr.last(2); err != nil && text != "" {
		err = errors.New(text)
	}
	return string(out), err
}

func readJSON(path string, v any) error {
	text, err := os.ReadFile(path)
	return cmp.Or(err, json.Unmarshal(text, v))
}

func exists(file string) bool {
	_, err := os.Stat(file)
	return err == nil
}
