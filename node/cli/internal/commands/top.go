package commands

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"os"
	"os/signal"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
)

const (
	screenOpen  = "\x1b[?1049h\x1b[?25l" // switch to the alternate screen, hide the cursor
	screenClose = "\x1b[?25h\x1b[?1049l"
)

const ctrlC = 3 // in raw mode, Ctrl-C is a key like any other

func (c *CLI) topCommand() *cobra.Command {
	once := false
	cmd := &cobra.Command{
		Use:   "top",
		Short: "Show a live view of nodes, the queue and running tasks",
		Long: `Show the nodes, the number of tasks by status, tasks per second, the tasks of the last
hour, and those that have been running longest. The screen is updated every second. Press q to quit.
Without a terminal, or with --json, the command prints everything once.`,
	}
	cmd.Flags().BoolVar(&once, "once", false, "print everything once")
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, _ []string) error {
		screen := term.Of(c.Out)
		if once || c.JSON || screen == nil || !c.SupportsEscapes() {
			return c.topOnce(ctx, api)
		}
		return c.topLive(ctx, api, screen)
	})
}

// topReader returns a function that reads the state of the cluster, with the rates since the
// previous call.
func (c *CLI) topReader(api *client.Client) func(context.Context) (*client.TopView, error) {
	nodes := map[string]*client.Client{}
	var last *client.TopCounters
	return func(ctx context.Context) (*client.TopView, error) {
		v, err := api.Top(ctx, func(url string) (*client.Client, error) {
			if nodes[url] == nil {
				node, err := c.ClientFor([]string{url})
				if err != nil {
					return nil, err
				}
				node.RetryFor = 0
				nodes[url] = node
			}
			return nodes[url], nil
		})
		if err == nil {
			v.Rates = v.Counters.Since(last)
			last = v.Counters
		}
		return v, err
	}
}

// topOnce prints the state of the cluster once. It reads the state twice to calculate the rates.
func (c *CLI) topOnce(ctx context.Context, api *client.Client) error {
	read := c.topReader(api)
	v, err := read(ctx)
	if err == nil && v.Counters != nil {
		if err = client.Pause(ctx, c.Interval()); err == nil {
			v, err = read(ctx)
		}
	}
	if err != nil {
		return err
	}
	if c.JSON {
		running := []json.RawMessage{}
		for _, t := range v.Running {
			running = append(running, t.Raw)
		}
		return c.PrintJSON(map[string]any{
			"time": v.At.UTC(), "cluster": v.Cluster.Raw, "rates": v.Rates, "last_hour": v.LastHour,
			"running": running,
		})
	}
	return c.showTop(c.Out, v, math.MaxInt)
}

// topLive updates the screen until the user presses q or ctx ends. If the cluster stops responding,
// it shows the error and continues.
func (c *CLI) topLive(ctx context.Context, api *client.Client, screen *os.File) error {
	read := c.topReader(api)
	v, err := read(ctx)
	if err != nil {
		return err
	}
	keys, restore, err := term.Keys(c.In)
	if err != nil {
		return err
	}
	defer restore()
	resized := make(chan os.Signal, 1)
	notifyResize(resized)
	defer signal.Stop(resized)
	if _, err := io.WriteString(screen, screenOpen); err != nil {
		return err
	}
	defer func() { _, _ = io.WriteString(screen, screenClose) }()
	tick := time.Tick(c.Interval())
	for {
		f := term.NewFrame(screen)
		width, height := term.Size(screen)
		if err != nil {
			fmt.Fprintln(f, c.Paint(term.Red, "! "+err.Error()))
		}
		if err := c.showTop(f, v, height-1); err != nil {
			return err
		}
		if _, err := io.WriteString(screen, term.DrawScreen(f.String(), width, height, false)); err != nil {
			return err
		}
		select {
		case <-resized:
			continue
		case <-tick:
		case key := <-keys:
			if key == 'q' || key == 'Q' || key == ctrlC {
				return nil
			}
			continue
		case <-ctx.Done():
			return nil
		}
		var next *client.TopView
		if next, err = read(ctx); err == nil {
			v = next
		} else if console.IsDenied(err) { // the token has ended
			return err
		}
	}
}

// showTop prints the state of the cluster. It shows only as many running tasks as fit into lines. The nodes
// of a large cluster get half of the room.
func (c *CLI) showTop(w io.Writer, v *client.TopView, lines int) error {
	out := c.Out
	c.Out = w
	defer func() { c.Out = out }()
	leader := "no leader"
	if v.Cluster.Leader != "" {
		leader = "leader " + v.Cluster.Leader
	}
	fmt.Fprintf(w, "%s  %s, %s\n\n", v.At.Format(time.TimeOnly), console.Plural(len(v.Cluster.Nodes), "node"), leader)
	if err := c.showCounts(v); err != nil {
		return err
	}
	free := lines - 11 // the others are headings, counts and blank lines
	shown := v.Cluster.Nodes
	if isLarge(shown) {
		fmt.Fprint(w, describeNodes(shown))
		free -= 3 // the summary, and the number of other nodes
		shown = importantFirst(v.Cluster)[:min(len(shown), max(1, free/2))]
	}
	free -= len(shown)
	nodes := c.Table("NODE", "ROLE", "STATUS", "BUSY", "WAITING", "LOAD", "VERSION")
	for _, n := range shown {
		role, status := roleOf(v.Cluster, &n), n.Status
		if n.Draining {
			status += ", draining"
		}
		nodes.Row(n.Name, role, status, fmt.Sprintf("%d/%d", min(n.Running, n.Slots), n.Slots),
			strconv.Itoa(max(0, n.Running-n.Slots)), fmt.Sprintf("%.0f%%", 100*n.Load), n.Version)
		nodes.Mark(2, console.StatusStyle(status))
	}
	if err := nodes.Flush(); err != nil {
		return err
	}
	if more := len(v.Cluster.Nodes) - len(shown); more > 0 {
		fmt.Fprintf(w, "and %d more\n", more)
	}
	fmt.Fprintln(w)
	running := c.Table("RUNNING FOR", "TASK", "TYPE", "NODE", "ATTEMPT", "OWNER")
	for i, t := range v.Running {
		if i >= max(free, 1) {
			break
		}
		since, err := time.Parse(time.RFC3339, t.AssignedAt)
		ran := ""
		if err == nil {
			ran = max(v.At.Sub(since), 0).Truncate(time.Second).String()
		}
		running.Row(ran, t.ID, t.Type, t.Node, console.CountOrEmpty(t.Attempt), t.Owner)
		running.Mark(1, term.LinkTo(c.API.TaskPage(t.ID)))
	}
	if len(v.Running) == 0 {
		running.Row("no tasks are running")
	}
	return running.Flush()
}

// showCounts prints the number of tasks by status, the rates, and what happened in the last hour.
func (c *CLI) showCounts(v *client.TopView) error {
	statuses := []string{"SCHEDULED", "PENDING", "STARTED", "RETRY", "SUCCESS", "FAILURE", "REVOKED"}
	tasks := c.Table(statuses...)
	var counts []string
	for _, status := range statuses {
		counts = append(counts, thousands(int64(v.Cluster.Tasks[status])))
	}
	tasks.Row(counts...)
	for i, status := range statuses {
		if v.Cluster.Tasks[status] > 0 {
			tasks.Mark(i, console.StatusStyle(status))
		}
	}
	if err := tasks.Flush(); err != nil {
		return err
	}
	line := "per second: unknown"
	if r := v.Rates; r != nil {
		line = fmt.Sprintf("per second: %s queued, %s finished, %s of them failed",
			perSecond(r.Queued), perSecond(r.Finished), perSecond(r.Failed))
	}
	_, err := fmt.Fprintf(c.Out, "%s\n%s\n", line, lastHour(v.LastHour))
	return err
}

// lastHour returns a line about the tasks of the last hour, or "" if they are unknown.
func lastHour(s *wire.StatsTotals) string {
	if s == nil {
		return ""
	}
	line := fmt.Sprintf("last hour:  %s succeeded, %s failed, %s cancelled",
		thousands(int64(s.Succeeded)), thousands(int64(s.Failed)), thousands(int64(s.Revoked)))
	if s.Wait != nil && s.Run != nil {
		line += fmt.Sprintf("; typically waited %s and ran %s", shortTime(s.Wait.Median), shortTime(s.Run.Median))
	}
	return line + "\n"
}

// shortTime formats seconds with about two digits: 12ms, 1.2s or 3m20s.
func shortTime(seconds float64) string {
	d := time.Duration(seconds * float64(time.Second))
	switch {
	case d < time.Millisecond:
		return "under 1ms"
	case d < time.Second:
		return d.Round(time.Millisecond).String()
	case d < 10*time.Second:
		return d.Round(100 * time.Millisecond).String()
	}
	return d.Round(time.Second).String()
}

// perSecond formats a rate: 1,234 or 0.5.
func perSecond(n float64) string {
	if n >= 10 || n == math.Trunc(n) {
		return thousands(int64(math.Round(n)))
	}
	return fmt.Sprintf("%.1f", n)
}
