//go:build !linux || race

package socket

import "net"

// wrap changes nothing. Only Linux allows direct system calls, and the race detector must see the bytes move.
func wrap(c net.Conn, err error) (net.Conn, error) { return c, err }

// BeforeLongWork does nothing, because every message wakes the monitor here.
func BeforeLongWork() {}
