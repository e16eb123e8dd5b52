package wasm

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"github.com/tetratelabs/wazero/sys"

	"pytasks/taskpacks"
	"pytasks/taskpacks/program"
)

// keepStderr limits how much of a module's log goes into its error, in bytes.
const keepStderr = 4 << 10

// stdout collects a module's standard output, which is its result.
type stdout struct {
	kept  []byte
	limit int64
	stop  func(error) // ends the call
}

// Write implements io.Writer. It stops a module whose result is too long.
func (o *stdout) Write(p []byte) (int, error) {
	if int64(len(o.kept)+len(p)) > o.limit {
		err := tooLarge(o.limit)
		o.stop(err)
		return 0, err
	}
	o.kept = append(o.kept, p...)
	return len(p), nil
}

func tooLarge(limit int64) error {
	return taskpacks.Permanent(&taskpacks.Error{
		Reason: taskpacks.ReasonError, Type: "ResultTooLarge",
		Message: fmt.Sprintf("the result is longer than the limit of %d bytes: return less", limit),
	})
}

// stderr forwards a module's standard error to the task's log, and keeps the end of it for errors.
type stderr struct {
	log  io.Writer
	kept []byte
}

// Write implements io.Writer.
func (e *stderr) Write(p []byte) (int, error) {
	_, _ = e.log.Write(p) // if the log fails, the module can still finish
	e.kept = program.AppendTail(e.kept, p, keepStderr)
	return len(p), nil
}

// end returns the end of the output, without a partial character at its start.
func (e *stderr) end() string {
	end := e.kept
	for len(end) > 0 && !utf8.RuneStart(end[0]) {
		end = end[1:]
	}
	return strings.ToValidUTF8(string(end), "\ufffd")
}

// result returns the module's output as JSON.
func (c *call) result() (json.RawMessage, error) {
	result, err := program.Result(c.task.short, "standard output", c.stdout.kept, c.task.text, c.stderr.end())
	if err == nil && int64(len(result)) > c.stdout.limit { // writing text as JSON makes it longer
		return nil, tooLarge(c.stdout.limit)
	}
	return result, err
}

// taskError converts the error of a module, an exit or a trap, to the error of its task.
func (c *call) taskError(err error) error {
	var exit *sys.ExitError
	switch {
	case c.memory.limitExceeded:
		return &taskpacks.Error{
			Reason: taskpacks.ReasonMemory, Type: "MemoryLimit", Traceback: c.stderr.end(),
			Message: fmt.Sprintf("%s needs more than its limit of %d bytes of memory: use less, or raise \"memory\" of the task",
				c.task.short, len(c.memory.area)),
		}
	case errors.As(err, &exit):
		return program.ExitError(c.task.short, int(exit.ExitCode()), c.stderr.end())
	}
	trap, stack, _ := strings.Cut(strings.TrimPrefix(err.Error(), "wasm error: "), "\n")
	return &taskpacks.Error{
		Reason: taskpacks.ReasonCrash, Type: "Trap",
		Message: fmt.Sprintf("%s trapped: %s", c.task.short, trap), Traceback: c.stderr.end() + stack,
	}
}
