// Package confine decides what an invited node may call, see and change. It runs on the nodes with the log, and
// assumes that the invited node runs any program, not ours.
//
// The rule is that a node can do what the code of its current tasks can do, and no more.
//
// # Decisions
//
// A node gets a release when tasks wait for which it qualifies, not with its first task. So it prepares the release
// and reports that like any other node, and no task waits on a machine that installs packages for minutes. The
// price is that it may learn code whose tasks then run elsewhere.
//
// Rights follow from the state, and are not granted and remembered. So each voter can check them, and they outlast a
// change of the leader. A check that fails is repeated after catching up, because a node that is wrongly told that
// its attempt is stale would never report it again.
//
// A digest is no proof that a node has a blob: it could name another user's file as its result, and read it then.
// So the node must send the bytes, even if the receiver has them.
//
// The checks are here, and not in Apply, because the log does not say which node has sent a command. That is safe
// for attempts: an attempt's number belongs to one node for ever.
package confine
