// Package cli is the command line of pytasks.
//
// cli.go has the command tree, the code that commands share, and the exit codes. run.go is a
// typical command: it calls a running cluster through package client. start.go starts a node.
// Package bench does the measuring for `pytasks bench`, and internal/term draws on the terminal.
package cli
