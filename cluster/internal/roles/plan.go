package roles

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/membership"
)

// change is one step towards the raft configuration that plan wants.
type change struct {
	action action
	id     string
	addr   string // for addNonvoter and addVoter
	why    string
	// replaced means that a new node has taken the address of the member to remove. Then the removal does not wait
	// until others have all blobs: the new node can fetch them only after it has joined.
	replaced bool
}

type action int

const (
	noChange action = iota
	addNonvoter
	addVoter // also promotes a non-voter and updates a voter's address
	demote
	remove
	relieve // makes a non-voter a light node
)

// String returns the action for logs and errors.
func (a action) String() string {
	return [...]string{"nothing", "add as non-voter", "make voter", "make non-voter", "remove", "make light"}[a]
}

// command returns what raft does for an action.
func (a action) command() raft.ConfigurationChangeCommand {
	return [...]raft.ConfigurationChangeCommand{
		addNonvoter: raft.AddNonvoter, addVoter: raft.AddVoter, demote: raft.DemoteVoter,
		remove: raft.RemoveServer, relieve: raft.RemoveServer,
	}[a]
}

// clusterView is the input of plan.
type clusterView struct {
	self     string
	servers  membership.Servers         // raft's configuration
	peers    map[string]membership.Peer // as reported by gossip; by id
	caughtUp map[string]bool            // non-voters that have the log and all blobs, so they may vote
	now      time.Time
	max      int           // maximum number of voters
	holders  int           // how many nodes should hold the log; 0 means all
	dead     time.Duration // how long a voter must be gone before it is replaced
	forget   time.Duration // how long a non-voter must be gone before it is removed
	level    uint32        // of the log; members must be able to apply it
}

// plan returns the next step, or noChange. It is called again after each step, so the order of the
// rules is their priority:
//
//  1. A non-voter that has caught up gets a vote while there are fewer live voters than wanted.
//  2. A voter that is shutting down loses its vote if the others would have no majority otherwise.
//     So one of two nodes can go on alone.
//  3. A member that moved gets its new address.
//  4. A newcomer or a light node becomes a non-voter if too few nodes hold the log. If a dead member
//     has its address, that one is removed first.
//  5. A voter that is gone loses its vote if the others then tolerate more failures. If there are
//     more voters than the maximum, one loses its vote, but never the leader.
//  6. A non-voter that has been gone for days is removed.
//  7. A non-voter becomes a light node if too many live nodes hold the log.
//
// No step leaves the voters without a live majority. Apart from rules 2 and 5, a live voter keeps
// its vote, even if the number of voters is even: four tolerate as many failures as three, and
// answers are on more disks.
func plan(s clusterView) change {
	rules := []func(clusterView) change{
		planPromotion, planLeaving, planAddress, planNewcomer, planDemotion, planForget, planRelief,
	}
	for _, rule := range rules {
		if c := rule(s); c.action != noChange {
			return c
		}
	}
	return change{}
}

func planPromotion(s clusterView) change {
	if !s.needsVoters() {
		return change{}
	}
	for _, server := range s.servers {
		id := string(server.ID)
		if server.Suffrage != raft.Voter && s.caughtUp[id] && s.peers[id].Status() == membership.Alive {
			return change{action: addVoter, id: id, addr: string(server.Address), why: "it has caught up"}
		}
	}
	return change{}
}

// planLeaving takes the vote of a leaving node while it is still running. Otherwise the last of two
// voters could not elect a leader afterwards.
func planLeaving(s clusterView) change {
	voters, _ := s.voters()
	staying := 0
	for _, id := range voters {
		if id == s.self || s.peers[id].Status() == membership.Alive {
			staying++
		}
	}
	if staying >= membership.Majority(len(voters)) || staying < membership.Majority(len(voters)-1) {
		return change{}
	}
	for _, id := range voters {
		if id != s.self && s.peers[id].Status() == membership.Left {
			return change{action: demote, id: id, why: "it is shutting down, and the others can go on without its vote"}
		}
	}
	return change{}
}

func planAddress(s clusterView) change {
	for _, server := range s.servers {
		n, ok := s.peers[string(server.ID)]
		if !ok || !n.Alive || n.Addr == "" || n.Addr == string(server.Address) {
			continue
		}
		c := change{action: addNonvoter, id: n.ID, addr: n.Addr, why: "its address changed"}
		if server.Suffrage == raft.Voter {
			c.action = addVoter
		}
		// Two members swapped addresses: use the id as a temporary address, because nodes are found
		// by id anyway.
		if _, taken := s.serverAt(n.Addr); taken {
			if string(server.Address) == n.ID {
				continue // waits until the other member has moved
			}
			c.addr = n.ID
		}
		return c
	}
	return change{}
}

func planNewcomer(s clusterView) change {
	for _, n := range s.sorted() {
		if !n.Alive || n.Status() != membership.Alive || n.Addr == "" || !s.sameCluster(n) || s.servers.Has(n.ID) {
			continue
		}
		if !s.shouldHoldLog(n) || s.nameTaken(n) || uint32(n.Max) < s.level {
			continue
		}
		if n.IsRemoved() {
			continue
		}
		old, taken := s.serverAt(n.Addr)
		if !taken && n.IsLight() {
			return change{action: addNonvoter, id: n.ID, addr: n.Addr, why: "too few nodes hold the log"}
		}
		if !taken {
			return change{action: addNonvoter, id: n.ID, addr: n.Addr, why: "it joined"}
		}
		if id := string(old.ID); !s.peers[id].Alive && (old.Suffrage != raft.Voter || s.safeWithout(id)) {
			return change{action: remove, id: id, why: "a new node has its address", replaced: true}
		}
	}
	return change{}
}

func planDemotion(s clusterView) change {
	voters, live := s.voters()
	gone := len(voters) - live
	switch {
	case gone > 1 || gone == 1 && len(voters)%2 == 0:
		return s.demotion(voters, true, "it is gone")
	case len(voters) > s.max:
		return s.demotion(voters, gone == 1, "there are enough voters")
	}
	return change{}
}

// demotion takes the vote of the last voter in the list that can be spared. It considers only
// voters that are gone, or only those that are not.
func (s clusterView) demotion(voters []string, gone bool, why string) change {
	for _, id := range slices.Backward(voters) {
		if id != s.self && s.gone(id) == gone && s.safeWithout(id) {
			return change{action: demote, id: id, why: why}
		}
	}
	return change{}
}

func planForget(s clusterView) change {
	for _, server := range s.servers {
		id := string(server.ID)
		if n := s.peers[id]; server.Suffrage != raft.Voter && !n.Alive && s.now.Sub(n.Since) > s.forget {
			return change{action: remove, id: id, why: "it has been gone for too long"}
		}
	}
	return change{}
}

// planRelief chooses the non-voter that was added last. Members that are down keep their place, so that the
// log can tell a former voter that it has lost its vote.
func planRelief(s clusterView) change {
	live, last := 0, ""
	for _, server := range s.servers {
		if id := string(server.ID); s.peers[id].Status() == membership.Alive {
			live++
			if server.Suffrage != raft.Voter && !s.peers[id].NeedsLog() {
				last = id
			}
		}
	}
	if s.holders == 0 || live <= s.holders || last == "" || s.needsVoters() {
		return change{}
	}
	return change{action: relieve, id: last, why: "enough other nodes hold the log"}
}

// shouldHoldLog reports whether a node that is not in raft's configuration is wanted there. A newcomer takes
// the place of a member that is down at once. A light node waits until that is gone, or each restart would
// copy the whole state.
func (s clusterView) shouldHoldLog(n membership.Peer) bool {
	if n.IsTemporary() {
		return false
	}
	holders, isNew := 0, !n.IsLight() && !n.IsAdmitted()
	for _, server := range s.servers {
		if string(server.Address) == n.Addr {
			return true
		}
		if id := string(server.ID); !s.gone(id) && (!isNew || s.peers[id].Status() == membership.Alive) {
			holders++
		}
	}
	return s.holders == 0 || holders < s.holders || n.NeedsLog()
}

// sorted returns the peers by id, so that plan is deterministic.
func (s clusterView) sorted() []membership.Peer {
	return slices.SortedFunc(maps.Values(s.peers), func(a, b membership.Peer) int { return strings.Compare(a.ID, b.ID) })
}

// needsVoters reports whether a non-voter gets a vote as soon as it has caught up.
func (s clusterView) needsVoters() bool {
	members := 0
	for _, server := range s.servers {
		if !s.gone(string(server.ID)) {
			members++
		}
	}
	_, live := s.voters()
	return live < membership.VotersOf(members, s.max)
}

// voters returns the ids of the voters, and how many of them are not gone.
func (s clusterView) voters() (ids []string, live int) {
	ids = s.servers.Voters()
	return ids, len(slices.DeleteFunc(slices.Clone(ids), s.gone))
}

// gone reports whether a member has been down for longer than a restart takes.
func (s clusterView) gone(id string) bool {
	n := s.peers[id]
	return id != s.self && !n.Alive && s.now.Sub(n.Since) > s.dead
}

// safeWithout reports whether a majority of the other voters is alive now.
func (s clusterView) safeWithout(id string) bool {
	others := slices.DeleteFunc(s.servers.Voters(), func(voter string) bool { return voter == id })
	alive := 0
	for _, voter := range others {
		if voter == s.self || s.peers[voter].Alive {
			alive++
		}
	}
	return alive >= membership.Majority(len(others))
}

func (s clusterView) serverAt(addr string) (raft.Server, bool) {
	for _, server := range s.servers {
		if string(server.Address) == addr {
			return server, true
		}
	}
	return raft.Server{}, false
}

// nameTaken reports whether another live member has the newcomer's name. If that member's address
// now belongs to the newcomer, the member is dead, even if gossip has not noticed yet.
func (s clusterView) nameTaken(newcomer membership.Peer) bool {
	for id, n := range s.peers {
		if id != newcomer.ID && n.Name == newcomer.Name && n.Addr != newcomer.Addr &&
			n.Status() == membership.Alive && (s.servers.Has(id) || n.IsAdmitted()) {
			return true
		}
	}
	return false
}

// sameCluster reports whether a node has adopted this cluster's id. Until then it refuses raft
// connections.
func (s clusterView) sameCluster(n membership.Peer) bool { return n.Cluster == s.peers[s.self].Cluster }
