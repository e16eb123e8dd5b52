// Package raftstore keeps what raft needs on disk, and detects damage to it.
//
// [Open] opens the files of one node. Package cluster gives the three parts of the [Store] to raft:
// Log, Stable and Snapshots implement raft's own interfaces. Besides those, it needs to
//
//   - check the files before raft starts: [Store.Claim] (does the log belong to this node?) and
//     [Store.Check] (do log, snapshots and state fit together?);
//   - decide when to take a snapshot: Config.OnAppend reports how the log grows, and Config.OnDamage
//     that a snapshot must be replaced;
//   - keep committed entries that a leader lacks: [Store.CheckLeader];
//   - stop the node when the disk fails or hangs, or an entry is damaged: Config.Fatal.
//
// The directory of a node has
//
//	log/        the log; see package wal
//	raft.db     the node's term and vote, and the [History] of its snapshot, in bbolt
//	snapshots/  the last two snapshots
//
// Releases at cluster level 1 kept the log in raft.db. It moves when the cluster cannot go back to
// them any more; see openFiles.
package raftstore
