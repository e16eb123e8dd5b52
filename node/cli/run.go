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
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/taskpacks"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/rawjson"
	"pytasks/taskpacks/typo"
)

// taskOptions are the flags of commands that submit a task.
type taskOptions struct {
	timeout     time.Duration
	priority    int
	expires     string
	deadline    string
	cache       string
	noCache     bool
	tags        []string
	maxAttempts int
	retryOn     []string
	where       []string
	cpu         float64
	memory      string
	gpu         int
	limit       string
	release     string
}

func (o *taskOptions) flags(cmd *cobra.Command) {
	flags := cmd.Flags()
	config.DurationVar(flags, &o.timeout, "timeout", "stop an attempt that runs longer than this")
	flags.IntVar(&o.priority, "priority", 5, "0 to 9; higher priorities run first")
	momentVar(flags, &o.expires, "expires", "revoke the task if it has not started by then: 10m, or a time")
	momentVar(flags, &o.deadline, "deadline",
		"time limit for the whole task, with all attempts and waits: 1h, or a time")
	formVar(flags, &o.cache, "cache",
		"use the result of an equal call if it is at most this old: 7d, or true for any age", forms.PortableAge)
	flags.BoolVar(&o.noCache, "no-cache", false, "run the task even if there is a result of an equal call")
	flags.StringArrayVar(&o.tags, "tag", nil, "add a tag; can be repeated")
	flags.IntVar(&o.maxAttempts, "max-attempts", 0, "how many times to try the task")
	flags.StringSliceVar(&o.retryOn, "retry-on", nil,
		"try again only after these failures, such as ConnectionError,timeout")
	flags.StringSliceVar(&o.where, "where", nil, "run only on nodes with these labels: KEY=VALUE[,...]")
	flags.Float64Var(&o.cpu, "cpu", 1, "how many CPUs the task needs, such as 2 or 0.5")
	rewriteFlag(flags.Lookup("cpu"), portableCPU)
	formVar(flags, &o.memory, "memory", "how much memory the task needs, such as 4GB", forms.PortableSize)
	flags.IntVar(&o.gpu, "gpu", 0, "how many GPUs the task needs")
	flags.StringVar(&o.limit, "limit", "",
		"limit tasks with the same key: KEY=3 runs three at once, KEY=10/m starts ten a minute")
	flags.StringVar(&o.release, "release", "", "run on this release of the pack (default: the current one)")
}

// submission returns a task with the options that the user has set. It has no args yet.
func (o *taskOptions) submission(cmd *cobra.Command, taskType string) (*client.Submission, error) {
	where, err := readWhere(o.where)
	if err != nil {
		return nil, err
	}
	task := &client.Submission{
		Type: taskType, Where: where, Tags: o.tags, Memory: o.memory, Release: o.release,
		Expires: o.expires, Deadline: o.deadline, Cache: o.cache,
	}
	if o.limit != "" {
		task.Limit = rawjson.Replace(httpapi.LimitObject(o.limit), func(key string, value []byte) []byte {
			if rate, _ := rawjson.Text(value); key == "rate" {
				return rawjson.Quote(httpapi.PortableRate(string(rate)))
			}
			return value
		})
	}
	if o.noCache {
		task.Cache = "false"
	}
	flags := cmd.Flags()
	if flags.Changed("cpu") {
		task.CPU = &o.cpu
	}
	if flags.Changed("gpu") {
		task.GPU = &o.gpu
	}
	if flags.Changed("priority") {
		task.Priority = &o.priority
	}
	if flags.Changed("timeout") {
		task.Timeout = o.timeout.String()
	}
	if flags.Changed("max-attempts") || flags.Changed("retry-on") {
		task.Retry = &client.Retry{MaxAttempts: o.maxAttempts, On: o.retryOn}
	}
	return task, nil
}

// runOptions are the flags of `run`.
type runOptions struct {
	taskOptions
	wait, logs bool
	delay      time.Duration
	eta        string
	id         string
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
	config.DurationVar(flags, &o.delay, "delay", "wait at least this long before the task starts")
	formVar(flags, &o.eta, "eta", "do not start before this time, such as 2030-01-31T12:00:00Z",
		func(text string) (string, error) { return forms.PortableTime(text, time.Local) })
	flags.StringVar(&o.id, "id", "", "id for the task (default: a random one)")
	o.flags(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if o.logs && !o.wait {
			return usagef("--logs needs --wait; to see the log of a task later, run `pytasks task logs -f ID`")
		}
		task, err := o.submission(cmd, args[0])
		if err != nil {
			return err
		}
		if task.ID, task.ETA = o.id, o.eta; flags.Changed("delay") {
			task.Delay = o.delay.String()
		}
		api, err := c.client()
		if err != nil {
			return err
		}
		var schema json.RawMessage
		if file, function, ok := scriptFile(args[0]); ok {
			if o.release != "" {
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
// task.
func (c *cli) printResult(t *client.Task) error {
	switch {
	case c.json:
		return c.printJSON(t.Raw)
	case t.Status == "SUCCESS":
		return c.printJSON(t.Result)
	}
	return nil
}

// readWhere parses the labels of --where.
func readWhere(texts []string) (map[string]string, error) {
	var where map[string]string
	for _, text := range texts {
		key, value, ok := strings.Cut(text, "=")
		if !ok || !fsm.ValidLabel(key) || !fsm.ValidLabel(value) {
			return nil, usagef("--where %s is not a label; write KEY=VALUE, such as zone=eu", text)
		}
		if where == nil {
			where = map[string]string{}
		}
		where[key] = value
	}
	return where, nil
}
