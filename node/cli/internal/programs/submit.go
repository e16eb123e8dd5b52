package programs

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/execrun"
	"pytasks/node/cli/internal/localenv"
	"pytasks/node/cli/internal/spread"
)

// notForSubmit are more task options that make no sense for a program. It never runs again after its own failure.
var notForSubmit = []int{wire.OptionCache, wire.OptionMaxAttempts, wire.OptionRetryOn, wire.OptionOnAbort}

func (c commands) submitCommand() *cobra.Command {
	cmd := c.ClientFlags(&cobra.Command{
		Use:   "submit [flags] PROGRAM [ARGUMENT]...",
		Short: "Run a whole program on the cluster, also while you are away",
		Long: `Run a program on the cluster, with your Python environment and your working directory. Flags come before
the program. A single argument is a line for bash.

It shows the output, brings back the files, and exits with the program's status, or with 255 if pytasks
fails. After Ctrl-C, the program goes on, and "pytasks runs attach" does the same from any machine.

Pools and tasks in the program use the same cluster. If its node dies, the program restarts on another,
and gets the results of its finished calls. So it does if you submit it again with the same --run.`,
		Example: `  pytasks submit --run study python study.py
  pytasks submit --spread python uses_multiprocessing.py
  pytasks submit --detach --gpu 1 --memory 16GB python train.py --epochs 50
  pytasks submit --detach --after prep python train.py
  pytasks submit 'make data && python fit.py > fit.txt'`,
	})
	o := execOptions{once: true, retries: 1, run: execrun.Config{MaxArgs: 1}}
	flags := cmd.Flags()
	flags.SetInterspersed(false)
	detach := flags.BoolP("detach", "d", false, "print the name of the run and return, as soon as the cluster has everything")
	noRestart := flags.Bool("no-restart", false, "let the program fail if its node is lost or shut down")
	spreads := flags.Bool("spread", false, "run the program's process pools on the cluster, as pytasks spread does")
	var settings spread.Settings
	addWorkersFlag(flags, &settings)
	o.addProgramFlags(flags)
	o.addCommonFlags(flags, slices.Concat(notForExec, notForSubmit))
	flags.Lookup("after").Usage = "start when the program of this run has succeeded, and with its files; can be repeated"
	return passStatus(cmd, func(cmd *cobra.Command, args []string) error {
		if err := c.configureSubmit(cmd, &o, args); err != nil {
			return err
		}
		switch {
		case *spreads && o.run.Environment == localenv.Nodes:
			return console.Usagef("--spread needs your environment; leave out --environment nodes")
		case *spreads:
			settings.Shared = o.run.Shared
			o.run.Environment, o.run.Env = localenv.Local, append(o.run.Env, settings.Variable())
		case settings.Workers != 0:
			return console.Usagef("--workers needs --spread")
		}
		if err := c.followPrograms(cmd.Context(), o.run.API, &o.run.Task); err != nil {
			return err
		}
		if *noRestart {
			o.run.Task.Retry = &wire.Retry{MaxAttempts: 1, On: []string{}}
		}
		return c.runExec(cmd.Context(), o.run, func(ctx context.Context, cfg execrun.Config) (int, error) {
			return execrun.Submit(ctx, cfg, *detach)
		})
	})
}

// addProgramFlags adds the flags that `spread` has, too.
func (o *execOptions) addProgramFlags(flags *pflag.FlagSet) {
	flags.StringVar(&o.name, "run", "", "name the run; if you submit to it again, it keeps the results of equal calls")
	flags.StringVar(&o.run.Folder.Path, "folder", "",
		"send this folder (default: folder under [tool.pytasks] in pyproject.toml, or the working directory)")
	flags.Var(localenv.Flag{To: &o.run.Environment}, "environment", "with nodes, your Python environment stays here "+
		"(default: environment under [tool.pytasks] in pyproject.toml, or local)")
}

// checkProgram checks the command line of `submit` or `spread`.
func (c commands) checkProgram(cmd *cobra.Command, o *execOptions, args []string) error {
	first, _, isAssignment := strings.Cut(cmp.Or(args...), "=")
	switch name := cmd.Name(); {
	case c.JSON:
		return console.Usagef("%s prints the output of the program; for JSON, use `pytasks runs show NAME --json`", name)
	case strings.TrimSpace(first) == "":
		return console.Usagef("%s needs a program, as in `pytasks %[1]s python study.py`", name)
	case len(args) > 1 && isAssignment && variableName.MatchString(first):
		return console.Usagef("to set a variable, write --env before %s", args[0])
	case cmd.Flags().Changed("folder") && o.run.Folder.Path == "":
		return console.Usagef("--folder needs a path; to send only the files that a command names, use `pytasks exec`")
	case cmd.Flags().Changed("run") && !isRunName(o.name):
		return console.Usagef("--run: use a name of 1 to %d characters, without /", wire.MaxRunName)
	}
	return nil
}

// variablesForCalls returns the variable that makes a program pass some others on to its calls.
func variablesForCalls(env []string) string {
	forCalls := "_PYTASKS_VARIABLES="
	for _, text := range env {
		if name, _, _ := strings.Cut(text, "="); !strings.HasPrefix(name, "PYTASKS_") {
			forCalls += name + " "
		}
	}
	return forCalls
}

// configureSubmit completes o.run, as for `exec --once`.
func (c commands) configureSubmit(cmd *cobra.Command, o *execOptions, args []string) error {
	if err := c.checkProgram(cmd, o, args); err != nil {
		return err
	}
	o.quote, o.isProgram = len(args) > 1, true
	if c.Getenv(execrun.ReuseVariable) != "" {
		o.env = slices.Insert(o.env, 0, execrun.ReuseVariable)
	}
	err := c.configureExec(cmd, o, args)
	o.run.Env = slices.Insert(o.run.Env, 0, variablesForCalls(o.run.Env), "PYTHONUNBUFFERED=1") // lines appear when they are printed
	if o.run.Folder.Path == "" {
		o.run.Folder.Path, o.run.Folder.File = ".", ""
	}
	return err
}
