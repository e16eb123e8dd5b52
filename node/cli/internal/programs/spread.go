package programs

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/foreground"
	"pytasks/node/cli/internal/localenv"
	"pytasks/node/cli/internal/spread"
	"pytasks/node/internal/localfile"
)

// exitNotFound is the status of a shell for a command that it cannot start.
const exitNotFound = 127

func (c commands) spreadCommand() *cobra.Command {
	cmd := c.ClientFlags(&cobra.Command{
		Use:   "spread [flags] PROGRAM [ARGUMENT]...",
		Short: "Run a Python program here, and its process pools on the cluster",
		Long: `Run a command on this machine. The process pools of its Python programs run on the cluster, with your Python
environment and your working directory: those of multiprocessing, concurrent.futures, joblib and multiprocess.
Flags come before the program, and those for resources apply to each call.

A pool without a size, or with this machine's number of CPUs, gets the whole cluster. A pool that needs this
machine, for example for shared memory, stays here and says why.

The exit status is that of the program, 127 if it cannot be started, or 255 if the flags are wrong.`,
		Example: `  pytasks spread python study.py
  pytasks spread pylint -j 0 src
  pytasks spread --workers all --memory 4GB --data ../images python resize.py`,
	})
	var o execOptions
	var settings spread.Settings
	flags := cmd.Flags()
	flags.SetInterspersed(false)
	addWorkersFlag(flags, &settings)
	o.addProgramFlags(flags)
	o.addCommonFlags(flags, slices.Concat(notForExec, notForSubmit))
	return passStatus(cmd, func(cmd *cobra.Command, args []string) error {
		env, err := c.configureSpread(cmd, &o, &settings, args)
		if err != nil {
			return err
		}
		program := exec.Command(args[0], args[1:]...)
		program.Env, program.Stdin, program.Stdout, program.Stderr = append(os.Environ(), env...), os.Stdin, os.Stdout, os.Stderr
		report, err := spread.Run(cmd.Context(), program, settings)
		if err != nil && strings.Contains(args[0], " ") {
			err = fmt.Errorf("%w; leave out the quotes, or write sh -c before them", err)
		} else if err != nil && strings.HasSuffix(args[0], ".py") {
			err = fmt.Errorf("%w; to run a Python file, write python before it", err)
		}
		if err != nil {
			return &console.ExitError{Code: exitNotFound, Err: err}
		}
		if !program.ProcessState.Success() {
			c.cancelRuns(context.WithoutCancel(cmd.Context()), report.Runs)
		}
		fmt.Fprintln(c.Err, "pytasks: "+describeSpread(report))
		foreground.ExitAs(program.ProcessState)
		return nil
	})
}

// cancelRuns stops the calls of a program that may have been killed. It tries the newest runs first.
func (c commands) cancelRuns(ctx context.Context, names []string) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	for _, name := range slices.Backward(names) {
		api, err := c.Client()
		var run *wire.Run
		if err == nil {
			run, err = api.Run(ctx, "", name)
		}
		if err == nil && run.Calls.Running+run.Calls.Waiting > 0 {
			_, err = api.CancelRun(ctx, "", name)
		}
		if err != nil {
			c.Warn("calls may still run; `pytasks runs` lists them, and `pytasks runs cancel NAME` stops them: " + err.Error())
			return
		}
	}
}

func addWorkersFlag(flags *pflag.FlagSet, settings *spread.Settings) {
	flags.Func("workers", "give each pool this `size`: a number, or all for the whole cluster", func(text string) (err error) {
		if text == "all" {
			settings.Workers = spread.All
		} else if settings.Workers, err = strconv.Atoi(text); err != nil || settings.Workers < 1 {
			return errors.New("use a number from 1, or all")
		}
		return nil
	})
}

// configureSpread sets the options of the pools, and returns further variables for the program. It does not contact the
// cluster, because the program may make no pool.
func (c commands) configureSpread(cmd *cobra.Command, o *execOptions, s *spread.Settings, args []string) ([]string, error) {
	if err := c.checkProgram(cmd, o, args); err != nil {
		return nil, err
	}
	task, taskErr := o.Submission("")
	env, _, envErr := c.execEnv(o.env)
	token, tokenErr := c.ReadToken()
	dir, dirErr := workingDir()
	o.run.Dir = dir
	if err := cmp.Or(taskErr, envErr, tokenErr, dirErr, o.chooseFolder(cmd.Flags())); err != nil {
		return nil, err
	}
	if err := c.refuseRuns(cmd.Context(), task.After); err != nil {
		return nil, err
	}
	for _, dir := range append(slices.Clone(o.data), o.run.Folder.Path) {
		if _, err := os.Stat(dir); err != nil && dir != "" && o.run.Folder.File == "" {
			return nil, console.Usagef("there is no folder %s", dir)
		}
	}
	task.Run, s.Shared = o.name, o.run.Shared
	text, _ := json.Marshal(task) // it has only numbers and texts
	_ = json.Unmarshal(text, &s.Options)
	delete(s.Options, "type")
	delete(s.Options, "args")
	folder := o.run.Folder
	s.Options["folder"] = besideFile(folder.File, cmp.Or(folder.Path, localfile.Native(dir)))
	s.Options["environment"] = cmp.Or(o.run.Environment, localenv.Local)
	if s.Options["data"] = false; folder.Data != nil {
		s.Options["data"] = besideFile(folder.DataFile, folder.Data)
	}
	env = append(env, variablesForCalls(env))
	if c.Addr != "" {
		env = append(env, "PYTASKS_ADDR="+c.Addr)
	}
	if token != "" {
		env = append(env, "PYTASKS_TOKEN="+token)
	}
	if ca := cmp.Or(c.CA, c.Getenv("PYTASKS_CA")); ca != "" {
		env = append(env, fmt.Sprint("_PYTASKS_CA=", besideFile("", ca)))
	}
	return env, nil
}

// besideFile makes the paths in the value of an option absolute, because the program may change its directory. file has
// set the option, and is "" for a flag. Python refuses values of other types.
func besideFile(file string, value any) any {
	switch value := value.(type) {
	case string:
		if !filepath.IsAbs(value) && !strings.HasPrefix(value, "~") {
			dir, _ := filepath.Abs(filepath.Dir(file))
			return dir + string(filepath.Separator) + value // a link may come before ".."
		}
	case []string:
		for i := range value {
			value[i] = besideFile(file, value[i]).(string)
		}
	case []any:
		for i := range value {
			value[i] = besideFile(file, value[i])
		}
	}
	return value
}

// describeSpread returns the last line.
func describeSpread(r *spread.Report) string {
	if r.Pools == 0 {
		return "the program made no process pool"
	}
	calls := 0
	for _, count := range r.Calls {
		calls += count
	}
	text := console.Plural(calls, "call") + " ran on " + console.Plural(len(r.Calls), "machine")
	if r.Reused > 0 {
		text += ", and " + console.Plural(r.Reused, "result") + " came from an earlier start"
	}
	if r.LocalPools > 0 {
		text += "; " + console.Plural(r.LocalPools, "pool") + " stayed on this machine"
	}
	return text
}
