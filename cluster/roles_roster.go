package cluster

import (
	"context"

	"pytasks/cluster/rpc"
)

var (
	errTooEarly = rpc.NewError("too_early", "--temporary works only once the upgrade of the cluster is complete; "+
		"`pytasks cluster status` shows what is missing")
	errNoRole = rpc.NewError("no_role", "the leader has not given this node a role yet")
)

type rosterRequest struct {
	Boot   uint64 `json:"boot"`
	Gossip string `json:"gossip"`  // address of the caller
	Known  string `json:"known"`   // version of the roster that the caller has; "" means none
	HasLog bool   `json:"has_log"` // the caller holds the log, or once did
	// Unreachable is set if others cannot connect to the caller. Gossip may take longer to say so.
	Unreachable bool `json:"unreachable,omitempty"`
}

// rolesNet is what this package needs of the connections between nodes.
type rolesNet interface {
	Call(ctx context.Context, id, name string, body []byte) ([]byte, error)
	CallShort(ctx context.Context, id, name string, body []byte) ([]byte, error)
	CallQuietly(ctx context.Context, id, name string, body []byte) ([]byte, error)
}
