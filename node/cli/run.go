package cli

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/taskpacks"
	"pytasks/taskpacks/typo"
)

// runOptions are the flags of `run`.
type runOptions struct {
	taskOptions
	wait, logs bool
}

func (c *cli) runCommand() *cobra.Command {
	var o runOptions
	cmd := c.clientFlags(&cobra.Command{
		Use:   "run TYPE|SCRIPT.py[::TASK] [NAME=VALUE... | @FILE | -]",
		Short: "Run a task",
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
		Example: `  pytasks run test.main.add x=1 y=2 --wait
  pytasks run test.main.echo value='{"a": [1, 2]}' --delay 10s --tag night
  pytasks run test.main.add @args.json
  pytasks run sim.py::simulate seed=3 --wait`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return usagef("%s needs a task type, such as test.main.add", cmd.CommandPath())
			}
			return nil
		},
	})
	flags := cmd.Flags()
	flags.BoolVar(&o.wait, "wait", false, "wait for the result and print it")
	flags.BoolVar(&o.logs, "logs", false, "with --wait, show what the task prints, on stderr")
	o.flags(cmd, wire.InBody)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if o.logs && !o.wait {
			return usagef("--logs needs --wait; to see the log of a task later, run `pytasks task logs -f ID`")
		}
		task, err := o.submission(args[0])
		if err != nil {
			return err
		}
		api, err := c.client()
		if err != nil {
			return err
		}
		for i, text := range task.After {
			if task.After[i], err = findTask(cmd.Context(), api, text); err != nil {
				return err
			}
		}
		var schema json.RawMessage
		if file, function, ok := scriptFile(args[0]); ok {
			if task.Release != "" {
				return usagef("--release needs a task type of an installed pack, and %s is a file", file)
			}
			schema, err = c.runScript(cmd.Context(), api, task, file, function)
			if schema == nil {
				return err
			}
		} else {
			schema, err = c.schemaOf(cmd.Context(), api, task.Type, task.Release)
		}
		if err != nil {
			return err
		}
		if err := c.readArgs(cmd.Context(), api, task, schema, args[1:]); err != nil {
			return err
		}
		return c.run(cmd.Context(), api, task, &o)
	}
	return c.completeFirst(cmd, completeTypes)
}

// readArgs sets the args of a task from NAME=VALUE texts and the parameters of its type.
func (c *cli) readArgs(
	ctx context.Context, api *client.Client, task *client.Submission, schemaText json.RawMessage, texts []string,
) error {
	schema, err := decodeSchema(schemaText)
	if err != nil {
		return err
	}
	if texts, err = uploadFiles(ctx, api, schema, texts); err != nil {
		return err
	}
	task.Args, err = parseArgs(task.Type, schema, texts, c.in, c.warn)
	return err
}

// schemaOf returns the JSON Schema of the args of a task type. An empty release means the current
// one.
func (c *cli) schemaOf(ctx context.Context, api *client.Client, taskType, release string) (json.RawMessage, error) {
	if release == wire.ReleaseLatest || release == wire.ReleaseCurrent {
		release = ""
	}
	p, err := api.Release(ctx, taskpacks.PackOf(taskType), release)
	if err != nil && (!isNotFound(err) || release != "") {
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
		return nil, usagef("%s is how Celery calls a task; write `pytasks run %s`, and --delay to start it later",
			taskType, plain)
	}
	hint := typo.Hint(taskType, names)
	return nil, usagef("there is no task type %q%s", taskType,
		cmp.Or(hint, "; run `pytasks pack ls` and `pytasks pack show NAME` to find task types"))
}

// run queues a task and prints its id, or its result.
func (c *cli) run(ctx context.Context, api *client.Client, task *client.Submission, o *runOptions) error {
	t, err := api.Submit(ctx, task, rand.Text())
	if err != nil {
		return err
	}
	return c.finishRun(ctx, api, t, o.wait, o.logs)
}

// finishRun prints the id of a new task. With wait, it waits for the task and prints its result instead.
func (c *cli) finishRun(ctx context.Context, api *client.Client, t *client.Task, wait, logs bool) error {
	c.printWarnings(t.Warnings)
	if !wait {
		if c.json {
			return c.printJSON(t.Raw)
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

// printWarnings prints the warnings in an answer.
func (c *cli) printWarnings(warnings []string) {
	for _, text := range warnings {
		c.warn(text)
	}
}

func (c *cli) warn(text string) { fmt.Fprintln(c.err, "warning: "+term.Printable(text)) }

// printResult prints the result of a finished task, if it has one. With --json, it prints the whole
// task. The client must have read it after readExact.
func (c *cli) printResult(t *client.Task) error {
	switch {
	case c.json:
		return c.printJSON(t.Raw)
	case t.Status == "SUCCESS":
		return c.printPlain(t)
	}
	return nil
}
