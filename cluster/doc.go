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
// default; see plan.go), updates the addresses of members that move, and runs leader-only work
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
// Start with config.go and cluster.go (Open and Close). Then read by subject:
//
//   - the log: log.go (proposals and reads), raft.go
//   - calls: call.go (one connection to each node), package rpc (calls on a connection)
//   - connections: mux.go (accepts them, and checks who is there), trust.go (TLS)
//   - members: gossip.go, delegate.go, members.go
//   - forming a cluster: join.go, bootstrap.go
//   - leadership and voters: lead.go, plan.go (decides), reconcile.go (acts), lostentries.go
//     (who may not vote)
//   - members without the log: light.go, delegate.go (how they rest)
//   - nodes that accept no connections: reach.go (finds out), attach.go (their side), gateway.go
//     (the other side), visitors.go (callers without the secret)
//   - large values next to the log: blobs.go (who has to have them), package blob
//   - upgrades: level.go
//   - disk: disk.go (the node's identity, and when to take a snapshot), package raftstore (log and
//     snapshots)
//   - files of a stopped node: offline.go
//   - metrics: metrics.go, package telemetry (logs and metrics of raft and memberlist)
//
// Package secret holds the cluster secret and its certificates, package blob stores large files next
// to the log, package disk detects failing disks, and package simnet simulates a network for tests.
// DECISIONS.md says why things are as they are.
package cluster
