package commands

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/taskpacks/forms"
)

func (c *CLI) limitCommand() *cobra.Command {
	return Group("limit", "Limit or pause the tasks of a type",
		c.limitSetCommand(), c.limitListCommand(),
		c.limitChangeCommand("pause TYPE", "Pause a task type: running tasks finish, and new ones wait",
			map[string]any{"paused": true}),
		c.limitChangeCommand("resume TYPE", "Resume a paused task type", map[string]any{"paused": false}),
		c.removeCommand("TYPE", "Remove the limit of a task type", (*client.Client).RemoveLimit, completeLimits))
}

func (c *CLI) limitSetCommand() *cobra.Command {
	var running, rate string
	cmd := &cobra.Command{
		Use:   "set TYPE [--running N] [--rate N/PERIOD]",
		Short: "Limit how many tasks of a type run at once, or start in a period",
		Long: `Limit the tasks of a type on the whole cluster. Tasks beyond the limit wait.

TYPE is a task type, pack.* for all tasks of a pack together, or * for all tasks. PERIOD is s, m, h, d or a
time such as 30s. If you change a limit, flags that you leave out keep their value.

To limit tasks by something else, such as the customer they are for, use "pytasks call --limit".`,
		Example: `  pytasks limit set shop.main.charge --running 5 --rate 100/m
  pytasks limit set 'shop.*' --running 20
  pytasks limit set shop.main.charge --rate none`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 2 {
				if _, err := strconv.Atoi(args[1]); err == nil {
					return console.Usagef("write --running %s", args[1])
				}
			}
			return console.Exactly("TYPE")(cmd, args)
		},
	}
	cmd.Flags().StringVar(&running, "running", "", "how many of the tasks run at once, or none for any number")
	cmd.Flags().StringVar(&rate, "rate", "",
		"how many of the tasks start in a period, such as 100/m, or none for any number")
	return c.clientCommand(cmd, completeTypes, func(ctx context.Context, api *client.Client, args []string) error {
		change := map[string]any{}
		if running == "none" {
			change["running"] = nil
		} else if running != "" {
			n, err := strconv.Atoi(running)
			if err != nil || n < 1 {
				return console.Usagef("--running must be 1 or more, or none; to pause the type, run `pytasks limit pause %s`", args[0])
			}
			change["running"] = n
		}
		if rate == "none" {
			change["rate"] = nil
		} else if rate != "" {
			change["rate"] = forms.PortableRate(rate)
		}
		if len(change) == 0 {
			return console.Usagef("%s needs --running or --rate", cmd.CommandPath())
		}
		return c.changeLimit(ctx, api, args[0], change)
	})
}

// limitChangeCommand returns a command that makes the same change to any limit.
func (c *CLI) limitChangeCommand(use, short string, change map[string]any) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short}
	return c.clientCommand(cmd, completeTypes, func(ctx context.Context, api *client.Client, args []string) error {
		return c.changeLimit(ctx, api, args[0], change)
	})
}

// changeLimit changes a limit, and warns if it applies to no task type.
func (c *CLI) changeLimit(ctx context.Context, api *client.Client, taskType string, change map[string]any) error {
	if err := api.ChangeLimit(ctx, taskType, change); err != nil {
		return err
	}
	types, err := api.Types(ctx)
	isCovered := func(t string) bool { return forms.CoversType(taskType, t) }
	if err == nil && !slices.ContainsFunc(slices.Collect(maps.Keys(types)), isCovered) {
		fmt.Fprintf(c.Err, "warning: there is no task type %s; if this is a typo, run `pytasks limit rm %[1]s`\n", taskType)
	}
	return c.printDone(nil, "type", taskType)
}

func (c *CLI) limitListCommand() *cobra.Command {
	return listCommand(c, "List the limits of task types", (*client.Client).Limits,
		[]string{"TYPE", "LIMIT", "RUNNING", "PENDING", "CHANGED", "BY"},
		func(t *term.Table, l wire.TypeLimit) {
			t.Row(l.Type, limitText(l), strconv.Itoa(l.Started), strconv.Itoa(l.Pending),
				l.ChangedAt.Local().Format(time.DateTime), l.ChangedBy)
		})
}

// limitText describes the limit of a task type: "5 at once, 100/m, paused".
func limitText(l wire.TypeLimit) string {
	parts := limitParts(l.Running, l.Rate)
	if l.Paused {
		parts = append(parts, "paused")
	}
	return strings.Join(parts, ", ")
}

// taskLimitText describes the limit of a task: "customer-42: 3 at once".
func taskLimitText(l *client.TaskLimit) string {
	if l == nil {
		return ""
	}
	if parts := limitParts(l.Running, l.Rate); parts != nil {
		return l.Key + ": " + strings.Join(parts, ", ")
	}
	return l.Key
}

func limitParts(running int, rate string) (parts []string) {
	if running > 0 {
		parts = append(parts, fmt.Sprintf("%d at once", running))
	}
	if rate != "" {
		parts = append(parts, rate)
	}
	return parts
}
