//go:build linux

package procgroup

import (
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

func TestByteText(t *testing.T) {
	for n, want := range map[int64]string{512 << 20: "512 MiB", 1 << 30: "1 GiB", 1536 << 20: "1536 MiB", 4e9: "4 GB", 1001: "1001 bytes"} {
		if got := byteText(n); got != want {
			t.Errorf("byteText(%d) = %s, want %s", n, got, want)
		}
	}
}

// TestKillOnExit closes one socket, as the kernel does when the node ends.
func TestKillOnExit(t *testing.T) {
	o := newOwner(t, Config{})
	for end := range 2 {
		p := python(t, o, Spec{})
		if p.ask("7") != 7 {
			t.Fatal("the process has not survived its start")
		}
		must(t, unix.Dup3(0, p.killOnExit[end], unix.O_CLOEXEC))
		if <-p.Done; p.Status.Signal() != syscall.SIGKILL {
			t.Errorf("got the status %v, want SIGKILL", p.Status)
		}
	}
}
