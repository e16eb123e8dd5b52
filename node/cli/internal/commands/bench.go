package commands

import (
	"context"
	"fmt"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"pytasks/node/cli/bench"
	"pytasks/node/cli/internal/console"
	"pytasks/node/client"
	"pytasks/node/internal/options"
)

func (c *CLI) benchCommand() *cobra.Command {
	var o bench.Options
	var local struct{ Nodes, CPUs int }
	var at, install string
	cmd := c.ClientFlags(&cobra.Command{
		Use:   "bench",
		Short: "Measure the throughput and latency of a cluster",
		Long: `Submit tasks and measure how fast they are accepted and finished, and how long the
requests take. Afterwards, read the tasks again and check their results.

With --local, the command first starts a cluster on this machine. Its data is deleted at the end.`,
		Example: `  pytasks bench --addr http://127.0.0.1:8080 --tasks 50000 --connections 64
  pytasks bench --local 3 --tasks 400000 --connections 16 --batch 100
  pytasks bench --local 3 --tasks 2000 --connections 1 --wait --at follower
  pytasks bench --local 1 --install ./hello --type hello.main.greet`,
		Args: console.Exactly(),
	})
	flags := cmd.Flags()
	flags.IntVar(&o.Tasks, "tasks", 10_000, "how many tasks to submit, or to read with --get")
	flags.IntVar(&o.Connections, "connections", 64, "how many connections to use, each for one request at a time")
	flags.IntVar(&o.Batch, "batch", 1, "how many tasks to submit in one request")
	flags.BoolVar(&o.Wait, "wait", false, "let each request wait for the result")
	flags.BoolVar(&o.Get, "get", false, "read finished tasks instead of submitting new ones")
	flags.StringVar(&o.Type, "type", bench.DefaultType, "task type")
	flags.StringVar(&o.Args, "args", "",
		"arguments of each task, a JSON object (default: two numbers for "+bench.DefaultType+", {} for other types)")
	flags.StringVar(&o.Verify, "verify", "all", "which tasks to check afterwards: all, sample (1,000 of them) or none")
	flags.StringVar(&at, "at", "all",
		"which nodes to send requests to: all from --addr, leader, or follower (one of them)")
	flags.IntVar(&local.Nodes, "local", 0, "start a cluster with this many nodes on this machine")
	flags.SetNormalizeFunc(options.CurrentName)
	flags.IntVar(&local.CPUs, "cpus", 0, "CPUs of each --local node (default: all)")
	flags.StringVar(&install, "install", "", "folder, archive or URL of a pack to install on the --local nodes")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := o.Validate(); err != nil {
			return &console.UsageError{Err: err}
		}
		switch {
		case !slices.Contains([]string{"all", "leader", "follower"}, at):
			return console.Usagef("--at %q: must be all, leader or follower", at)
		case local.Nodes < 0:
			return console.Usagef("--local %d: must be at least 1", local.Nodes)
		case local.Nodes > 0 && c.Addr != "":
			return console.Usagef("--local cannot be combined with --addr")
		case local.Nodes == 0 && (local.CPUs != 0 || install != ""):
			return console.Usagef("--cpus and --install need --local")
		case local.CPUs < 0:
			return console.Usagef("--cpus %d: must be at least 1", local.CPUs)
		case local.Nodes != 0 && c.StartLocal == nil:
			return needsNode("bench --local")
		}
		var api *client.Client
		var err error
		if local.Nodes == 0 {
			if api, err = c.Client(); err != nil {
				return err
			}
		} else {
			addrs, stop, err := c.StartLocal(cmd.Context(), local.Nodes, local.CPUs)
			if err != nil {
				return err
			}
			defer stop()
			if api, err = c.ClientFor(addrs); err != nil {
				return err
			}
		}
		if install != "" {
			p, err := c.install(cmd.Context(), api, install, "", "", nil)
			if err == nil {
				err = c.awaitNodes(cmd.Context(), api, p, c.Err)
			}
			if err != nil {
				return err
			}
		}
		if o.Addrs, err = benchAddrs(cmd.Context(), api, at); err != nil {
			return err
		}
		o.TLS, o.Proxy, o.Tokens = api.TLS, api.Proxy, map[string]string{}
		for _, addr := range o.Addrs {
			o.Tokens[addr] = api.TokenFor(cmd.Context(), addr)
		}
		return c.bench(cmd.Context(), o)
	}
	return cmd
}

// benchAddrs returns the URLs of the nodes to send requests to.
func benchAddrs(ctx context.Context, api *client.Client, at string) ([]string, error) {
	if at == "all" {
		return api.Addrs, nil
	}
	view, err := api.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	for _, n := range view.Nodes {
		if n.HTTP != "" && n.Status == "alive" && (n.Name == view.Leader) == (at == "leader") {
			base, err := client.BaseURL(n.HTTP)
			return []string{base}, err
		}
	}
	return nil, fmt.Errorf("the cluster has no %s at the moment", at)
}

// bench runs the measurement and prints the report.
func (c *CLI) bench(ctx context.Context, o bench.Options) error {
	defer debug.SetGCPercent(debug.SetGCPercent(400)) // leave the CPUs to the nodes
	load := bench.NewLoad(o)
	defer load.Close()
	var progress sync.WaitGroup
	progressCtx, stop := context.WithCancel(ctx)
	progress.Go(func() { c.showBenchProgress(progressCtx, load) })
	report, err := load.Run(ctx)
	stop()
	progress.Wait()
	if err != nil {
		return err
	}
	if c.JSON {
		err = c.PrintJSON(report)
	} else {
		err = c.printReport(report)
	}
	if err == nil && report.Failed > 0 {
		err = fmt.Errorf("%d of %d tasks failed or returned a wrong result", report.Failed, report.Tasks)
	}
	return err
}

func (c *CLI) printReport(r *bench.Report) error {
	t := c.Table()
	rate := func(name string, perSecond float64) { t.Row(name, thousands(int64(perSecond))+"/s") }
	t.Row("tasks", fmt.Sprintf("%s of %s, %d connections, %d per request, %s",
		thousands(int64(r.Tasks)), r.Type, r.Connections, r.Batch, r.Mode))
	if r.Mode == "get" {
		rate("read", r.GetPerS)
	} else {
		rate("accepted", r.AcceptPerS)
		rate("end to end", r.EndToEndPerS)
	}
	l := r.Latency
	if r.Mode == "wait" {
		t.Row("first", fmt.Sprintf("%.2f ms", l.First))
	}
	t.Row("latency", fmt.Sprintf("p50 %.2f ms, p90 %.2f ms, p99 %.2f ms, max %.2f ms", l.P50, l.P90, l.P99, l.Max))
	t.Row("time", fmt.Sprintf("%.2f s", r.Seconds))
	t.Row("failed", fmt.Sprintf("%d (%s checked)", r.Failed, thousands(int64(r.Verified))))
	if r.Retries > 0 {
		t.Row("retries", thousands(int64(r.Retries)))
	}
	return t.Flush()
}

// showBenchProgress shows the progress until ctx ends: in a progress bar, or without a terminal as
// a line every two seconds.
func (c *CLI) showBenchProgress(ctx context.Context, load *bench.Load) {
	b := c.ProgressBar("connecting")
	defer b.Close()
	interval := 2 * time.Second
	if b != nil {
		interval = 250 * time.Millisecond
	}
	for last := int64(0); client.Pause(ctx, interval) == nil; {
		phase, done, total := load.Progress()
		line := fmt.Sprintf("%s %s of %s", phase, thousands(done), thousands(total))
		if done > last {
			line += fmt.Sprintf(", %s/s", thousands(int64(float64(done-last)/interval.Seconds())))
		}
		last = done
		b.Update(float64(done)/float64(max(total, 1)), line)
		if b == nil {
			fmt.Fprintln(c.Err, line)
		}
	}
}
