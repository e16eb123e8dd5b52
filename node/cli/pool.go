package cli

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
)

func (c *cli) poolCommand() *cobra.Command {
	list := c.clientFlags(&cobra.Command{
		Use:   "ls",
		Short: "List the pools, their machines and their failures",
		Long: `List the pools from which the leader orders machines while tasks wait.

To add or change a pool, edit "pools" in the configuration of all voting nodes, and restart them.`,
		Args: exactly(),
	})
	list.RunE = c.withClient(func(ctx context.Context, api *client.Client, _ []string) error {
		pools, raw, err := api.Pools(ctx)
		if err != nil {
			return err
		}
		if c.json {
			return c.printJSON(raw)
		}
		if pools.Difference != "" {
			fmt.Fprintln(c.err, "warning:", term.Printable(pools.Difference))
		}
		return c.printPools(pools.Pools)
	})
	return group("pool", "Show the machines that the cluster orders by itself", list)
}

func (c *cli) printPools(pools []wire.Pool) error {
	table, machines := c.table("POOL", "RUNNING", "ORDERED", "OTHER", "MAX", "CPUS", "MEMORY", "GPUS"), (*term.Table)(nil)
	var failures strings.Builder
	for _, p := range pools {
		running, ordered, memory := p.Count("running"), p.Count("ordered"), "-"
		if p.Size.Memory > 0 {
			memory = fsm.FormatMemory(p.Size.Memory)
		}
		table.Row(p.Name, strconv.Itoa(running), strconv.Itoa(ordered), strconv.Itoa(len(p.Orders)-running-ordered),
			strconv.Itoa(p.Max), fmt.Sprint(p.Size.CPU), memory, strconv.Itoa(p.Size.GPU))
		for _, o := range p.Orders {
			if machines == nil {
				machines = c.table("NODE", "STATUS", "ORDERED", "INVITATION", "JOB")
			}
			machines.Row(o.Name, o.Status, o.OrderedAt.Local().Format(time.DateTime), o.Invitation, o.Job)
		}
		if f := p.Failure; f != nil {
			fmt.Fprintf(&failures, "\nThe pool %s failed at %s, and pauses until %s: %s\n", p.Name,
				f.At.Local().Format(time.TimeOnly), f.RetryAt.Local().Format(time.TimeOnly), f.Reason)
			for line := range strings.Lines(f.Output) {
				fmt.Fprintln(&failures, "    "+strings.TrimRight(line, "\r\n"))
			}
		}
	}
	err := table.Flush()
	if err == nil && machines != nil {
		fmt.Fprintln(c.out)
		err = machines.Flush()
	}
	fmt.Fprint(c.out, term.PrintableLines(failures.String()))
	return err
}
