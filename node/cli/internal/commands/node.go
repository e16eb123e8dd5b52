package commands

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/internal/options"
	"pytasks/taskpacks/forms"
)

func (c *CLI) nodeCommand() *cobra.Command {
	return Group("node", "List, drain, label and remove nodes",
		c.nodeListCommand(), c.nodeHealthCommand(), c.nodeDrainCommand(), c.nodeResumeCommand(), c.nodeLabelCommand(),
		c.nodeRemoveCommand())
}

// memoryUse returns how much memory the tasks on a node need, and how much the node has, if that is known.
func memoryUse(n *client.Member) string {
	if n.Resources.Memory == 0 {
		return forms.FormatMemory(n.Used.Memory)
	}
	return forms.FormatMemory(n.Used.Memory) + " of " + forms.FormatMemory(n.Resources.Memory)
}

func (c *CLI) nodeRemoveCommand() *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:   "rm NAME",
		Short: "Remove a node that will not come back",
		Long: `Remove a node that will not come back. Other nodes run its tasks again. If you do
start the node later, it rejoins the cluster with its old data directory.

To stop a node for a while, do not remove it. Drain it with "pytasks node drain", then stop it.

A running node can only be removed with --force. This also stops the node, which then needs an empty
data directory to rejoin.

An invited node needs no --force. Its access ends at once, whether it runs or not, and the invitation
that it came with is revoked.`,
		Example: `  pytasks node rm n3`,
	}
	cmd.Flags().BoolVar(&force, "force", false, "remove and stop the node even if it is running")
	return c.clientCommand(cmd, completeNodes, func(ctx context.Context, api *client.Client, args []string) error {
		report, err := api.RemoveNodeWithReport(ctx, args[0], force)
		if err != nil {
			return err
		}
		if report != "" {
			fmt.Fprintln(c.Err, term.PrintableLines(report))
		}
		return c.PrintEither(map[string]string{"removed": args[0]}, "removed %s\n", args[0])
	})
}

// drainPause is how often `node drain` checks whether tasks are still running.
const drainPause = 250 * time.Millisecond

func (c *CLI) nodeDrainCommand() *cobra.Command {
	timeout := time.Duration(-1)
	var noWait, force bool
	cmd := &cobra.Command{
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
	}
	options.DurationVar(cmd.Flags(), &timeout, "timeout",
		"time for running tasks to finish (default: the node's --drain-timeout)")
	cmd.Flags().Lookup("timeout").DefValue = ""
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "do not wait for running tasks")
	cmd.Flags().BoolVar(&force, "force", false, "drain the node even if no other node takes tasks")
	cmd.PreRunE = func(*cobra.Command, []string) error {
		if cmd.Flags().Changed("timeout") && timeout < 0 {
			return console.Usagef("--timeout must not be negative")
		}
		return nil
	}
	return c.clientCommand(cmd, completeNodes, func(ctx context.Context, api *client.Client, args []string) error {
		name := args[0]
		if err := api.DrainNode(ctx, name, timeout, force); err != nil {
			if refused, ok := errors.AsType[*client.APIError](err); ok && refused.Code == "last_node" {
				return fmt.Errorf("%s is the last node that takes tasks; resume or add another node first, "+
					"or pass --force to drain it anyway", name)
			}
			return err
		}
		status := "draining"
		if !noWait {
			if err := c.awaitDrained(ctx, api, name); err != nil {
				return err
			}
			status = "drained"
		}
		return c.PrintEither(map[string]string{"name": name, "status": status}, "%s is %s\n", name, status)
	})
}

// awaitDrained waits until no task is running on a node. It prints how many are left.
func (c *CLI) awaitDrained(ctx context.Context, api *client.Client, name string) error {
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
			fmt.Fprintf(c.Err, "waiting for %s on %s%s\n", console.Plural(n.Running, "task"), name, c.runningTasks(ctx, api, n))
			printed = n.Running
		}
		if err := client.Pause(ctx, drainPause); err != nil {
			return err
		}
	}
}

// runningTasks returns ": " and the ids of the tasks that run on a node. It returns "" if there are
// more than a few, or if the caller may not list tasks.
func (c *CLI) runningTasks(ctx context.Context, api *client.Client, n *client.Member) string {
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

func (c *CLI) nodeResumeCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "resume NAME",
		Short:   "Start giving tasks to a drained node again",
		Example: `  pytasks node resume n2`,
	}
	return c.clientCommand(cmd, completeNodes, func(ctx context.Context, api *client.Client, args []string) error {
		if err := api.ResumeNode(ctx, args[0]); err != nil {
			return err
		}
		var m *client.Member
		if view, err := api.Cluster(ctx); err == nil { // the drain has ended in any case
			m = view.Member(args[0])
		}
		return c.PrintEither(map[string]string{"name": args[0], "status": "resumed"}, "%s %s\n", args[0], afterResume(m))
	})
}

// afterResume says whether a resumed node takes tasks. m is nil if that is unknown.
func afterResume(m *client.Member) string {
	switch {
	case m == nil:
		return "is resumed"
	case m.Status == "failed" || m.Status == "left":
		return "is resumed, but takes no tasks until it is back"
	case m.Unreachable:
		return "is resumed, but takes no tasks until the other nodes can connect to it"
	case m.Draining && !m.UntilResumed:
		return "is shutting down, so it takes no tasks until it is started again"
	}
	return "takes tasks again"
}

// statusSuffix returns what `node ls` adds to the status of a node that takes no tasks.
func statusSuffix(m *client.Member) string {
	switch {
	case m.Unreachable && m.Status == "alive":
		return ", unreachable"
	case m.Drained:
		return ", drained"
	case m.Draining && m.Status == "alive":
		return ", draining"
	}
	return ""
}

func (c *CLI) nodeLabelCommand() *cobra.Command {
	var forget bool
	cmd := c.ClientFlags(&cobra.Command{
		Use:   "label NAME [KEY=VALUE...] [KEY-...]",
		Short: "Set or remove labels of a node",
		Long: `Set labels of a node with KEY=VALUE, and remove them with KEY-. Tasks can require
labels with "pytasks call --where".

These labels override the node's --label flag, even after a restart, until you run this command with
--forget.`,
		Example: `  pytasks node label n2 zone=eu gpu-
  pytasks call test.main.add x=1 y=2 --where zone=eu`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 || len(args) == 1 && !forget {
				return console.Usagef("%s needs the name of a node and labels such as zone=eu", cmd.CommandPath())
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
					return console.Usagef("%q is not a label; write KEY=VALUE, or KEY- to remove a label", text)
				}
			}
			if !forms.ValidLabel(key) || set && !forms.ValidLabel(value) {
				return console.Usagef("%q is not a valid label; key and value must have 1 to 63 characters of A-Z a-z 0-9 . _ / -", text)
			}
			if labels[key] = nil; set {
				labels[key] = &value
			}
		}
		api, err := c.Client()
		if err != nil {
			return err
		}
		if err := api.LabelNode(cmd.Context(), args[0], labels, forget); err != nil {
			return err
		}
		return c.PrintEither(map[string]any{"name": args[0], "changed": labels}, "labels of %s changed\n", args[0])
	}
	return c.CompleteFirst(cmd, completeNodes)
}

// listedNodes is how many nodes `node ls` shows on a terminal without --all or a filter.
const listedNodes = 20

func (c *CLI) nodeListCommand() *cobra.Command {
	var filter nodeFilter
	var all bool
	cmd := &cobra.Command{
		Use:   "ls",
		Short: "List the nodes",
		Long: `List the nodes. On a terminal, a large cluster gets a summary and its first 20 nodes:
those with problems, then those that hold the log. In a pipe, the list is always complete.`,
		Example: `  pytasks node ls
  pytasks node ls --status failed,left
  pytasks node ls --role temporary --label zone=eu`,
	}
	cmd.Flags().StringSliceVar(&filter.statuses, "status", nil, "only nodes with one of these: "+nodeStatuses)
	cmd.Flags().StringSliceVar(&filter.roles, "role", nil, "only nodes with one of these: "+nodeRoles)
	cmd.Flags().StringSliceVar(&filter.labels, "label", nil, "only nodes with all these labels: KEY=VALUE[,...]")
	cmd.Flags().BoolVar(&all, "all", false, "list every node of a large cluster")
	cmd.PreRunE = func(*cobra.Command, []string) error { return filter.check() }
	c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, _ []string) error {
		view, err := api.Cluster(ctx)
		switch {
		case err != nil:
			return err
		case c.JSON && filter.isEmpty():
			return c.PrintJSON(view.Raw)
		case c.JSON:
			return c.printFilteredCluster(view, &filter)
		}
		return c.listNodes(view, &filter, all)
	})
	return c.Watchable(cmd)
}

func (c *CLI) listNodes(view *client.Cluster, filter *nodeFilter, all bool) error {
	if problem := view.WhyNoLeader(); problem != nil {
		fmt.Fprintln(c.Out, c.Paint(term.Red, "! "+problem.String()))
	}
	nodes, shown := slices.Clone(view.Nodes), len(view.Nodes)
	if isLarge(view.Nodes) && term.Of(c.Out) != nil {
		fmt.Fprintf(c.Out, "%s\n", describeNodes(view.Nodes))
		if nodes = importantFirst(view); !all && filter.isEmpty() {
			shown = listedNodes
		}
	}
	nodes = slices.DeleteFunc(nodes, func(n client.Member) bool { return !filter.matches(view, &n) })
	if err := c.printNodes(view, nodes[:min(shown, len(nodes))]); err != nil || shown >= len(nodes) {
		return err
	}
	_, err := fmt.Fprintf(c.Out, "and %d more; use --all, --status, --role or --label\n", len(nodes)-shown)
	return err
}

// printNodes prints a table of some nodes of a cluster.
func (c *CLI) printNodes(view *client.Cluster, nodes []client.Member) error {
	hasGPUs := slices.ContainsFunc(view.Nodes, func(n client.Member) bool { return n.Resources.GPU > 0 })
	gpus := func(text string) []string { // the column GPUS, which is left out if no node has any
		if !hasGPUs {
			return nil
		}
		return []string{text}
	}
	table := c.Table(slices.Concat(
		[]string{"NAME", "ROLE", "STATUS", "TASKS", "CPUS", "MEMORY"},
		gpus("GPUS"),
		[]string{"HTTP", "VERSION", "LABELS"})...)
	for _, n := range nodes {
		status := n.Status + statusSuffix(&n)
		cpus, memory := fmt.Sprintf("%v of %v", n.Used.CPU, n.Resources.CPU), memoryUse(&n)
		cards := fmt.Sprintf("%v of %d", cmp.Or(n.Used.GPUExact, float64(n.Used.GPU)), n.Resources.GPU)
		if n.Taken.GPU > 0 {
			cards += fmt.Sprintf(" (others use %d)", n.Taken.GPU)
		}
		if n.Taken.CPU > 0 {
			cpus += fmt.Sprintf(" (others use %v)", n.Taken.CPU)
		}
		if n.Taken.Memory > 0 {
			memory += " (others use " + forms.FormatMemory(n.Taken.Memory) + ")"
		}
		table.Row(slices.Concat(
			[]string{n.Name, roleOf(view, &n) + roleSuffix(&n), status, strconv.Itoa(n.Running), cpus, memory},
			gpus(cards),
			[]string{n.HTTP, n.Version, forms.FormatWhere(n.Labels)})...)
		table.Mark(2, console.StatusStyle(status))
	}
	return table.Flush()
}

// printFilteredCluster prints the node's answer with only the nodes that match. Fields of newer releases stay.
func (c *CLI) printFilteredCluster(view *client.Cluster, filter *nodeFilter) error {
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
	return c.PrintJSON(fields)
}

// The values of --status and --role.
const (
	nodeStatuses = "alive, failed, left, draining, drained, unreachable"
	nodeRoles    = "leader, voter, nonvoter, light, temporary, none"
)

// nodeFilter selects nodes. An empty list matches all.
type nodeFilter struct{ statuses, roles, labels []string }

func (f *nodeFilter) isEmpty() bool { return len(f.statuses)+len(f.roles)+len(f.labels) == 0 }

func (f *nodeFilter) check() error {
	for _, status := range f.statuses {
		if !slices.Contains(strings.Split(nodeStatuses, ", "), status) {
			return console.Usagef("--status %q: use any of %s", status, nodeStatuses)
		}
	}
	for _, role := range f.roles {
		if !slices.Contains(strings.Split(nodeRoles, ", "), role) {
			return console.Usagef("--role %q: use any of %s", role, nodeRoles)
		}
	}
	for _, label := range f.labels {
		if key, value, _ := strings.Cut(label, "="); !forms.ValidLabel(key) || !forms.ValidLabel(value) {
			return console.Usagef("--label %q: write KEY=VALUE, such as zone=eu", label)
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
	return either(f.statuses, n.Status, strings.TrimPrefix(statusSuffix(n), ", ")) &&
		either(f.roles, n.Role, roleOf(view, n)) && !slices.ContainsFunc(f.labels, lacks)
}

// This section keeps the output of several commands short if a cluster has many nodes.

// isLarge reports whether a list with an item for each node needs a summary.
func isLarge[N any](nodes []N) bool { return len(nodes) > wire.FewNodes }

// roleOf returns the role of a node as tables show it.
func roleOf(view *client.Cluster, n *client.Member) string {
	switch {
	case n.Name == view.Leader:
		return "leader"
	case n.Temporary:
		return "temporary"
	}
	return n.Role
}

// roleSuffix returns what `node ls` adds to the role of a temporary node. Invited nodes are always attached.
func roleSuffix(n *client.Member) string {
	switch {
	case n.Invited:
		return ", invited"
	case n.Attached:
		return ", attached"
	}
	return ""
}

// importantFirst returns the nodes with problems, then those that hold the log, then the others.
func importantFirst(view *client.Cluster) []client.Member {
	named := map[string]bool{}
	if view.Health != nil {
		for _, p := range view.Health.Problems {
			named[p.Node] = true
		}
	}
	rank := func(n *client.Member) int {
		roles := []string{"leader", "voter", "nonvoter", "none", "light", "temporary"}
		rank := slices.Index(roles, roleOf(view, n))
		if named[n.Name] || !n.Temporary && (n.Status != "alive" || n.Draining) {
			return rank - len(roles)
		}
		return rank
	}
	return slices.SortedStableFunc(slices.Values(view.Nodes), func(a, b client.Member) int {
		return cmp.Compare(rank(&a), rank(&b))
	})
}

// describeNodes returns two lines: how many nodes of each kind there are, and how busy the running ones are.
func describeNodes(nodes []client.Member) string {
	counts := map[string]int{}
	var used, all wire.Resources
	for _, n := range nodes {
		if n.Temporary {
			counts["temporary"]++
		} else {
			counts[n.Role]++
		}
		if n.Temporary && n.Status != "alive" {
			counts["gone"]++
			continue
		}
		if counts[n.Status]++; n.Status == "alive" {
			used.CPU, all.CPU = used.CPU+min(n.Used.CPU, n.Resources.CPU), all.CPU+n.Resources.CPU
			used.Memory, all.Memory = used.Memory+n.Used.Memory, all.Memory+n.Resources.Memory
			used.GPUExact, all.GPU = used.GPUExact+cmp.Or(n.Used.GPUExact, float64(n.Used.GPU)), all.GPU+n.Resources.GPU
		}
	}
	list := func(kinds ...string) string {
		words := map[string]string{"voter": "voting", "nonvoter": "standby", "none": "joining"}
		var parts []string
		for _, kind := range kinds {
			if counts[kind] > 0 {
				parts = append(parts, fmt.Sprint(counts[kind], " ", cmp.Or(words[kind], kind)))
			}
		}
		return strings.Join(parts, ", ")
	}
	text := fmt.Sprintf("Nodes: %s; %s.\nIn use: %.0f of %.0f CPUs",
		list("alive", "failed", "left", "gone"), list("voter", "nonvoter", "light", "temporary", "none"),
		math.Ceil(used.CPU), math.Ceil(all.CPU))
	if used.Memory > 0 && all.Memory > 0 {
		text += fmt.Sprintf(", %s of %s of memory", forms.FormatMemory(used.Memory), forms.FormatMemory(all.Memory))
	}
	if all.GPU > 0 {
		text += fmt.Sprintf(", %.7g of %d GPUs", used.GPUExact, all.GPU)
	}
	return text + ".\n"
}

// someNames returns all names, or the first few of a long list.
func someNames(names []string) string {
	const first = 3
	if !isLarge(names) {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:first], ", "), len(names)-first)
}

// mergeAlike returns one item for the nodes whose items differ only in their name, if they are many. name
// returns that field of an item.
func mergeAlike[N comparable](nodes []N, name func(*N) *string) []N {
	withoutName := func(n N) N {
		*name(&n) = ""
		return n
	}
	names := map[N][]string{}
	for _, n := range nodes {
		names[withoutName(n)] = append(names[withoutName(n)], *name(&n))
	}
	var single, merged []N
	for _, n := range nodes {
		if alike := names[withoutName(n)]; !isLarge(alike) {
			single = append(single, n)
		} else if alike[0] == *name(&n) {
			*name(&n) = someNames(alike)
			merged = append(merged, n)
		}
	}
	return append(single, merged...)
}

func mergePackNodes(nodes []wire.PackNode) []wire.PackNode {
	return mergeAlike(nodes, func(n *wire.PackNode) *string { return &n.Name })
}
