package raftlog

import (
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/raftstore"
)

// ForgetLeader records that a light node knows no leader.
func (l *Log) ForgetLeader() {
	if old := l.Self.Roster(); old != nil && old.Leader != "" {
		r := *old
		r.Leader = ""
		_ = l.Self.SetRoster(&r) // only a change of the role can fail
		l.leadership.changed.Broadcast()
	}
}

// TakeRoster gives this node the role that r names. last is the answer before r, or nil.
func (l *Log) TakeRoster(r, last *membership.Roster) error {
	old, term := l.Self.Roster(), l.Raft.CurrentTerm()
	if len(r.Servers) == 0 || old != nil && r.Term < old.Term && old.Leader != "" {
		return wire.ErrNotLeader // its author no longer leads
	}
	switch {
	case !r.Servers.Has(l.Cfg.ID):
		_, raftLeader := l.Raft.LeaderWithID()
		newer := term > r.Term || l.Raft.LastIndex() > r.LastIndex
		if old == nil && raftLeader != "" && newer && l.InOwnLog() {
			return wire.ErrNotLeader // this node was added while the answer was on its way
		}
		if err := l.checkHistory(r.Term, raftstore.DecodeHistory(r.History)); err != nil {
			return err
		}
	case old == nil:
		return nil
	case last != nil && last.Servers.Has(l.Cfg.ID) && l.Cfg.Applied() >= last.Applied && l.InOwnLog():
		r = nil
	}
	if err := l.Self.SetRoster(r); err != nil {
		return err
	}
	l.Peers.AddServers(l.Servers())
	if old == nil || r == nil {
		if err := l.setTimeouts(0); err != nil {
			l.Self.Fatal(err)
		}
	}
	if old == nil || r == nil || old.Version() != r.Version() {
		l.leadership.changed.Broadcast()
		l.Peers.Broadcast()
	}
	return nil
}

// Roster returns the roster of this node, which must be the leader.
func (l *Log) Roster() *membership.Roster {
	return &membership.Roster{
		Leader: l.Cfg.ID, Term: l.Raft.CurrentTerm(), LastIndex: l.LastIndex(), Applied: l.Cfg.Applied(),
		Servers: l.Servers(),
	}
}

// History returns the history of this node's log, for Roster.History.
func (l *Log) History() []byte { return l.Store.History().Encode() }
