package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/raftstore"
	"pytasks/cluster/rpc"
)

// A light node is a member that does not hold the log. Raft does not know it, so it gets from a roster what
// raft tells the others: who leads and who votes. This file has the side of the node that asks for the roster,
// then the leader's side, and then the tunnels for a light node's requests.

const (
	// The pause between two attempts to find the leader grows from the first to the second.
	minSearchPause, maxSearchPause = 20 * time.Millisecond, 250 * time.Millisecond
	// promotionPoll is how often a light node that receives the log checks whether it has caught up.
	promotionPoll = 250 * time.Millisecond
	// dormantTimeout replaces raft's timeouts on a light node, where each of them would only wake the process.
	dormantTimeout = time.Hour
)

// role is what this node knows about being a light node.
type role struct {
	roster  atomic.Pointer[roster] // the latest; nil unless this is a light node
	doubt   chan struct{}          // capacity 1: the leader or the role may have changed
	changed loops.Signal           // this node became a light node, or stopped being one
	reload  sync.Mutex             // held while raft's settings are changed
}

// IsLight reports whether this node does not hold the log. After a promotion, it stays light until its log
// has nearly caught up.
func (c *Cluster) IsLight() bool { return c.role.roster.Load() != nil }

// RoleChanged returns a channel that is closed when the result of IsLight changes.
func (c *Cluster) RoleChanged() <-chan struct{} { return c.role.changed.Wait() }

// whileLight waits until this node holds the log, or ctx ends. Loops that look after the log rest here.
func (c *Cluster) whileLight(ctx context.Context) {
	for changed := c.RoleChanged(); c.IsLight() && ctx.Err() == nil; changed = c.RoleChanged() {
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// followRole asks the leader for this node's role whenever raft does not show that it holds the log.
func (c *Cluster) followRole(ctx context.Context) {
	if c.cfg.Levels.Attach > 0 && c.cfg.Invitation == nil { // a node must not get work before it can deliver it
		select {
		case <-c.reach.checked:
		case <-ctx.Done():
		}
	}
	var last *roster // the answer to the last request; nil if it failed
	for pause := minSearchPause; ctx.Err() == nil; {
		if c.awaitDoubt(ctx); ctx.Err() != nil {
			return
		}
		r, err := c.askRoster(ctx, last)
		if err == nil {
			err = c.takeRoster(r, last)
		}
		switch {
		case errors.Is(err, errTooEarly):
			c.fatal(errTooEarly)
			return
		case err != nil:
			last = nil
			loops.Notify(c.reach.doubt)
			loops.Sleep(ctx, pause)
			pause = min(2*pause, maxSearchPause)
		case r.lists(c.cfg.ID):
			last, pause = r, minSearchPause
			loops.Sleep(ctx, promotionPoll)
		default:
			last, pause = r, minSearchPause
		}
	}
}

// awaitDoubt waits for as long as this node gets the log from a leader.
func (c *Cluster) awaitDoubt(ctx context.Context) {
	for {
		changed := c.LeaderChanged()
		if _, known := c.Leader(); !known || c.IsLight() || !c.inOwnLog() {
			return
		}
		select {
		case <-changed:
		case <-c.role.doubt:
			return
		case <-ctx.Done():
			return
		}
	}
}

// inOwnLog reports whether this node's own log says that it holds the log.
func (c *Cluster) inOwnLog() bool {
	return hasServer(c.raft.GetConfiguration().Configuration().Servers, c.cfg.ID)
}

// askRoster returns the leader's roster. If last says that this node is light, the leader answers when the
// roster changes.
func (c *Cluster) askRoster(ctx context.Context, last *roster) (*roster, error) {
	if c.clusterID() == uuid.Nil {
		return nil, wire.ErrNoLeader
	}
	if last == nil || last.lists(c.cfg.ID) {
		r, err := c.findRoster(ctx)
		if err != nil {
			c.forgetLeader()
		}
		return r, err
	}
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watching.Go(func() {
		select {
		case <-c.role.doubt: // the connection to a silent leader breaks only after seconds
			cancel()
		case <-ctx.Done():
		}
	})
	return c.callRoster(ctx, last.Leader, last.version())
}

// findRoster asks the last leader and two other nodes at once, because any of them may be silent. Nodes that
// do not lead name the leader.
func (c *Cluster) findRoster(ctx context.Context) (*roster, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	type answer struct {
		from   string
		roster *roster
		err    error
	}
	answers, asking := make(chan answer), map[string]bool{}
	ask := func(ids ...string) {
		for _, id := range ids {
			if id == "" || asking[id] {
				continue
			}
			asking[id] = true
			c.wg.Go(func() {
				r, err := c.callRoster(ctx, id, "")
				select {
				case answers <- answer{id, r, err}:
				case <-ctx.Done():
				}
			})
		}
	}
	leader, _ := c.Leader()
	ask(append(c.informants(), leader)...)
	again := time.NewTicker(maxSearchPause)
	defer again.Stop()
	for hints := 0; len(asking) > 0; {
		select {
		case a := <-answers:
			delete(asking, a.from)
			switch {
			case errors.Is(a.err, errTooEarly), errors.Is(a.err, wire.ErrNoMethod) && c.cfg.Temporary:
				return nil, errTooEarly
			case a.err != nil:
			case a.roster.Leader == a.from:
				return a.roster, nil
			case hints < joinBatch: // two nodes may name each other for a moment
				hints++
				ask(a.roster.Leader)
			}
		case <-again.C:
			hints = 0
			ask(c.informants()...)
		case <-ctx.Done():
			return nil, wire.ErrNoLeader
		}
	}
	return nil, wire.ErrNoLeader
}

// informants returns two random nodes that may know the leader.
func (c *Cluster) informants() []string {
	var ids []string
	for _, n := range c.peers.All() {
		if n.ID != c.cfg.ID && n.Alive && !n.IsLight() && n.Cluster != uuid.Nil {
			ids = append(ids, n.ID)
		}
	}
	if len(ids) == 0 { // after a split, gossip takes seconds to find them again
		ids = slices.DeleteFunc(c.Voters(), func(id string) bool { return id == c.cfg.ID })
	}
	rand.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	return ids[:min(len(ids), 2)]
}

func (c *Cluster) callRoster(ctx context.Context, id, known string) (*roster, error) {
	request, err := json.Marshal(rosterRequest{
		Boot: c.cfg.Boot, Gossip: c.gossip.addr, Known: known, HasLog: c.raft.LastIndex() > 0,
		Unreachable: c.Unreachable() != "",
	})
	if err != nil {
		return nil, err
	}
	answer, err := c.call(ctx, id, wire.MethodRoster, request)
	if err != nil {
		return nil, err
	}
	r := new(roster)
	return r, json.Unmarshal(answer, r)
}

// forgetLeader records that a light node knows no leader.
func (c *Cluster) forgetLeader() {
	if old := c.role.roster.Load(); old != nil && old.Leader != "" {
		r := *old
		r.Leader = ""
		c.role.roster.Store(&r)
		c.leadership.changed.Broadcast()
	}
}

// takeRoster gives this node the role that r names. last is the answer before r, or nil.
func (c *Cluster) takeRoster(r, last *roster) error {
	old, term := c.role.roster.Load(), c.raft.CurrentTerm()
	if len(r.Servers) == 0 || old != nil && r.Term < old.Term && old.Leader != "" {
		return wire.ErrNotLeader // its author no longer leads
	}
	switch {
	case !r.lists(c.cfg.ID):
		_, raftLeader := c.raft.LeaderWithID()
		newer := term > r.Term || c.raft.LastIndex() > r.LastIndex
		if old == nil && raftLeader != "" && newer && c.inOwnLog() {
			return wire.ErrNotLeader // this node was added while the answer was on its way
		}
		if err := c.checkHistory(r.Term, raftstore.DecodeHistory(r.History)); err != nil {
			return err
		}
	case old == nil:
		return nil
	case last != nil && last.lists(c.cfg.ID) && c.cfg.Applied() >= last.Applied && c.inOwnLog():
		return c.switchRole(nil)
	}
	if old == nil {
		return c.switchRole(r)
	}
	c.role.roster.Store(r)
	c.addServersToPeers()
	if old.version() != r.version() {
		c.leadership.changed.Broadcast()
		c.membersChanged.Broadcast()
	}
	return nil
}

// switchRole makes this a light node with a roster, or with nil a node that holds the log.
func (c *Cluster) switchRole(r *roster) error {
	own := membership.Identity{Cluster: c.clusterID(), Former: c.formerClusters, Light: r != nil, Removed: c.removed.Load()}
	if err := membership.SaveJSON(&c.cfg, membership.IdentityFile, own); err != nil {
		c.fatal(fmt.Errorf("save the role of this node: %w", err))
		return err
	}
	c.role.roster.Store(r)
	c.addServersToPeers()
	if err := c.reloadRaft(func(conf *raft.ReloadableConfig) {
		conf.HeartbeatTimeout, conf.ElectionTimeout = c.raftTimeouts()
	}); err != nil {
		c.fatal(err)
	}
	c.log.Info("role changed", "holds_log", r == nil)
	c.updateSelf()
	loops.Notify(c.gossip.metaChanged)
	c.role.changed.Broadcast()
	c.leadership.changed.Broadcast()
	return nil
}

func (c *Cluster) raftTimeouts() (heartbeat, election time.Duration) {
	if c.IsLight() {
		return dormantTimeout, dormantTimeout
	}
	return c.cfg.Timing.Heartbeat, c.cfg.Timing.Election
}

// reloadRaft changes settings of the running raft.
func (c *Cluster) reloadRaft(change func(*raft.ReloadableConfig)) error {
	c.role.reload.Lock()
	defer c.role.reload.Unlock()
	conf := c.raft.ReloadableConfig()
	change(&conf)
	return c.raft.ReloadConfig(conf)
}

// DoubtLeader makes a light node check who leads. Call it when the leader does not answer in time. On other
// nodes it does nothing, because raft notices that by itself.
func (c *Cluster) DoubtLeader() {
	if c.IsLight() {
		loops.Notify(c.role.doubt)
	}
}

// handleRelieved makes this node ask for its role, because the leader no longer sends it the log.
func (c *Cluster) handleRelieved(context.Context, string, []byte) ([]byte, error) {
	loops.Notify(c.role.doubt)
	return nil, nil
}

var (
	errTooEarly = rpc.NewError("too_early", "--temporary works only once the upgrade of the cluster is complete; "+
		"`pytasks cluster status` shows what is missing")
	errNoRole = rpc.NewError("no_role", "the leader has not given this node a role yet")
)

// roster says who leads, and which nodes hold the log. A node that does not lead sets only Leader.
type roster struct {
	Leader    string        `json:"leader"` // node id; "" means unknown
	Term      uint64        `json:"term"`
	Servers   []raft.Server `json:"servers"`
	LastIndex uint64        `json:"last_index"` // of the leader's log
	Applied   uint64        `json:"applied"`    // by the leader's state machine
	History   []byte        `json:"history"`    // of the leader's log, if the caller has one; see lostentries.go
}

// version returns a text that changes with the leader and with the nodes that hold the log.
func (r *roster) version() string { return fmt.Sprint(r.Leader, r.Term, r.Servers) }

func (r *roster) lists(id string) bool { return hasServer(r.Servers, id) }

func hasServer(servers []raft.Server, id string) bool {
	return slices.ContainsFunc(servers, func(s raft.Server) bool { return string(s.ID) == id })
}

type rosterRequest struct {
	Boot   uint64 `json:"boot"`
	Gossip string `json:"gossip"`  // address of the caller
	Known  string `json:"known"`   // version of the roster that the caller has; "" means none
	HasLog bool   `json:"has_log"` // the caller holds the log, or once did
	// Unreachable is set if others cannot connect to the caller. Gossip may take longer to say so.
	Unreachable bool `json:"unreachable,omitempty"`
}

// handleRoster answers with the roster as soon as it differs from the caller's. A caller that is not on it
// is a light node from then on.
func (c *Cluster) handleRoster(ctx context.Context, from string, body []byte) ([]byte, error) {
	var request rosterRequest
	if err := json.Unmarshal(body, &request); err != nil {
		return nil, fmt.Errorf("decode request for the roster: %w", err)
	}
	for {
		elected, changed := c.LeaderChanged(), c.changes.made.Wait()
		if !c.IsLeader() {
			leader, _ := c.Leader()
			if leader == c.cfg.ID {
				return nil, wire.ErrNotLeader // not ready yet
			}
			return json.Marshal(roster{Leader: leader})
		}
		r := &roster{
			Leader: c.cfg.ID, Term: c.raft.CurrentTerm(), LastIndex: c.raft.LastIndex(), Applied: c.cfg.Applied(),
			Servers: c.servers(),
		}
		if r.version() != request.Known {
			if !r.lists(from) {
				if err := c.admitLight(from, request, isRelayed(ctx)); err != nil {
					return nil, err
				}
			}
			if request.HasLog && !r.lists(from) {
				// The caller puts its raft to rest, so a leader that was replaced must not tell it to.
				if _, err := c.ReadIndex(ctx); err != nil {
					return nil, err
				}
			}
			if request.HasLog {
				r.History = c.store.History().Encode()
			}
			return json.Marshal(r)
		}
		select {
		case <-elected:
		case <-changed:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// admitLight accepts a node as a light node, or returns why it cannot be one now.
func (c *Cluster) admitLight(id string, request rosterRequest, attached bool) error {
	n := c.peers.Get(id)
	if !attached && (n.Boot < request.Boot || n.Cluster != c.clusterID()) {
		// In a large cluster, gossip takes seconds to bring the news. After an error, the node asks again.
		_, _ = c.gossip.list.Join([]string{request.Gossip})
		n = c.peers.Get(id)
	}
	switch {
	case n.Boot != request.Boot || n.Cluster != c.clusterID() || n.IsRemoved():
		return errNoRole
	case n.IsAdmitted():
		return nil
	case attached && n.Gateway == "", request.Unreachable:
		return errNoRole
	}
	s := c.clusterView()
	if s.holders == 0 {
		u := c.UpgradeStatus()
		if n.IsTemporary() && (u.Next == u.Level || len(u.BlockedBy) > 0 || time.Now().Before(u.RaiseAt)) {
			return errTooEarly
		}
		return errNoRole
	}
	if s.nameTaken(n) || !n.IsLight() && s.shouldHoldLog(n) {
		return errNoRole // reconcile stops it, or adds it
	}
	c.peers.MarkAdmitted(id, n.Boot)
	return nil
}

// isLightMember reports whether a node that does not hold the log is a member.
func (c *Cluster) isLightMember(n membership.Peer) bool {
	return (n.IsLight() || n.IsAdmitted()) && !n.IsRemoved() && (n.Status() == membership.Alive || c.cfg.Remembers(n.ID))
}

// DialTunnel opens a connection to the listener that Tunnels returns on another node. It goes through the
// cluster port, and is protected like calls. Its errors are definite.
func (c *Cluster) DialTunnel(ctx context.Context, id string) (net.Conn, error) {
	addr, ok := c.peers.Addr(id)
	if !ok {
		return nil, fmt.Errorf("%w: %w: %s", wire.ErrUnreachable, wire.ErrUnknownMember, id)
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, r, _, err := c.dialOnce(ctx, wire.ProtoTunnel, id, addr)
	if err != nil {
		return nil, err
	}
	return &bufferedConn{Conn: conn, r: r}, nil
}

// Tunnels returns the listener for the connections that other nodes open with DialTunnel.
func (c *Cluster) Tunnels() net.Listener { return c.mux.tunnels }

// tunnelListener receives its connections from the mux.
type tunnelListener struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func newTunnelListener() *tunnelListener {
	return &tunnelListener{conns: make(chan net.Conn), closed: make(chan struct{})}
}

func (l *tunnelListener) deliver(conn net.Conn) {
	select {
	case l.conns <- conn:
	case <-l.closed:
		conn.Close()
	}
}

func (l *tunnelListener) isClosed() bool {
	select {
	case <-l.closed:
		return true
	default:
		return false
	}
}

// Accept returns the next connection.
func (l *tunnelListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close refuses further connections. It is safe to call twice.
func (l *tunnelListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

// Addr returns a placeholder: tunnels have no address of their own.
func (*tunnelListener) Addr() net.Addr { return addr("tunnel") }
