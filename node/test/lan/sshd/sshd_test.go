//go:build linux

package sshd

import (
	"testing"

	"pytasks/node/test/lan"
)

func TestLoginThroughJumpHost(t *testing.T) {
	network, site := lan.New(t), New(t)
	a, b, laptop := site.Account(network.Add("a")), site.Account(network.Add("b")), site.Account(network.Add("laptop"))
	a.Serve()
	b.Serve()
	b.Write("note", "of b\n", 0o600)
	laptop.Configure("Host b\n  ProxyJump a\n")
	got := laptop.Run("ssh", "ann@b", `id -un; uname -n; cat note; echo ${SSH_CLIENT%% *}`)
	if want := "ann\nb\nof b\n" + a.Host.IP + "\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
