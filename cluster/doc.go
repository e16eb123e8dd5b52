// Package cluster replicates a log of opaque entries to a majority of nodes and carries calls
// between nodes.
//
// It joins three things behind one type, [Cluster]:
//
//   - gossip (memberlist): which nodes exist, their addresses, and whether they are alive;
//   - a replicated log (raft): [Cluster.Propose] on the leader, FSM.Apply on every node;
//   - calls between nodes, over one multiplexed connection to each: [Cluster.Call] and
//     [Cluster.CallLeader].
//
// It chooses the voters itself (both of two nodes, otherwise an odd number, at most five by
// default), updates the addresses of members that move, and runs leader-only work
// through [Cluster.Lead]. It does not know what the entries mean: it has no tasks, queues or users,
// and it imports no package of this module outside its own folder.
//
// # Definite and ambiguous errors
//
// An error is either definite or ambiguous. [ErrNotLeader], [ErrNoLeader], [ErrUnreachable] and
// [ErrRefused] are definite: nothing happened. [ErrUnknown] is ambiguous: the entry may be committed
// now or later, or the call may have run. Retry after an ambiguous error only if running the command
// twice is safe.
//
// # Identity
//
// A node is identified by the id in its data directory, so an empty disk is a new node. The boot
// number tells apart two runs of the same data directory. An address does not identify a node: every
// connection names the node it wants (and, for raft, the cluster), and any other node that listens
// there refuses it. A cluster also has an id, created when it is bootstrapped. A node that belongs to
// one cluster never joins another.
//
// # Upgrades
//
// Members may run different builds. The log has a level, which limits the entries it may hold. The
// leader raises the level when every member can apply the next one; see [Levels]. Nodes whose build
// is too old for the log are refused.
//
// # Where to start reading
//
// open.go connects, starts and stops the parts, and [Cluster] forwards to them. offline.go has the files
// of a stopped node. Each part is a package in internal/, owns its state, and declares what it needs of
// those above it in this list:
//
//   - membership: this node's identity, and what it knows about the others
//   - transport: the cluster port, TLS, and one link to each node for calls (on package rpc)
//   - raftlog: proposals, reads, leadership, snapshots and lost entries (on package raftstore)
//   - gossip: memberlist, joining, addresses, and whether a process has stopped
//   - bootstrap: how founders create one cluster
//   - attach: nodes that accept no connections, their gateways, and callers without the secret
//   - blobs: which nodes must have the large values next to the log
//   - roles: who votes, holds the log or is light, and when the level rises
//
// All of them use settings (the configuration), wire (formats and errors) and loops (waiting).
//
// Package secret holds the cluster secret and its certificates, package blob stores large files next
// to the log, package disk detects failing disks, package telemetry has the logs and metrics of raft and
// memberlist, and package simnet simulates a network for tests. DECISIONS.md says why things are as they are.
package cluster
