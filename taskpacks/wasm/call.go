package wasm

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/experimental"
	"github.com/tetratelabs/wazero/experimental/sysfs"
	"github.com/tetratelabs/wazero/sys"

	"pytasks/taskpacks"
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
	files := newFolder(dir, stop)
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
	if exit := (*sys.ExitError)(nil); errors.As(err, &exit) && exit.ExitCode() == 0 {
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
