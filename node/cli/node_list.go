package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/fsm"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
)

// listedNodes is how many nodes `node ls` shows on a terminal without --all or a filter.
const listedNodes = 20

func (c *cli) nodeListCommand() *cobra.Command {
	var filter nodeFilter
	var all bool
	cmd := c.clientFlags(&cobra.Command{
		Use:   "ls",
		Short: "List the nodes",
		Long: `List the nodes. On a terminal, a large cluster gets a summary and its first 20 nodes:
those with problems, then those that hold the log. In a pipe, the list is always complete.`,
		Example: `  pytasks node ls
  pytasks node ls --status failed,left
  pytasks node ls --role temporary --label zone=eu`,
		Args: exactly(),
	})
	cmd.Flags().StringSliceVar(&filter.statuses, "status", nil, "only nodes with one of these: "+nodeStatuses)
	cmd.Flags().StringSliceVar(&filter.roles, "role", nil, "only nodes with one of these: "+nodeRoles)
	cmd.Flags().StringSliceVar(&filter.labels, "label", nil, "only nodes with all these labels: KEY=VALUE[,...]")
	cmd.Flags().BoolVar(&all, "all", false, "list every node of a large cluster")
	cmd.PreRunE = func(*cobra.Command, []string) error { return filter.check() }
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, _ []string) error {
		view, err := api.Cluster(ctx)
		switch {
		case err != nil:
			return err
		case c.json && filter.isEmpty():
			return c.printJSON(view.Raw)
		case c.json:
			return c.printFilteredCluster(view, &filter)
		}
		return c.listNodes(view, &filter, all)
	})
	return c.watchable(cmd)
}

func (c *cli) listNodes(view *client.Cluster, filter *nodeFilter, all bool) error {
	if problem := view.WhyNoLeader(); problem != nil {
		fmt.Fprintln(c.out, c.paint(term.Red, "! "+problem.String()))
	}
	nodes, shown := slices.Clone(view.Nodes), len(view.Nodes)
	if isLarge(view.Nodes) && term.Of(c.out) != nil {
		fmt.Fprintf(c.out, "%s\n", describeNodes(view.Nodes))
		if nodes = importantFirst(view); !all && filter.isEmpty() {
			shown = listedNodes
		}
	}
	nodes = slices.DeleteFunc(nodes, func(n client.Member) bool { return !filter.matches(view, &n) })
	if err := c.printNodes(view, nodes[:min(shown, len(nodes))]); err != nil || shown >= len(nodes) {
		return err
	}
	_, err := fmt.Fprintf(c.out, "and %d more; use --all, --status, --role or --label\n", len(nodes)-shown)
	return err
}

// printNodes prints a table of some nodes of a cluster.
func (c *cli) printNodes(view *client.Cluster, nodes []client.Member) error {
	hasGPUs := slices.ContainsFunc(view.Nodes, func(n client.Member) bool { return n.Resources.GPU > 0 })
	gpus := func(text string) []string { // the column GPUS, which is left out if no node has any
		if !hasGPUs {
			return nil
		}
		return []string{text}
	}
	table := c.table(slices.Concat(
		[]string{"NAME", "ROLE", "STATUS", "TASKS", "CPUS", "MEMORY"},
		gpus("GPUS"),
		[]string{"HTTP", "VERSION", "LABELS"})...)
	for _, n := range nodes {
		status := n.Status + drainSuffix(&n)
		cpus := fmt.Sprintf("%v of %v", n.Used.CPU, n.Resources.CPU)
		table.Row(slices.Concat(
			[]string{n.Name, roleOf(view, &n), status, strconv.Itoa(n.Running), cpus, memoryUse(&n)},
			gpus(fmt.Sprintf("%d of %d", n.Used.GPU, n.Resources.GPU)),
			[]string{n.HTTP, n.Version, fsm.FormatWhere(n.Labels)})...)
		table.Mark(2, statusStyle(status))
	}
	return table.Flush()
}

// printFilteredCluster prints the node's answer with only the nodes that match. Fields of newer releases stay.
func (c *cli) printFilteredCluster(view *client.Cluster, filter *nodeFilter) error {
	var fields map[string]json.RawMessage
	var nodes []json.RawMessage
	err := json.Unmarshal(view.Raw, &fields)
	if err == nil {
		err = json.Unmarshal(fields["nodes"], &nodes)
	}
	if err != nil {
		return fmt.Errorf("read the list of nodes: %w", err)
	}
	var matching []string
	for i, raw := range nodes {
		if filter.matches(view, &view.Nodes[i]) {
			matching = append(matching, string(raw))
		}
	}
	fields["nodes"] = json.RawMessage("[" + strings.Join(matching, ",") + "]")
	return c.printJSON(fields)
}

// The values of --status and --role.
const (
	nodeStatuses = "alive, failed, left, draining, drained"
	nodeRoles    = "leader, voter, nonvoter, light, temporary, none"
)

// nodeFilter selects nodes. An empty list matches all.
type nodeFilter struct{ statuses, roles, labels []string }

func (f *nodeFilter) isEmpty() bool { return len(f.statuses)+len(f.roles)+len(f.labels) == 0 }

func (f *nodeFilter) check() error {
	for _, status := range f.statuses {
		if !slices.Contains(strings.Split(nodeStatuses, ", "), status) {
			return usagef("--status %q: use any of %s", status, nodeStatuses)
		}
	}
	for _, role := range f.roles {
		if !slices.Contains(strings.Split(nodeRoles, ", "), role) {
			return usagef("--role %q: use any of %s", role, nodeRoles)
		}
	}
	for _, label := range f.labels {
		if key, value, _ := strings.Cut(label, "="); !fsm.ValidLabel(key) || !fsm.ValidLabel(value) {
			return usagef("--label %q: write KEY=VALUE, such as zone=eu", label)
		}
	}
	return nil
}

// matches reports whether the filter selects a node. The leader is also a voter, a temporary node is also light,
// and a node that drains is also alive.
func (f *nodeFilter) matches(view *client.Cluster, n *client.Member) bool {
	either := func(wanted []string, a, b string) bool {
		return len(wanted) == 0 || slices.Contains(wanted, a) || slices.Contains(wanted, b)
	}
	lacks := func(label string) bool {
		key, value, _ := strings.Cut(label, "=")
		return n.Labels[key] != value
	}
	return either(f.statuses, n.Status, strings.TrimPrefix(drainSuffix(n), ", ")) &&
		either(f.roles, n.Role, roleOf(view, n)) && !slices.ContainsFunc(f.labels, lacks)
}
