// Package runner contains the Python program that runs a pack. Start reading in __init__.py.
package runner

import "embed"

// Source has the modules of the program. It is a package of its own, because the client needs them, too: see
// pytasks/_runner there.
//
//go:embed *.py */*.py
var Source embed.FS
