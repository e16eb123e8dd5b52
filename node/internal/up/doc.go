// Package up makes a cluster of machines that the user can log in to, repairs it, and takes it down again.
//
//	hosts.go, ssh.go  find all hosts, log in, and start an agent on each
//	gather.go         collect the facts
//	up.go             take steps until none is left, and remember the cluster
//	plan/             turn facts and wishes into the next step, without I/O
//	steps.go          take a step
//	report.go         run a task from this machine, and say what was found
//	agent/            what runs on a host; protocol/ has its messages
//
// There is one way to create, repair, grow, change and upgrade a cluster. A new kind of damage needs a fact and a rule in
// package plan. A host that cannot be repaired does not stop the repair of the others.
//
// # One login for each host
//
// ssh starts sh, which receives the program and runs it as the agent. Everything else is JSON on the same input and
// output. So a password is asked once without a ControlMaster, the login shell sees one fixed command, and no secret
// is in a command line. The agent is the program that will be installed, so it judges the configuration as the node will.
//
// # Nothing half done
//
// Installing a node is one request. The agent completes it or puts the old files back, also if the connection is lost.
// The nodes of a new cluster are on trial until the caller has saved the cluster: their agents remove them otherwise.
// New settings are stored only when they have worked, so the next run takes back a change that has failed.
//
// # Closed ports
//
// A host that the voters cannot reach runs an invited node, which needs one outgoing connection. Tunnels between all
// voters would keep their votes, but would put a key on every machine, and gossip needs UDP.
//
// Wheels and archives have the programs for Linux beside this one, not inside it: those would have to contain each other.
// A build tag shows that they have the same packs; see binary.go.
package up
