//go:build unix

// Package foreground runs a user's program as if the shell had started it.
package foreground

import (
	"context"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"syscall"
	"time"
)

// Run runs a program in this process group, so that the terminal and job control work as
// usual. The program gets each signal once, whether it was sent to this process or to the group.
func Run(ctx context.Context, program *exec.Cmd) error {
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

// ExitAs ends this process with the status of another one. A shell leaves a loop after Ctrl-C only if
// the command has died of the signal.
func ExitAs(state *os.ProcessState) {
	status := state.Sys().(syscall.WaitStatus)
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
