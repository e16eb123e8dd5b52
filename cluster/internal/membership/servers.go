package membership

import (
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
)

// CaughtUpMargin is how many entries a member may lack, and still count as caught up.
const CaughtUpMargin = 100

// Servers are the members that hold the log: raft's configuration.
type Servers []raft.Server

// Has reports whether the node with the given id holds the log.
func (all Servers) Has(id string) bool {
	return slices.ContainsFunc(all, func(s raft.Server) bool { return string(s.ID) == id })
}

// Voters returns the node ids of the voters.
func (all Servers) Voters() []string { return all.ids(true) }

// Nonvoters returns the node ids of the others.
func (all Servers) Nonvoters() []string { return all.ids(false) }

func (all Servers) ids(voters bool) (ids []string) {
	for _, s := range all {
		if (s.Suffrage == raft.Voter) == voters {
			ids = append(ids, string(s.ID))
		}
	}
	return ids
}

// VotersOf returns how many of n live members should vote: both of two, so that an answer is on
// both disks, otherwise the largest odd number up to limit.
func VotersOf(n, limit int) int {
	if n = min(n, limit); n > 2 {
		n -= (n + 1) % 2
	}
	return n
}

// Majority returns how many of n voters make a majority.
func Majority(n int) int { return n/2 + 1 }

// Roster tells a light node who leads, and which nodes hold the log. A node that does not lead sets
// only Leader.
type Roster struct {
	Leader    string  `json:"leader"` // node id; "" means unknown
	Term      uint64  `json:"term"`
	Servers   Servers `json:"servers"`
	LastIndex uint64  `json:"last_index"` // of the leader's log
	Applied   uint64  `json:"applied"`    // by the leader's state machine
	History   []byte  `json:"history"`    // of the leader's log, if the caller has one
}

// Version returns a text that changes with the leader and with the nodes that hold the log.
func (r *Roster) Version() string { return fmt.Sprint(r.Leader, r.Term, r.Servers) }
