//go:build !linux

package sandbox

import (
	"errors"
	"os"
	"runtime"
	"syscall"
)

// Sandbox restricts nothing on this system.
type Sandbox struct{}

// User is always 0: processes run as the node's user.
type User uint32

// Plan does nothing on this system.
type Plan struct{}

// Open returns a Sandbox that restricts nothing.
func Open(cfg Config) (*Sandbox, error) {
	if cfg.User != "" {
		return nil, errors.New("--task-user needs Linux; start the node as that account instead")
	}
	return &Sandbox{}, nil
}

// Hint returns "".
func (s *Sandbox) Hint(string) string { return "" }

// Layers returns nothing.
func (s *Sandbox) Layers() []string { return nil }

// Gaps says that tasks are not restricted.
func (s *Sandbox) Gaps() []string {
	if s == nil {
		return nil
	}
	return []string{"tasks can read the files of the node, including the cluster's secret: use Linux to prevent that"}
}

// Shared returns nothing.
func (s *Sandbox) Shared() []string { return nil }

// Holds returns false.
func (s *Sandbox) Holds() bool { return false }

// HidesFiles returns false.
func (s *Sandbox) HidesFiles() bool { return false }

// CanRename returns true.
func (s *Sandbox) CanRename() bool { return true }

// IsUser returns false.
func IsUser(uint32) bool { return false }

// NewUser returns 0.
func (s *Sandbox) NewUser() User { return 0 }

// NewTaskUser returns 0.
func (s *Sandbox) NewTaskUser() User { return 0 }

// Owner returns the ids with which chown changes nothing.
func (s *Sandbox) Owner(User) (uid, gid int) { return -1, -1 }

// UserOf returns 0.
func UserOf(uid, gid uint32) User { return 0 }

// Processes returns nothing.
func (u User) Processes() []int { return nil }

// Admit does nothing.
func (s *Sandbox) Admit(string) error { return nil }

// Share does nothing.
func (s *Sandbox) Share(string) error { return nil }

// Version returns 0.
func (s *Sandbox) Version() uint64 { return 0 }

// Prepare returns nil.
func (s *Sandbox) Prepare(Access) (*Plan, error) { return nil, nil }

// Shows returns false.
func (p *Plan) Shows() bool { return false }

// SharedUser returns the node's user id.
func (s *Sandbox) SharedUser() (uid int, ok bool) { return syscall.Geteuid(), true }

// MapsOwners returns false.
func (s *Sandbox) MapsOwners() bool { return false }

// Close does nothing.
func (p *Plan) Close() {}

// Entrance is always empty.
type Entrance struct{ Root, Ruleset *os.File }

// Entrance returns an empty one.
func (p *Plan) Entrance() (*Entrance, error) { return &Entrance{}, nil }

// Close does nothing.
func (e *Entrance) Close() {}

// ForkExec is syscall.ForkExec.
func (p *Plan) ForkExec(argv []string, attr *syscall.ProcAttr) (int, error) {
	return syscall.ForkExec(argv[0], argv, attr)
}

// OnNewThread calls f on a thread that runs nothing else and ends after f. It does not wait.
func OnNewThread(f func()) {
	go func() {
		runtime.LockOSThread() // never unlocked, so that the thread ends with this function
		f()
	}()
}

// Hide does nothing.
func Hide() error { return nil }

// Has reports whether a running process or thread belongs to a user. These systems have no such users.
func (u User) Has(pid int) bool { return false }
