package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/foreground"
	"pytasks/node/cli/internal/reproduce"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/python"
)

func (c *cli) taskDebugCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "debug ID",
		Long: `Download the code, the arguments and the files of a Python task, and run it on this
machine. pdb opens at its exception, at a breakpoint(), or when you press Ctrl-C. The record of the task does not change.
A task that has a folder runs in a temporary copy of that folder and its data, as the cluster had them.

The task gets the packages of your Python, and your environment variables, which must include its secrets. It runs
with your rights and without a sandbox, so the command asks first if the code or the arguments come from another user.`,
		Example: `  pytasks task debug 01a282cb
  pytasks task debug 01a282cb --python .venv/bin/python`,
	}
	interpreter := cmd.Flags().String("python", "",
		"the interpreter (default: that of the active environment or the project, or python3)")
	yes := cmd.Flags().BoolP("yes", "y", false, "run the code of other users without asking")
	c.WithTask(cmd, func(ctx context.Context, api *client.Client, id string) error {
		t, err := reproduce.Find(ctx, api, id)
		if err != nil {
			return err
		}
		if _, missing := c.secretsOf(&taskpacks.Spec{Secrets: t.Spec.Secrets}); missing != nil {
			return fmt.Errorf("%s needs the secrets %s, and the cluster never gives them out; "+
				"set them as environment variables", t.Type, strings.Join(missing, ", "))
		}
		if err := c.confirmCode(ctx, t, *yes); err != nil {
			return err
		}
		if *interpreter == "" {
			*interpreter = c.userPython(".")
		}
		return c.debugTask(ctx, api, t, *interpreter)
	})
	_ = cmd.Flags().MarkHidden("json") // the output is that of pdb
	return cmd
}

// confirmCode asks before a task runs whose code or arguments somebody else may have chosen.
func (c *cli) confirmCode(ctx context.Context, t *reproduce.Task, yes bool) error {
	for _, text := range t.Others {
		fmt.Fprintln(c.Err, term.Printable(text))
	}
	if len(t.Others) == 0 || yes {
		return nil
	}
	fmt.Fprintln(c.Err, "Its code and its pickles would run with your rights, outside of any sandbox: "+
		"they can use your files and your tokens.")
	return c.Ask(ctx, "Run it on this machine?")
}

// debugTask runs a task in a temporary folder.
func (c *cli) debugTask(ctx context.Context, api *client.Client, t *reproduce.Task, interpreter string) (err error) {
	scratch, err := os.MkdirTemp("", "pytasks-debug-")
	if err != nil {
		return fmt.Errorf("create a scratch folder: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(scratch)) }()
	dir, err := process.RealPath(scratch)
	if err != nil {
		return err
	}
	cfg := config.Config{Python: interpreter, Isolation: config.IsolationOff}
	if interpreter, _, err = preparePython(ctx, &cfg, dir); err != nil {
		return err
	}
	if t.Folder != "" {
		fmt.Fprintln(c.Err, "Downloading a temporary copy of the task's folder. Paths that pytasks cannot translate, "+
			"such as those in files, still lead to your own folder.")
	}
	cmd, version, err := t.Command(ctx, dir, python.DebugOptions{
		Python: interpreter, Cache: filepath.Join(cacheDir(dir), "pytasks", "envs"),
		Env: slices.Concat(os.Environ(), cfg.TaskEnv, c.ClusterEnv(ctx, api)),
	})
	if err != nil {
		return err
	}
	for _, file := range cmd.ExtraFiles {
		defer file.Close()
	}
	text := fmt.Sprintf("Running %s of release %s with Python %s (%s).", t.Type, t.Release, version, interpreter)
	if sent := t.Pack.Environment; sent != nil && sent.Python != version {
		text += " Its sender had Python " + sent.Python + "; choose another one with --python."
	}
	if t.Pack.Application {
		text += "\nThe application gets your environment variables, not those on the cluster."
	}
	if t.Error != nil {
		text += "\nOn the cluster: " + console.Truncate(term.Printable(t.Error.String()))
	}
	fmt.Fprintln(c.Err, term.PrintableLines(text))
	cmd.Stdin, cmd.Stdout, cmd.Stderr = c.In, term.Unfiltered(c.Out), term.Unfiltered(c.Err) // the runner has a filter
	err = foreground.Run(ctx, cmd)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == ExitFailed {
		return &console.ExitError{Code: ExitFailed} // Python has said why
	} else if ok {
		return fmt.Errorf("the process of the task has ended: %w", err)
	}
	return err
}
