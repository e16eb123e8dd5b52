package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
)

// main is the relay until its input closes. The real ssh also runs it, as its shell and as its SSH_ASKPASS.
func main() {
	back, askpass := os.Getenv("WINSSH_BACK"), os.Getenv("WINSSH_ASKPASS")
	switch {
	case back == "":
		check(0, os.WriteFile(addressFile()+".new", []byte(serve(ssh)), 0o644))
		check(0, os.Rename(addressFile()+".new", addressFile()))
		_, _ = io.Copy(io.Discard, os.Stdin)
	case os.Args[1] == "-c" && strings.HasPrefix(os.Args[2], "exec "):
		call(back, request{Args: os.Args[2:]}, os.Stdin)
	case os.Args[1] == "-c":
		call(back, request{Args: os.Args[2:]}, strings.NewReader(""))
	case askpass != "":
		call(back, request{Args: []string{askpass}}, strings.NewReader(""))
	default:
		for {
			_ = syscall.Pause()
		}
	}
}

func ssh(ctx context.Context, r request, out, errs io.Writer) *exec.Cmd {
	self := check(os.Executable())
	cmd := exec.CommandContext(ctx, "ssh", r.Args...)
	cmd.Env = append(os.Environ(), "SHELL="+self, "SSH_ASKPASS="+self, "SSH_ASKPASS_REQUIRE=force",
		"WINSSH_BACK="+r.Back, "WINSSH_ASKPASS="+r.Askpass)
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = out, errs, &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	if slices.ContainsFunc(r.Args, func(arg string) bool { return strings.HasPrefix(arg, "-G") }) {
		cmd.Stdout = crlf{out}
		return cmd
	}
	config, _ := exec.Command("ssh", append([]string{"-G"}, r.Args...)...).Output() // ssh itself reports an error
	if bytes.Contains(config, []byte("\ncontrolpath ")) || bytes.Contains(config, []byte("\nproxyusefdpass yes")) {
		cmd.Err = errors.New("getsockname failed: Not a socket")
	}
	return cmd
}

type crlf struct{ io.Writer }

func (w crlf) Write(data []byte) (int, error) {
	_, err := w.Writer.Write(bytes.ReplaceAll(data, []byte("\n"), []byte("\r\n")))
	return len(data), err
}
