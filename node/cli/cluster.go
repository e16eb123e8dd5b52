package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
)

func (c *cli) clusterCommand() *cobra.Command {
	return group("cluster", "Check the cluster, move leadership, recover from lost nodes",
		c.clusterStatusCommand(), c.clusterStepDownCommand(), c.clusterRecoverCommand())
}

func (c *cli) clusterStatusCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{
		Use:   "status",
		Short: "Show the health of the cluster and how to fix problems",
		Long: `Show the leader, how many more nodes can fail, and how to fix any problems. The exit
code is 1 if there is a problem, and 0 if there are only warnings.`,
		Example: `  pytasks cluster status
  pytasks cluster status --watch`,
		Args: exactly(),
	})
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, _ []string) error {
		return c.clusterStatus(ctx, api)
	})
	return c.watchable(cmd)
}

// clusterStatus prints the health of the cluster. It returns an error if there is a problem.
func (c *cli) clusterStatus(ctx context.Context, api *client.Client) error {
	api.RetryFor = 0 // a node that is not ready is a result here, not a reason to wait
	view, err := api.Cluster(ctx)
	if err != nil {
		return err
	}
	if c.json {
		return c.printJSON(view.Raw)
	}
	if view.Health == nil {
		fmt.Fprint(c.out, summarize(view))
		return fmt.Errorf("node %s runs an older release, which does not report problems; use --addr to ask an upgraded node",
			view.Node)
	}
	info, problems, failures := summarize(view), "", 0
	for _, note := range view.Health.Notes {
		info += note + "\n"
	}
	for _, problem := range view.Health.Problems {
		colour := term.Yellow
		if !problem.IsWarning() {
			colour = term.Red
			failures++
		}
		problems += c.paint(colour, "! "+problem.String()) + "\n"
	}
	if view.Leader == "" { // the rest may be out of date
		fmt.Fprint(c.out, problems+info)
	} else {
		fmt.Fprint(c.out, info+problems)
	}
	if failures > 0 {
		return fmt.Errorf("the cluster has %s", plural(failures, "problem"))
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
	text := fmt.Sprintf("%s, %d voting: %s.\n", plural(len(v.Nodes), "node"), len(voters), strings.Join(voters, ", "))
	if v.Leader != "" {
		text += fmt.Sprintf("Node %s is the leader.\n", v.Leader)
	}
	return text + fmt.Sprintf("Tasks: %d waiting, %d running.\n", v.Tasks["PENDING"], running)
}

func (c *cli) clusterStepDownCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{
		Use:   "stepdown",
		Short: "Move leadership to another node",
		Long: `Move leadership to another node, preferably one that is not draining. This takes a few
milliseconds. No data is lost and no request fails.`,
		Args: exactly(),
	})
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, _ []string) error {
		leader, err := api.StepDown(ctx)
		if err != nil {
			return err
		}
		return c.printEither(map[string]string{"leader": leader}, "%s is the leader now\n", leader)
	})
	return cmd
}
