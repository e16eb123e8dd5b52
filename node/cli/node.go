package cli

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/fsm"
	"pytasks/node/client"
	"pytasks/node/config"
)

func (c *cli) nodeCommand() *cobra.Command {
	return group("node", "List, drain, label and remove nodes",
		c.nodeListCommand(), c.nodeHealthCommand(), c.nodeDrainCommand(), c.nodeResumeCommand(), c.nodeLabelCommand(),
		c.nodeRemoveCommand())
}

// memoryUse returns how much memory the tasks on a node need, and how much the node has, if that is known.
func memoryUse(n *client.Member) string {
	if n.Resources.Memory == 0 {
		return fsm.FormatMemory(n.Used.Memory)
	}
	return fsm.FormatMemory(n.Used.Memory) + " of " + fsm.FormatMemory(n.Resources.Memory)
}

func (c *cli) nodeRemoveCommand() *cobra.Command {
	var force bool
	cmd := c.clientFlags(&cobra.Command{
		Use:   "rm NAME",
		Short: "Remove a node that will not come back",
		Long: `Remove a node that will not come back. Other nodes run its tasks again. If you do
start the node later, it rejoins the cluster with its old data directory.

To stop a node for a while, do not remove it. Drain it with "pytasks node drain", then stop it.

A running node can only be removed with --force. This also stops the node, which then needs an empty
data directory to rejoin.`,
		Example: `  pytasks node rm n3`,
		Args:    exactly("NAME"),
	})
	cmd.Flags().BoolVar(&force, "force", false, "remove and stop the node even if it is running")
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		if err := api.RemoveNode(ctx, args[0], force); err != nil {
			return err
		}
		return c.printEither(map[string]string{"removed": args[0]}, "removed %s\n", args[0])
	})
	return c.completeFirst(cmd, completeNodes)
}

// drainPause is how often `node drain` checks whether tasks are still running.
const drainPause = 250 * time.Millisecond

func (c *cli) nodeDrainCommand() *cobra.Command {
	timeout := time.Duration(-1)
	var noWait, force bool
	cmd := c.clientFlags(&cobra.Command{
		Use:   "drain NAME",
		Short: "Move all tasks off a node before you stop it",
		Long: `Stop giving tasks to a node, and wait until it runs none. The node stays drained, even
after a restart, until you run "pytasks node resume". It still serves requests and keeps its copy of
the data. If it is the leader, another node takes over.

Running tasks get some time to finish (see --timeout). Then they are stopped and queued again, which
does not count as an attempt. Go code that ignores its context cannot be stopped: the task stays on
the node until the code returns or the node stops, so that it never runs twice.`,
		Example: `  pytasks node drain n2      # then stop, upgrade and start n2
  pytasks node resume n2`,
		Args: exactly("NAME"),
	})
	config.DurationVar(cmd.Flags(), &timeout, "timeout",
		"time for running tasks to finish (default: the node's --drain-timeout)")
	cmd.Flags().Lookup("timeout").DefValue = ""
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "do not wait for running tasks")
	cmd.Flags().BoolVar(&force, "force", false, "drain the node even if no other node takes tasks")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		name := args[0]
		if cmd.Flags().Changed("timeout") && timeout < 0 {
			return usagef("--timeout must not be negative")
		}
		api, err := c.client()
		if err != nil {
			return err
		}
		if err := api.DrainNode(cmd.Context(), name, timeout, force); err != nil {
			var refused *client.APIError
			if errors.As(err, &refused) && refused.Code == "last_node" {
				return fmt.Errorf("%s is the last node that takes tasks; resume or add another node first, "+
					"or pass --force to drain it anyway", name)
			}
			return err
		}
		status := "draining"
		if !noWait {
			if err := c.awaitDrained(cmd.Context(), api, name); err != nil {
				return err
			}
			status = "drained"
		}
		return c.printEither(map[string]string{"name": name, "status": status}, "%s is %s\n", name, status)
	}
	return c.completeFirst(cmd, completeNodes)
}

// awaitDrained waits until no task is running on a node. It prints how many are left.
func (c *cli) awaitDrained(ctx context.Context, api *client.Client, name string) error {
	printed := -1 // the last number of tasks
	for {
		view, err := api.Cluster(ctx)
		if err != nil {
			return err
		}
		n := view.Member(name)
		switch {
		case n == nil:
			return fmt.Errorf("%s is not in the cluster", name)
		case n.Drained:
			return nil
		case !n.UntilResumed && printed >= 0:
			return fmt.Errorf("%s was resumed by another command", name)
		case n.UntilResumed && n.Running != printed:
			fmt.Fprintf(c.err, "waiting for %s on %s%s\n", plural(n.Running, "task"), name, c.runningTasks(ctx, api, n))
			printed = n.Running
		}
		if err := client.Pause(ctx, drainPause); err != nil {
			return err
		}
	}
}

// runningTasks returns ": " and the ids of the tasks that run on a node. It returns "" if there are
// more than a few, or if the caller may not list tasks.
func (c *cli) runningTasks(ctx context.Context, api *client.Client, n *client.Member) string {
	if n.Running == 0 || n.Running > 5 {
		return ""
	}
	tasks, _, err := api.List(ctx, url.Values{"status": {"STARTED"}, "limit": {strconv.Itoa(client.ListPage)}})
	if err != nil {
		return ""
	}
	var ids []string
	for _, t := range tasks {
		if t.Node == n.Name {
			ids = append(ids, t.ID)
		}
	}
	if len(ids) == 0 {
		return ""
	}
	return ": " + strings.Join(ids, ", ")
}

func (c *cli) nodeResumeCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{
		Use:     "resume NAME",
		Short:   "Start giving tasks to a drained node again",
		Example: `  pytasks node resume n2`,
		Args:    exactly("NAME"),
	})
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		if err := api.ResumeNode(ctx, args[0]); err != nil {
			return err
		}
		var m *client.Member
		if view, err := api.Cluster(ctx); err == nil { // the drain has ended in any case
			m = view.Member(args[0])
		}
		return c.printEither(map[string]string{"name": args[0], "status": "resumed"}, "%s %s\n", args[0], afterResume(m))
	})
	return c.completeFirst(cmd, completeNodes)
}

// afterResume says whether a resumed node takes tasks. m is nil if that is unknown.
func afterResume(m *client.Member) string {
	switch {
	case m == nil:
		return "is resumed"
	case m.Status == "failed" || m.Status == "left":
		return "is resumed, but takes no tasks until it is back"
	case m.Draining && !m.UntilResumed:
		return "is shutting down, so it takes no tasks until it is started again"
	}
	return "takes tasks again"
}

// drainSuffix returns what `node ls` adds to the status of a node that takes no tasks.
func drainSuffix(m *client.Member) string {
	switch {
	case m.Drained:
		return ", drained"
	case m.Draining && m.Status == "alive":
		return ", draining"
	}
	return ""
}

func (c *cli) nodeLabelCommand() *cobra.Command {
	var forget bool
	cmd := c.clientFlags(&cobra.Command{
		Use:   "label NAME [KEY=VALUE...] [KEY-...]",
		Short: "Set or remove labels of a node",
		Long: `Set labels of a node with KEY=VALUE, and remove them with KEY-. Tasks can require
labels with "pytasks run --where".

These labels override the node's --label flag, even after a restart, until you run this command with
--forget.`,
		Example: `  pytasks node label n2 zone=eu gpu-
  pytasks run test.main.add x=1 y=2 --where zone=eu`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 || len(args) == 1 && !forget {
				return usagef("%s needs the name of a node and labels such as zone=eu", cmd.CommandPath())
			}
			return nil
		},
	})
	cmd.Flags().BoolVar(&forget, "forget", false, "first restore the labels that the node was started with")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		labels := map[string]*string{}
		for _, text := range args[1:] {
			key, value, set := strings.Cut(text, "=")
			if !set {
				var remove bool
				if key, remove = strings.CutSuffix(text, "-"); !remove {
					return usagef("%q is not a label; write KEY=VALUE, or KEY- to remove a label", text)
				}
			}
			if !fsm.ValidLabel(key) || set && !fsm.ValidLabel(value) {
				return usagef("%q is not a valid label; key and value must have 1 to 63 characters of A-Z a-z 0-9 . _ / -", text)
			}
			if labels[key] = nil; set {
				labels[key] = &value
			}
		}
		api, err := c.client()
		if err != nil {
			return err
		}
		if err := api.LabelNode(cmd.Context(), args[0], labels, forget); err != nil {
			return err
		}
		return c.printEither(map[string]any{"name": args[0], "changed": labels}, "labels of %s changed\n", args[0])
	}
	return c.completeFirst(cmd, completeNodes)
}
