package command

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"runtime"
	"strconv"
	"strings"
	"syscall"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/program"
)

// command is a task whose code is a program.
type command struct {
	host    *process.Host
	dir     string // the pack's folder
	name    string // the task's short name
	params  []taskpacks.Param
	program string   // an absolute path
	args    []string // with placeholders if input is viaArgv
	input   string
	output  string
}

// run implements taskpacks.Run.
func (c *command) run(ctx context.Context, args json.RawMessage) (json.RawMessage, error) {
	argv, stdin, err := c.prepare(args)
	if err != nil {
		return nil, taskpacks.Permanent(err)
	}
	call, _ := taskpacks.CallFrom(ctx)
	out, err := c.host.RunOnce(ctx, process.Program{
		Argv: argv, Stdout: c.output != viaFD4, Read: []string{c.dir},
		Env: append([]string{
			"PYTASKS_PACK_DIR=" + c.dir, "PYTASKS_TASK_ID=" + call.ID,
			"PYTASKS_ATTEMPT=" + strconv.Itoa(call.Attempt), "PYTASKS_NODE=" + call.Node,
		}, call.Env...),
	}, stdin)
	if err != nil {
		return nil, c.startError(err)
	}
	if out.Exit != 0 {
		return nil, program.ExitError(c.name, out.Exit, string(out.Stderr))
	}
	if c.output == viaFD4 {
		return program.Result(c.name, "file descriptor 4", out.FD4, false, string(out.Stderr))
	}
	return program.Result(c.name, "standard output", out.Stdout, c.output == viaText, string(out.Stderr))
}

// prepare returns the command line and the standard input for a call.
func (c *command) prepare(args json.RawMessage) (argv []string, stdin []byte, err error) {
	argv = append(argv, c.program)
	if c.input == viaJSON {
		return append(argv, c.args...), args, nil
	}
	var values map[string]json.RawMessage // not any, because a float64 would lose digits
	if err := json.Unmarshal(args, &values); err != nil {
		return nil, nil, fmt.Errorf("read the arguments: %w", err)
	}
	texts := make(map[string]string, len(c.params))
	for _, p := range c.params {
		text, err := argText(values[p.Name])
		if err != nil {
			return nil, nil, fmt.Errorf("param %s: %w", p.Name, err)
		}
		texts[p.Name] = text
	}
	for _, arg := range c.args {
		argv = append(argv, placeholder.ReplaceAllStringFunc(arg, func(match string) string {
			return texts[match[1:len(match)-1]]
		}))
	}
	return argv, nil, nil
}

// argText returns a value as part of an argument: strings as they are, other values as JSON, and
// "null" if there is none.
func argText(v json.RawMessage) (string, error) {
	switch {
	case len(v) == 0:
		return "null", nil
	case v[0] != '"':
		return string(v), nil
	}
	var text string
	if err := json.Unmarshal(v, &text); err != nil {
		return "", err
	}
	if strings.ContainsRune(text, 0) {
		return "", errors.New("an argument of a program cannot contain the character NUL")
	}
	return text, nil
}

// startError explains to the pack's author why the system could not start a program. It returns
// other errors unchanged.
func (c *command) startError(err error) error {
	hint := ""
	switch e := (*process.StartError)(nil); {
	case !errors.As(err, &e):
		return err
	case errors.Is(err, syscall.E2BIG):
		hint = `its arguments are too long for the system: use "input": "json"`
	case errors.Is(err, syscall.ENOEXEC):
		hint = "it is neither a program for " + runtime.GOOS + "-" + runtime.GOARCH + " nor a script that starts with #!"
	case errors.Is(err, process.ErrNoExec): // not permanent: another node may be able to run it
		return &taskpacks.Error{
			Reason: taskpacks.ReasonError, Type: "StartError", Message: c.name + " could not start: " + e.Err.Error(),
		}
	case errors.Is(err, fs.ErrNotExist):
		hint = "it does not exist, or the interpreter in its first line does not"
	default:
		return err
	}
	return taskpacks.Permanent(&taskpacks.Error{
		Reason: taskpacks.ReasonError, Type: "StartError",
		Message: c.name + " could not start: " + hint, Traceback: err.Error(),
	})
}
