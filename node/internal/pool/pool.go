package pool

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm"
	"pytasks/node/config"
	"pytasks/node/internal/invite"
	"pytasks/node/internal/loops"
	"pytasks/scheduler"
)

const (
	roundEvery = time.Second
	// settleTime is how long a pool must lack machines before it orders any. By then, short bursts are over, and a new
	// leader has heard from the nodes.
	settleTime = 2 * time.Second
	// writeTimeout bounds a write to the log, and cancelTimeout a cancel command or a question to Slurm.
	writeTimeout, cancelTimeout = 15 * time.Second, 2 * time.Minute
	// cancelAgain is the pause after an order could not be ended.
	cancelAgain = 30 * time.Second
)

// Cluster is what a Manager needs of cluster.Cluster.
type Cluster interface {
	IsLeader() bool
	CallLeader(ctx context.Context, method string, body []byte) ([]byte, error)
	// CatchUp waits until the state has everything that was committed.
	CatchUp(ctx context.Context) error
}

// Config configures a Manager. All fields are required.
type Config struct {
	Pools   config.Pools
	Environ []string // for the commands
	Dir     string   // for temporary files
	State   *fsm.State
	Cluster Cluster
	Do      func(context.Context, *fsm.Command) (*fsm.Outcome, error)
	Issue   func(context.Context, invite.Options) (string, *fsm.Invitation, error)
	// Unplaced is that of the scheduler.
	Unplaced func() []scheduler.Waiting
	// ClusterTime returns the cluster's time in ms.
	ClusterTime func() int64
	Logger      *slog.Logger
}

// Manager orders and ends the machines of pools while this node leads.
type Manager struct {
	cfg       Config
	pools     []config.Pool
	log       *slog.Logger
	refused   atomic.Pointer[error]   // why the last invitation could not be made; nil if it could
	lastRound atomic.Pointer[[]*pool] // the pools as of the leader's last round; nil on other nodes

	mu        sync.Mutex
	processes map[string]*process  // the commands that this node has started, by order; guarded by mu
	busyUntil map[string]time.Time // orders that are being changed, or must not be yet; guarded by mu
}

// New returns a Manager, or what is wrong with the pools.
func New(cfg Config) (*Manager, error) {
	pools, err := cfg.Pools.Parse()
	if err != nil {
		return nil, fmt.Errorf("fleets: %w", err)
	}
	return &Manager{
		cfg: cfg, pools: pools, log: cfg.Logger.With("component", "pool"),
		processes: map[string]*process{}, busyUntil: map[string]time.Time{},
	}, nil
}

// Run follows the commands that this node has started, also after it has stopped leading. When ctx ends, they go on.
func (m *Manager) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	for len(m.pools) > 0 && loops.Sleep(ctx, roundEvery/4) {
		m.mu.Lock()
		for id, p := range m.processes {
			p.trim()
			switch i := m.cfg.State.Invitation(id); {
			case p.isRunning() && i.GetClosed(): // a later leader has given it up
				m.change(ctx, &wg, id, func() error { p.stop(); return nil })
			case p.isRunning() || time.Now().Before(m.busyUntil[id]):
			case i == nil || i.Closed:
				_ = p.log.Close()
				delete(m.processes, id)
			case p.err != nil && i.Uses == 0:
				reason := p.explain("the command failed: " + p.err.Error())
				m.change(ctx, &wg, id, func() error { return m.end(ctx, &order{Invitation: i}, reason) })
			}
		}
		m.mu.Unlock()
	}
	return nil
}

// Lead orders and ends machines until ctx ends.
func (m *Manager) Lead(ctx context.Context, _ uint64) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	defer m.refused.Store(nil)
	defer m.lastRound.Store(nil)
	wg.Go(func() { m.watchSlurm(ctx, &wg) })
	lackingSince, arrivals := make([]time.Time, len(m.pools)), make([]time.Duration, len(m.pools))
	for len(m.pools) > 0 && loops.Sleep(ctx, roundEvery) {
		pools := m.read()
		for i, p := range pools {
			p.arrival = p.learnArrival(arrivals[i])
			arrivals[i] = p.arrival
		}
		m.lastRound.Store(&pools)
		for i, plan := range decide(pools, m.cfg.Unplaced(), m.now()) {
			m.tidy(ctx, &wg, pools[i], plan)
			if plan.order == 0 {
				lackingSince[i] = time.Time{}
			} else if lackingSince[i].IsZero() {
				lackingSince[i] = time.Now()
			} else if time.Since(lackingSince[i]) >= settleTime {
				for range plan.order {
					if ctx.Err() != nil || !m.order(ctx, i) {
						break
					}
				}
			}
		}
	}
	return nil
}

// now returns the time by the members' clocks.
func (m *Manager) now() time.Time {
	return time.UnixMilli(m.cfg.ClusterTime() - m.cfg.State.ClockOffset())
}

// read returns the pools with their orders.
func (m *Manager) read() []*pool {
	byID, nowMs := map[string]*order{}, m.cfg.ClusterTime()
	for _, i := range m.cfg.State.Invitations() {
		byID[i.Id] = &order{Invitation: i}
	}
	for _, c := range m.cfg.State.NodeCredentials() {
		if byID[c.Invitation] == nil {
			revoked := &fsm.Invitation{Id: c.Invitation, Pool: c.Pool, CreatedMs: c.CreatedMs, Uses: 1}
			byID[c.Invitation] = &order{Invitation: revoked}
		}
		o := byID[c.Invitation]
		o.credential, o.node = c, m.cfg.State.NodeByID(c.NodeId)
		o.absent = time.Duration(nowMs-c.SeenMs) * time.Millisecond
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	pools := make([]*pool, len(m.pools))
	for i, c := range m.pools {
		pools[i] = &pool{Pool: c}
		for id, o := range byID {
			if p := m.processes[id]; o.Pool == c.Name {
				o.hasProcess = p != nil && (p.isRunning() || p.err != nil)
				pools[i].orders = append(pools[i].orders, o)
			}
		}
		slices.SortFunc(pools[i].orders, func(a, b *order) int {
			return cmp.Or(cmp.Compare(a.CreatedMs, b.CreatedMs), strings.Compare(a.Id, b.Id))
		})
	}
	return pools
}

// order commits an invitation and starts the command with it. It reports whether the pool may order more.
func (m *Manager) order(ctx context.Context, position int) bool {
	p := &m.pools[position]
	// If the leadership ends now, finish anyway: an order without a command would wait for its timeout.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeTimeout)
	defer cancel()
	options := invite.Options{Temporary: true, MaxUses: 1, TTL: p.StartTimeout, Pool: p.Name}
	if p.Cancel == nil { // the machine keeps its place, so it is welcome whenever it comes
		options.TTL = config.MaxStartTimeout
	}
	text, i, err := m.cfg.Issue(ctx, options)
	if err != nil {
		if m.refused.Swap(&err) == nil {
			m.log.Warn("could not invite a machine, will retry", "pool", p.Name, "err", err)
		}
		return false
	}
	m.refused.Store(nil)
	// A deposed leader's invitation can still reach the log through the new one. So each counts again afterwards.
	if m.read()[position].places() > p.Max {
		_ = m.remove(ctx, i.Id) // or else it runs into its timeout
		return false
	}
	name := (&order{Invitation: i}).name()
	m.log.Info("ordering a machine", "pool", p.Name, "node", name)
	process, err := start(p.Command, m.cfg.Environ, nodeOptions(p, name, text), m.cfg.Dir)
	if err != nil {
		_ = m.fail(ctx, &order{Invitation: i}, "could not start the command: "+err.Error(), true)
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.processes[i.Id] = process
	return true
}

// tidy does all of a plan but the new orders.
func (m *Manager) tidy(ctx context.Context, wg *sync.WaitGroup, p *pool, plan plan) {
	m.mu.Lock()
	defer m.mu.Unlock()
	tooLate := "no node joined within " + config.ShortDuration(p.StartTimeout)
	for _, o := range plan.end {
		reason := ""
		if o.Uses == 0 {
			reason = m.processes[o.Id].explain(tooLate)
		} else if o.isNew(m.now()) {
			reason = m.processes[o.Id].explain("its node used the invitation, but did not start")
		}
		m.change(ctx, wg, o.Id, func() error { return m.end(ctx, o, reason) })
	}
	for _, o := range plan.late {
		reason := m.processes[o.Id].explain(tooLate)
		m.change(ctx, wg, o.Id, func() error { return m.fail(ctx, o, reason, false) })
	}
	for _, o := range plan.forget {
		m.change(ctx, wg, o.Id, func() error { return m.remove(ctx, o.Id) })
	}
}

// change changes an order in the background, unless another change is under way or has just failed. mu is held.
func (m *Manager) change(ctx context.Context, wg *sync.WaitGroup, id string, f func() error) {
	now := time.Now()
	maps.DeleteFunc(m.busyUntil, func(_ string, until time.Time) bool { return now.After(until) })
	if _, isBusy := m.busyUntil[id]; isBusy {
		return
	}
	m.busyUntil[id] = now.Add(time.Hour)
	wg.Go(func() {
		pause := roundEvery // until the state shows the change
		if err := f(); err != nil && ctx.Err() == nil {
			m.log.Warn("could not change an order, will retry", "invitation", id, "err", err)
			pause = cancelAgain
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		m.busyUntil[id] = time.Now().Add(pause)
	})
}

// end makes sure that a machine is gone, and frees its place. reason says why the order has failed, if it has.
func (m *Manager) end(ctx context.Context, o *order, reason string) error {
	m.mu.Lock()
	process := m.processes[o.Id]
	m.mu.Unlock()
	wasRefused := process != nil && !process.isRunning() && process.err != nil && o.Uses == 0
	if reason != "" && o.Failure == "" {
		if err := m.fail(ctx, o, reason, false); err != nil {
			return err
		}
	}
	if o.credential != nil {
		remove := &fsm.CredentialRemove{NodeId: o.credential.NodeId}
		if err := m.do(ctx, &fsm.Command{Kind: &fsm.Command_CredentialRemove{CredentialRemove: remove}}); err != nil {
			return err
		}
	}
	if process != nil {
		process.stop()
	}
	// After a command that failed, there is probably nothing to cancel, and the cancel command may say so.
	if err := m.cancel(ctx, o); err != nil && (!wasRefused || ctx.Err() != nil) {
		return errors.Join(err, m.fail(ctx, o, "could not cancel "+o.name()+": "+err.Error(), false))
	}
	if reason != "" {
		return m.update(ctx, o.Id, func(i *fsm.Invitation) { i.Closed = true })
	}
	m.log.Info("a machine has ended", "pool", o.Pool, "node", o.name())
	return m.remove(ctx, o.Id)
}

// cancel runs the cancel command of an order's pool, if there is one.
func (m *Manager) cancel(ctx context.Context, o *order) error {
	args := m.pools[slices.IndexFunc(m.pools, func(p config.Pool) bool { return p.Name == o.Pool })].Cancel
	if args == nil {
		return nil
	}
	_, err := m.output(ctx, args, "PYTASKS_NAME="+o.name())
	return err
}

// output runs a command to its end, and returns what it has printed.
func (m *Manager) output(ctx context.Context, args []string, variables ...string) (string, error) {
	p, err := start(args, m.cfg.Environ, variables, m.cfg.Dir)
	if err != nil {
		return "", err
	}
	defer p.log.Close()
	select {
	case <-p.done:
		if p.err == nil {
			text, err := io.ReadAll(io.NewSectionReader(p.log, 0, math.MaxInt64))
			return string(text), err
		}
		return "", errors.New(p.explain(p.err.Error()))
	case <-ctx.Done(): // the next leader runs it again
		return "", ctx.Err()
	case <-time.After(cancelTimeout):
		p.stop()
		return "", errors.New(p.explain("the command took more than " + config.ShortDuration(cancelTimeout)))
	}
}

// fail records why an order has failed.
func (m *Manager) fail(ctx context.Context, o *order, reason string, isClosed bool) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	m.log.Warn("an order has failed", "pool", o.Pool, "node", o.name(), "why", reason)
	return m.update(ctx, o.Id, func(i *fsm.Invitation) {
		i.Failure, i.FailedMs, i.Closed = reason, m.now().UnixMilli(), i.Closed || isClosed
	})
}

func (m *Manager) update(ctx context.Context, id string, change func(*fsm.Invitation)) error {
	if err := m.cfg.Cluster.CatchUp(ctx); err != nil { // or the copy would undo an earlier change
		return err
	}
	i := proto.CloneOf(m.cfg.State.Invitation(id))
	if i == nil {
		return nil
	}
	change(i)
	return m.do(ctx, &fsm.Command{Kind: &fsm.Command_InvitationPut{InvitationPut: &fsm.InvitationPut{Invitation: i}}})
}

func (m *Manager) remove(ctx context.Context, id string) error {
	return m.do(ctx, &fsm.Command{Kind: &fsm.Command_InvitationRemove{InvitationRemove: &fsm.InvitationRemove{Id: id}}})
}

// do sends a command. It is no error if an operator has removed its record in the meantime.
func (m *Manager) do(ctx context.Context, c *fsm.Command) error {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	if _, err := m.cfg.Do(ctx, c); !errors.Is(err, fsm.ErrNotFound) {
		return err
	}
	return nil
}
