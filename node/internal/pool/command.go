package pool

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"pytasks/node/config"
	"pytasks/node/internal/loops"
)

const (
	// maxOutput is how much of the end of the output a failure shows, in bytes.
	maxOutput = 600
	// readOutput is more than that, so that no part of an invitation is left without its start.
	readOutput = 16 << 10
	// maxOutputFile is the size at which the file with the output is emptied.
	maxOutputFile = 1 << 20
	// killAfter is how long a command has between SIGTERM and SIGKILL.
	killAfter = 10 * time.Second
)

// invitationText matches invitations, which a script may print with set -x.
var invitationText = regexp.MustCompile(`pti\d+_[\w-]*`)

// nodeOptions returns the variables with which "pytasks start" becomes a node of a pool.
func nodeOptions(p *config.Pool, name, invitation string) []string {
	env := []string{
		"PYTASKS_JOIN=" + invitation, "PYTASKS_NAME=" + name, "PYTASKS_IDLE_EXIT=" + config.ShortDuration(p.IdleExit),
		"PYTASKS_CPUS=" + strconv.Itoa(p.CPUs), "PYTASKS_GPUS=" + strconv.Itoa(p.GPUs),
	}
	if p.Memory > 0 {
		env = append(env, "PYTASKS_MEMORY="+strconv.FormatInt(p.Memory, 10))
	}
	if len(p.Labels) > 0 {
		env = append(env, "PYTASKS_LABEL="+strings.Join(p.Labels, ","))
	}
	if p.TimeLimit > 0 {
		env = append(env, "PYTASKS_TIME_LIMIT="+config.ShortDuration(p.TimeLimit))
	}
	return env
}

// process is a command of a pool that was started.
type process struct {
	cmd  *exec.Cmd
	log  *os.File      // has the output, and no name
	done chan struct{} // closed when the command has returned
	err  error         // set before that
}

// start starts a command with some variables besides environ. Its standard input sets the same variables in a shell,
// because ssh passes no environment. dir is a folder for temporary files.
func start(args, environ, variables []string, dir string) (*process, error) {
	p := &process{cmd: exec.Command(args[0], args[1:]...), done: make(chan struct{})}
	stdin, script, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer stdin.Close()
	for _, v := range variables { // these are a few KiB at most, which a pipe holds
		name, value, _ := strings.Cut(v, "=")
		fmt.Fprintf(script, "export %s='%s'\n", name, strings.ReplaceAll(value, "'", `'\''`))
	}
	_ = script.Close()
	if p.log, err = namelessFile(dir); err != nil {
		return nil, err
	}
	p.cmd.Stdin, p.cmd.Stdout, p.cmd.Stderr = stdin, p.log, p.log
	p.cmd.Env, p.cmd.SysProcAttr = slices.Concat(environ, variables), &syscall.SysProcAttr{Setsid: true}
	if err := p.cmd.Start(); err != nil {
		return nil, errors.Join(err, p.log.Close())
	}
	go func() { // the command may outlive this process, so nobody waits for this goroutine
		p.err = p.cmd.Wait()
		close(p.done)
	}()
	return p, nil
}

// namelessFile returns a file to which processes append, and that is gone once all of them have closed it.
func namelessFile(dir string) (*os.File, error) {
	f, err := os.CreateTemp(dir, "pool-")
	if err != nil {
		return nil, err
	}
	defer os.Remove(f.Name())
	defer f.Close()
	return os.OpenFile(f.Name(), os.O_RDWR|os.O_APPEND, 0)
}

func (p *process) isRunning() bool { return !loops.IsClosed(p.done) }

// stop ends the command and its children, unless it has returned.
func (p *process) stop() {
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		if p.isRunning() {
			_ = syscall.Kill(-p.cmd.Process.Pid, signal)
		}
		select {
		case <-p.done:
		case <-time.After(killAfter):
		}
	}
}

// trim empties the file if a node in the foreground has filled it with its log.
func (p *process) trim() {
	if info, err := p.log.Stat(); err == nil && info.Size() > maxOutputFile {
		_ = p.log.Truncate(0)
	}
}

// explain adds the end of the command's output to a reason, without invitations. p may be nil.
func (p *process) explain(reason string) string {
	if p == nil {
		return reason
	}
	size, _ := p.log.Seek(0, io.SeekEnd)
	data, _ := io.ReadAll(io.NewSectionReader(p.log, max(0, size-readOutput), readOutput))
	return withOutput(reason, string(data))
}

func withOutput(reason, output string) string {
	text := strings.Join(strings.Fields(invitationText.ReplaceAllString(output, "***")), " ")
	if text == "" {
		return reason
	}
	return fmt.Sprintf("%s; its output ended with %q", reason, text[max(0, len(text)-maxOutput):])
}
