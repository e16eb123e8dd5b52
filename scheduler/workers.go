package scheduler

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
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
	cfg   *Config
	touch func(number uint32) // see placement.Placer.Touch

	mu       sync.Mutex
	nodes    []*member          // guarded by mu, with all their fields
	byNumber map[uint32]*member // the same, and those whose heartbeat came before refresh; guarded by mu
	numbers  map[string]uint32  // of nodes, by id; guarded by mu
	voters   []*member          // those that have reported their disks as voters, because no others count; guarded by mu
	commit   delay              // of log entries; guarded by mu
}

// member is what the leader knows about one node.
type member struct {
	*fsm.Node
	worker        Worker                      // according to the record and the last heartbeat
	lastHeartbeat time.Time                   // or when the lease began
	heardBoot     uint64                      // boot that sent the last heartbeat in this term
	budget        diskBudget                  // according to the last heartbeat
	endsAt        time.Time                   // its time limit, if worker.HasTimeLimit
	progress      map[attemptID]*fsm.Progress // according to the last heartbeat
	roundTrip     delay                       // of its heartbeats
	isMoving      bool                        // see beginMove
	isProbed      atomic.Bool                 // see suspect; needs no lock
}

// delay has the latest times that something took. The zero value has none.
type delay struct {
	times [8]time.Duration
	count int
}

func (d *delay) add(took time.Duration) {
	d.times[d.count%len(d.times)] = took
	d.count++
}

// least returns the shortest of the times, 0 if there is none. The longer ones show load, not distance.
func (d *delay) least() time.Duration {
	return slices.Min(d.times[:max(1, min(d.count, len(d.times)))])
}

// noteCommit records how long a log entry took.
func (w *workers) noteCommit(took time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.commit.add(took)
}

func newWorkers(cfg *Config, touch func(uint32)) *workers {
	w := &workers{cfg: cfg, touch: touch}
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
	w.numbers = make(map[string]uint32, len(records))
	for i, n := range records {
		m := before[n.Number]
		if m == nil {
			m = &member{}
		}
		w.nodes[i], w.byNumber[n.Number], w.numbers[n.Id] = m, m, n.Number
		if m.Node == n {
			continue
		}
		w.touch(n.Number)
		if m.Node == nil || m.Boot != n.Boot || m.Down && !n.Down {
			m.lastHeartbeat = now // it has registered, or the term begins: its lease begins too
		}
		if n.Down {
			m.progress = nil
		}
		m.Node, m.worker.Record, m.worker.Number, m.worker.Boot, m.worker.ID = n, n, n.Number, n.Boot, n.Id
		m.worker.Capacity, m.worker.Labels, m.worker.Packs = n.Capacity(), n.AllLabels(), map[string]bool{}
		for _, name := range w.cfg.Packs(n) {
			if placement.MayHavePack(n, name) {
				m.worker.Packs[name] = true
			}
		}
		if m.worker.Users = n.Invited.GetUsers(); w.cfg.RefusedPacks != nil {
			m.worker.Refused = w.cfg.RefusedPacks(n)
		}
	}
	w.voters = slices.DeleteFunc(w.voters, func(m *member) bool { return !slices.Contains(w.nodes, m) })
}

// heartbeat records a heartbeat. more is true if the node can take more tasks than before.
func (w *workers) heartbeat(h *fsm.Heartbeat) (more bool, err error) {
	n := w.cfg.State.Node(h.NodeBoot.GetNode())
	if n == nil || n.Boot != h.NodeBoot.GetBoot() || n.Down || n.Gone {
		return false, fsm.ErrStale
	}
	now, progress := time.Now(), progressIn(h)
	network, ok := w.cfg.Cluster.(Reachability)
	unreachable := ok && network.IsUnreachable(n.Id)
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
	more, m.worker.Unreachable = more || m.worker.Unreachable && !unreachable, unreachable
	m.worker.HasTimeLimit, m.endsAt = h.TimeLeftMs > 0, now.Add(time.Duration(h.TimeLeftMs)*time.Millisecond)
	m.lastHeartbeat, m.heardBoot, m.progress = now, n.Boot, progress
	m.budget = diskBudget{h.DiskBudget, h.DiskTight, h.DiskLow}
	if h.RoundTripUs > 0 {
		m.roundTrip.add(time.Duration(h.RoundTripUs) * time.Microsecond)
	}
	if more {
		w.touch(n.Number)
	}
	if (h.DiskBudget > 0 || h.DiskLow) && !slices.Contains(w.voters, m) && w.cfg.Cluster.IsVoter(n.Id) {
		w.voters = append(w.voters, m)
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
		if n.Down || n.Temporary { // the clock of a temporary node does not count
			continue
		}
		if up++; n.heardBoot == n.Boot {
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
	for _, n := range w.voters {
		if n.budget.isLow && w.isLiveVoter(n) {
			return n.Node
		}
	}
	return nil
}

// isLiveVoter reports whether a node votes and sends heartbeats. mu is held.
func (w *workers) isLiveVoter(n *member) bool {
	return n.Node != nil && !n.Down && time.Since(n.lastHeartbeat) < maxHeartbeatAge && w.cfg.Cluster.IsVoter(n.Id)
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
			w.touch(c.Old.NodeBoot.GetNode())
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
	now, level := time.Now(), w.cfg.State.Level()
	w.mu.Lock()
	defer w.mu.Unlock()
	out := make([]Worker, len(w.nodes))
	for i, n := range w.nodes {
		out[i] = w.workerOf(n, now, level)
	}
	return out
}

// get returns one node of list.
func (w *workers) get(number uint32) (worker Worker, ok bool) {
	now, level := time.Now(), w.cfg.State.Level()
	w.mu.Lock()
	defer w.mu.Unlock()
	if n := w.byNumber[number]; n != nil && n.Node != nil {
		return w.workerOf(n, now, level), true
	}
	return worker, false
}

// workerOf returns a node as placement sees it. mu is held.
func (w *workers) workerOf(n *member, now time.Time, level uint32) Worker {
	out := n.worker
	out.Alive = n.heardBoot == n.Boot && now.Sub(n.lastHeartbeat) < maxHeartbeatAge && n.AcceptsTasks() &&
		!n.worker.Unreachable
	out.Pressure, out.TimeLeft = w.cfg.Cluster.Pressure(n.Id), n.endsAt.Sub(now)
	// Below level 4, a task that a node gives back skips the number of an attempt, so no more are sent ahead.
	if level >= fsm.Level4 {
		out.RoundTrip = n.roundTrip.least() + w.commit.least()
	}
	return out
}

// byID returns a node and its record, nil if it is not registered or down.
func (w *workers) byID(id string) (*member, *fsm.Node) {
	w.mu.Lock()
	defer w.mu.Unlock()
	m := w.byNumber[w.numbers[id]]
	if m == nil || m.Down {
		return nil, nil
	}
	return m, m.Node
}

// count returns the number of nodes.
func (w *workers) count() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.nodes)
}

// maxProgressText limits the text of a progress, in bytes.
const maxProgressText = 256

// attemptID names an attempt of a task.
type attemptID struct {
	key     fsm.Key
	attempt uint32
}

// progressIn returns the progress of the attempts in a heartbeat.
func progressIn(h *fsm.Heartbeat) map[attemptID]*fsm.Progress {
	if len(h.Progress) == 0 {
		return nil
	}
	all := make(map[attemptID]*fsm.Progress, len(h.Progress))
	for _, t := range h.Progress {
		if len(t.Key) == len(fsm.Key{}) {
			all[attemptID{fsm.Key(t.Key), t.Attempt}] = &fsm.Progress{Fraction: fraction(t.Fraction), Text: clip(t.Text)}
		}
	}
	return all
}

// progress returns the progress of an attempt, nil if its node reported none.
func (w *workers) progress(a fsm.Assignment) *fsm.Progress {
	w.mu.Lock()
	defer w.mu.Unlock()
	if m := w.byNumber[a.NodeBoot.GetNode()]; m != nil {
		return m.progress[attemptID{a.Key, a.Attempt}]
	}
	return nil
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

// The leader moves the tasks of silent nodes, each when its lease has ended; see fsm.Task.Lease. A node is down
// once it has none left, or as soon as its process is known to be gone.

const (
	// probeSilentEvery is how often the leader checks whether the process of a silent node has ended.
	probeSilentEvery = 3 * time.Second
	// probeTimeout is how long the leader asks a suspected node, once every probePause, whether its
	// process is running.
	probeTimeout = 2 * time.Second
	probePause   = 50 * time.Millisecond
)

// silentNode is a node whose shortest leases have ended.
type silentNode struct {
	*fsm.Node
	member *member   // guarded by workers.mu
	since  time.Time // its last heartbeat, or the start of the term
}

// silent returns the nodes that have been silent for longer than the shortest lease, except those whose tasks
// are being moved.
func (w *workers) silent() (nodes []silentNode) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range w.nodes {
		if !n.Down && !n.isMoving && time.Since(n.lastHeartbeat) > w.cfg.Lease {
			nodes = append(nodes, silentNode{n.Node, n, n.lastHeartbeat})
		}
	}
	return nodes
}

// silentFor returns the time since a node's last heartbeat, 0 if the node is unknown.
func (w *workers) silentFor(number uint32) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if m := w.byNumber[number]; m != nil {
		return time.Since(m.lastHeartbeat)
	}
	return 0
}

// silenceOf returns for how long the node of a started task has not answered, 0 if it does, and the task's lease.
func (t *term) silenceOf(task *fsm.Task) (silence, lease time.Duration) {
	if silence = t.workers.silentFor(task.NodeBoot.GetNode()); silence < maxHeartbeatAge {
		return 0, 0
	}
	return silence, t.leaseOf(task)
}

// givesWay reports whether the node of a started task has more work than other people leave CPUs for.
func (t *term) givesWay(task *fsm.Task) bool {
	w, ok := t.workers.get(task.NodeBoot.GetNode())
	return ok && w.Taken.CPU > 0 && t.state.NodeLoadByPriority(w.Number).Used().CPU > w.Offered().CPU
}

// beginMove refuses the heartbeats of a node until endMove. An answer would let the node start an attempt
// that is just being moved. beginMove returns false if the node is no longer silent.
func (w *workers) beginMove(n silentNode) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byNumber[n.Number] != n.member || !n.member.lastHeartbeat.Equal(n.since) {
		return false
	}
	n.member.isMoving = true
	return true
}

func (w *workers) endMove(n silentNode) {
	w.mu.Lock()
	defer w.mu.Unlock()
	n.member.isMoving = false
}

// leaseOf returns the lease of a task's current attempt.
func (t *term) leaseOf(task *fsm.Task) time.Duration {
	if lease := task.Lease(); lease > fsm.MinLease {
		return max(lease, t.cfg.Lease)
	}
	return t.cfg.Lease
}

// checkLeases requeues the attempts whose leases have ended, and declares silent nodes down.
func (t *term) checkLeases(ctx context.Context) {
	probe := time.Since(t.probedSilent) >= probeSilentEvery
	if probe {
		t.probedSilent = time.Now()
	}
	for _, n := range t.workers.silent() {
		silence := time.Since(n.since)
		requeues, kept := t.expiredAttempts(n.Number, silence)
		if kept > 0 && probe {
			t.suspect(n.Id) // no connection is left that would break when the process ends
		}
		if kept > 0 && len(requeues) == 0 || !t.workers.beginMove(n) {
			continue
		}
		t.wg.Go(func() { // without a timeout: the commands could still be committed after it
			defer t.workers.endMove(n)
			why := "silent for " + silence.Truncate(time.Second).String()
			if kept == 0 {
				t.declareDown(ctx, n.Node, why, fsm.ReasonWorkerLost)
				return
			}
			t.log.Log(ctx, lossLevel(n.Node), "moving the tasks whose leases have ended",
				"node", n.Name, "why", why, "tasks", len(requeues), "kept", kept)
			if _, err := t.do(ctx, requeues); err != nil {
				t.log.Debug("could not move the tasks yet", "node", n.Name, "err", err)
			}
		})
	}
}

// expiredAttempts returns a Requeue for each attempt of a silent node whose lease has ended, and the number
// of the others.
func (t *term) expiredAttempts(node uint32, silence time.Duration) (requeues []*fsm.Command, kept int) {
	for _, a := range t.state.Assigned(node) {
		task, err := t.state.TaskByKey(a.Key)
		if err != nil || task == nil || silence <= t.leaseOf(task) {
			kept++
			continue
		}
		requeues = append(requeues, &fsm.Command{Kind: &fsm.Command_Requeue{Requeue: &fsm.Requeue{
			Key: task.Key, Attempt: a.Attempt, Reason: fsm.ReasonWorkerLost,
		}}})
	}
	return requeues, kept
}

// lossLevel returns the level at which to log the loss of a node. Temporary nodes are expected to go.
func lossLevel(n *fsm.Node) slog.Level {
	if n.Temporary {
		return slog.LevelInfo
	}
	return slog.LevelWarn
}

// suspect checks whether a node's process is still running. Only one check of each node runs at a
// time.
func (t *term) suspect(id string) {
	m, n := t.workers.byID(id)
	if m == nil || m.isProbed.Swap(true) {
		return
	}
	go func() {
		defer m.isProbed.Store(false)
		if t.confirmGone(id, n.Boot) {
			ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
			defer cancel()
			reason := fsm.ReasonWorkerLost
			if t.state.Node(n.Number).GetDraining() { // it was shutting down, and some tasks did not stop in time
				reason = fsm.ReasonDrain
			}
			t.declareDown(ctx, n, "its process is gone", reason)
		}
	}()
}

// confirmGone asks a node for its boot until the node answers or it is certain that the boot has
// ended. A process that is just ending does not answer, but its port is still open.
func (t *term) confirmGone(id string, boot uint64) bool {
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	for {
		found, err := t.cfg.Cluster.Probe(ctx, id)
		if err == nil {
			return found > boot
		}
		if errors.Is(err, ErrNotRunning) {
			return true
		}
		select {
		case <-time.After(probePause):
		case <-ctx.Done():
			return false
		case <-t.ended:
			return false
		}
	}
}

// declareDown records that a boot of a node has ended, so that its tasks run elsewhere.
func (t *term) declareDown(ctx context.Context, n *fsm.Node, why, reason string) {
	t.log.Log(ctx, lossLevel(n), "node lost", "node", n.Name, "why", why, "tasks", t.state.Running(n.Number))
	_ = t.cfg.Fault.At("scheduler.giveup.before")
	_, err := t.do(ctx, []*fsm.Command{{Kind: &fsm.Command_NodeDown{NodeDown: &fsm.NodeDown{
		NodeBoot: &fsm.NodeBoot{Node: n.Number, Boot: n.Boot}, Reason: reason,
	}}}})
	if err != nil { // upkeep tries again when the node's lease has expired
		t.log.Log(ctx, lossLevel(n), "could not declare the node down yet", "node", n.Name, "err", err)
	}
}
