//go:build unix && !linux

package process

import (
	"errors"
	"syscall"
)

// These systems have no cgroups, so all values of these types are nil.

type (
	cgroups struct{}
	cgroup  struct{}
)

func openCgroups(string, string) (*cgroups, error) {
	return nil, errors.New("this system has no cgroups")
}

func (*cgroups) create(int64, int) (*cgroup, error) { return nil, nil }

func (*cgroup) startIn(*syscall.SysProcAttr) {}

func (*cgroup) adopt(*group, string) error { return nil }

func (*cgroup) threadLimitHit() int { return 0 }

func (*cgroup) closeDir() {}

func (*cgroup) kill() {}

func (*cgroup) procs() []int { return nil }

func (*cgroup) wasOverLimit() bool { return false }

func (*cgroup) remove() bool { return true }

func (*cgroup) reapOrphans() bool { return true }
