// Package commands has the command tree of pytasks, and the client's commands. It imports nothing of the node, so it
// also runs on Windows. Package cli adds the commands that need a node: see CLI.NodeCommands.
//
// cli.go has the tree, the code that commands share, and the exit codes. run.go is a typical command: it calls a
// running cluster through package client. What differs between systems is in system_*.go.
package commands
