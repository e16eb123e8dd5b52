package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/cluster"
	"pytasks/fsm"
	"pytasks/node/executor"
	"pytasks/node/internal/loops"
	"pytasks/node/packs"
	"pytasks/node/storage"
	"pytasks/scheduler"
)

const (
	heartbeatEvery = time.Second
	// retryHeartbeat is how soon a failed heartbeat is sent again. A new leader assigns no tasks to
	// a node before its first heartbeat.
	retryHeartbeat = 100 * time.Millisecond
	// progressPause is the minimum time between two reports of the progress of tasks.
	progressPause = 200 * time.Millisecond
	// lendingPause is the minimum time between two reports of CPUs that tasks lend.
	lendingPause = 5 * time.Millisecond
	// registerTimeout bounds one attempt to register.
	registerTimeout = 5 * time.Second
	// nameTimeout is how long a node retries while another node has its name. The other one may
	// have failed without the cluster noticing yet.
	nameTimeout = 20 * time.Second
	// leaveCommandTimeout bounds each command that announces that this node stops.
	leaveCommandTimeout = 2 * time.Second
)

// registration has the numbers under which the cluster has registered this boot.
type registration struct {
	state    *fsm.State
	nodeBoot atomic.Pointer[fsm.NodeBoot] // nil until the cluster has registered this boot
}

// registered reports whether the registration has reached this node's own state.
func (r *registration) registered() bool {
	b := r.nodeBoot.Load()
	return b != nil && r.state.Node(b.Node).GetBoot() == b.Boot
}

// membership keeps this node registered and known to be alive.
type membership struct {
	nodeUp func() (*fsm.NodeUp, error) // returns the command that registers this boot
	boot   uint64
	name   string
	url    func() string // where browsers and clients reach this node
	packs  *packs.Loader
	queue  *fsm.Queue
	link   *link
	leader *leader
	exec   *executor.Executor
	disk   *storage.Disk
	blobs  *storage.Blobs
	log    *slog.Logger
	now    func() time.Time // this node's clock

	temporary bool // see config.Config.Temporary

	*registration
	reported []byte // the last result of packs.NodePacks that the cluster knows; used by Run only
	level    uint32 // of the cluster, which has decided the fields of the registration; used by Run only

	verified  time.Time // when the last contact with executor.Contact.Verified began; used by Run only
	proof     *proof    // nil unless one is under way; used by Run only
	proving   sync.WaitGroup
	suspended time.Duration // the last result of scheduler.Suspended; used by Run only
	left      atomic.Bool   // this boot has declared itself down, so it must not register again

	roundTripUs atomic.Uint32 // of the last answered heartbeat
}

// Run registers the node and sends a heartbeat to the leader every second. The answers renew the
// leases of the running tasks. It stops all tasks if the leader has declared this boot dead.
func (m *membership) Run(ctx context.Context) error {
	defer m.proving.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	m.suspended = scheduler.Suspended()
	if err := m.register(ctx); err != nil || ctx.Err() != nil {
		return err
	}
	lastContact, packsChanged := time.Now(), false
	cutOff := false // no leader has answered for executor.LeaderTimeout
	for {
		changed := m.link.LeaderChanged()
		// This node was removed while it was silent, and has joined again; see fsm.ReasonSilent.
		returned := !m.temporary && m.state.NodeByID(m.link.self).GetTemporary() && time.Since(lastContact) < heartbeatEvery*2
		if returned && !m.left.Load() || m.lacksFields() {
			if err := m.register(ctx); err != nil || ctx.Err() != nil {
				return err
			}
		}
		if packsChanged {
			packsChanged = m.reportPacks(ctx) != nil
		}
		err := m.renewLeases(ctx)
		switch {
		case err == nil:
			if cutOff {
				m.log.Info("connected to a leader again")
			}
			lastContact, cutOff = time.Now(), false
		case errors.Is(err, fsm.ErrStale) && m.left.Load():
			return nil
		case errors.Is(err, fsm.ErrStale):
			m.log.Warn("the leader declared this node dead, registering again")
			m.exec.Abandon()
			if err := m.register(ctx); err != nil || ctx.Err() != nil {
				return err
			}
			lastContact, cutOff = time.Now(), false
			continue
		case time.Since(lastContact) > executor.LeaderTimeout && !cutOff:
			m.log.Warn("no leader answers, tasks run until their leases end", "after", executor.LeaderTimeout)
			cutOff = true
		}
		pause := m.link.UntilBeat(heartbeatEvery)
		if err != nil || packsChanged {
			pause = retryHeartbeat
		}
		select {
		case <-time.After(pause):
		case <-changed:
		case <-m.packs.NodePacksChanged():
			packsChanged = true
		case <-m.exec.ProgressChanged(): // report it soon, but not every single step
			if !loops.WaitEither(ctx, time.After(progressPause), m.exec.LendingChanged()) {
				return nil
			}
		case <-m.exec.LendingChanged(): // the leader may have tasks for these CPUs
			if !loops.Sleep(ctx, lendingPause) {
				return nil
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// reportPacks tells the cluster which packs this node can run now.
func (m *membership) reportPacks(ctx context.Context) error {
	current, err := m.packs.NodePacks()
	if err == nil && !bytes.Equal(current, m.reported) {
		ctx, cancel := context.WithTimeout(ctx, heartbeatEvery)
		defer cancel()
		err = m.queue.NodePacks(ctx, &fsm.NodePacks{NodeBoot: m.nodeBoot.Load(), Packs: current})
		if err == nil {
			m.reported = current
		}
	}
	if err != nil {
		m.log.Debug("packs not reported, will retry", "err", err)
	}
	return err
}

// register registers this boot, however long that takes. If ctx ends first, it returns nil.
func (m *membership) register(ctx context.Context) error {
	since := time.Now()
	for {
		changed := m.link.LeaderChanged()
		tryCtx, cancel := context.WithTimeout(ctx, registerTimeout)
		level := m.state.Level()
		command, err := m.nodeUp()
		if err != nil {
			cancel()
			return err
		}
		sent := time.Now()
		number, err := m.queue.NodeUp(tryCtx, command)
		cancel()
		switch {
		case err == nil:
			nodeBoot := &fsm.NodeBoot{Node: number, Boot: m.boot}
			m.exec.Register(nodeBoot)
			m.verified, m.proof = sent, nil
			m.reported, m.level = command.Packs, level
			if old := m.nodeBoot.Swap(nodeBoot); !nodeBoot.Is(old) {
				m.log.Info("node registered", "number", number, "dashboard", m.url())
			}
			return nil
		case errors.Is(err, fsm.ErrNameTaken) && time.Since(since) > nameTimeout:
			if m.namesakeIsAlive() {
				return fmt.Errorf("another running node of this cluster has the name %q: choose another --name", m.name)
			}
			m.log.Warn("waiting for the name: the node that has it does not answer, but may still run tasks",
				"if_it_is_gone", "pytasks node rm --force "+m.name)
			since = time.Now()
		case errors.Is(err, fsm.ErrInvalid):
			return errors.New("the cluster has seen a later boot of this node, so the data directory is an old copy: " +
				"start with an empty one")
		}
		m.log.Debug("not registered yet", "err", err)
		if !loops.WaitEither(ctx, time.After(heartbeatEvery/4), changed) {
			return nil
		}
	}
}

// lacksFields reports whether the cluster has reached a level with more fields in a registration.
func (m *membership) lacksFields() bool {
	now := m.state.Level()
	isReached := func(level uint32) bool { return m.level < level && now >= level }
	return isReached(fsm.Level2) || isReached(fsm.Level5) || isReached(fsm.Level6)
}

// namesakeIsAlive reports whether gossip finds another live node with this name. A silent one keeps the name
// only until the leases of its tasks have ended.
func (m *membership) namesakeIsAlive() bool {
	return slices.ContainsFunc(m.link.Members(), func(n cluster.Member) bool {
		return n.Name == m.name && n.ID != m.link.self && n.Status == cluster.Alive
	})
}

// heartbeat reports to the leader that this node is alive, and returns the log index that the
// leader has applied.
func (m *membership) heartbeat(ctx context.Context) (index uint64, err error) {
	busy, queued, _ := m.exec.Usage()
	lending, lendingTypes := m.exec.Lending()
	h := &fsm.Heartbeat{
		NodeBoot: m.nodeBoot.Load(), Busy: uint32(busy), Queued: uint32(queued),
		ClockMs: m.now().UnixMilli(), Progress: m.exec.Progress(),
		Lending: &fsm.Resources{
			CpuMilli: uint32(lending.CPU), Memory: lending.Memory, Gpus: uint32(lending.GPUs), GpuShare: uint32(lending.GPUShare),
		},
		LendingTypes: lendingTypes, Groups: m.exec.Groups(), TimeLeftMs: m.exec.TimeLeft().Milliseconds(),
		RoundTripUs: m.roundTripUs.Load(), Cards: m.exec.Cards(), Models: m.packs.Models(),
	}
	if taken := m.exec.Taken(); taken != (fsm.Amounts{}) {
		h.Taken = &fsm.Resources{CpuMilli: uint32(taken.CPU), Memory: taken.Memory, Gpus: uint32(taken.GPUs)}
	}
	if !m.link.IsLight() { // only the disks of voters count
		h.DiskLow = m.disk.Low()
		h.DiskBudget, h.DiskTight = m.blobs.Budget()
	}
	ctx, cancel := context.WithTimeout(ctx, heartbeatEvery)
	defer cancel()
	sent := time.Now()
	if index, err = m.leader.heartbeat(ctx, h); err == nil {
		m.roundTripUs.Store(uint32(max(1, min(time.Since(sent), heartbeatEvery).Microseconds())))
	}
	return index, err
}

// leave tells the cluster to assign no more tasks to this boot, and waits for the running ones
// until ctx ends. Once none is running, it tells the cluster that this boot has ended.
func (m *membership) leave(ctx context.Context) {
	nodeBoot := m.nodeBoot.Load()
	if nodeBoot == nil {
		return
	}
	submit := func(what string, command func(context.Context) error) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveCommandTimeout)
		defer cancel()
		if err := command(ctx); err != nil {
			m.log.Warn("could not tell the cluster", "what", what, "err", err)
		}
	}
	submit("draining", func(ctx context.Context) error {
		return m.queue.NodeDrain(ctx, &fsm.NodeDrain{NodeBoot: nodeBoot, Draining: true})
	})
	if running := m.exec.Leave(ctx); len(running) > 0 {
		m.log.Warn("some tasks do not stop; other nodes will run them after this process has ended", "tasks", running)
		return
	}
	m.left.Store(true)
	submit("down", func(ctx context.Context) error {
		return m.queue.NodeDown(ctx, &fsm.NodeDown{NodeBoot: nodeBoot, Reason: fsm.ReasonDrain})
	})
}

// parseLabels parses labels of the form key=value, and sorts them by key. Config.Validate has checked them.
func parseLabels(texts []string) (labels []*fsm.Label) {
	for _, text := range texts {
		key, value, _ := strings.Cut(text, "=")
		labels = append(labels, &fsm.Label{Key: key, Value: value})
	}
	slices.SortFunc(labels, func(a, b *fsm.Label) int { return strings.Compare(a.Key, b.Key) })
	return labels
}

// maxContactGap is the longest pause between two answers after which the second one needs no proof
// that it comes from the current leader. A leader that was frozen believes for a moment that it still leads.
const maxContactGap = heartbeatEvery * 3 / 2

// proof is a read that shows that the leader had a majority after began.
type proof struct {
	began  time.Time
	result chan error // capacity 1
}

// renewLeases sends a heartbeat, and tells the executor if a leader has answered.
func (m *membership) renewLeases(ctx context.Context) (err error) {
	m.countSuspension()
	c := executor.Contact{Sent: time.Now()}
	if time.Since(m.verified) > maxContactGap {
		c.ProofAge, c.Verified = m.awaitProof(ctx, c.Sent)
	}
	if c.Applied, err = m.heartbeat(ctx); err != nil {
		return err
	}
	if m.countSuspension() {
		return fsm.ErrNoLeader // the answer may be hours old
	}
	if c.Verified = c.Verified || time.Since(m.verified) <= maxContactGap; c.Verified {
		m.verified = c.Sent.Add(-c.ProofAge)
	}
	m.exec.Renew(c)
	return nil
}

// awaitProof waits for a proof, and returns how long before now it began. With slow disks, a proof takes longer
// than a heartbeat may wait, so the next call continues with the same one.
func (m *membership) awaitProof(ctx context.Context, now time.Time) (age time.Duration, ok bool) {
	if m.proof == nil {
		p := &proof{began: now, result: make(chan error, 1)}
		m.proof = p
		m.proving.Go(func() {
			_, err := m.link.ReadIndex(ctx) // has its own timeout
			p.result <- err
		})
	}
	select {
	case err := <-m.proof.result:
		age, m.proof = now.Sub(m.proof.began), nil
		return age, err == nil
	case <-time.After(heartbeatEvery):
		return 0, false
	}
}

// countSuspension reports whether the machine was suspended since the last call, and counts that time
// against the leases. If this node is the only voter, no leader can have moved its tasks meanwhile.
func (m *membership) countSuspension() bool {
	slept := scheduler.Suspended() - m.suspended
	if slept < heartbeatEvery {
		return false
	}
	m.suspended += slept
	if slices.Equal(m.link.Voters(), []string{m.link.self}) {
		return false
	}
	m.verified, m.proof = time.Time{}, nil
	m.exec.Suspended(slept)
	return true
}

const (
	// transferTimeout bounds one attempt to transfer leadership.
	transferTimeout = 5 * time.Second
	// transferPause follows a failed attempt, because the cluster accepts no writes during each
	// one.
	transferPause = 3 * time.Second
)

// drainer drains this node while the node's record says so: it requeues or stops the tasks here,
// and transfers leadership. The leader already assigns no new tasks to the node.
type drainer struct {
	link    *link
	exec    *executor.Executor
	timeout time.Duration // for running tasks, if the drain has none
	log     *slog.Logger
	changed chan struct{} // capacity 1: the record of a node changed

	transferError string // why the last transfer of leadership failed, or ""; used by Run only
}

// Run drains this node whenever its record says so, until ctx ends.
func (d *drainer) Run(ctx context.Context) error {
	var current *fsm.Drain // nil while this node accepts tasks
	var began time.Time
	drained := false // no task runs here any more, and the log says so
	for {
		elected := d.link.LeaderChanged()
		previous := current
		current = d.link.state.NodeByID(d.link.self).GetDrain()
		switch {
		case current == nil && previous != nil:
			d.exec.Resume()
			d.log.Info("resumed: this node accepts tasks again")
		case current != nil && (previous == nil || previous.SinceMs != current.SinceMs):
			began, drained = time.Now(), false
			d.log.Info("draining until resumed", "timeout", d.timeoutOf(current))
		}
		var idle <-chan struct{} // nil blocks forever
		var overdue, retry <-chan time.Time
		if current != nil {
			if d.transferLeadership(ctx) {
				retry = time.After(transferPause)
			}
			left := time.Until(began.Add(d.timeoutOf(current)))
			if left > 0 {
				overdue = time.After(left)
			}
			if idle = d.stopTasks(left <= 0); idle == nil && !drained {
				d.log.Info("drained: nothing runs here")
				drained = true
			}
		}
		select {
		case <-idle:
		case <-overdue:
		case <-retry:
		case <-d.changed:
		case <-elected:
		case <-ctx.Done():
			return nil
		}
	}
}

func (d *drainer) timeoutOf(drain *fsm.Drain) time.Duration {
	if drain.TimeoutMs > 0 {
		return time.Duration(drain.TimeoutMs) * time.Millisecond
	}
	return d.timeout
}

// stopTasks requeues the waiting attempts, and stops the running ones if they are overdue. It
// returns a channel that is closed when no attempts are left, or nil if there are none now.
func (d *drainer) stopTasks(overdue bool) <-chan struct{} {
	d.exec.RequeueWaiting()
	d.exec.AnnounceStop()
	if overdue {
		d.exec.StopRunning(fsm.ReasonDrain)
	}
	return d.exec.Idle()
}

// transferLeadership gives leadership to a node that accepts tasks, if this node leads. It reports
// whether to retry.
func (d *drainer) transferLeadership(ctx context.Context) (retry bool) {
	if !d.link.IsLeader() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, transferTimeout)
	defer cancel()
	leader, err := d.link.TransferLeadership(ctx, d.link.acceptsTasks)
	if err != nil {
		if d.transferError != err.Error() { // log it once: it fails until another node accepts tasks
			d.log.Warn("leadership not transferred, will retry", "err", err)
		}
		d.transferError = err.Error()
		return true
	}
	d.transferError = ""
	d.log.Info("leadership transferred", "node", leader)
	return false
}
