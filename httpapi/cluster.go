package httpapi

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"pytasks/fsm"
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
	return wire.Resources{CPU: float64(a.CPU) / 1000, Memory: a.Memory, GPU: int(a.GPUs)}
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
func (c *call) cluster() (any, error) {
	v := wire.Cluster{ClusterStatus: c.api.Cluster.StatusWithReports(c.r.Context()), Tasks: map[string]int{}}
	health := checkHealth(&v.ClusterStatus)
	health.checkSchedules(c.api.Schedules.Schedules())
	health.checkWebhooks(c.api)
	v.Health = wire.Health(health)
	v.Nodes = withoutNulls(v.Nodes)
	if v.ClusterStatus.Leader != "" {
		v.Leader = &v.ClusterStatus.Leader
	}
	counts := c.api.Tasks.Counts()
	for s := fsm.Status_SCHEDULED; s <= fsm.Status_REVOKED; s++ {
		v.Tasks[s.String()] = counts.Tasks[s]
	}
	return v, nil
}

// nodes is GET /nodes.
func (c *call) nodes() (any, error) {
	return wire.NodeList{Nodes: withoutNulls(c.api.Cluster.StatusWithReports(c.r.Context()).Nodes)}, nil
}

// withoutNulls returns nodes whose lists and maps are not nil, because JSON would show them as
// null.
func withoutNulls(nodes []wire.NodeStatus) []wire.NodeStatus {
	nodes = notNil(slices.Clone(nodes))
	for i := range nodes {
		nodes[i].Packs = notNil(nodes[i].Packs)
		if box := nodes[i].Isolation; box != nil {
			nodes[i].Isolation = &wire.Isolation{Layers: notNil(box.Layers), Gaps: notNil(box.Gaps)}
		}
		if nodes[i].Labels == nil {
			nodes[i].Labels = map[string]string{}
		}
	}
	return nodes
}

// notNil returns an empty list for nil.
func notNil[T any](list []T) []T {
	if list == nil {
		return []T{}
	}
	return list
}

// removeNode is DELETE /nodes/:name.
func (c *call) removeNode() (any, error) {
	force, err := c.queryFlag("force")
	if err != nil {
		return nil, err
	}
	return c.changeNode("removed", func(ctx context.Context, name string) error {
		return c.api.Cluster.Remove(ctx, name, force)
	})
}

// drainNode is POST /nodes/:name/drain.
func (c *call) drainNode() (any, error) {
	force, err := c.queryFlag("force")
	if err != nil {
		return nil, err
	}
	var timeout time.Duration
	if text := c.query.Get("timeout"); text != "" {
		var ok bool
		if timeout, ok = parseDuration(text); !ok || timeout < 0 || timeout > maxDuration {
			return nil, badRequest("timeout must be a length of time up to " + maxDuration.String() + ", such as 30s")
		}
		timeout = max(timeout, time.Millisecond) // 0 would mean the node's own timeout
	}
	return c.changeNode("draining", func(ctx context.Context, name string) error {
		return c.api.Cluster.Drain(ctx, name, timeout, force)
	})
}

// resumeNode is DELETE /nodes/:name/drain.
func (c *call) resumeNode() (any, error) {
	return c.changeNode("resumed", c.api.Cluster.Resume)
}

// labelNode is POST /nodes/:name/labels.
func (c *call) labelNode() (any, error) {
	forget, err := c.queryFlag("forget")
	if err != nil {
		return nil, err
	}
	_, object, err := c.readObject("labels", `Labels of the node, such as {"zone": "eu", "gpu": null}.`, maxDepth+1)
	if err != nil {
		return nil, err
	}
	labels, invalid := map[string]*string{}, ""
	for key, value := range rawjson.Members(object) {
		name := string(key)
		text, isText := rawjson.Text(value)
		label := string(text)
		switch {
		case !fsm.ValidLabel(name) || isSet(value) && (!isText || !fsm.ValidLabel(label)):
			invalid = name
		case isSet(value):
			labels[name] = &label
		default:
			labels[name] = nil
		}
	}
	if invalid != "" || len(labels) == 0 && !forget {
		return nil, &problem{code: wire.CodeInvalid, message: fmt.Sprintf(
			`write labels as {"zone": "eu"}: keys and values have 1 to 63 characters of A-Z a-z 0-9 . _ / -, `+
				`and null removes a label; got %.100q`, invalid)}
	}
	return c.changeNode("labelled", func(ctx context.Context, name string) error {
		return c.api.Cluster.Label(ctx, name, labels, forget)
	})
}

// changeNode changes the node in the path and answers. status is the result of a successful change.
func (c *call) changeNode(status string, change func(ctx context.Context, name string) error) (any, error) {
	name := c.params.ByName("name")
	ctx, cancel := c.context()
	defer cancel()
	err := change(c.withActor(ctx), name)
	switch codeOf(err) {
	case wire.CodeNotFound:
		return nil, &problem{code: wire.CodeNotFound, message: "No node has the name or id " + name + "."}
	case "misfit":
		return nil, &problem{
			code: wire.CodeInvalid, message: fmt.Sprintf("A node can have at most %d labels.", fsm.MaxLabels),
		}
	default:
		if err != nil {
			return nil, c.failCluster(err)
		}
		return wire.Done{Name: name, Status: status}, nil
	}
}

// stepDown is POST /cluster/stepdown.
func (c *call) stepDown() (any, error) {
	// The request to the leader and the election each take some time.
	ctx, cancel := context.WithTimeout(c.r.Context(), 2*c.api.WriteTimeout)
	defer cancel()
	leader, err := c.api.Cluster.StepDown(c.withActor(ctx))
	if err != nil {
		return nil, c.failCluster(err)
	}
	return wire.Leader{Leader: leader}, nil
}

// failCluster returns the error for a failed change of the cluster or a node.
func (c *call) failCluster(err error) error { return ofChange(err, "Ask GET /nodes, or try again.") }

const (
	// snapshotPrepareTimeout is how long a node may take before it sends the first byte of a
	// snapshot. It writes its state to disk first.
	snapshotPrepareTimeout = 10 * time.Minute
)

// snapshot is GET /snapshot. It answers with the same file that `pytasks snapshot save` writes. The
// end of the file shows whether it is complete.
func (c *call) snapshot() (any, error) {
	c.w.Header()["Content-Disposition"] = []string{`attachment; filename="pytasks.snapshot"`}
	if c.r.Method == http.MethodHead {
		return &reply{status: http.StatusOK, contentType: typeBinary}, nil
	}
	c.extendDeadline(snapshotPrepareTimeout)
	out := c.stream(typeBinary)
	out.buffered = true
	err := c.api.Snapshots.Save(c.r.Context(), out)
	if err != nil && c.began() {
		c.api.Logger.Warn("snapshot cut off", "err", err, "request", c.requestID())
	} else if err != nil {
		c.w.Header().Del("Content-Disposition")
	}
	return nil, err
}

// ping is GET /ping. It does not check the cluster: see readyz.
func (c *call) ping() (any, error) {
	return wire.Ping{Status: "online"}, nil
}

// livez is GET /livez.
func (c *call) livez() (any, error) {
	return &reply{http.StatusOK, typeText, []byte("ok\n")}, nil
}

// readyz is GET /readyz: one line for each check, and 503 if one fails.
func (c *call) readyz() (any, error) {
	status := http.StatusOK
	b := c.buf[:0]
	for _, check := range c.api.Cluster.Ready() {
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
	return &reply{status, typeText, b}, nil
}
