package wasm

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/experimental"
	"github.com/tetratelabs/wazero/experimental/sysfs"
	"github.com/tetratelabs/wazero/sys"
	"golang.org/x/sys/unix"

	"pytasks/taskpacks"
	"pytasks/taskpacks/program"
)

// call is a running module.
type call struct {
	task   *task
	memory *memory
	stdout *stdout
	stderr *stderr
	stop   context.CancelCauseFunc
}

// call runs a module until it exits.
func (h *Host) call(parent context.Context, t *task, args []byte) (json.RawMessage, error) {
	ctx, stop := context.WithCancelCause(parent)
	defer stop(nil)
	c := &call{task: t, stop: stop, stderr: &stderr{log: taskpacks.Log(parent)}}
	c.stdout = &stdout{limit: h.cfg.MaxResult, stop: stop}
	if err := h.addCall(c); err != nil {
		return nil, err
	}
	defer h.removeCall(c)

	dir, err := h.takeFolder()
	if err != nil {
		return nil, err
	}
	files := &folder{FS: sysfs.DirFS(dir), open: map[*file]struct{}{}, stop: stop}
	defer func() { h.returnFolder(dir, files.used) }()
	defer files.close()
	if c.memory, err = newMemory(t.memory); err != nil {
		return nil, err
	}
	defer c.memory.release()

	err = h.run(ctx, c, files, args)
	switch cause := context.Cause(ctx); {
	case cause != nil && cause != context.Cause(parent):
		return nil, cause // from stop; the module may have ignored it and exited normally
	case err == nil:
		return c.result()
	case cause != nil:
		return nil, fmt.Errorf("the code was stopped: %w", parent.Err())
	}
	return nil, c.taskError(err)
}

// run returns nil if the module succeeded, and otherwise its *sys.ExitError or trap.
func (h *Host) run(ctx context.Context, c *call, files *folder, args []byte) error {
	task, _ := taskpacks.CallFrom(ctx)
	config := wazero.NewModuleConfig().
		WithName(""). // modules without a name can run several times at once
		WithStartFunctions().
		WithArgs(c.task.module, c.task.short).
		WithEnv("PYTASKS_TASK_ID", task.ID).
		WithEnv("PYTASKS_ATTEMPT", strconv.Itoa(task.Attempt)).
		WithEnv("PYTASKS_NODE", task.Node).
		WithEnv("TMPDIR", "/").
		WithStdin(bytes.NewReader(args)).WithStdout(c.stdout).WithStderr(c.stderr).
		WithFSConfig(wazero.NewFSConfig().(sysfs.FSConfig).WithSysFSMount(files, "/")).
		WithSysWalltime().WithSysNanotime().
		WithNanosleep(func(ns int64) { sleep(ctx, time.Duration(ns)) }).
		WithOsyield(runtime.Gosched).
		WithRandSource(rand.Reader)
	for _, variable := range slices.Concat(h.env, task.Env) {
		name, value, _ := strings.Cut(variable, "=")
		config = config.WithEnv(name, value)
	}
	instance, err := h.runtime.InstantiateModule(experimental.WithMemoryAllocator(ctx, c.memory), c.task.code, config)
	if err != nil {
		return err
	}
	defer instance.Close(context.WithoutCancel(ctx))
	_, err = instance.ExportedFunction("_start").Call(ctx)
	if exit, ok := errors.AsType[*sys.ExitError](err); ok && exit.ExitCode() == 0 {
		return nil
	}
	return err
}

// sleep implements the module's sleep. If ctx ends first, it ends the module, because wazero checks
// ctx only while the module's own code runs.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
		panic(sys.NewExitError(sys.ExitCodeContextCanceled)) // wazero returns this as the error of _start
	}
}

// memory is the memory of a module during one call. It reserves addresses up to the limit, and the
// kernel adds pages when the module uses them. So the memory can grow without copying, and it is
// free as soon as the call ends, not only after the next garbage collection.
type memory struct {
	area          []byte
	limitExceeded bool // the module asked for more than the limit
}

func newMemory(limit int64) (*memory, error) {
	area, err := unix.Mmap(-1, 0, int(limit),
		unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE|unix.MAP_NORESERVE)
	if err != nil {
		return nil, fmt.Errorf("reserve %d bytes of memory for a module: %w; check the node's ulimit -v and -d", limit, err)
	}
	return &memory{area: area}, nil
}

// Allocate implements experimental.MemoryAllocator. A module has only one memory.
func (m *memory) Allocate(_, _ uint64) experimental.LinearMemory { return m }

// Reallocate implements experimental.LinearMemory. If it returns nil, memory.grow returns -1 in the
// module.
func (m *memory) Reallocate(size uint64) []byte {
	if size > uint64(len(m.area)) {
		m.limitExceeded = true
		return nil
	}
	return m.area[:size:size]
}

// Free implements experimental.LinearMemory. It does nothing, because wazero may call it while the
// module still runs: when the context ends. See release.
func (m *memory) Free() {}

// release frees the memory. The module must have stopped.
func (m *memory) release() { _ = unix.Munmap(m.area) }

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
