package commands

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/internal/up"
)

func (c *CLI) clusterCommand() *cobra.Command {
	return Group("cluster", "Choose and check a cluster, move leadership, recover it",
		c.clusterListCommand(), c.clusterUseCommand(), c.clusterForgetCommand(),
		c.clusterStatusCommand(), c.clusterStepDownCommand(),
		c.ofNode("cluster recover", "Recover a cluster that has permanently lost its majority"))
}

func (c *CLI) clusterStatusCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the health of the cluster and how to fix problems",
		Long: `Show the leader, how many more nodes can fail, and how to fix any problems. The exit
code is 1 if there is a problem, and 0 if there are only warnings.`,
		Example: `  pytasks cluster status
  pytasks cluster status --watch`,
	}
	c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, _ []string) error {
		return c.clusterStatus(ctx, api)
	})
	return c.Watchable(cmd)
}

// clusterStatus prints the health of the cluster. It returns an error if there is a problem.
func (c *CLI) clusterStatus(ctx context.Context, api *client.Client) error {
	api.RetryFor = 0 // a node that is not ready is a result here, not a reason to wait
	view, err := api.Cluster(ctx)
	if err != nil {
		return err
	}
	if c.JSON {
		return c.PrintJSON(view.Raw)
	}
	if view.Health == nil {
		fmt.Fprint(c.Out, summarize(view))
		return fmt.Errorf("node %s runs an older release, which does not report problems; use --addr to ask an upgraded node",
			view.Node)
	}
	info, problems, failures := summarize(view), "", 0
	for _, note := range view.Health.Notes {
		info += note + "\n"
	}
	for _, problem := range append(view.Health.Problems, up.Missing(api.Remembered(), view)...) {
		colour := term.Yellow
		if !problem.IsWarning() {
			colour = term.Red
			failures++
		}
		problems += c.Paint(colour, "! "+problem.String()) + "\n"
	}
	if view.Leader == "" { // the rest may be out of date
		fmt.Fprint(c.Out, problems+info)
	} else {
		fmt.Fprint(c.Out, info+problems)
	}
	if known := api.Remembered(); failures > 0 && known != nil && known.Up != nil {
		return fmt.Errorf("the cluster has %s; `pytasks up` checks its machines and repairs them", console.Plural(failures, "problem"))
	} else if failures > 0 {
		return fmt.Errorf("the cluster has %s", console.Plural(failures, "problem"))
	}
	return nil
}

// summarize returns lines that name the voters and the leader, and count the tasks. It returns ""
// for a node that has not joined a cluster yet.
func summarize(v *client.Cluster) string {
	var voters []string
	running := 0
	for _, n := range v.Nodes {
		running += n.Running
		if n.Role == "voter" {
			voters = append(voters, n.Name)
		}
	}
	if len(voters) == 0 {
		return ""
	}
	text := fmt.Sprintf("%s, %d voting: %s.\n", console.Plural(len(v.Nodes), "node"), len(voters), strings.Join(voters, ", "))
	if isLarge(v.Nodes) {
		text += describeNodes(v.Nodes)
	}
	if v.Leader != "" {
		text += fmt.Sprintf("Node %s is the leader.\n", v.Leader)
	}
	return text + fmt.Sprintf("Tasks: %d waiting, %d running.\n", v.Tasks["PENDING"], running)
}

func (c *CLI) clusterStepDownCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "stepdown",
		Short: "Move leadership to another node",
		Long: `Move leadership to another node, preferably one that is not draining. This takes a few
milliseconds. No data is lost and no request fails.`,
	}
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, _ []string) error {
		leader, err := api.StepDown(ctx)
		if err != nil {
			return err
		}
		return c.PrintEither(map[string]string{"leader": leader}, "%s is the leader now\n", leader)
	})
}
