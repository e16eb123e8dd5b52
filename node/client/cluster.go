package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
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
	return view, err
}

// DrainNode stops giving tasks to a node until ResumeNode. Running tasks may finish within timeout;
// a negative timeout means the node's --drain-timeout. Without force, the last node that takes
// tasks is not drained.
func (c *Client) DrainNode(ctx context.Context, name string, timeout time.Duration, force bool) error {
	query := forceQuery(force)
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
	return c.exec(ctx, request{method: http.MethodDelete, path: nodePath(name), query: forceQuery(force)})
}

// LabelNode sets labels of a node. A nil value removes the label. With reset, it first restores the
// labels that the node was started with.
func (c *Client) LabelNode(ctx context.Context, name string, labels map[string]*string, reset bool) error {
	query := url.Values{}
	if reset {
		query.Set("forget", "true")
	}
	return c.exec(ctx, request{
		method: http.MethodPost, path: nodePath(name) + "/labels", query: query, json: labels, idempotent: true,
	})
}

func nodePath(name string) string { return "/nodes/" + url.PathEscape(name) }

func forceQuery(force bool) url.Values {
	if !force {
		return url.Values{}
	}
	return url.Values{"force": {"true"}}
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
