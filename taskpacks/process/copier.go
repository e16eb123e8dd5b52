package process

import (
	"io"
	"sync"

	"golang.org/x/sys/unix"
)

// copier passes all output of a pipe to a writer that does not fail.
type copier struct {
	in *outputReader
	to io.Writer

	mu  sync.Mutex // held from reading output until it has been written
	buf []byte     // guarded by mu
}

func newCopier(in *outputReader, to io.Writer) *copier {
	return &copier{in: in, to: to, buf: make([]byte, 32<<10)}
}

// run copies until the pipe or the process group has ended, and closes the node's end.
func (c *copier) run() {
	defer c.in.f.Close()
	for n := -1; n != 0; {
		err := c.in.raw.Read(func(fd uintptr) (done bool) {
			c.mu.Lock()
			defer c.mu.Unlock()
			n = c.copyOnce(fd)
			return n >= 0
		})
		if err != nil { // the group is gone
			c.hold()()
			return
		}
	}
}

// hold copies what is in the pipe now, and then nothing until release is called.
func (c *copier) hold() (release func()) {
	c.mu.Lock()
	c.in.raw.Control(func(fd uintptr) {
		left, _ := unix.IoctlGetInt(int(fd), ioctlUnread)
		for n := 1; left > 0 && n > 0; left -= n {
			n = c.copyOnce(fd)
		}
	})
	return c.mu.Unlock
}

// copyOnce returns what tryReadFD does. mu is held.
func (c *copier) copyOnce(fd uintptr) int {
	n := tryReadFD(fd, c.buf)
	if n > 0 {
		c.to.Write(c.buf[:n])
	}
	return n
}
