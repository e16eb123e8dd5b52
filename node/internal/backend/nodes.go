package backend

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"pytasks/cluster"
	"pytasks/cluster/rpc"
	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/wire"
	"pytasks/node/internal/invite"
	"pytasks/node/storage"
	"pytasks/scheduler"
)

// probeTimeout is how long a node that is to be removed may take to show that it is running. The rest
// of the request's time is for its removal.
const probeTimeout = time.Second

// Membership is what Nodes needs to know and to change about the members of the cluster. Methods
// without a comment are those of cluster.Cluster.
type Membership interface {
	Cluster
	Status() cluster.Status
	UpgradeStatus() cluster.UpgradeStatus
	Members() []cluster.Member
	Peers() []string // the ids of the other nodes that are up
	Probe(ctx context.Context, id string) (boot uint64, err error)
	Remove(ctx context.Context, id string) error
	StepDown(context.Context) (id string, err error) // on the leader: transfers leadership

	Load() byte
	WaitingReason() string
	IsBehind(lag uint64) bool
	AwaitsVote() bool
	LostEntries() bool
	ForeignNode() string
	Unreachable() string
}

// NodesConfig configures NewNodes. All fields but FreeMemory are required.
type NodesConfig struct {
	ID, Name      string // of this node
	State         *fsm.State
	Queue         *fsm.Queue
	Cluster       Membership
	Disk          *storage.Disk
	Issuer        *invite.Issuer
	PackNames     func(*fsm.Node) []string    // returns the packs of a node as users see them
	Registered    func() bool                 // reports whether this boot's registration has reached State
	LoginWorks    func() bool                 // reports whether the first user and the token keys exist
	KeyProblem    func() string               // returns what is wrong with the token keys, or ""
	SecretProblem func() string               // returns what is wrong with the cluster secret, or ""
	FreeMemory    func() int64                // of the machine, in bytes; nil or 0 means unknown
	Taken         func() fsm.Amounts          // returns what this node leaves to other people
	WhyTaken      func() []string             // has a reason for each GPU in Taken
	Sicknesses    func() []scheduler.Sickness // of all nodes, if this one leads
	Accepting     context.Context             // ends when the node stops accepting requests
	Now           func() time.Time
	Logger        *slog.Logger
}

// Nodes implements httpapi.Cluster: it shows the cluster, and changes its nodes.
type Nodes struct {
	NodesConfig
	startedAt time.Time

	asking singleflight.Group // for reports, by node id
	latest sync.Map           // *report by node id, for keepReport; nil if the node did not answer
}

// NewNodes returns the backend for the cluster's nodes. It does not call cfg.Cluster.
func NewNodes(cfg NodesConfig) *Nodes {
	return &Nodes{NodesConfig: cfg, startedAt: cfg.Now().UTC()}
}

// Handlers returns the functions that answer the Nodes of other nodes, by method.
func (a *Nodes) Handlers() map[string]cluster.Handler {
	return map[string]cluster.Handler{
		methodReport: func(context.Context, string, []byte) ([]byte, error) { return json.Marshal(a.ownReport()) },
		methodStepDown: func(ctx context.Context, _ string, _ []byte) ([]byte, error) {
			id, err := a.Cluster.StepDown(ctx)
			return []byte(id), err
		},
	}
}

// CatchUp waits until the state on this node has applied everything committed so far.
func (a *Nodes) CatchUp(ctx context.Context) error { return a.Cluster.CatchUp(ctx) }

// StatusWithReports returns Status with the reports of all nodes that are up.
func (a *Nodes) StatusWithReports(ctx context.Context) httpapi.ClusterStatus {
	reports := a.reports(ctx)
	s := a.Status()
	leader := slices.IndexFunc(s.Nodes, func(n httpapi.NodeStatus) bool { return n.Leader })
	for i := range s.Nodes {
		n := &s.Nodes[i]
		if leader >= 0 && reports[s.Nodes[leader].ID] != nil {
			n.Sick = reports[s.Nodes[leader].ID].Sick[n.ID]
		}
		if r := reports[n.ID]; r != nil {
			n.Checks, n.StartedAt, n.ClockOffset = r.Checks, r.StartedAt, r.clockOffset
			n.FreeDisk, n.FreeMemory, n.Taken, n.WhyTaken = r.FreeDisk, r.FreeMemory, r.Taken, r.WhyTaken
			if r.Load != nil {
				n.Load = float64(*r.Load) / 255
			}
		}
	}
	return s
}

// Status returns the cluster as this node sees it: the members from gossip and raft, and their
// slots, packs and labels from the state.
func (a *Nodes) Status() httpapi.ClusterStatus {
	s := a.Cluster.Status()
	out := httpapi.ClusterStatus{
		ID: s.ClusterID, Node: a.Name, Waiting: a.Cluster.WaitingReason(), Term: s.Term,
		CommitIndex: s.CommitIndex, AppliedIndex: s.Applied, LastIndex: s.LastIndex, SnapshotIndex: s.SnapshotIndex,
	}
	records := map[string]*fsm.Node{}
	for _, n := range a.State.Nodes() {
		records[n.Id] = n
	}
	upgrade := a.Cluster.UpgradeStatus()
	out.Level = upgrade.Level
	if upgrade.Next > upgrade.Level {
		out.Upgrade = &httpapi.Upgrade{Level: upgrade.Next, WaitingFor: []string{}, At: upgrade.RaiseAt.UTC()}
	}
	for _, m := range a.Cluster.Members() {
		if out.Upgrade != nil && slices.Contains(upgrade.BlockedBy, m.ID) {
			out.Upgrade.WaitingFor = append(out.Upgrade.WaitingFor, m.Name)
		}
		r := records[m.ID]
		holdsLog := m.Role == cluster.Voter || m.Role == cluster.Nonvoter
		if r == nil && !holdsLog && (m.Status != cluster.Alive || a.State.NodeRemoved(m.ID, m.Boot)) {
			continue // removed or forgotten; only gossip still remembers it
		}
		n := httpapi.NodeStatus{
			Name: m.Name, ID: m.ID, Status: string(m.Status), Role: string(m.Role), Leader: m.Leader,
			Load: float64(m.Load) / 255, Address: m.GossipAddr, Packs: []string{}, Labels: map[string]string{},
			Temporary: m.Temporary, Attached: m.Attached, Invited: m.Invited, Unreachable: m.Unreachable,
		}
		if r != nil {
			n.Name, n.Slots, n.HTTP, n.Version = r.Name, int(r.Slots), r.Http, r.Version
			n.Status, n.Running = string(statusOf(&m, r)), a.State.Running(r.Number)
			n.Resources, n.Used = httpapi.ResourcesOf(r.Capacity()), httpapi.ResourcesOf(a.State.NodeLoad(r.Number).Used())
			n.Draining, n.Drained = isStopping(&m, r) || r.Drain != nil, r.Drain != nil && n.Running == 0
			n.Temporary = r.Temporary
			n.UntilResumed, n.Labels = r.Drain != nil, r.AllLabels()
			n.Packs = a.PackNames(r)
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
func (a *Nodes) WhyNoNode(where string, needs fsm.Amounts) string {
	return scheduler.WhyNoNode(a.State.Nodes(), where, needs)
}

// Remove removes a node that will not come back. With force it also removes a running node, and moves the
// long tasks of a silent one without waiting for their leases.
func (a *Nodes) Remove(ctx context.Context, nameOrID string, force bool) error {
	id := a.idOf(nameOrID)
	if id == "" {
		return fsm.ErrNotFound
	}
	if !force {
		if err := a.refuseRunning(ctx, id); err != nil {
			return err
		}
	}
	return a.remove(ctx, id, force)
}

// idOf returns the id of a node, or "" if there is no such node.
func (a *Nodes) idOf(nameOrID string) (id string) {
	for _, m := range a.Cluster.Members() {
		if m.ID == nameOrID || m.Name == nameOrID {
			id = m.ID
			break
		}
	}
	for _, n := range a.State.Nodes() {
		if n.Id == nameOrID || n.Name == nameOrID {
			id = n.Id
		}
	}
	return id
}

func (a *Nodes) remove(ctx context.Context, id string, force bool) error {
	records := slices.DeleteFunc(a.State.Nodes(), func(n *fsm.Node) bool { return n.Id != id })
	err := a.Cluster.Remove(ctx, id)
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
		err := a.Queue.NodeDown(ctx, &fsm.NodeDown{
			NodeBoot: &fsm.NodeBoot{Node: n.Number, Boot: n.Boot}, Reason: reason, Forget: true,
		})
		if err != nil && !errors.Is(err, fsm.ErrNotFound) {
			return err
		}
	}
	return nil
}

// refuseRunning returns an error if the node answers. The error says how many voters would be left.
func (a *Nodes) refuseRunning(ctx context.Context, id string) error {
	var name string
	var voters []string
	for _, m := range a.Cluster.Members() {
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
	if _, err := a.Cluster.Probe(ctx, id); err != nil {
		return nil // it is not running, whatever gossip says
	}
	var left string
	switch len(voters) {
	case 0:
		return rpc.NewError("node_alive", fmt.Sprintf("node %s is the only voting node that is running, so the cluster "+
			"cannot work without it. To delete the whole cluster, stop the node, and delete its data directory", name))
	case 1:
		left = "one voting node, " + voters[0] + ", with the only copy of everything"
	case 2:
		left = "two voting nodes, " + strings.Join(voters, " and ") + ", and neither may fail"
	default:
		left = fmt.Sprintf("%d voting nodes, %s", len(voters), strings.Join(voters, ", "))
	}
	return rpc.NewError("node_alive", fmt.Sprintf("node %s is running. Without it there would be %s. "+
		"To stop it for a while, drain it or just stop it. To remove it for good, stop it first, or add --force",
		name, left))
}

// hasLongLeases reports whether a node has attempts that may run on for long without contact.
func (a *Nodes) hasLongLeases(n *fsm.Node) bool {
	return slices.ContainsFunc(a.State.Assigned(n.Number), func(assigned fsm.Assignment) bool {
		t, _ := a.State.TaskByKey(assigned.Key) // an error stops the node
		return t != nil && t.Lease() > fsm.MinLease
	})
}

// Drain stops a node from running tasks until Resume.
func (a *Nodes) Drain(ctx context.Context, nameOrID string, timeout time.Duration, force bool) error {
	return a.setDrain(ctx, nameOrID, &fsm.NodeDrain{Draining: true, TimeoutMs: timeout.Milliseconds(), Force: force})
}

// Resume lets a drained node run tasks again.
func (a *Nodes) Resume(ctx context.Context, nameOrID string) error {
	return a.setDrain(ctx, nameOrID, &fsm.NodeDrain{})
}

func (a *Nodes) setDrain(ctx context.Context, nameOrID string, d *fsm.NodeDrain) error {
	node, err := a.findNode(ctx, nameOrID)
	if err != nil {
		return err
	}
	d.NodeBoot, d.UntilResumed = node, true
	return a.Queue.NodeDrain(ctx, d)
}

// Label changes the labels of a node. A nil value removes the label.
func (a *Nodes) Label(ctx context.Context, nameOrID string, labels map[string]*string, forget bool) error {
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
	return a.Queue.NodeLabel(ctx, c)
}

// findNode returns a reference to a node for use in commands. It has no boot number, so it applies
// to every boot of the node.
func (a *Nodes) findNode(ctx context.Context, nameOrID string) (*fsm.NodeBoot, error) {
	named := func(n *fsm.Node) bool { return n.Id == nameOrID || n.Name == nameOrID }
	nodes := a.State.Nodes()
	if !slices.ContainsFunc(nodes, named) { // it may have just joined
		if err := a.Cluster.CatchUp(ctx); err != nil {
			return nil, err
		}
		nodes = a.State.Nodes()
	}
	if i := slices.IndexFunc(nodes, named); i >= 0 {
		return &fsm.NodeBoot{Node: nodes[i].Number}, nil
	}
	return nil, fsm.ErrNotFound
}

// StepDown transfers leadership to another node and returns its name.
func (a *Nodes) StepDown(ctx context.Context) (string, error) {
	answer, err := a.Cluster.CallLeader(ctx, methodStepDown, nil)
	if err != nil {
		return "", err
	}
	id := string(answer)
	a.Logger.Info("leadership transferred on request", "node", id)
	for _, m := range a.Cluster.Members() {
		if m.ID == id {
			return m.Name, nil
		}
	}
	return id, nil
}

const (
	// maxLag is how many log entries a node may be behind and still be ready.
	maxLag = 100
	// reportTimeout is how long a node may take to report. Answers of the API wait for it.
	reportTimeout = time.Second
	// maxReport limits a report, in bytes.
	maxReport = 256 << 10
	// keepReport is how long a report is cached. Each open dashboard asks every few seconds.
	keepReport = 3 * time.Second
)

// report is the state of a node, as the node itself sees it. Nodes send it to each other as JSON.
type report struct {
	Checks     []httpapi.Check `json:"checks"`
	StartedAt  *time.Time      `json:"started_at"`
	FreeDisk   *int64          `json:"free_disk"`   // in bytes
	FreeMemory *int64          `json:"free_memory"` // of the machine, in bytes; nil if unknown
	Now        time.Time       `json:"now"`
	Load       *byte           `json:"load"` // of the machine, 0 to 255; nil if only gossip has it

	Taken    httpapi.Resources `json:"taken,omitzero"` // by other people
	WhyTaken []string          `json:"why_taken,omitempty"`

	Sick map[string][]wire.Sickness `json:"sick,omitempty"` // by node id; only the leader has them

	clockOffset time.Duration // Now, minus the time of the node that asks
}

// ownReport returns the report of this node.
func (a *Nodes) ownReport() *report {
	free := a.Disk.Free()
	own := &report{Checks: a.Ready(), StartedAt: &a.startedAt, FreeDisk: &free, Now: a.Now()}
	own.Load = new(a.Cluster.Load())
	own.Taken, own.WhyTaken = httpapi.ResourcesOf(a.Taken()), a.WhyTaken()
	own.Sick = map[string][]wire.Sickness{}
	for _, s := range a.Sicknesses() {
		own.Sick[s.Node.Id] = append(own.Sick[s.Node.Id], wire.Sickness{
			Type: s.Type, Owner: s.Owner, Failures: s.Failures, Error: wire.Cause{Type: s.ErrorType, Message: s.Message},
		})
	}
	if a.FreeMemory != nil {
		if memory := a.FreeMemory(); memory > 0 {
			own.FreeMemory = &memory
		}
	}
	return own
}

// reports returns the reports of all nodes that are up, by node id. Nodes that do not answer in
// time are missing.
func (a *Nodes) reports(ctx context.Context) map[string]*report {
	peers := a.Cluster.Peers()
	trusted := len(peers)
	for _, m := range a.Cluster.Members() {
		if m.Invited && m.Status == cluster.Alive {
			peers = append(peers, m.ID)
		}
	}
	answers := make([]*report, len(peers))
	var asking sync.WaitGroup
	for i, id := range peers {
		asking.Go(func() { answers[i] = a.reportOf(ctx, id) })
	}
	asking.Wait()
	all := map[string]*report{a.ID: a.ownReport()}
	for i, id := range peers {
		if all[id] = answers[i]; i >= trusted && all[id] != nil {
			all[id] = new(*all[id]) // other requests share the report
			all[id].Checks, all[id].WhyTaken = ownChecks(all[id].Checks), nil
		}
	}
	return all
}

// reportOf returns the report of another node, or nil if it does not answer.
func (a *Nodes) reportOf(ctx context.Context, id string) *report {
	answer, _, _ := a.asking.Do(id, func() (any, error) {
		if known, ok := a.latest.Load(id); ok {
			return known, nil
		}
		// Other requests wait for the same answer, so it must not depend on the client of this one.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), reportTimeout)
		defer cancel()
		next := a.ask(ctx, id)
		a.latest.Store(id, next)
		time.AfterFunc(keepReport, func() { a.latest.Delete(id) })
		return next, nil
	})
	return answer.(*report)
}

// ask asks another node for its report. It returns nil if the node does not answer.
func (a *Nodes) ask(ctx context.Context, id string) *report {
	start := a.Now()
	body, err := a.Cluster.Call(ctx, id, methodReport, nil)
	end := a.Now()
	if errors.Is(err, cluster.ErrNoMethod) { // an older release
		return &report{Checks: []httpapi.Check{}}
	}
	answer := &report{}
	if err != nil || len(body) > maxReport || json.Unmarshal(body, answer) != nil {
		return nil
	}
	answer.clockOffset = answer.Now.Sub(start.Add(end.Sub(start) / 2))
	return answer
}

// ownChecks returns the checks that are only about a node itself, in our words. An invited node could otherwise
// put any advice into "cluster status".
func ownChecks(reported []httpapi.Check) []httpapi.Check {
	checks := []httpapi.Check{}
	for _, c := range []httpapi.Check{
		{Name: httpapi.CheckNode, Detail: "it is shutting down"},
		{Name: httpapi.CheckRegistered, Detail: "still joining the cluster, or catching up with it"},
		{Name: "disk", Detail: "it has too little free disk space"},
	} {
		if !slices.ContainsFunc(reported, func(r httpapi.Check) bool { return r.Name == c.Name && !r.OK }) {
			c.OK, c.Detail = true, ""
		}
		checks = append(checks, c)
	}
	return checks
}

// Ready returns the checks that must pass before this node should get requests.
func (a *Nodes) Ready() []httpapi.Check {
	s := a.Cluster.Status()
	check := func(name string, ok bool, problem string) httpapi.Check {
		if ok {
			problem = ""
		}
		return httpapi.Check{Name: name, OK: ok, Detail: problem}
	}
	running := check(httpapi.CheckNode, a.Accepting.Err() == nil, "it is shutting down")
	if waiting := a.Cluster.WaitingReason(); waiting != "" { // the other checks fail for the same reason
		return []httpapi.Check{running, check(httpapi.CheckLeader, false, waiting)}
	}
	if why := a.Cluster.Unreachable(); why != "" {
		return []httpapi.Check{running, check(wire.CheckReachable, false, "this node gets no tasks, because "+why+
			"; open its ports, correct --advertise, or start it with --temporary")}
	}
	enoughSpace, diskProblem := a.Disk.Ready()
	return []httpapi.Check{
		running,
		check(httpapi.CheckLeader, s.Leader != "", "no leader is known"),
		check("sync", !a.Cluster.IsBehind(maxLag),
			fmt.Sprintf("the state is at log index %d of %d", s.Applied, s.CommitIndex)),
		check(httpapi.CheckRegistered, a.Registered(), "still joining the cluster, or catching up with it"),
		check(httpapi.CheckLogin, a.LoginWorks(), "the cluster is new: its first user and its token keys are being created"),
		check(httpapi.CheckVote, !a.Cluster.AwaitsVote(),
			"waiting for a vote: until then, the cluster may not survive the loss of another node"),
		check(httpapi.CheckLog, !a.Cluster.LostEntries(),
			"the disk went back to an older copy: no vote until the missing log entries are back; if there is no leader, "+
				"start all voting nodes"),
		{Name: "disk", OK: enoughSpace, Detail: diskProblem},
		{Name: "tokens", OK: true, Detail: a.KeyProblem()},
		{Name: "secret", OK: true, Detail: a.SecretProblem()},
		{Name: "cluster", OK: true, Detail: a.otherCluster()},
	}
}

// otherCluster explains what to do if there are accidentally two clusters.
func (a *Nodes) otherCluster() string {
	name := a.Cluster.ForeignNode()
	if name == "" {
		return ""
	}
	return fmt.Sprintf("node %s belongs to another cluster with the same secret. If you want only one cluster, "+
		"keep the one you need, and start the nodes of the other with empty data directories and --join", name)
}
