package cluster

import (
	"fmt"
	"net"
	"strings"
	"syscall"

	"pytasks/cluster/rpc"
)

// All errors have a stable code, which is sent between nodes. So errors.Is also works for errors of
// forwarded calls.
var (
	// ErrNotLeader is definite: this node is not the leader, or is not ready to lead. Nothing was
	// proposed.
	ErrNotLeader = rpc.NewError("not_leader", "this node is not the leader")
	// ErrNoLeader is definite: this node knows no leader at the moment.
	ErrNoLeader = rpc.NewError("no_leader", "the cluster has no leader at the moment")
	// ErrUnknown is ambiguous: the operation may have happened, may still happen, or may never
	// happen.
	ErrUnknown = rpc.ErrUnknown
	// ErrRefused is definite: the machine answered that no process listens at the node's address.
	ErrRefused = rpc.NewError("refused", "connection refused")
	// ErrUnreachable is definite: there was no connection to the node, so nothing was sent.
	ErrUnreachable = rpc.ErrUnreachable
	// ErrReplaced means that another node listens at the address of the requested one.
	ErrReplaced = rpc.NewError("replaced", "another node answers at this address")
	// ErrStopped means that no node finds a sign of life of a replaced one; see Probe.
	ErrStopped = rpc.NewError("stopped", "the process of the old node has stopped")
	// ErrNameTaken means that another live node has the configured name.
	ErrNameTaken = rpc.NewError("name_taken", "already used by a live node")
	// ErrForeignCluster means that two nodes belong to different clusters.
	ErrForeignCluster = rpc.NewError("foreign_cluster", "the node belongs to another cluster")
	// ErrOutdated means that a node's build cannot apply everything in the cluster's log; see
	// Levels.
	ErrOutdated = rpc.NewError("outdated", "the release is too old for this cluster")
	// ErrTooLarge means that a message exceeds 32 MiB.
	ErrTooLarge = rpc.ErrTooLarge
	// ErrNoMethod means that the called node does not have the method.
	ErrNoMethod = rpc.NewError("no_method", "the node has no such method")
	// ErrUnknownMember means that this cluster does not know the node id.
	ErrUnknownMember = rpc.NewError("unknown_member", "no member has this id")
	// ErrUnsafe means that a removal would leave the voters without a reachable majority.
	ErrUnsafe = rpc.NewError("unsafe", "this would leave the cluster without a reachable majority")
	// ErrCopying means that a voter cannot be removed yet, because too few of the others have all blobs.
	ErrCopying = rpc.NewError("copying",
		"the other nodes are still copying large arguments, results and packs; try again in a minute, and if that "+
			"does not help, check their disk space")
	// ErrNoSuccessor means that the leadership cannot be transferred: no acceptable voter answers
	// and has most of the log.
	ErrNoSuccessor = rpc.NewError("no_successor", "no other voting node is up and has enough of the log to lead")
	// ErrRemoved means that the node was removed from the cluster. Open returns it, or Fatal
	// receives it.
	ErrRemoved = rpc.NewError("removed", "this node was removed from the cluster")
	// ErrForbidden means that an invited node has made a call that it may not make.
	ErrForbidden = rpc.NewError("forbidden", "an invited node may not do this")
	// ErrWrongAuthority means that the node at an address has no certificate of the authority in an invitation.
	ErrWrongAuthority = rpc.NewError("wrong_authority", "the node there is not in the cluster that made the invitation")
	// ErrClosed is returned after Close.
	ErrClosed = rpc.NewError("closed", "the cluster is closed")
	// ErrInternal stands for errors of handlers that have no code.
	ErrInternal = rpc.ErrInternal
)

// unknown marks err as ambiguous.
func unknown(doing string, err error) error {
	return fmt.Errorf("%s: %w: %w", doing, ErrUnknown, err)
}

// ListenError explains why a node could not listen on addr, and what to do. flag is the option that
// sets the address.
func ListenError(flag, addr string, err error) error {
	text := err.Error() // memberlist does not wrap errors
	switch host, _, _ := net.SplitHostPort(addr); {
	case strings.Contains(text, syscall.EADDRINUSE.Error()):
		return fmt.Errorf("%s is already in use by another process; choose another %s", addr, flag)
	case strings.Contains(text, syscall.EADDRNOTAVAIL.Error()):
		return fmt.Errorf("%s is not an address of this machine; pass one of its own with %s", host, flag)
	}
	return fmt.Errorf("%s %s: %w", flag, addr, err)
}
