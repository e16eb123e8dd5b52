//go:build !linux

package python

import "os/exec"

// runProbe is cmd.Run. This system cannot end a process together with its parent.
func runProbe(cmd *exec.Cmd) error { return cmd.Run() }
