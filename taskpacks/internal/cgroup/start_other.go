//go:build unix && !linux

package cgroup

import (
	"os"
	"syscall"
)

// setCgroup is never called, because Open fails on this system.
func setCgroup(*syscall.SysProcAttr, *os.File) {}
