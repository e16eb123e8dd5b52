package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"pytasks/cluster"
	"pytasks/httpapi"
	"pytasks/node/storage"
)

const (
	// maxLag is how many log entries a node may be behind and still be ready.
	maxLag = 100
	// reportTimeout is how long a node may take to report. Answers of the API wait for it.
	reportTimeout = time.Second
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

	clockOffset time.Duration // Now, minus the time of the node that asks
}

// reporter makes the report of this node, and asks the other nodes for theirs.
type reporter struct {
	link          *link
	disk          *storage.Disk
	registered    func() bool
	loginWorks    func() bool
	keyProblem    func() string   // returns what is wrong with the token keys, or ""
	secretProblem func() string   // returns what is wrong with the cluster secret, or ""
	accepting     context.Context // ends when the node stops accepting requests
	startedAt     time.Time
	now           func() time.Time
	freeMemory    func() int64 // see Host.FreeMemory
	// call calls a method of another node; see link.Call.
	call func(ctx context.Context, id, method string, body []byte) ([]byte, error)

	asking singleflight.Group // by node id
	mu     sync.Mutex
	latest map[string]latestReport // by node id; guarded by mu
}

type latestReport struct {
	*report // nil if the node did not answer
	at      time.Time
}

// own returns the report of this node.
func (r *reporter) own() *report {
	free := r.disk.Free()
	own := &report{Checks: r.Ready(), StartedAt: &r.startedAt, FreeDisk: &free, Now: r.now()}
	own.Load = new(r.link.cluster.Load())
	if r.freeMemory != nil {
		if memory := r.freeMemory(); memory > 0 {
			own.FreeMemory = &memory
		}
	}
	return own
}

// handle answers another node that asks for the report.
func (r *reporter) handle(context.Context, string, []byte) ([]byte, error) {
	return json.Marshal(r.own())
}

// reports returns the reports of all nodes that are up, by node id. Nodes that do not answer in
// time are missing.
func (r *reporter) reports(ctx context.Context) map[string]*report {
	peers := r.link.Peers()
	answers := make([]*report, len(peers))
	var asking sync.WaitGroup
	for i, id := range peers {
		asking.Go(func() { answers[i] = r.reportOf(ctx, id) })
	}
	asking.Wait()
	all := map[string]*report{r.link.self: r.own()}
	for i, id := range peers {
		all[id] = answers[i]
	}
	return all
}

// reportOf returns the report of another node, or nil if it does not answer.
func (r *reporter) reportOf(ctx context.Context, id string) *report {
	answer, _, _ := r.asking.Do(id, func() (any, error) {
		r.mu.Lock()
		known, ok := r.latest[id]
		r.mu.Unlock()
		if ok && time.Since(known.at) < keepReport {
			return known.report, nil
		}
		// Other requests wait for the same answer, so it must not depend on the client of this one.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), reportTimeout)
		defer cancel()
		next := latestReport{r.ask(ctx, id), time.Now()}
		r.mu.Lock()
		defer r.mu.Unlock()
		maps.DeleteFunc(r.latest, func(_ string, l latestReport) bool { return next.at.Sub(l.at) >= keepReport })
		r.latest[id] = next
		return next.report, nil
	})
	return answer.(*report)
}

// ask asks another node for its report. It returns nil if the node does not answer.
func (r *reporter) ask(ctx context.Context, id string) *report {
	start := r.now()
	body, err := r.call(ctx, id, methodReport, nil)
	end := r.now()
	if errors.Is(err, cluster.ErrNoMethod) { // an older release
		return &report{Checks: []httpapi.Check{}}
	}
	answer := &report{}
	if err != nil || json.Unmarshal(body, answer) != nil {
		return nil
	}
	answer.clockOffset = answer.Now.Sub(start.Add(end.Sub(start) / 2))
	return answer
}

// Ready returns the checks that must pass before this node should get requests.
func (r *reporter) Ready() []httpapi.Check {
	s := r.link.cluster.Status()
	check := func(name string, ok bool, problem string) httpapi.Check {
		if ok {
			problem = ""
		}
		return httpapi.Check{Name: name, OK: ok, Detail: problem}
	}
	running := check(httpapi.CheckNode, r.accepting.Err() == nil, "it is shutting down")
	if waiting := r.link.cluster.WaitingReason(); waiting != "" { // the other checks fail for the same reason
		return []httpapi.Check{running, check(httpapi.CheckLeader, false, waiting)}
	}
	enoughSpace, diskProblem := r.disk.Ready()
	return []httpapi.Check{
		running,
		check(httpapi.CheckLeader, s.Leader != "", "no leader is known"),
		check("sync", !r.link.cluster.IsBehind(maxLag),
			fmt.Sprintf("the state is at log index %d of %d", s.Applied, s.CommitIndex)),
		check(httpapi.CheckRegistered, r.registered(), "still joining the cluster, or catching up with it"),
		check(httpapi.CheckLogin, r.loginWorks(), "the cluster is new: its first user and its token keys are being created"),
		check(httpapi.CheckVote, !r.link.cluster.AwaitsVote(),
			"waiting for a vote: until then, the cluster may not survive the loss of another node"),
		check(httpapi.CheckLog, !r.link.cluster.LostEntries(),
			"the disk went back to an older copy: no vote until the missing log entries are back; if there is no leader, "+
				"start all voting nodes"),
		{Name: "disk", OK: enoughSpace, Detail: diskProblem},
		{Name: "tokens", OK: true, Detail: r.keyProblem()},
		{Name: "secret", OK: true, Detail: r.secretProblem()},
		{Name: "cluster", OK: true, Detail: r.otherCluster()},
	}
}

// otherCluster explains what to do if there are accidentally two clusters.
func (r *reporter) otherCluster() string {
	name := r.link.cluster.ForeignNode()
	if name == "" {
		return ""
	}
	return fmt.Sprintf("node %s belongs to another cluster with the same secret. If you want only one cluster, "+
		"keep the one you need, and start the nodes of the other with empty data directories and --join", name)
}
