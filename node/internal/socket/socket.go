// Package socket opens TCP connections on which small messages cost less CPU.
//
// Package net tells Go's scheduler about each system call, in case it blocks. In a process that was idle, that
// wakes the runtime's monitor thread, which then polls every 20 µs and hands the CPU of a running call to yet
// another thread. Most nodes of a large cluster are idle between two messages. Their sockets never block, so this
// package makes short calls without telling the scheduler.
//
// The monitor also preempts goroutines. See BeforeLongWork.
package socket

import (
	"context"
	"net"
	"sync/atomic"
	"time"
)

// Listen binds a TCP port.
func Listen(addr string) (net.Listener, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	return listener{l}, nil
}

type listener struct{ net.Listener }

func (l listener) Accept() (net.Conn, error) { return wrap(l.Listener.Accept()) }

// Dial connects to a TCP port.
func Dial(ctx context.Context, addr string) (net.Conn, error) {
	return wrap(new(net.Dialer).DialContext(ctx, "tcp", addr))
}

// awakeFor is how long one system call of a Monitor lasts. The runtime preempts a goroutine after 10 ms.
const awakeFor = 5 * time.Millisecond

// Monitor saves most calls of BeforeLongWork when many short pieces of work follow each other. The zero value is
// ready to use.
type Monitor struct{ hasTimer atomic.Bool }

// BeforeLongWork is like the function of that name. If more work follows, it also sets a timer. The runtime's monitor
// never sleeps beyond the next timer, so nothing has to wake it until then.
func (m *Monitor) BeforeLongWork(moreFollows bool) {
	if m.hasTimer.Load() {
		return
	}
	if moreFollows && m.hasTimer.CompareAndSwap(false, true) {
		time.AfterFunc(awakeFor, func() { m.hasTimer.Store(false) })
	}
	BeforeLongWork()
}
