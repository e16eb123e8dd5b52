package commands

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/localfolder"
	"pytasks/node/cli/internal/runview"
	"pytasks/node/cli/internal/term"
	"pytasks/node/cli/internal/userpython"
	"pytasks/node/client"
	"pytasks/taskpacks"
	"pytasks/taskpacks/textfile"
	"pytasks/taskpacks/typo"
)

func (c *CLI) runCommand() *cobra.Command {
	var o console.TaskOptions
	var wait, logs bool
	cmd := c.ClientFlags(&cobra.Command{
		Use:   "call TYPE|SCRIPT.py[::TASK] [NAME=VALUE... | @FILE | -]",
		Short: "Call one task", Aliases: []string{"run"},
		Long: `Queue a task and print its id. With --wait, wait until it is finished and print its
result as JSON. If the task fails, the error goes to stderr and the exit code is 1.

The task can be a function with @task in a Python file on this machine. The file is sent to
the cluster with the modules beside it that it imports. If it has several tasks, and you name
none, they are listed.

Arguments are converted to the types that the task declares: x=1 is a number for an int and a string
for a str. Write lists, dicts and dataclasses as JSON. Python's True, False and None mean true, false
and null. You can also write:

  NAME=@FILE    read the value from a file
  NAME=-        read the value from standard input
  NAME=@@TEXT   a string that starts with @
  @FILE or -    read all arguments from a JSON object`,
		Example: `  pytasks call test.main.add x=1 y=2 --wait
  pytasks call test.main.echo value='{"a": [1, 2]}' --delay 10s --tag night
  pytasks call test.main.add @args.json
  pytasks call sim.py::simulate seed=3 --wait`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return console.Usagef("%s needs a task type, such as test.main.add", cmd.CommandPath())
			}
			return nil
		},
	})
	flags := cmd.Flags()
	flags.BoolVar(&wait, "wait", false, "wait for the result and print it")
	flags.BoolVar(&logs, "logs", false, "with --wait, show what the task prints, on stderr")
	o.AddAll(cmd, wire.InBody)
	c.environmentFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if logs && !wait {
			return console.Usagef("--logs needs --wait; to see the log of a task later, run `pytasks task logs -f ID`")
		}
		task, err := o.Submission(args[0])
		if err != nil {
			return err
		}
		api, err := c.Client()
		if err != nil {
			return err
		}
		for i, text := range task.After {
			if task.After[i], err = FindTask(cmd.Context(), api, text); err != nil {
				return err
			}
		}
		var schema json.RawMessage
		if file, function, ok := scriptFile(args[0]); ok {
			if task.Release != "" {
				return console.Usagef("--release needs a task type of an installed pack, and %s is a file", file)
			}
			schema, err = c.runScript(cmd.Context(), api, task, file, function)
			if schema == nil {
				return err
			}
		} else if c.environment != "" {
			return console.Usagef("--environment is for scripts; an installed pack has the packages that it was installed with")
		} else {
			schema, err = c.schemaOf(cmd.Context(), api, task.Type, task.Release)
		}
		if err != nil {
			return err
		}
		if err := c.readArgs(cmd.Context(), api, task, schema, args[1:]); err != nil {
			return err
		}
		sending, bar := c.uploadBar(cmd.Context())
		t, err := api.Submit(sending, task, rand.Text())
		bar.Close()
		if err != nil {
			return err
		}
		return c.finishRun(cmd.Context(), api, t, wait, logs)
	}
	return c.CompleteFirst(cmd, completeTypes)
}

// readArgs sets the args of a task from NAME=VALUE texts and the parameters of its type.
func (c *CLI) readArgs(
	ctx context.Context, api *client.Client, task *client.Submission, schemaText json.RawMessage, texts []string,
) error {
	schema, err := DecodeSchema(schemaText)
	if err != nil {
		return err
	}
	sending, bar := c.uploadBar(ctx)
	texts, err = uploadFiles(sending, api, schema, texts)
	bar.Close()
	if err != nil {
		return err
	}
	task.Args, err = ParseArgs(task.Type, schema, texts, c.In, c.Warn)
	return err
}

// uploadBar returns a context whose requests show in a bar how much they have sent. The caller must close the bar.
func (c *CLI) uploadBar(ctx context.Context) (context.Context, *term.Bar) {
	bar := c.ProgressBar("sending the task")
	if bar == nil {
		return ctx, nil
	}
	return client.WithUploadProgress(ctx, func(sent, size int64) {
		if size >= runview.MinUpload {
			bar.Update(float64(sent)/float64(size), runview.Uploading(sent, size))
		}
	}), bar
}

// schemaOf returns the JSON Schema of the args of a task type. An empty release means the current
// one.
func (c *CLI) schemaOf(ctx context.Context, api *client.Client, taskType, release string) (json.RawMessage, error) {
	if release == wire.ReleaseLatest || release == wire.ReleaseCurrent {
		release = ""
	}
	p, err := api.Release(ctx, taskpacks.PackOf(taskType), release)
	if err != nil && (!console.IsNotFound(err) || release != "") {
		return nil, err
	}
	if err == nil {
		for _, t := range p.Tasks {
			if t.Type == taskType {
				return t.Schema, nil
			}
		}
	}
	types, err := api.Types(ctx)
	if err != nil {
		return nil, err
	}
	if view, err := api.Cluster(ctx); err == nil && view.WhyNoLeader() != nil { // the node may not know all packs yet
		return nil, errors.New(view.WhyNoLeader().String())
	}
	if _, exists := types[taskType]; exists {
		return nil, fmt.Errorf("no node is ready to run %s yet; try again in a moment", taskType)
	}
	names := slices.Sorted(maps.Keys(types))
	if plain, found := taskpacks.CutCelery(taskType); found {
		if _, exists := types[plain]; !exists {
			plain = cmp.Or(typo.Closest(plain, names), plain)
		}
		return nil, console.Usagef("%s is how Celery calls a task; write `pytasks call %s`, and --delay to start it later",
			taskType, plain)
	}
	hint := typo.Hint(taskType, names)
	return nil, console.Usagef("there is no task type %q%s", taskType,
		cmp.Or(hint, "; run `pytasks pack ls` and `pytasks pack show NAME` to find task types"))
}

// finishRun prints the id of a new task. With wait, it waits for the task and prints its result instead.
func (c *CLI) finishRun(ctx context.Context, api *client.Client, t *client.Task, wait, logs bool) error {
	c.PrintWarnings(t.Warnings)
	if !wait {
		if c.JSON {
			return c.PrintJSON(t.Raw)
		}
		return c.printLink(t.ID, api.TaskPage(t.ID))
	}
	// Submitting and waiting are two requests: if waiting fails, we still know the id.
	id := t.ID
	c.readExact(api)
	t, err := c.await(ctx, api, id, logs)
	if err != nil {
		return &errorWithPage{fmt.Errorf("stopped waiting for task %s, which continues: %w", id, err), api.TaskPage(id)}
	}
	if err := c.printResult(t); err != nil {
		return err
	}
	return failureOf(api, t)
}

// failureOf returns why a finished task has no result, or nil if it succeeded.
func failureOf(api *client.Client, t *client.Task) error {
	if err := t.Failure(); err != nil {
		return &errorWithPage{err, api.TaskPage(t.ID)}
	}
	return nil
}

// printResult prints the result of a finished task, if it has one. With --json, it prints the whole
// task. The client must have read it after readExact.
func (c *CLI) printResult(t *client.Task) error {
	switch {
	case c.JSON:
		return c.PrintJSON(t.Raw)
	case t.Status == "SUCCESS":
		return c.printPlain(t)
	}
	return nil
}

// localScript is a Python file to run on the cluster, with the modules that it imports from its folder.
type localScript struct {
	Name    string // of its pack on the cluster
	Release string
	file    string // as the user has written it
	archive []byte

	warnings string // what the Python client has printed about it
}

// scriptFile splits an argument such as sim.py::simulate. ok is false if it is a task type.
func scriptFile(arg string) (file, function string, ok bool) {
	file, function, _ = strings.Cut(arg, "::")
	if strings.HasSuffix(file, ".py") {
		return file, function, true
	}
	// These may also be the end of a task type, so they count only if there is such a file.
	info, err := os.Stat(file)
	ending := strings.ToLower(filepath.Ext(file))
	return file, function, (ending == ".py" || ending == ".pyw") && err == nil && !info.IsDir()
}

// readScript packs a script and the modules that it needs. It uses the Python client for this, so that
// `pytasks call sim.py` and `python3 sim.py` create the same release. If version is not empty, the cluster
// installs the archive like any other pack.
func readScript(ctx context.Context, file, version string) (*localScript, error) {
	if _, err := os.Stat(file); err != nil {
		return nil, err
	}
	python, err := exec.LookPath(userpython.Find(file, os.Getenv).Path)
	if err != nil {
		return nil, fmt.Errorf("to find out what %s imports, this machine needs Python 3.8 or later: %w", file, err)
	}
	dir, err := os.MkdirTemp("", "pytasks-script-")
	if err != nil {
		return nil, fmt.Errorf("read the script: %w", err)
	}
	defer os.RemoveAll(dir)
	if err := userpython.WriteClient(dir); err != nil {
		return nil, err
	}
	const program = "import sys; sys.path.insert(0, sys.argv[1]); " +
		"sys.stderr.reconfigure(encoding='utf-8', errors='backslashreplace', newline=''); " +
		"from pytasks._program.script import main; main(*sys.argv[2:])"
	cmd := exec.CommandContext(ctx, python, "-I", "-B", "-c", program, dir, file, version)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		return nil, errors.New(cmp.Or(strings.TrimSpace(stderr.String()), err.Error()))
	}
	s := &localScript{file: file, warnings: strings.TrimSpace(stderr.String())}
	header, archive, _ := bytes.Cut(stdout.Bytes(), []byte("\n"))
	if err := json.Unmarshal(header, s); err != nil {
		return nil, fmt.Errorf("read the script: %w", err)
	}
	s.archive = archive
	return s, nil
}

// send sends a script to the cluster, unless the cluster has it already, and returns its pack.
func (c *CLI) send(ctx context.Context, api *client.Client, s *localScript) (*wire.Pack, error) {
	b := c.ProgressBar("sending " + s.Name)
	defer b.Close()
	packages, err := c.addPackages(ctx, api, s.file, s.archive, false, b)
	if err != nil {
		return nil, err
	}
	defer packages.Close()
	if packages != nil {
		sum := sha256.Sum256(packages.Archive)
		s.archive, s.Release = packages.Archive, fmt.Sprintf("script+%x", sum[:16])
	}
	p, err := api.Release(ctx, s.Name, s.Release)
	if !console.IsNotFound(err) {
		return p, err
	}
	if err := packages.Send(ctx); err != nil {
		return nil, err
	}
	p, err = api.InstallArchive(ctx, s.archive, archiveType(s.archive), url.Values{}, b.Upload(s.Name, len(s.archive)))
	if err != nil {
		return nil, err
	}
	var warnings []string
	for _, text := range p.Warnings {
		if strings.HasPrefix(text, taskpacks.RequirementsWarning) { // the others are advice for installed packs
			warnings = append(warnings, text)
		}
	}
	for _, t := range p.Tasks {
		if t.Schedule != nil {
			warnings = append(warnings, fmt.Sprintf(
				"%s has a schedule, which works only if you install the script: pytasks pack install %s", t.Type, s.file))
		}
	}
	b.Close()
	c.PrintWarnings(warnings)
	return p, nil
}

var folderInHeader = regexp.MustCompile(`(?m)^# \[tool\.pytasks\]\s*\n(?:#(?: [^[].*)?\r?\n)*?# (?:folder|data) *= *(["'[]|false)`)

// hasFolderOption reports whether the header of a script or its project asks for a folder.
func hasFolderOption(file string) bool {
	text, _ := textfile.ReadASCII(file)
	if m := folderInHeader.FindSubmatch(text); m != nil {
		return string(m[1]) != "false"
	}
	file, _ = filepath.Abs(file)
	option, _ := localfolder.OfProject(filepath.Dir(file))
	return option.Path != "" || option.Data != nil
}

// runScript sends a script, sets the type and release of the task, and returns the JSON Schema of its
// arguments. If function is empty, it uses the script's only task, or lists the tasks and returns nil if
// there are several.
func (c *CLI) runScript(
	ctx context.Context, api *client.Client, task *client.Submission, file, function string,
) (json.RawMessage, error) {
	s, err := readScript(ctx, file, "")
	if err != nil {
		return nil, err
	}
	if s.warnings != "" {
		c.PrintWarnings(strings.Split(strings.ReplaceAll(s.warnings, "pytasks: ", ""), "\n"))
	}
	if hasFolderOption(file) {
		c.Warn("pytasks call ignores folder and data under [tool.pytasks]; to send them, call the task from Python")
	}
	p, err := c.send(ctx, api, s)
	if err != nil {
		return nil, err
	}
	task.Release = s.Release
	// Leave out the tasks of imported modules. Users run those from their own files: dice.py::roll.
	prefix := s.Name + ".main."
	own := slices.DeleteFunc(p.Tasks, func(t wire.PackTask) bool { return !strings.HasPrefix(t.Type, prefix) })
	if len(own) == 0 {
		return nil, console.Usagef("%s only imports tasks: name the file that defines them", file)
	}
	var names []string
	for _, t := range own {
		name := strings.TrimPrefix(t.Type, prefix)
		if name == function || function == "" && len(own) == 1 {
			task.Type = t.Type
			return t.Schema, nil
		}
		names = append(names, name)
	}
	if function != "" {
		return nil, console.Usagef("%s has no task %s; its tasks are %s", file, function, strings.Join(names, ", "))
	}
	if c.JSON {
		return nil, c.PrintJSON(own)
	}
	table := c.Table("TASK", "DESCRIPTION")
	for i, t := range own {
		table.Row(file+"::"+names[i], t.Doc)
	}
	return nil, table.Flush()
}
