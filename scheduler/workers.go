package scheduler

import (
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"pytasks/fsm"
)

// maxHeartbeatAge is how long after its last heartbeat a node receives new tasks.
const maxHeartbeatAge = 4 * time.Second

// workers has what the leader knows about the nodes: their records from the state, and the times of
// their heartbeats. The times are not replicated, so a new leader gives every node a new lease.
type workers struct {
	cfg *Config

	mu            sync.Mutex
	lastHeartbeat map[uint32]time.Time        // last heartbeat, or when the lease began; guarded by mu
	heardBoot     map[uint32]uint64           // boot that sent the last heartbeat in this term; guarded by mu
	nodes         []*fsm.Node                 // guarded by mu
	parsed        map[uint32]parsedRecord     // guarded by mu
	lastPicked    map[uint32]uint64           // value of picks when the node was last picked; guarded by mu
	picks         uint64                      // number of picks so far; guarded by mu
	lending       map[uint32]lending          // according to the last heartbeat; guarded by mu
	held          map[uint32]map[groupKey]int // see Worker.held; guarded by mu
	lowDisk       map[uint32]bool             // nodes that last reported too little free disk space; guarded by mu
	budgets       map[uint32]diskBudget       // according to the last heartbeat; guarded by mu
	endsAt        map[uint32]time.Time        // of the nodes with a time limit; guarded by mu
	moving        map[uint32]bool             // see beginMove; guarded by mu

	// stuck has the nodes that requeued tasks because they could not start them, until another of
	// their attempts ends. Guarded by mu.
	stuck map[uint32]bool
}

// parsedRecord is what a node can run, according to its record.
type parsedRecord struct {
	record   *fsm.Node
	packs    map[string]bool
	labels   map[string]string
	capacity fsm.Amounts
}

func newWorkers(cfg *Config) *workers {
	w := &workers{
		cfg: cfg, lastHeartbeat: map[uint32]time.Time{}, heardBoot: map[uint32]uint64{},
		parsed: map[uint32]parsedRecord{}, lastPicked: map[uint32]uint64{}, stuck: map[uint32]bool{},
		lowDisk: map[uint32]bool{}, lending: map[uint32]lending{}, held: map[uint32]map[groupKey]int{},
		endsAt: map[uint32]time.Time{}, moving: map[uint32]bool{}, budgets: map[uint32]diskBudget{},
	}
	w.refresh(true)
	return w
}

// refresh reads the nodes' records again if they changed.
func (w *workers) refresh(changed bool) {
	if !changed {
		return
	}
	nodes := w.cfg.State.Nodes()
	now := time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.forgetAllBut(nodes)
	w.nodes = nodes
	for _, n := range nodes {
		p := w.parsed[n.Number]
		if p.record == nil || p.record.Boot != n.Boot || p.record.Down && !n.Down {
			w.lastHeartbeat[n.Number] = now // it has registered, or the term begins: its lease begins too
		}
		if p.record != n {
			set := map[string]bool{}
			for _, name := range w.cfg.Packs(n) {
				set[name] = true
			}
			w.parsed[n.Number] = parsedRecord{n, set, n.AllLabels(), n.Capacity()}
		}
	}
}

// forgetAllBut drops what is known about nodes that the cluster has forgotten. mu is held.
func (w *workers) forgetAllBut(nodes []*fsm.Node) {
	known := make(map[uint32]bool, len(nodes))
	for _, n := range nodes {
		known[n.Number] = true
	}
	keepOnly(w.lastHeartbeat, known)
	keepOnly(w.heardBoot, known)
	keepOnly(w.parsed, known)
	keepOnly(w.lastPicked, known)
	keepOnly(w.lending, known)
	keepOnly(w.held, known)
	keepOnly(w.lowDisk, known)
	keepOnly(w.budgets, known)
	keepOnly(w.endsAt, known)
	keepOnly(w.stuck, known)
}

func keepOnly[V any](byNode map[uint32]V, known map[uint32]bool) {
	maps.DeleteFunc(byNode, func(number uint32, _ V) bool { return !known[number] })
}

// lending has the resources of a node's tasks that wait for other tasks.
type lending struct {
	cpu   int64       // in thousandths of a CPU; other tasks may use it
	kept  fsm.Amounts // memory and GPUs, which the tasks keep
	types []string    // of the tasks
}

func lendingOf(h *fsm.Heartbeat) lending {
	r := h.Lending
	return lending{
		cpu: int64(r.GetCpuMilli()), kept: fsm.Amounts{Memory: r.GetMemory(), GPUs: int64(r.GetGpus())},
		types: h.LendingTypes,
	}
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
	if w.moving[n.Number] {
		return false, fsm.ErrNoLeader // the node tries again in a moment
	}
	if h.TimeLeftMs > 0 {
		w.endsAt[n.Number] = now.Add(time.Duration(h.TimeLeftMs) * time.Millisecond)
	} else {
		delete(w.endsAt, n.Number)
	}
	lent, held := lendingOf(h), heldGroups(h)
	more = w.heardBoot[n.Number] != n.Boot || now.Sub(w.lastHeartbeat[n.Number]) >= maxHeartbeatAge ||
		lent.cpu > w.lending[n.Number].cpu || !maps.Equal(held, w.held[n.Number])
	w.lending[n.Number], w.held[n.Number] = lent, held
	w.lastHeartbeat[n.Number], w.heardBoot[n.Number] = now, n.Boot
	w.budgets[n.Number] = diskBudget{h.DiskBudget, h.DiskTight}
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
		if !n.Down && w.heardBoot[n.Number] == n.Boot {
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
			return n
		}
	}
	return nil
}

// isLiveVoter reports whether a node votes and sends heartbeats. mu is held.
func (w *workers) isLiveVoter(n *fsm.Node) bool {
	return !n.Down && time.Since(w.lastHeartbeat[n.Number]) < maxHeartbeatAge && w.cfg.Cluster.IsVoter(n.Id)
}

// observe finds nodes that requeue tasks without having started them. Other tasks use their
// resources for longer than expected.
func (w *workers) observe(changes []fsm.Change) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range changes {
		if c.Old == nil || c.Old.Status != fsm.Status_STARTED || isSameAttempt(c) {
			continue
		}
		node := c.Old.NodeBoot.GetNode()
		if c.New.Status == fsm.Status_PENDING && len(c.New.PastAttempts) == len(c.Old.PastAttempts) {
			w.stuck[node] = true
		} else if w.stuck[node] {
			delete(w.stuck, node)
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
	out := make([]Worker, 0, len(w.nodes))
	for _, n := range w.nodes {
		heard := w.heardBoot[n.Number] == n.Boot && now.Sub(w.lastHeartbeat[n.Number]) < maxHeartbeatAge
		endsAt, limited := w.endsAt[n.Number]
		out = append(out, Worker{
			Number: n.Number, Boot: n.Boot, ID: n.Id, upMs: n.UpMs,
			hasTimeLimit: limited, timeLeft: endsAt.Sub(now),
			Capacity:   w.parsed[n.Number].capacity,
			Lending:    w.lending[n.Number],
			Alive:      heard && n.AcceptsTasks(),
			Packs:      w.parsed[n.Number].packs,
			Labels:     w.parsed[n.Number].labels,
			Pressure:   w.cfg.Cluster.Pressure(n.Id),
			Stuck:      w.stuck[n.Number],
			held:       w.held[n.Number],
			lastPicked: w.lastPicked[n.Number],
		})
	}
	return out
}

// notePicked records that a worker was picked, so that equally loaded workers take turns.
func (w *workers) notePicked(p *Worker) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.picks++
	w.lastPicked[p.Number], p.lastPicked = w.picks, w.picks
}

// picked returns how many tasks this leader has given to nodes.
func (w *workers) picked() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.picks
}

// byID returns the record of a node, nil if it is not registered or down.
func (w *workers) byID(id string) *fsm.Node {
	w.mu.Lock()
	defer w.mu.Unlock()
	i := slices.IndexFunc(w.nodes, func(n *fsm.Node) bool { return n.Id == id })
	if i < 0 || w.nodes[i].Down {
		return nil
	}
	return w.nodes[i]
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
