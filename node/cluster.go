package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"pytasks/cluster"
	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/node/packs"
	"pytasks/scheduler"
)

// probeTimeout is how long a node that is to be removed may take to show that it is running. The rest
// of the request's time is for its removal.
const probeTimeout = time.Second

// clusterAPI implements httpapi.Cluster: it shows the cluster, and changes its nodes.
type clusterAPI struct {
	*reporter
	cluster *cluster.Cluster
	link    *link
	state   *fsm.State
	queue   *fsm.Queue
	catalog *packs.Catalog
	log     *slog.Logger
	name    string
}

// CatchUp waits until the state on this node has applied everything committed so far.
func (a *clusterAPI) CatchUp(ctx context.Context) error { return a.link.CatchUp(ctx) }

// codedError is an error with a stable code for the API.
type codedError struct{ code, text string }

func (e *codedError) Error() string { return e.text }
func (e *codedError) Code() string  { return e.code }

// StatusWithReports returns Status with the reports of all nodes that are up.
func (a *clusterAPI) StatusWithReports(ctx context.Context) httpapi.ClusterStatus {
	reports := a.reports(ctx)
	s := a.Status()
	for i := range s.Nodes {
		n := &s.Nodes[i]
		if r := reports[n.ID]; r != nil {
			n.Checks, n.StartedAt, n.ClockOffset = r.Checks, r.StartedAt, r.clockOffset
			n.FreeDisk, n.FreeMemory = r.FreeDisk, r.FreeMemory
			if r.Load != nil {
				n.Load = float64(*r.Load) / 255
			}
		}
	}
	return s
}

// Status returns the cluster as this node sees it: the members from gossip and raft, and their
// slots, packs and labels from the state.
func (a *clusterAPI) Status() httpapi.ClusterStatus {
	s := a.cluster.Status()
	out := httpapi.ClusterStatus{
		ID: s.ClusterID, Node: a.name, Waiting: a.cluster.WaitingReason(), Term: s.Term,
		CommitIndex: s.CommitIndex, AppliedIndex: s.Applied, LastIndex: s.LastIndex, SnapshotIndex: s.SnapshotIndex,
	}
	records := map[string]*fsm.Node{}
	for _, n := range a.state.Nodes() {
		records[n.Id] = n
	}
	upgrade := a.cluster.UpgradeStatus()
	out.Level = upgrade.Level
	if upgrade.Next > upgrade.Level {
		out.Upgrade = &httpapi.Upgrade{Level: upgrade.Next, WaitingFor: []string{}, At: upgrade.RaiseAt.UTC()}
	}
	for _, m := range a.cluster.Members() {
		if out.Upgrade != nil && slices.Contains(upgrade.BlockedBy, m.ID) {
			out.Upgrade.WaitingFor = append(out.Upgrade.WaitingFor, m.Name)
		}
		r := records[m.ID]
		holdsLog := m.Role == cluster.Voter || m.Role == cluster.Nonvoter
		if r == nil && !holdsLog && (m.Status != cluster.Alive || a.state.NodeRemoved(m.ID, m.Boot)) {
			continue // removed or forgotten; only gossip still remembers it
		}
		n := httpapi.NodeStatus{
			Name: m.Name, ID: m.ID, Status: string(m.Status), Role: string(m.Role), Leader: m.Leader,
			Load: float64(m.Load) / 255, Address: m.GossipAddr, Packs: []string{}, Labels: map[string]string{},
			Temporary: m.Temporary,
		}
		if r != nil {
			n.Name, n.Slots, n.HTTP, n.Version = r.Name, int(r.Slots), r.Http, r.Version
			n.Status, n.Running = string(statusOf(&m, r)), a.state.Running(r.Number)
			n.Resources, n.Used = httpapi.ResourcesOf(r.Capacity()), httpapi.ResourcesOf(a.state.NodeLoad(r.Number).Used())
			n.Draining, n.Drained = isStopping(&m, r) || r.Drain != nil, r.Drain != nil && n.Running == 0
			n.Temporary = r.Temporary
			n.UntilResumed, n.Labels = r.Drain != nil, r.AllLabels()
			n.Packs = a.catalog.DisplayNames(r)
			if r.Isolation != nil {
				n.Isolation = &httpapi.Isolation{Layers: r.Isolation.Layers, Gaps: r.Isolation.Gaps}
			}
		}
		if m.Leader && n.Status == string(cluster.Alive) {
			out.Leader = n.Name
		}
		out.Nodes = append(out.Nodes, n)
	}
	return out
}

// statusOf returns the status of a member whose record is r. The record may be newer than gossip: the
// leader notices at once when a process ends, but gossip needs seconds.
func statusOf(m *cluster.Member, r *fsm.Node) cluster.MemberStatus {
	switch {
	case m.Status != cluster.Alive || !r.Down || m.Boot != r.Boot:
		return m.Status
	case r.Draining:
		return cluster.Left
	}
	return cluster.Failed
}

// isStopping reports whether a member whose record is r is shutting down. After a restart, the record still
// describes the last start until the leader registers the node.
func isStopping(m *cluster.Member, r *fsm.Node) bool { return r.Draining && m.Boot == r.Boot }

// WhyNoNode returns why no live node could run a task, or "" if one could.
func (a *clusterAPI) WhyNoNode(where string, needs fsm.Amounts) string {
	return scheduler.WhyNoNode(a.state.Nodes(), where, needs)
}

// Remove removes a node that will not come back. With force it also removes a running node, and moves the
// long tasks of a silent one without waiting for their leases.
func (a *clusterAPI) Remove(ctx context.Context, nameOrID string, force bool) error {
	var id string
	for _, m := range a.cluster.Members() {
		if m.ID == nameOrID || m.Name == nameOrID {
			id = m.ID
			break
		}
	}
	for _, n := range a.state.Nodes() {
		if n.Id == nameOrID || n.Name == nameOrID {
			id = n.Id
		}
	}
	if id == "" {
		return fsm.ErrNotFound
	}
	if !force {
		if err := a.refuseRunning(ctx, id); err != nil {
			return err
		}
	}
	records := slices.DeleteFunc(a.state.Nodes(), func(n *fsm.Node) bool { return n.Id != id })
	err := a.cluster.Remove(ctx, id)
	// After "cluster recover", raft no longer knows the lost nodes, but their records are still
	// there.
	onlyRecord := errors.Is(err, cluster.ErrUnknownMember) && len(records) > 0
	if err != nil && !onlyRecord {
		return err
	}
	for _, n := range records {
		reason := fsm.ReasonWorkerLost
		if !force && a.hasLongLeases(n) {
			reason = fsm.ReasonSilent
		}
		err := a.queue.NodeDown(ctx, &fsm.NodeDown{
			NodeBoot: &fsm.NodeBoot{Node: n.Number, Boot: n.Boot}, Reason: reason, Forget: true,
		})
		if err != nil && !errors.Is(err, fsm.ErrNotFound) {
			return err
		}
	}
	return nil
}

// refuseRunning returns an error if the node answers. The error says how many voters would be left.
func (a *clusterAPI) refuseRunning(ctx context.Context, id string) error {
	var name string
	var voters []string
	for _, m := range a.cluster.Members() {
		switch {
		case m.ID == id:
			name = m.Name
		case m.Status == cluster.Alive && m.Role == cluster.Voter:
			voters = append(voters, m.Name)
		}
	}
	if name == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if _, err := a.cluster.Probe(ctx, id); err != nil {
		return nil // it is not running, whatever gossip says
	}
	var left string
	switch len(voters) {
	case 0:
		return &codedError{"node_alive", fmt.Sprintf("node %s is the only voting node that is running, so the cluster "+
			"cannot work without it. To delete the whole cluster, stop the node, and delete its data directory", name)}
	case 1:
		left = "one voting node, " + voters[0] + ", with the only copy of everything"
	case 2:
		left = "two voting nodes, " + strings.Join(voters, " and ") + ", and neither may fail"
	default:
		left = fmt.Sprintf("%d voting nodes, %s", len(voters), strings.Join(voters, ", "))
	}
	return &codedError{"node_alive", fmt.Sprintf("node %s is running. Without it there would be %s. "+
		"To stop it for a while, drain it or just stop it. To remove it for good, stop it first, or add --force",
		name, left)}
}

// hasLongLeases reports whether a node has attempts that may run on for long without contact.
func (a *clusterAPI) hasLongLeases(n *fsm.Node) bool {
	return slices.ContainsFunc(a.state.Assigned(n.Number), func(assigned fsm.Assignment) bool {
		t, _ := a.state.TaskByKey(assigned.Key) // an error stops the node
		return t != nil && t.Lease() > fsm.MinLease
	})
}

// Drain stops a node from running tasks until Resume.
func (a *clusterAPI) Drain(ctx context.Context, nameOrID string, timeout time.Duration, force bool) error {
	return a.setDrain(ctx, nameOrID, &fsm.NodeDrain{Draining: true, TimeoutMs: timeout.Milliseconds(), Force: force})
}

// Resume lets a drained node run tasks again.
func (a *clusterAPI) Resume(ctx context.Context, nameOrID string) error {
	return a.setDrain(ctx, nameOrID, &fsm.NodeDrain{})
}

func (a *clusterAPI) setDrain(ctx context.Context, nameOrID string, d *fsm.NodeDrain) error {
	node, err := a.findNode(ctx, nameOrID)
	if err != nil {
		return err
	}
	d.NodeBoot, d.UntilResumed = node, true
	return a.queue.NodeDrain(ctx, d)
}

// Label changes the labels of a node. A nil value removes the label.
func (a *clusterAPI) Label(ctx context.Context, nameOrID string, labels map[string]*string, forget bool) error {
	node, err := a.findNode(ctx, nameOrID)
	if err != nil {
		return err
	}
	c := &fsm.NodeLabel{NodeBoot: node, Forget: forget}
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		if value := labels[key]; value != nil {
			c.Labels = append(c.Labels, &fsm.Label{Key: key, Value: *value})
		} else {
			c.Labels = append(c.Labels, &fsm.Label{Key: key, Removed: true})
		}
	}
	return a.queue.NodeLabel(ctx, c)
}

// findNode returns a reference to a node for use in commands. It has no boot number, so it applies
// to every boot of the node.
func (a *clusterAPI) findNode(ctx context.Context, nameOrID string) (*fsm.NodeBoot, error) {
	named := func(n *fsm.Node) bool { return n.Id == nameOrID || n.Name == nameOrID }
	nodes := a.state.Nodes()
	if !slices.ContainsFunc(nodes, named) { // it may have just joined
		if err := a.link.CatchUp(ctx); err != nil {
			return nil, err
		}
		nodes = a.state.Nodes()
	}
	if i := slices.IndexFunc(nodes, named); i >= 0 {
		return &fsm.NodeBoot{Node: nodes[i].Number}, nil
	}
	return nil, fsm.ErrNotFound
}

// StepDown transfers leadership to another node and returns its name.
func (a *clusterAPI) StepDown(ctx context.Context) (string, error) {
	var id string
	var err error
	if a.cluster.IsLeader() {
		id, err = a.link.stepDown(ctx)
	} else {
		var answer []byte
		answer, err = a.cluster.CallLeader(ctx, methodStepDown, nil)
		id = string(answer)
	}
	if err != nil {
		return "", err
	}
	a.log.Info("leadership transferred on request", "node", id)
	for _, m := range a.cluster.Members() {
		if m.ID == id {
			return m.Name, nil
		}
	}
	return id, nil
}

// scheduleAPI implements httpapi.Schedules.
type scheduleAPI struct {
	*fsm.State
	queue *fsm.Queue
}

func (a scheduleAPI) Do(ctx context.Context, c *fsm.Command) (*fsm.Outcome, error) {
	return a.queue.Do(ctx, c)
}
