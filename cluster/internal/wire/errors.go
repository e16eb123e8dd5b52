package wire

import (
	"errors"
	"fmt"

	"pytasks/cluster/rpc"
)

// Package cluster exports these errors, and says what each of them means.
var (
	ErrNotLeader      = rpc.NewError("not_leader", "this node is not the leader")
	ErrNoLeader       = rpc.NewError("no_leader", "the cluster has no leader at the moment")
	ErrUnknown        = rpc.ErrUnknown
	ErrRefused        = rpc.NewError("refused", "connection refused")
	ErrUnreachable    = rpc.ErrUnreachable
	ErrReplaced       = rpc.NewError("replaced", "another node answers at this address")
	ErrStopped        = rpc.NewError("stopped", "the process of the old node has stopped")
	ErrNameTaken      = rpc.NewError("name_taken", "already used by a live node")
	ErrForeignCluster = rpc.NewError("foreign_cluster", "the node belongs to another cluster")
	ErrOutdated       = rpc.NewError("outdated", "the release is too old for this cluster")
	ErrTooLarge       = rpc.ErrTooLarge
	ErrNoMethod       = rpc.NewError("no_method", "the node has no such method")
	ErrUnknownMember  = rpc.NewError("unknown_member", "no member has this id")
	ErrUnsafe         = rpc.NewError("unsafe", "this would leave the cluster without a reachable majority")
	ErrCopying        = rpc.NewError("copying",
		"the other nodes are still copying large arguments, results and packs; try again in a minute, and if that "+
			"does not help, check their disk space")
	ErrNoSuccessor    = rpc.NewError("no_successor", "no other voting node is up and has enough of the log to lead")
	ErrRemoved        = rpc.NewError("removed", "this node was removed from the cluster")
	ErrForbidden      = rpc.NewError("forbidden", "an invited node may not do this")
	ErrWrongAuthority = rpc.NewError("wrong_authority", "the node there is not in the cluster that made the invitation")
	ErrClosed         = rpc.NewError("closed", "the cluster is closed")
	ErrInternal       = rpc.ErrInternal
)

// Unknown marks err as ambiguous.
func Unknown(doing string, err error) error {
	return fmt.Errorf("%s: %w: %w", doing, ErrUnknown, err)
}

// ErrNoGateway means that an attached node has no connection to a gateway.
var ErrNoGateway = errors.New("this node has no connection to the cluster at the moment")
