// Package cli is the command line of pytasks.
//
// internal/commands has the command tree and the client's commands. This package adds those that need the code of a
// node: program.go lists them, and start.go starts a node. Package clientonly is the command line without them.
// Package bench does the measuring for `pytasks bench`, and internal/term draws on the terminal.
package cli
