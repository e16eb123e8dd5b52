// Package quick makes system calls that cannot block, without telling Go's scheduler.
//
// A node is idle while its workers compute. The first ordinary system call after that wakes the runtime's monitor
// thread, which costs more than all the calls that a task needs.
package quick

import (
	"time"

	"golang.org/x/sys/unix"
)

// cachedFor is how long the kernel is assumed to remember a path that it has looked up.
const cachedFor = time.Second

// Path looks at the same file again and again. The zero value is ready to use, by one goroutine at a time.
type Path struct {
	name    string
	cName   *byte // nil unless the file is on a local file system
	checked time.Time
}

// Stat is unix.Fstatat for an absolute path. The call is quick while the kernel can answer from its memory.
func (p *Path) Stat(name string, info *unix.Stat_t, flags int) error {
	if name != p.name || time.Since(p.checked) > cachedFor {
		*p = Path{name: name, checked: time.Now()}
		if isLocal(name) {
			p.cName, _ = unix.BytePtrFromString(name)
		}
	}
	if p.cName != nil && stat(p.cName, info, flags) {
		return nil
	}
	for {
		if err := unix.Fstatat(unix.AT_FDCWD, name, info, flags); err != unix.EINTR {
			return err
		}
	}
}
