// Package clientonly is the command line without a node. It is the program for Windows.
package clientonly

import (
	"os"

	"pytasks/node/cli/internal/commands"
	"pytasks/node/cli/internal/console"
	"pytasks/node/internal/interrupt"
	pythonclient "pytasks/taskpacks/python/client"
)

// Main runs the command line, and does not return. Commands that need a node point to WSL.
func Main() {
	os.Exit(commands.New(pythonclient.PackageVersion()).Execute(interrupt.Context(console.ExitFailed), os.Args[1:]))
}
