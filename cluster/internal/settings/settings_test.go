package settings

import (
	"syscall"
	"testing"
)

func TestListenError(t *testing.T) {
	for _, c := range []struct {
		err  error
		want string
	}{
		{syscall.EADDRINUSE, "192.0.2.1:80 is already in use by another process; choose another --http"},
		{syscall.EADDRNOTAVAIL, "192.0.2.1 is not an address of this machine; pass one of its own with --http"},
		{syscall.EACCES, "--http 192.0.2.1:80: permission denied"},
	} {
		if got := ListenError("--http", "192.0.2.1:80", c.err).Error(); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}
