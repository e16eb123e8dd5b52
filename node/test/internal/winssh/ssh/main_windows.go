package main

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"

	"golang.org/x/sys/windows"
)

func main() {
	var mode uint32
	input := windows.Handle(os.Stdin.Fd())
	if kind, _ := windows.GetFileType(input); kind == windows.FILE_TYPE_CHAR && windows.GetConsoleMode(input, &mode) != nil {
		check(0, errors.New("GetConsoleMode on STD_INPUT_HANDLE failed with 6"))
	}
	r := request{Args: os.Args[1:], Back: serve(spawn)}
	if require := os.Getenv("SSH_ASKPASS_REQUIRE"); require == "force" || require == "prefer" && os.Getenv("DISPLAY") != "" {
		r.Askpass = os.Getenv("SSH_ASKPASS")
	}
	call(string(check(os.ReadFile(addressFile()))), r, os.Stdin)
}

// spawn runs the command line that ssh has given its shell. Only that of a ProxyCommand begins with exec.
func spawn(ctx context.Context, r request, out, errs io.Writer) *exec.Cmd {
	line, isProxy := strings.CutPrefix(r.Args[0], "exec ")
	if !isProxy {
		line = "cmd.exe /c " + line
	}
	cmd := exec.CommandContext(ctx, check(windows.DecomposeCommandLine(line))[0])
	cmd.SysProcAttr, cmd.Stdout, cmd.Stderr = &syscall.SysProcAttr{CmdLine: line}, out, errs
	return cmd
}
