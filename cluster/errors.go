package cluster

import (
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/wire"
)

// All errors have a stable code, which is sent between nodes. So errors.Is also works for errors of
// forwarded calls.
var (
	// ErrNotLeader is definite: this node is not the leader, or is not ready to lead. Nothing was
	// proposed.
	ErrNotLeader = wire.ErrNotLeader
	// ErrNoLeader is definite: this node knows no leader at the moment.
	ErrNoLeader = wire.ErrNoLeader
	// ErrUnknown is ambiguous: the operation may have happened, may still happen, or may never
	// happen.
	ErrUnknown = wire.ErrUnknown
	// ErrRefused is definite: the machine answered that no process listens at the node's address.
	ErrRefused = wire.ErrRefused
	// ErrUnreachable is definite: there was no connection to the node, so nothing was sent.
	ErrUnreachable = wire.ErrUnreachable
	// ErrReplaced means that another node listens at the address of the requested one.
	ErrReplaced = wire.ErrReplaced
	// ErrStopped means that no node finds a sign of life of a replaced one; see Probe.
	ErrStopped = wire.ErrStopped
	// ErrNameTaken means that another live node has the configured name.
	ErrNameTaken = wire.ErrNameTaken
	// ErrForeignCluster means that two nodes belong to different clusters.
	ErrForeignCluster = wire.ErrForeignCluster
	// ErrOutdated means that a node's build cannot apply everything in the cluster's log; see
	// Levels.
	ErrOutdated = wire.ErrOutdated
	// ErrTooLarge means that a message exceeds 32 MiB.
	ErrTooLarge = wire.ErrTooLarge
	// ErrNoMethod means that the called node does not have the method.
	ErrNoMethod = wire.ErrNoMethod
	// ErrUnknownMember means that this cluster does not know the node id.
	ErrUnknownMember = wire.ErrUnknownMember
	// ErrUnsafe means that a removal would leave the voters without a reachable majority.
	ErrUnsafe = wire.ErrUnsafe
	// ErrCopying means that a voter cannot be removed yet, because too few of the others have all blobs.
	ErrCopying = wire.ErrCopying
	// ErrNoSuccessor means that the leadership cannot be transferred: no acceptable voter answers
	// and has most of the log.
	ErrNoSuccessor = wire.ErrNoSuccessor
	// ErrRemoved means that the node was removed from the cluster. Open returns it, or Fatal
	// receives it.
	ErrRemoved = wire.ErrRemoved
	// ErrForbidden means that an invited node has made a call that it may not make.
	ErrForbidden = wire.ErrForbidden
	// ErrWrongAuthority means that the node at an address has no certificate of the authority in an invitation.
	ErrWrongAuthority = wire.ErrWrongAuthority
	// ErrClosed is returned after Close.
	ErrClosed = wire.ErrClosed
	// ErrInternal stands for errors of handlers that have no code.
	ErrInternal = wire.ErrInternal
)

// ListenError explains why a node could not listen on addr, and what to do. flag sets the address.
func ListenError(flag, addr string, err error) error { return settings.ListenError(flag, addr, err) }
