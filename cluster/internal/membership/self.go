package membership

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/wire"
)

// Self is what this node knows and tells about itself.
type Self struct {
	Opened time.Time
	// GossipAddr and Addr are the advertised addresses for gossip and for the cluster port. They are set
	// when these ports open, and "" on an invited node.
	GossipAddr, Addr string
	// Former holds the clusters that this one was recovered or restored from.
	Former []uuid.UUID
	// These channels have capacity 1, and tell gossip that the load, or other metadata, has changed.
	LoadChanged, MetaChanged chan struct{}

	cfg   *settings.Config
	peers *Peers // holds a copy of Meta

	adopting    sync.Mutex
	cluster     atomic.Pointer[uuid.UUID] // nil means none yet
	roster      atomic.Pointer[Roster]    // the latest; nil unless this is a light node
	roleChanged loops.Signal
	raising     atomic.Uint32 // see SetRaising
	load        atomic.Uint32
	unreachable atomic.Value // a string; see Unreachable
	fatalOnce   sync.Once

	leaving, attached, removed atomic.Bool // each stays set
}

// openSelf reads the identity that earlier runs have saved.
func openSelf(cfg *settings.Config, peers *Peers) (*Self, error) {
	var own Identity
	if err := LoadJSON(cfg.Dir, IdentityFile, &own); err != nil {
		return nil, err
	}
	if own.Removed {
		return nil, fmt.Errorf("%w: to add this machine again, start it with an empty data directory", wire.ErrRemoved)
	}
	if cfg.Temporary && own.Cluster != uuid.Nil && !own.Light {
		return nil, errors.New("this data directory holds the cluster's log, so its node cannot be --temporary: " +
			"start it without that flag, or with an empty data directory")
	}
	s := &Self{
		Opened: time.Now(), Former: own.Former, cfg: cfg, peers: peers,
		LoadChanged: make(chan struct{}, 1), MetaChanged: make(chan struct{}, 1),
	}
	if own.Cluster != uuid.Nil && cfg.Invitation == nil { // a credential also holds in a restored cluster
		s.cluster.Store(&own.Cluster)
	}
	if own.Light || cfg.Temporary {
		s.roster.Store(&Roster{})
	}
	s.attached.Store(cfg.Invitation != nil)
	return s, nil
}

// Meta returns the metadata of this node, without the length of its log.
func (s *Self) Meta() wire.Meta {
	m := wire.Meta{
		Levels: s.Levels(), Cluster: s.ClusterID(), Boot: s.cfg.Boot, Load: byte(s.load.Load()),
		Name: s.cfg.Name, Addr: s.Addr, Info: s.cfg.Info,
	}
	if since := s.cfg.Levels.Since; !since.IsZero() {
		m.Upgraded = since.Unix()
	}
	if m.Cluster == uuid.Nil {
		m.Expect = byte(s.cfg.BootstrapExpect)
	}
	for flag, set := range map[byte]bool{
		wire.FlagLeaving: s.IsLeaving(), wire.FlagLight: s.IsLight(), wire.FlagUnreachable: s.Unreachable() != "",
		wire.FlagNeedsLog: s.cfg.NeedsLog, wire.FlagTemporary: s.cfg.Temporary, wire.FlagInvited: s.cfg.Invitation != nil,
	} {
		if set {
			m.Flags |= flag
		}
	}
	return m
}

// Refresh updates this node's own entry in the list of peers.
func (s *Self) Refresh() { s.peers.Update(s.cfg.ID, s.GossipAddr, s.Meta(), true) }

func (s *Self) announce() {
	s.Refresh()
	loops.Notify(s.MetaChanged)
}

// ClusterID returns the id of this node's cluster, or uuid.Nil if it has none yet.
func (s *Self) ClusterID() uuid.UUID {
	if id := s.cluster.Load(); id != nil {
		return *id
	}
	return uuid.Nil
}

// Adopt makes id the id of this node's cluster. That never changes afterwards.
func (s *Self) Adopt(id uuid.UUID) error {
	s.adopting.Lock()
	defer s.adopting.Unlock()
	own := s.ClusterID()
	if own == id {
		return nil
	}
	if own != uuid.Nil {
		return fmt.Errorf("this node belongs to cluster %s, not to %s: %w", own, id, wire.ErrForeignCluster)
	}
	_ = s.cfg.Fault.At("cluster.identity.before")
	if err := SaveJSON(s.cfg, IdentityFile, Identity{Cluster: id, Light: s.IsLight()}); err != nil {
		return fmt.Errorf("save the cluster's id: %w", err)
	}
	s.cluster.Store(&id)
	s.cfg.Logger.Info("joined cluster", "cluster", id)
	s.announce()
	return nil
}

// AdoptFrom joins the cluster that a live peer belongs to.
func (s *Self) AdoptFrom(peers []Peer) {
	if s.ClusterID() != uuid.Nil {
		return
	}
	for _, n := range peers {
		if n.Status() == Alive && n.Cluster != uuid.Nil {
			if err := s.Adopt(n.Cluster); err != nil {
				s.Fatal(err)
			}
			return
		}
	}
}

// Levels returns what this node tells the others about levels.
func (s *Self) Levels() wire.Levels {
	return wire.Levels{Current: byte(max(s.LogLevel(), s.raising.Load())), Max: byte(max(1, s.cfg.Levels.Max))}
}

// SetRaising records a level that this node may have proposed for the log. 0 means none.
func (s *Self) SetRaising(level uint32) { s.raising.Store(level) }

// LogLevel returns the level of the log, up to the last entry applied on this node.
func (s *Self) LogLevel() uint32 {
	if s.cfg.Levels.Current == nil {
		return 1
	}
	return s.cfg.Levels.Current()
}

// AllowsLight reports whether the level of the log allows light nodes.
func (s *Self) AllowsLight() bool {
	return s.cfg.Levels.Light > 0 && s.LogLevel() >= s.cfg.Levels.Light
}

// Roster returns the latest roster of a light node, and nil on a node that holds the log.
func (s *Self) Roster() *Roster { return s.roster.Load() }

// SetRoster replaces the roster. A node that holds the log becomes light with it, and nil reverses that.
func (s *Self) SetRoster(r *Roster) error {
	if s.IsLight() == (r != nil) {
		s.roster.Store(r)
		return nil
	}
	own := Identity{Cluster: s.ClusterID(), Former: s.Former, Light: r != nil, Removed: s.IsRemoved()}
	if err := SaveJSON(s.cfg, IdentityFile, own); err != nil {
		s.Fatal(fmt.Errorf("save the role of this node: %w", err))
		return err
	}
	s.roster.Store(r)
	s.cfg.Logger.Info("role changed", "holds_log", r == nil)
	s.announce()
	s.roleChanged.Broadcast()
	return nil
}

// IsLight reports whether this node does not hold the log.
func (s *Self) IsLight() bool { return s.roster.Load() != nil }

// RoleChanged returns a channel that is closed when the result of IsLight changes.
func (s *Self) RoleChanged() <-chan struct{} { return s.roleChanged.Wait() }

// WhileLight waits until this node holds the log, or ctx ends. Loops that look after the log rest here.
func (s *Self) WhileLight(ctx context.Context) {
	for changed := s.RoleChanged(); s.IsLight() && ctx.Err() == nil; changed = s.RoleChanged() {
		loops.Wait(ctx, changed)
	}
}

// SetLoad records how busy this node is. Gossip carries that only below Levels.Light.
func (s *Self) SetLoad(load byte) {
	if byte(s.load.Swap(uint32(load))) != load && !s.AllowsLight() && !s.IsLight() {
		loops.Notify(s.LoadChanged)
	}
}

// Load returns what SetLoad has set on this node.
func (s *Self) Load() byte { return byte(s.load.Load()) }

// UntilBeat returns the time until the next multiple of period since Opened.
func (s *Self) UntilBeat(period time.Duration) time.Duration {
	return period - time.Since(s.Opened)%period
}

// Unreachable returns why the other nodes cannot connect to this one, or "" if they can.
func (s *Self) Unreachable() string {
	problem, _ := s.unreachable.Load().(string)
	return problem
}

// SetUnreachable sets the result of Unreachable. It reports whether that began or ceased to be "".
func (s *Self) SetUnreachable(problem string) (changed bool) {
	before, _ := s.unreachable.Swap(problem).(string)
	if changed = (before == "") != (problem == ""); changed {
		s.announce()
	}
	return changed
}

// IsAttached reports whether this node has stopped gossiping, or never began.
func (s *Self) IsAttached() bool { return s.attached.Load() }

// MarkAttached sets IsAttached. An attached node is reached through its gateway.
func (s *Self) MarkAttached() {
	s.unreachable.Store("")
	s.attached.Store(true)
}

// IsLeaving reports whether this node is shutting down on purpose.
func (s *Self) IsLeaving() bool { return s.leaving.Load() }

// MarkLeaving sets IsLeaving.
func (s *Self) MarkLeaving() {
	s.leaving.Store(true)
	s.Refresh()
}

// IsRemoved reports whether this node was removed from the cluster, and is stopping.
func (s *Self) IsRemoved() bool { return s.removed.Load() }

// MarkRemoved sets IsRemoved.
func (s *Self) MarkRemoved() { s.removed.Store(true) }

// StopRemoved marks the data as removed from the cluster and stops the process.
func (s *Self) StopRemoved() {
	s.removed.Store(true)
	if err := SaveJSON(s.cfg, IdentityFile, Identity{Cluster: s.ClusterID(), Removed: true}); err != nil {
		s.cfg.Logger.Warn("cannot mark the data as removed", "err", err)
	}
	s.Fatal(wire.ErrRemoved)
}

// Fatal reports, once, that the process must stop.
func (s *Self) Fatal(err error) {
	s.fatalOnce.Do(func() {
		s.cfg.Logger.Error("this node must stop", "err", err)
		if s.cfg.Fatal != nil {
			go s.cfg.Fatal(err) // in a goroutine, because it may call Close
		}
	})
}
