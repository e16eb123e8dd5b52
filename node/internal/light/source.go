// Package light gives a node without the log what it needs from the nodes that hold it:
//
//   - its assignments and an excerpt of the state: Follower on the light node, Source on the leader;
//   - results that the arguments of a step refer to: Reader;
//   - answers to requests of the API that need tasks: Upstream.
//
// Package cluster decides which nodes are light.
package light

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"pytasks/cluster"
	"pytasks/fsm"
	"pytasks/node/internal/loops"
)

// Methods that light nodes call on the leader. The names never change.
const (
	methodFollow = "light.follow" // ticket of the last answer, or 0 -> ticket, 1 if parts follow, part of an update
	methodHurry  = "light.hurry"  // nothing -> nothing; makes methodFollow answer
	methodRead   = "light.read"   // query -> records
)

const (
	// maxPart is how many bytes one answer carries. Heartbeats share the connection.
	maxPart = 1 << 20
	// keepSession is how long the leader collects changes for a node that does not ask for them.
	keepSession = 10 * time.Second
)

// Source answers light nodes while this node leads.
type Source struct {
	state *fsm.State
	now   func() int64

	mu       sync.Mutex
	sessions map[string]*session // by node id; nil unless this node leads; guarded by mu
}

// session is one unbroken sequence of updates. Each answer has a ticket, which the next request returns. If
// an answer gets lost, the node has no ticket, and a new session begins with a complete update.
type session struct {
	*fsm.Subscription
	unsent []byte    // the rest of the current update; used by the request that has returned the ticket
	ticket uint64    // 0 while a request runs; guarded by Source.mu
	issued time.Time // when the ticket was made; guarded by Source.mu
}

// NewSource returns a source. now returns the cluster's time in ms.
func NewSource(state *fsm.State, now func() int64) *Source { return &Source{state: state, now: now} }

// Handlers returns the methods that light nodes call.
func (s *Source) Handlers() map[string]cluster.Handler {
	return map[string]cluster.Handler{methodFollow: s.follow, methodHurry: s.hurry, methodRead: s.read}
}

// Lead serves light nodes until ctx ends; see cluster.Cluster.Lead.
func (s *Source) Lead(ctx context.Context, _ uint64) error {
	s.mu.Lock()
	s.sessions = map[string]*session{}
	s.mu.Unlock()
	for over := false; !over; {
		over = !loops.Sleep(ctx, keepSession)
		s.mu.Lock()
		for id, n := range s.sessions {
			if over || n.ticket != 0 && time.Since(n.issued) > keepSession {
				n.Close()
				delete(s.sessions, id)
			}
		}
		if over {
			s.sessions = nil
		}
		s.mu.Unlock()
	}
	return nil
}

// Subscription returns the subscription of a node, or nil if it does not follow this source.
func (s *Source) Subscription(id string) *fsm.Subscription {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := s.sessions[id]; n != nil {
		return n.Subscription
	}
	return nil
}

func (s *Source) hurry(_ context.Context, from string, _ []byte) ([]byte, error) {
	if sub := s.Subscription(from); sub != nil { // otherwise, its next update is new anyway
		sub.Hurry()
	}
	return nil, nil
}

func (s *Source) follow(ctx context.Context, from string, body []byte) ([]byte, error) {
	return s.Follow(ctx, from, body, nil)
}

// Follow answers methodFollow. choose limits the excerpt; see fsm.State.SubscribeTo.
func (s *Source) Follow(ctx context.Context, from string, body []byte, choose func() fsm.Selection) ([]byte, error) {
	if len(body) != 8 {
		return nil, fmt.Errorf("ticket has %d bytes, want 8", len(body))
	}
	n, err := s.redeem(from, binary.BigEndian.Uint64(body), choose)
	if err != nil {
		return nil, err
	}
	if len(n.unsent) == 0 {
		var u *fsm.Update
		if u, err = n.Next(ctx); err == nil {
			u.NowMs = max(u.NowMs, s.now()) // the last entry of an idle cluster may be hours old
			n.unsent, err = u.Encode()
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		if n.Close(); s.sessions[from] == n {
			delete(s.sessions, from)
		}
		return nil, err
	}
	part, more := n.unsent, byte(0)
	if n.unsent = nil; len(part) > maxPart {
		part, n.unsent, more = part[:maxPart], part[maxPart:], 1
	}
	n.ticket, n.issued = rand.Uint64()|1, time.Now()
	answer := binary.BigEndian.AppendUint64(make([]byte, 0, 9+len(part)), n.ticket)
	return append(append(answer, more), part...), nil
}

// redeem returns the session of a ticket, or a new one for the ticket 0.
func (s *Source) redeem(from string, ticket uint64, choose func() fsm.Selection) (*session, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.sessions[from]
	switch {
	case s.sessions == nil:
		return nil, fsm.ErrNoLeader
	case ticket == 0:
		if n != nil {
			n.Close()
		}
		n = &session{Subscription: s.state.SubscribeTo(from, choose)}
		s.sessions[from] = n
	case n == nil || n.ticket != ticket:
		return nil, fsm.ErrStale
	}
	n.ticket = 0
	return n, nil
}
