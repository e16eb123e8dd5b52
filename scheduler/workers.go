package scheduler

import (
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"pytasks/fsm"
	"pytasks/scheduler/internal/placement"
)

// maxHeartbeatAge is how long after its last heartbeat a node receives new tasks.
const maxHeartbeatAge = 4 * time.Second

// Worker is a node, as the scheduler sees it.
type Worker = placement.Worker

// workers has what the leader knows about the nodes: their records from the state, and the times of
// their heartbeats. The times are not replicated, so a new leader gives every node a new lease.
type workers struct {
	cfg *Config

	mu       sync.Mutex
	nodes    []*member          // guarded by mu, with all their fields
	byNumber map[uint32]*member // the same, and those whose heartbeat came before refresh; guarded by mu
	lowDisk  map[uint32]bool    // nodes that last reported too little free disk space; guarded by mu
}

// member is what the leader knows about one node.
type member struct {
	*fsm.Node
	worker        Worker     // according to the record and the last heartbeat
	lastHeartbeat time.Time  // or when the lease began
	heardBoot     uint64     // boot that sent the last heartbeat in this term
	budget        diskBudget // according to the last heartbeat
	endsAt        time.Time  // its time limit, if worker.HasTimeLimit
	isMoving      bool       // see beginMove
}

func newWorkers(cfg *Config) *workers {
	w := &workers{cfg: cfg, lowDisk: map[uint32]bool{}}
	w.refresh()
	return w
}

// refresh reads the nodes' records again, and drops the nodes that the cluster has forgotten.
func (w *workers) refresh() {
	records := w.cfg.State.Nodes()
	now := time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	before := w.byNumber
	w.nodes, w.byNumber = make([]*member, len(records)), make(map[uint32]*member, len(records))
	for i, n := range records {
		m := before[n.Number]
		if m == nil {
			m = &member{}
		}
		w.nodes[i], w.byNumber[n.Number] = m, m
		if m.Node == n {
			continue
		}
		if m.Node == nil || m.Boot != n.Boot || m.Down && !n.Down {
			m.lastHeartbeat = now // it has registered, or the term begins: its lease begins too
		}
		m.Node, m.worker.Record, m.worker.Number, m.worker.Boot, m.worker.ID = n, n, n.Number, n.Boot, n.Id
		m.worker.Capacity, m.worker.Labels, m.worker.Packs = n.Capacity(), n.AllLabels(), map[string]bool{}
		for _, name := range w.cfg.Packs(n) {
			m.worker.Packs[name] = true
		}
	}
	maps.DeleteFunc(w.lowDisk, func(number uint32, _ bool) bool { return w.byNumber[number] == nil })
}

// heartbeat records a heartbeat. more is true if the node can take more tasks than before.
func (w *workers) heartbeat(h *fsm.Heartbeat) (more bool, err error) {
	n := w.cfg.State.Node(h.NodeBoot.GetNode())
	if n == nil || n.Boot != h.NodeBoot.GetBoot() || n.Down || n.Gone {
		return false, fsm.ErrStale
	}
	now := time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	m := w.byNumber[n.Number]
	if m == nil {
		m = &member{}
		w.byNumber[n.Number] = m
	}
	if m.isMoving {
		return false, fsm.ErrNoLeader // the node tries again in a moment
	}
	more = m.worker.Report(h) || m.heardBoot != n.Boot || now.Sub(m.lastHeartbeat) >= maxHeartbeatAge
	m.worker.HasTimeLimit, m.endsAt = h.TimeLeftMs > 0, now.Add(time.Duration(h.TimeLeftMs)*time.Millisecond)
	m.lastHeartbeat, m.heardBoot, m.budget = now, n.Boot, diskBudget{h.DiskBudget, h.DiskTight}
	if h.DiskLow {
		w.lowDisk[n.Number] = true
	} else {
		delete(w.lowDisk, n.Number)
	}
	return more, nil
}

// heardFromMost reports whether most nodes that are up have sent a heartbeat in this term. In a new
// cluster, which has no nodes yet, that is true.
func (w *workers) heardFromMost() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	up, heard := 0, 0
	for _, n := range w.nodes {
		if n.Temporary {
			continue // its clock does not count
		}
		if !n.Down {
			up++
		}
		if !n.Down && n.heardBoot == n.Boot {
			heard++
		}
	}
	return len(w.nodes) == 0 || heard > up/2
}

// shortOfDisk returns a voter whose last heartbeat reported too little free disk space, nil if
// there is none. It ignores nodes that are silent: they are down, and the others continue without
// them.
func (w *workers) shortOfDisk() *fsm.Node {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.lowDisk) == 0 {
		return nil
	}
	for _, n := range w.nodes {
		if w.lowDisk[n.Number] && w.isLiveVoter(n) {
			return n.Node
		}
	}
	return nil
}

// isLiveVoter reports whether a node votes and sends heartbeats. mu is held.
func (w *workers) isLiveVoter(n *member) bool {
	return !n.Down && time.Since(n.lastHeartbeat) < maxHeartbeatAge && w.cfg.Cluster.IsVoter(n.Id)
}

// observe finds nodes that requeue tasks without having started them. Other tasks use their
// resources for longer than expected. Such a node is stuck until another of its attempts ends.
func (w *workers) observe(changes []fsm.Change) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range changes {
		if c.Old == nil || c.Old.Status != fsm.Status_STARTED || isSameAttempt(c) {
			continue
		}
		if m := w.byNumber[c.Old.NodeBoot.GetNode()]; m != nil {
			m.worker.Stuck = c.New.Status == fsm.Status_PENDING && len(c.New.PastAttempts) == len(c.Old.PastAttempts)
		}
	}
}

// isSameAttempt reports whether a change leaves a task with the attempt that it was running.
func isSameAttempt(c fsm.Change) bool {
	return c.Old.GetStatus() == fsm.Status_STARTED && c.New.Status == fsm.Status_STARTED && c.Old.Attempt == c.New.Attempt
}

// list returns the nodes without their load.
func (w *workers) list() []Worker {
	now := time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	out := make([]Worker, len(w.nodes))
	for i, n := range w.nodes {
		out[i] = n.worker
		out[i].Alive = n.heardBoot == n.Boot && now.Sub(n.lastHeartbeat) < maxHeartbeatAge && n.AcceptsTasks()
		out[i].Pressure, out[i].TimeLeft = w.cfg.Cluster.Pressure(n.Id), n.endsAt.Sub(now)
	}
	return out
}

// byID returns the record of a node, nil if it is not registered or down.
func (w *workers) byID(id string) *fsm.Node {
	w.mu.Lock()
	defer w.mu.Unlock()
	i := slices.IndexFunc(w.nodes, func(n *member) bool { return n.Id == id })
	if i < 0 || w.nodes[i].Down {
		return nil
	}
	return w.nodes[i].Node
}

// count returns the number of nodes.
func (w *workers) count() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.nodes)
}

// maxProgressText limits the text of a progress, in bytes.
const maxProgressText = 256

// progress has the progress of running attempts, as the nodes report it in their heartbeats. It is
// not replicated: a new leader receives it with the next heartbeats.
type progress struct {
	mu     sync.Mutex
	byNode map[uint32]map[fsm.Key]attemptProgress // from the last heartbeat; guarded by mu
}

type attemptProgress struct {
	attempt uint32
	*fsm.Progress
}

func newProgress() *progress { return &progress{byNode: map[uint32]map[fsm.Key]attemptProgress{}} }

// update replaces the progress of a node's attempts.
func (p *progress) update(node uint32, reported []*fsm.TaskProgress) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(reported) == 0 {
		delete(p.byNode, node)
		return
	}
	tasks := make(map[fsm.Key]attemptProgress, len(reported))
	for _, t := range reported {
		if len(t.Key) == len(fsm.Key{}) {
			tasks[fsm.Key(t.Key)] = attemptProgress{
				t.Attempt, &fsm.Progress{Fraction: fraction(t.Fraction), Text: clip(t.Text)},
			}
		}
	}
	p.byNode[node] = tasks
}

// get returns the progress of an attempt, nil if the node reported none.
func (p *progress) get(node uint32, key fsm.Key, attempt uint32) *fsm.Progress {
	p.mu.Lock()
	defer p.mu.Unlock()
	if t, ok := p.byNode[node][key]; ok && t.attempt == attempt {
		return t.Progress
	}
	return nil
}

// removeDownNodes forgets the progress of nodes that are down.
func (p *progress) removeDownNodes(nodes []*fsm.Node) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.byNode, func(number uint32, _ map[fsm.Key]attemptProgress) bool {
		return !slices.ContainsFunc(nodes, func(n *fsm.Node) bool { return n.Number == number && !n.Down })
	})
}

// fraction limits a number to the range from 0 to 1.
func fraction(f float64) float64 {
	if math.IsNaN(f) {
		return 0
	}
	return min(max(f, 0), 1)
}

// clip cuts a text to maxProgressText, but never inside a character.
func clip(s string) string {
	if len(s) > maxProgressText {
		s = strings.ToValidUTF8(s[:maxProgressText], "")
	}
	return strings.Clone(s) // do not keep the heartbeat in memory
}
