// Package commands has the command tree of pytasks, and the client's commands. It imports nothing of the node, so it
// also runs on Windows. Package cli adds the commands that need a node: see CLI.NodeCommands.
//
// cli.go has the tree. run.go is a typical command: it calls a running cluster through package client. Package console
// has what commands share, and package programs has spread, submit, exec and runs. What differs between systems is in
// system_*.go.
package commands
