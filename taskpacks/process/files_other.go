//go:build !linux

package process

import (
	"io/fs"
	"syscall"
)

// changeTime returns when the content or the attributes of a file last changed, in nanoseconds. Programs
// cannot set this time.
func changeTime(info fs.FileInfo) int64 { return info.Sys().(*syscall.Stat_t).Ctimespec.Nano() }
