package cli

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/commands"
	"pytasks/node/cli/internal/console"
	"pytasks/node/config"
	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/packdir"
	"pytasks/taskpacks/sandbox"
	"pytasks/taskpacks/typo"
)

func (c *cli) packTestCommand() *cobra.Command {
	cfg := config.Default()
	cmd := &cobra.Command{
		Use: "test DIR [TYPE [NAME=VALUE...]]",
		Long: `Load the pack in a folder as a node would, and run its tests. With a task type, run
that task instead. The secrets of the tasks come from your environment variables.

An application gets all your environment variables, and those in --env-file. The command imports it and lists its tasks,
but leaves its tests to its own test runner.

The Python environments of packs with requirements are kept in pytasks/envs in your cache folder.`,
		Example: `  pytasks pack test ./hello
  pytasks pack test ./hello hello.main.greet name=World`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return console.Usagef("%s needs the folder of a pack", cmd.CommandPath())
			}
			return nil
		},
	}
	config.Bind(cmd.Flags(), &cfg, "python", "task-timeout", "task-max-memory", "isolation", "task-read", "task-write",
		"task-env")
	app := commands.ApplicationFlags(cmd)
	envFile := cmd.Flags().String("env-file", "", "a .env file with variables for an application")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := config.Load(cmd.Flags(), c.Getenv, ""); err != nil {
			return err
		}
		dir, err := packFolder(args[0])
		if err != nil {
			return err
		}
		if !cmd.Flags().Changed("python") && c.Getenv("PYTASKS_PYTHON") == "" {
			cfg.Python = c.userPython(dir)
		}
		scratch, err := os.MkdirTemp("", "pytasks-pack-")
		if err != nil {
			return fmt.Errorf("create a scratch folder: %w", err)
		}
		defer os.RemoveAll(scratch)
		source := packSource{dir: dir}
		if err := c.stageApplication(&source, scratch, app, *envFile); err != nil {
			return err
		}
		return c.withPack(cmd.Context(), cfg, source, scratch, func(p *packdir.Opened) error {
			if len(args) > 1 {
				ctx, cancel := context.WithTimeoutCause(cmd.Context(), cfg.TaskTimeout,
					fmt.Errorf("the task took longer than --task-timeout %s", config.ShortDuration(cfg.TaskTimeout)))
				defer cancel()
				return c.runPackTask(ctx, p, args[1], args[2:])
			}
			return c.runPackTests(cmd.Context(), p, args[0])
		})
	}
	return cmd
}

// packFolder returns the absolute path of a pack's folder. path may also be a file in it, such as
// main.py.
func packFolder(path string) (string, error) {
	dir, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	info, err := os.Stat(dir)
	switch {
	case err != nil:
		return "", console.Usagef("there is no folder %s", path)
	case info.IsDir():
		return dir, nil
	}
	dir = filepath.Dir(dir)
	for _, file := range []string{"main.py", "__init__.py", taskpacks.ManifestFile} {
		if _, err := os.Stat(filepath.Join(dir, file)); err == nil {
			return dir, nil
		}
	}
	return "", console.Usagef("%s is not in a pack: pass a folder that has a main.py", path)
}

// packSource is a pack to test.
type packSource struct {
	dir       string
	name      string   // "" takes it from the manifest or the folder
	variables []string // of an application, as "KEY=value"
}

// withPack opens a pack, calls do, and closes the pack. scratch is a folder for temporary
// files.
func (c *cli) withPack(
	ctx context.Context, cfg config.Config, source packSource, scratch string, do func(*packdir.Opened) error,
) (err error) {
	if m, err := taskpacks.ReadManifest(source.dir, source.name, "pack"); err == nil { // otherwise, Open reports it
		if err := packdir.CheckNew(source.dir, m); err != nil {
			return err
		}
	}
	env, _ := cfg.TaskEnv.Resolve()
	var box *sandbox.Sandbox
	if cfg.Isolation != config.IsolationOff {
		if box, err = sandbox.Open(sandbox.Config{
			Read: cfg.TaskRead, Write: cfg.TaskWrite, Env: env,
			SameUser: true, // others could not read the pack in the user's own folder
		}); err != nil {
			return err
		}
	}
	runtime, err := packdir.NewWithEnv(packdir.Config{
		WorkDir: scratch, EnvDir: filepath.Join(cacheDir(scratch), "pytasks", "envs"), Python: cfg.Python,
		StartTimeout: cfg.PackTimeout, MaxMemory: cfg.TaskMaxMemory, MaxResult: cfg.MaxResult,
		Sandbox: box, Logger: c.Warnings(),
	}, env)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, runtime.Close()) }()
	runtime.SetVariables(func(string) ([]string, error) { return source.variables, nil })
	p, err := runtime.Open(ctx, source.dir, source.name, nil)
	if err != nil {
		return withTraceback(err)
	}
	c.PrintWarnings(p.Warnings)
	return errors.Join(do(p), p.Close())
}

// cacheDir returns the user's cache folder, or fallback if there is none.
func cacheDir(fallback string) string {
	dir, _ := os.UserCacheDir()
	return cmp.Or(dir, fallback)
}

// withTraceback appends the traceback of the pack's code to an error, if there is one.
func withTraceback(err error) error {
	text := packdir.Traceback(err)
	if code, ok := errors.AsType[*taskpacks.Error](err); ok {
		text = code.Traceback
	}
	if text = strings.TrimRight(text, "\n"); text != "" {
		return fmt.Errorf("%w\n%s", err, text)
	}
	return err
}

// runPackTests lists the tasks of a pack and runs its tests. dir is the folder as the user typed
// it.
func (c *cli) runPackTests(ctx context.Context, p *packdir.Opened, dir string) error {
	funcs := p.Pack.Funcs
	m := p.Manifest
	text := fmt.Sprintf("%s %s (%s) has %s:\n", m.Name, m.Version, m.Kind, console.Plural(len(funcs), "task"))
	for i := range funcs {
		text += "  " + funcs[i].Name + signature(&funcs[i].Spec) + "\n"
	}
	switch {
	case len(funcs) == 0:
		return fmt.Errorf("pack %s has no tasks", p.Manifest.Name)
	case m.Application != nil:
		text += "The application can be installed. To run its tests, use its own test runner.\n"
	case p.Test == nil:
		text += "The pack has no tests, but can be installed. "
		text += fmt.Sprintf("To run a task: pytasks pack test %s %s NAME=VALUE\n", dir, funcs[0].Name)
	}
	if _, err := fmt.Fprint(c.Out, text); err != nil || p.Test == nil {
		return err
	}
	call := taskpacks.Call{}
	for i := range funcs {
		env, _ := c.secretsOf(&funcs[i].Spec)
		call.Env = append(call.Env, env...)
	}
	return p.Test(taskpacks.WithCall(ctx, call), c.Out)
}

// secretsOf returns the secrets of a task as "KEY=value", from the environment variables of this
// process, and the names of those that are not set there.
func (c *cli) secretsOf(s *taskpacks.Spec) (env, missing []string) {
	for _, name := range s.Secrets {
		if value := c.Getenv(name); value != "" {
			env = append(env, name+"="+value)
		} else {
			missing = append(missing, name)
		}
	}
	return env, missing
}

// signature returns the parameters and the result of a task in Python syntax, except that defaults are
// JSON.
func signature(s *taskpacks.Spec) string {
	pack, _, _ := strings.Cut(s.Name, ".")
	plain := strings.NewReplacer("<class '", "", "<enum '", "", "'>", "", "typing.", "", "tasks.packs."+pack+".", "")
	text := "("
	for i := range s.Params {
		p := &s.Params[i]
		if i > 0 {
			text += ", "
		}
		text += p.Name + ": " + plain.Replace(p.Type.String())
		switch {
		case p.Default != nil:
			text += " = " + string(p.Default)
		case !p.Required:
			text += " = ..."
		}
	}
	if text += ")"; s.Returns != nil {
		text += " -> " + plain.Replace(s.Returns.String())
	}
	return text
}

// runPackTask runs one task. What the task prints goes to stderr, its result to stdout.
func (c *cli) runPackTask(ctx context.Context, p *packdir.Opened, taskType string, texts []string) error {
	var names []string
	for i := range p.Pack.Funcs {
		f := &p.Pack.Funcs[i]
		if names = append(names, f.Name); f.Name != taskType {
			continue
		}
		schema, err := commands.DecodeSchema(f.Schema())
		if err != nil {
			return err
		}
		values, err := commands.ParseArgs(taskType, schema, texts, c.In, c.Warn)
		if err != nil {
			return err
		}
		args, err := json.Marshal(values)
		if err != nil {
			return err
		}
		if err := f.Check(args); err != nil {
			return &console.UsageError{Err: err}
		}
		env, missing := c.secretsOf(&f.Spec)
		if missing != nil && p.Manifest.Application == nil { // an application may have it from --env-file
			return fmt.Errorf("%s needs the environment variable %s: set it in your shell", taskType, missing[0])
		}
		call := taskpacks.Call{ID: "test", Attempt: 1, Node: "here", Log: c.Err, Env: env}
		start := time.Now()
		result, err := f.Call(taskpacks.WithCall(ctx, call), args)
		if err != nil {
			return withTraceback(fmt.Errorf("%s failed after %v: %w", taskType, time.Since(start).Round(time.Millisecond), err))
		}
		return c.PrintJSON(result)
	}
	slices.Sort(names)
	return console.Usagef("the pack has no task %q%s", taskType, typo.Hint(taskType, names))
}

// stageApplication changes the source of an application to a copy in scratch with the files that nodes would get.
func (c *cli) stageApplication(source *packSource, scratch string, o *packdir.ApplicationOptions, envFile string) error {
	var body bytes.Buffer
	packed, err := packdir.PackApplication(&body, source.dir, *o)
	if packed == nil && err == nil && envFile != "" {
		return console.Usagef("--env-file is for applications; other packs take their secrets from your environment variables")
	}
	if packed == nil {
		return err
	}
	c.PrintWarnings(packed.Warnings)
	source.name = cmp.Or(packed.Name, packdir.NameOf(filepath.Base(source.dir)))
	if source.variables, err = c.TestVariables(envFile); err != nil {
		return err
	}
	if source.dir, err = os.MkdirTemp(scratch, "application-"); err != nil {
		return fmt.Errorf("create a scratch folder: %w", err)
	}
	limits := archive.Limits{Files: archive.MaxApplicationFiles}
	_, err = archive.Unpack(bytes.NewReader(body.Bytes()), int64(body.Len()), source.dir, limits)
	return err
}
