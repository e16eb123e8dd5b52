package cli

import (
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
