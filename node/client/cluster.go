package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"pytasks/httpapi/wire"
)

// readyTimeout is how long AwaitReady waits.
const readyTimeout = 20 * time.Second

// Cluster is the response to GET /cluster.
type Cluster struct {
	Raw json.RawMessage `json:"-"` // the whole response
	wire.ClusterStatus
	Leader string         `json:"leader"` // name of the leader, or ""
	Tasks  map[string]int `json:"tasks"`  // number of tasks by status
	Health *wire.Health   `json:"health"` // nil from nodes that run an older release
}

// Member returns the node with this name or id, or nil.
func (v *Cluster) Member(nameOrID string) *Member {
	for i, n := range v.Nodes {
		if n.Name == nameOrID || n.ID == nameOrID {
			return &v.Nodes[i]
		}
	}
	return nil
}

// WhyNoLeader returns the problem that keeps the cluster from accepting changes, or nil if there is
// a leader.
func (v *Cluster) WhyNoLeader() *wire.HealthProblem {
	switch {
	case v.Leader != "":
		return nil
	case v.Health == nil || len(v.Health.Problems) == 0:
		return &wire.HealthProblem{Message: "There is no leader."}
	}
	return &v.Health.Problems[0]
}

// Cluster returns the cluster as seen by one of its nodes.
func (c *Client) Cluster(ctx context.Context) (*Cluster, error) {
	view, raw, err := get[Cluster](ctx, c, "/cluster", nil)
	view.Raw = raw
	for i, n := range view.Nodes {
		if rest, ok := strings.CutPrefix(n.HTTP, "http://"); ok && c.cluster != nil { // the same port has TLS
			view.Nodes[i].HTTP = "https://" + rest
		}
	}
	return view, err
}

// DrainNode stops giving tasks to a node until ResumeNode. Running tasks may finish within timeout;
// a negative timeout means the node's --drain-timeout. Without force, the last node that takes
// tasks is not drained.
func (c *Client) DrainNode(ctx context.Context, name string, timeout time.Duration, force bool) error {
	query := flagQuery("force", force)
	if timeout >= 0 {
		query.Set("timeout", timeout.String())
	}
	return c.exec(ctx, request{method: http.MethodPost, path: nodePath(name) + "/drain", query: query, idempotent: true})
}

// ResumeNode gives tasks to a drained node again.
func (c *Client) ResumeNode(ctx context.Context, name string) error {
	return c.exec(ctx, request{method: http.MethodDelete, path: nodePath(name) + "/drain"})
}

// RemoveNode removes a node that will not come back. Without force, a running node is not removed.
func (c *Client) RemoveNode(ctx context.Context, name string, force bool) error {
	return c.exec(ctx, request{method: http.MethodDelete, path: nodePath(name), query: flagQuery("force", force)})
}

// LabelNode sets labels of a node. A nil value removes the label. With reset, it first restores the
// labels that the node was started with.
func (c *Client) LabelNode(ctx context.Context, name string, labels map[string]*string, reset bool) error {
	query := flagQuery("forget", reset)
	return c.exec(ctx, request{
		method: http.MethodPost, path: nodePath(name) + "/labels", query: query, json: labels, idempotent: true,
	})
}

func nodePath(name string) string { return "/nodes/" + url.PathEscape(name) }

func flagQuery(name string, isSet bool) url.Values {
	if !isSet {
		return url.Values{}
	}
	return url.Values{name: {"true"}}
}

// StepDown moves leadership to another node and returns the name of that node.
func (c *Client) StepDown(ctx context.Context) (leader string, err error) {
	response, _, err := call[wire.Leader](ctx, c, request{method: http.MethodPost, path: "/cluster/stepdown"})
	return response.Leader, err
}

// RotateSecret starts replacing the cluster secret. Rotation returns the progress.
func (c *Client) RotateSecret(ctx context.Context, secret string) error {
	return c.post(ctx, "/cluster/secret", wire.SecretChange{Secret: secret}, true)
}

// Rotation returns the progress of RotateSecret. The phase is 0 if no rotation is running.
func (c *Client) Rotation(ctx context.Context) (*wire.Rotation, error) {
	return withoutRaw(get[wire.Rotation](ctx, c, "/cluster/secret", nil))
}

// AwaitReady waits until a node is ready. If the node sends its error to stopped first, AwaitReady
// returns early and leaves that error in the channel for the caller.
func AwaitReady(ctx context.Context, url string, stopped chan error) error {
	ctx, cancel := context.WithTimeoutCause(ctx, readyTimeout,
		fmt.Errorf("the node at %s was not ready within %s", url, readyTimeout))
	defer cancel()
	for {
		if Ready(ctx, url) {
			return nil
		}
		select {
		case err := <-stopped:
			stopped <- err
			return errors.New("the node stopped before it was ready")
		default:
		}
		if err := Pause(ctx, 20*time.Millisecond); err != nil {
			return err
		}
	}
}

// Ready reports whether the node at a base URL accepts requests.
func Ready(ctx context.Context, url string) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/readyz", nil)
	if err != nil {
		return false
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, resp.Body)
	return err == nil && resp.StatusCode == http.StatusOK
}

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
	for line := range strings.Lines(string(text)) {
		rest, ok := strings.CutPrefix(strings.TrimRight(line, "\r\n"), name)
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
