package client

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"pytasks/httpapi/wire"
)

// TopView is what `pytasks top` shows: the cluster at one moment.
type TopView struct {
	At       time.Time
	Cluster  *Cluster
	Running  []*Task           // longest running first; only the newest ListPage tasks are considered
	Counters *TopCounters      // nil if the leader's metrics could not be read
	Rates    *TopRates         // see TopCounters.Since
	LastHour *wire.StatsTotals // nil if the node runs an older release without GET /stats
}

// TopRates are numbers of tasks per second.
type TopRates struct {
	Queued   float64 `json:"queued"`
	Finished float64 `json:"finished"` // including the failed ones
	Failed   float64 `json:"failed"`
}

// TopCounters are numbers of tasks from the metrics of the leader. They start at 0 when its process
// starts.
type TopCounters struct {
	Leader                   string
	At                       time.Time
	Queued, Finished, Failed float64
}

// Since returns the rates since earlier counters. It returns nil if they are not comparable:
// another node was the leader, or the leader has restarted.
func (c *TopCounters) Since(old *TopCounters) *TopRates {
	if c == nil || old == nil || c.Leader != old.Leader {
		return nil
	}
	took := c.At.Sub(old.At).Seconds()
	r := &TopRates{
		Queued:   (c.Queued - old.Queued) / took,
		Finished: (c.Finished - old.Finished) / took,
		Failed:   (c.Failed - old.Failed) / took,
	}
	if took <= 0 || min(r.Queued, r.Finished, r.Failed) < 0 {
		return nil
	}
	return r
}

// Top returns what `pytasks top` shows, except for the rates. clientFor returns a client for one
// node, by its URL.
func (c *Client) Top(ctx context.Context, clientFor func(url string) (*Client, error)) (*TopView, error) {
	v := &TopView{}
	var err error
	if v.Cluster, err = c.Cluster(ctx); err != nil {
		return nil, err
	}
	v.Running, _, err = c.List(ctx, url.Values{"status": {"STARTED"}, "limit": {strconv.Itoa(ListPage)}})
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(v.Running, func(a, b *Task) int { return cmp.Compare(a.AssignedAt, b.AssignedAt) })
	if stats, _, err := get[wire.Stats](ctx, c, "/stats", url.Values{"step": {"1h"}}); err == nil {
		v.LastHour = &stats.Total
	}
	v.At = time.Now()
	for _, n := range v.Cluster.Nodes {
		if n.Name != v.Cluster.Leader || n.HTTP == "" {
			continue
		}
		leader, err := clientFor(n.HTTP)
		if err != nil {
			break
		}
		metrics, err := leader.do(ctx, request{method: http.MethodGet, path: "/metrics"})
		if err != nil { // unreachable from here, or not permitted: show the rest
			break
		}
		v.Counters = &TopCounters{
			Leader:   n.Name,
			At:       time.Now(),
			Queued:   sumMetric(metrics, "pytasks_tasks_enqueued_total", ""),
			Finished: sumMetric(metrics, "pytasks_tasks_finished_total", ""),
			Failed:   sumMetric(metrics, "pytasks_tasks_finished_total", `status="FAILURE"`),
		}
	}
	return v, nil
}

// sumMetric adds up the samples of a metric in the Prometheus text format. If label is not empty,
// it counts only samples with this label.
func sumMetric(text []byte, name, label string) (sum float64) {
	lines := bufio.NewScanner(bytes.NewReader(text))
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		rest, ok := strings.CutPrefix(lines.Text(), name)
		if !ok || rest == "" || rest[0] != '{' && rest[0] != ' ' || !strings.Contains(rest, label) {
			continue
		}
		value, err := strconv.ParseFloat(rest[strings.LastIndexByte(rest, ' ')+1:], 64)
		if err == nil {
			sum += value
		}
	}
	return sum
}
