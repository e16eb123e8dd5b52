package nodes

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/rawjson"
)

// Cluster shows the cluster as this node sees it, and changes its nodes.
type Cluster interface {
	Status() wire.ClusterStatus
	// StatusWithReports is Status with the fields that only the nodes themselves know, such as
	// Checks. It waits up to about a second for their answers.
	StatusWithReports(ctx context.Context) wire.ClusterStatus
	// WhyNoNode says why no live node could run a task, even if it had nothing else to do. It returns
	// "" if one could. where has the labels that the task needs, see fsm.FormatWhere.
	WhyNoNode(where string, needs fsm.Amounts) string
	// CatchUp waits until this node has applied everything that was committed before the call.
	// Without a majority it fails when ctx ends.
	CatchUp(ctx context.Context) error
	// Ready checks whether this node should get requests: it must know a leader, be caught up, be
	// able to write to its disk, and not be draining.
	Ready() []wire.Check
	// Remove removes a node for good. The error has the code node_alive if the node is running and
	// force is not set.
	Remove(ctx context.Context, nameOrID string, force bool) error
	// Drain stops giving tasks to a node until Resume. Tasks that do not finish within timeout go
	// back to the queue; 0 means the node's own timeout. Without force it returns fsm.ErrLastNode
	// if no other node takes tasks.
	Drain(ctx context.Context, nameOrID string, timeout time.Duration, force bool) error
	// Resume lets a drained node take tasks again.
	Resume(ctx context.Context, nameOrID string) error
	// Label changes labels of a node; nil removes one. With forget, the node first goes back to the
	// labels that it was started with. The error has the code misfit if there would be too many.
	Label(ctx context.Context, nameOrID string, labels map[string]*string, forget bool) error
	// StepDown transfers the leadership to another node and returns its name. The error has the
	// code no_successor if no other node can lead.
	StepDown(ctx context.Context) (leader string, err error)
}

// Snapshots saves the whole state of the cluster.
type Snapshots interface {
	// Save writes a snapshot to w. It contains every change that was confirmed before the call. If
	// Save fails, what it has written is not a valid snapshot. Errors before the first byte carry a
	// code of package fsm, or "busy" while the node writes another snapshot.
	Save(ctx context.Context, w io.Writer) error
}

// ResourcesOf returns amounts as the API shows them.
func ResourcesOf(a fsm.Amounts) wire.Resources {
	if a.Memory == fsm.UnknownMemory {
		a.Memory = 0
	}
	r := wire.Resources{CPU: float64(a.CPU) / 1000, Memory: a.Memory, GPU: int((a.MilliGPUs() + 999) / 1000)}
	if a.GPUShare%1000 != 0 {
		r.GPUExact = float64(a.MilliGPUs()) / 1000
	}
	return r
}

// The names of the checks that checkHealth explains in its own words.
const (
	CheckNode       = "node"       // the node is not shutting down
	CheckLeader     = "leader"     // the node knows a leader
	CheckRegistered = "registered" // the leader has registered the node
	CheckLogin      = "login"      // users can log in
	CheckVote       = "vote"       // the node does not wait for its vote
	CheckLog        = "log"        // the node's disk has not gone back to an older copy
)

// cluster is GET /cluster.
func (a *API) cluster(c *rest.Call) (any, error) {
	v := wire.Cluster{ClusterStatus: a.Cluster.StatusWithReports(c.Request.Context()), Tasks: map[string]int{}}
	if c.Entrance != nil {
		v.Node = c.Entrance.Node
	}
	health := checkHealth(&v.ClusterStatus)
	health.checkSchedules(a.Schedules.Schedules())
	health.checkWebhooks(a.Webhooks)
	if a.Pools != nil {
		health.Problems = append(health.Problems, a.Pools(c.Request.Context())...)
	}
	v.Health = wire.Health(health)
	v.Nodes = withoutNulls(v.Nodes)
	if v.ClusterStatus.Leader != "" {
		v.Leader = &v.ClusterStatus.Leader
	}
	counts := a.Tasks.Counts()
	for s := fsm.Status_SCHEDULED; s <= fsm.Status_REVOKED; s++ {
		v.Tasks[s.String()] = counts.Tasks[s]
	}
	return v, nil
}

// nodes is GET /nodes.
func (a *API) nodes(c *rest.Call) (any, error) {
	return wire.NodeList{Nodes: withoutNulls(a.Cluster.StatusWithReports(c.Request.Context()).Nodes)}, nil
}

// withoutNulls returns nodes whose lists and maps are not nil, because JSON would show them as
// null.
func withoutNulls(nodes []wire.NodeStatus) []wire.NodeStatus {
	nodes = rest.NotNil(slices.Clone(nodes))
	for i := range nodes {
		nodes[i].Packs = rest.NotNil(nodes[i].Packs)
		if box := nodes[i].Isolation; box != nil {
			nodes[i].Isolation = &wire.Isolation{Layers: rest.NotNil(box.Layers), Gaps: rest.NotNil(box.Gaps)}
		}
		if nodes[i].Labels == nil {
			nodes[i].Labels = map[string]string{}
		}
	}
	return nodes
}

// removeNode is DELETE /nodes/:name.
func (a *API) removeNode(c *rest.Call) (any, error) {
	force, err := c.QueryFlag("force")
	if err != nil {
		return nil, err
	}
	removed := wire.RemovedNode{Name: c.Param("name"), Status: "removed"}
	_, err = changeNode(c, removed.Status, func(ctx context.Context, name string) (err error) {
		if inviter, ok := a.Cluster.(Inviter); ok {
			removed.Message, err = inviter.RemoveWithReport(ctx, name, force)
			return err
		}
		return a.Cluster.Remove(ctx, name, force)
	})
	if err != nil {
		return nil, err
	}
	return removed, nil
}

// drainNode is POST /nodes/:name/drain.
func (a *API) drainNode(c *rest.Call) (any, error) {
	force, err := c.QueryFlag("force")
	if err != nil {
		return nil, err
	}
	var timeout time.Duration
	if text := c.Query.Get("timeout"); text != "" {
		var ok bool
		if timeout, ok = rest.ParseDuration(text); !ok || timeout < 0 || timeout > admit.MaxDuration {
			return nil, problem.BadRequest("timeout must be a length of time up to " + admit.MaxDuration.String() +
				", such as 30s")
		}
		timeout = max(timeout, time.Millisecond) // 0 would mean the node's own timeout
	}
	return changeNode(c, "draining", func(ctx context.Context, name string) error {
		return a.Cluster.Drain(ctx, name, timeout, force)
	})
}

// resumeNode is DELETE /nodes/:name/drain.
func (a *API) resumeNode(c *rest.Call) (any, error) {
	return changeNode(c, "resumed", a.Cluster.Resume)
}

// labelNode is POST /nodes/:name/labels.
func (a *API) labelNode(c *rest.Call) (any, error) {
	forget, err := c.QueryFlag("forget")
	if err != nil {
		return nil, err
	}
	_, object, err := c.ReadObject("labels", `Labels of the node, such as {"zone": "eu", "gpu": null}.`, admit.MaxDepth+1)
	if err != nil {
		return nil, err
	}
	labels, invalid := map[string]*string{}, ""
	for key, value := range rawjson.Members(object) {
		name := string(key)
		text, isText := rawjson.Text(value)
		label := string(text)
		switch {
		case !fsm.ValidLabel(name) || jsonbuf.IsSet(value) && (!isText || !fsm.ValidLabel(label)):
			invalid = name
		case jsonbuf.IsSet(value):
			labels[name] = &label
		default:
			labels[name] = nil
		}
	}
	if invalid != "" || len(labels) == 0 && !forget {
		return nil, problem.Newf(wire.CodeInvalid,
			`write labels as {"zone": "eu"}: keys and values have 1 to 63 characters of A-Z a-z 0-9 . _ / -, `+
				`and null removes a label; got %.100q`, invalid)
	}
	return changeNode(c, "labelled", func(ctx context.Context, name string) error {
		return a.Cluster.Label(ctx, name, labels, forget)
	})
}

// changeNode changes the node in the path and answers. status is the result of a successful change.
func changeNode(c *rest.Call, status string, change func(ctx context.Context, name string) error) (any, error) {
	name := c.Param("name")
	err := change(c.WriteContext(), name)
	switch problem.CodeOf(err) {
	case wire.CodeNotFound:
		return nil, problem.New(wire.CodeNotFound, "No node has the name or id "+name+".")
	case "misfit":
		return nil, problem.Newf(wire.CodeInvalid, "A node can have at most %d labels.", fsm.MaxLabels)
	default:
		if err != nil {
			return nil, failCluster(err)
		}
		return wire.Done{Name: name, Status: status}, nil
	}
}

// stepDown is POST /cluster/stepdown.
func (a *API) stepDown(c *rest.Call) (any, error) {
	// The request to the leader and the election each take some time.
	ctx, cancel := context.WithTimeout(c.Request.Context(), 2*c.Server.WriteTimeout)
	defer cancel()
	leader, err := a.Cluster.StepDown(c.WithActor(ctx))
	if err != nil {
		return nil, failCluster(err)
	}
	return wire.Leader{Leader: leader}, nil
}

// failCluster returns the error for a failed change of the cluster or a node.
func failCluster(err error) error { return problem.OfChange(err, "Ask GET /nodes, or try again.") }

// snapshotPrepareTimeout is how long a node may take before it sends the first byte of a
// snapshot. It writes its state to disk first.
const snapshotPrepareTimeout = 10 * time.Minute

// snapshot is GET /snapshot. It answers with the same file that `pytasks snapshot save` writes. The
// end of the file shows whether it is complete.
func (a *API) snapshot(c *rest.Call) (any, error) {
	c.Header()["Content-Disposition"] = []string{`attachment; filename="pytasks.snapshot"`}
	if c.Request.Method == http.MethodHead {
		return c.Raw(http.StatusOK, rest.TypeBinary, nil), nil
	}
	c.ExtendDeadline(snapshotPrepareTimeout)
	out := c.Stream(rest.TypeBinary)
	out.Buffered = true
	err := a.Snapshots.Save(c.Request.Context(), out)
	if err != nil && c.Began() {
		c.Server.Logger.Warn("snapshot cut off", "err", err, "request", c.RequestID())
	} else if err != nil {
		c.Header().Del("Content-Disposition")
	}
	return nil, err
}

// ping is GET /ping. It does not check the cluster: see readyz.
func ping(c *rest.Call) (any, error) { return wire.Ping{Status: "online"}, nil }

// livez is GET /livez.
func livez(c *rest.Call) (any, error) {
	return c.Raw(http.StatusOK, rest.TypeText, []byte("ok\n")), nil
}

// readyz is GET /readyz: one line for each check, and 503 if one fails.
func (a *API) readyz(c *rest.Call) (any, error) {
	status := http.StatusOK
	b := c.Buf[:0]
	for _, check := range a.Cluster.Ready() {
		switch {
		case !check.OK:
			status = http.StatusServiceUnavailable
			b = fmt.Appendf(b, "[-]%s failed: %s\n", check.Name, check.Detail)
		case check.Detail != "":
			b = fmt.Appendf(b, "[+]%s ok, but %s\n", check.Name, check.Detail)
		default:
			b = fmt.Appendf(b, "[+]%s ok\n", check.Name)
		}
	}
	return c.Raw(status, rest.TypeText, b), nil
}

// Stats knows what the cluster did in the last hour.
type Stats interface {
	// LastHour returns the counts of the last hour. Each point covers one step, which is a multiple
	// of 10 s, and of which an hour is a multiple.
	LastHour(step time.Duration) wire.Stats
}

const (
	defaultStep = time.Minute
	minStep     = 10 * time.Second
)

// stats is GET /stats.
func (a *API) stats(c *rest.Call) (any, error) {
	step := defaultStep
	if text := c.Query.Get("step"); text != "" {
		var ok bool
		step, ok = rest.ParseDuration(text)
		if !ok || step < minStep || step%minStep != 0 || time.Hour%step != 0 {
			return nil, problem.BadRequest("step must be a multiple of 10 seconds that divides an hour, such as 30s, 1m or 10m")
		}
	}
	return a.Stats.LastHour(step), nil
}
