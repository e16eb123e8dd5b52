//go:build unix && !linux

package machine

import (
	"errors"

	"golang.org/x/sys/unix"
)

// Cgroup returns an error, because this system has no cgroups.
func Cgroup(string, string) (folder, mount string, err error) {
	return "", "", errors.New("this system has no cgroups")
}

func cpus(_ string, all int) int { return all }

func memory(_ string, all int64) int64 { return all }

func processes(string) int64 { return 0 }

func physicalMemory() int64 {
	n, _ := unix.SysctlUint64("hw.memsize") // 0 on systems that do not have it
	return int64(n)
}

// MemoryLimits are always nil, because this system has no cgroups.
type MemoryLimits struct{}

// FindMemoryLimits returns nil.
func FindMemoryLimits(string) *MemoryLimits { return nil }

// Room returns zeros.
func (*MemoryLimits) Room() (free, limit int64) { return 0, 0 }
