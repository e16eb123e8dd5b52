package failpoint

// Point is a point of the code where a test can break a node.
type Point struct {
	Name string // as the code passes it to the hook
	When string // what has happened when the code gets there, and what has not
}

// Points returns all points: first those that a task passes, in that order, then those of a node's
// life. A test compares the list with the code.
func Points() []Point {
	return []Point{
		{"raft.append.before", "entries are about to be written to the log; an error stops the node like a failed disk does"},
		{"raft.append.after", "entries are in the log on disk, and raft does not know yet"},
		{"raft.stable.after", "a new term or vote is on disk, and raft has not acted on it"},
		{"raft.delete.after", "entries are deleted from the log, and raft does not know yet"},
		{"fsm.flush.before", "applied entries are about to be written to the state's file; an error stops the node"},
		{"fsm.flush.after", "applied entries are in the state's file, and the state does not know yet"},
		{"fsm.snapshot.before", "a snapshot is written but not renamed to its final name; an error discards it"},
		{"fsm.snapshot.after", "a snapshot is complete, and raft has not compacted the log"},
		{"fsm.restore.middle", "half of the leader's snapshot is in the new state's file"},
		{"fsm.restore.swap", "the new state's file is complete and has not replaced the old one"},
		{"scheduler.commit.after", "an entry is committed; no node was notified and no caller has an answer"},
		{"scheduler.answer.before", "an entry is committed and the nodes are notified, but no caller has an answer"},
		{"scheduler.giveup.before", "the leader considers a node dead, and has not requeued its tasks"},
		{"scheduler.purge.before", "finished tasks are about to be deleted"},
		{"link.forward.after", "the leader has answered a forwarded command, and the caller has no answer yet"},
		{"executor.start.before", "an attempt has a slot, and its code has not started"},
		{"executor.finish.before", "the code has returned, and its outcome is not reported"},
		{"executor.finish.after", "an outcome is committed, and the executor does not know yet"},
		{"executor.handback.before", "a draining node is about to requeue its attempts"},
		{"packs.spread.before", "a pack is ready on the node that installs it, and no other node has its bytes"},
		{"packs.commit.before", "a majority has a pack's bytes on disk, and the log does not mention the pack"},
		{"blob.spread.before", "large arguments are on the disk of the node that received them, and on no other"},
		{"blob.commit.before", "a majority has large arguments on disk, and the log does not mention them"},
		{"blob.result.before", "the code has returned a large result, which is not on any disk"},
		{"file.commit.before", "a majority has an uploaded file on disk, and the log does not mention it"},
		{"value.commit.before", "one node has a pool's large argument, and the log does not mention it"},
		{"value.serve.before", "a client has asked for a pool's large result, which has one copy"},
		{"value.keep.before", "a node is about to copy a pool's large value to a majority"},
		{"cluster.identity.before", "a node was accepted into a cluster and has not saved the cluster's id"},
		{"cluster.save.middle", "a file of package cluster is written but not renamed to its final name"},
		{"cluster.nonvoter.after", "a new node is a non-voter, and nothing has been done to make it a voter"},
		{"cluster.remove.after", "a member is out of the configuration; neither it nor gossip was notified"},
		{"secrets.save.before", "a node is about to save a new list of the cluster secrets that it accepts"},
		{"secrets.save.after", "a node has saved a new list of cluster secrets, and still uses the old list"},
		{"node.identity.middle", "the data directory's new identity is written but not renamed to its final name"},
		{"node.leave.before", "leadership is transferred, and the other nodes do not know yet that this one leaves"},
	}
}
