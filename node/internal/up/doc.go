// Package up makes a cluster of machines that the user can log in to, and takes it down again.
//
// On the user's machine, up.go decides what to do, binary.go chooses the program for each host, and ssh.go talks to
// them. On each host, agent.go answers these requests, and service.go keeps the node running. shared.go has both
// sides of --shared.
//
// # One login for each host
//
// ssh starts sh, which receives the program and runs it as the agent. Everything else is JSON on the same input and
// output. So a password is asked once without a ControlMaster, the login shell sees one fixed command, and no secret
// is in a command line. The agent is the program that will be installed, so it judges the configuration as the node
// will. It can be newer or older than its caller: add fields to the messages, but do not change them.
//
// # Nothing half done
//
// Installing a node is one request. The agent completes it or puts the old files back, also if the connection is lost.
// The nodes of a new cluster are on trial until the caller has saved the cluster: their agents remove them otherwise.
//
// # The folder of a node
//
//	~/.pytasks/CLUSTER-HOSTNAME/    has the host name, because machines may share a home folder
//	  pytasks, bin/                 a link to the program, so that it changes in one step
//	  options.yaml, node.yaml       the user's options, and the copy that the node runs with
//	  service.json                  the node's flags, environment and shared paths
//	  secret, data/                 what the node needs
//	  node.log, node.log.1, run/    the supervisor's files
//
// The same supervisor runs under systemd, under cron and by itself, so that logs, restarts and stopping work alike.
// It also gives the node the environment of the login that installed it, which systemd and cron do not have.
package up
