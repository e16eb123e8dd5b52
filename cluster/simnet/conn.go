package simnet

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// conn is one end of a stream. It implements net.Conn.
type conn struct {
	host          *Host
	local, remote *net.TCPAddr
	stream        *stream
	in, out       *half
	listener      *listener // the listener that accepts this end; nil means this end dialled

	closed  bool  // guarded by Network.mu: by Close or by a crash
	err     error // guarded by Network.mu: why the connection broke
	writing bool  // guarded by Network.mu: a Write is running, and others wait
	reading deadline
	sending deadline
}

// Read reads bytes that have arrived, or waits for some.
func (c *conn) Read(b []byte) (int, error) {
	mu := &c.host.net.mu
	mu.Lock()
	defer mu.Unlock()
	for {
		switch {
		case c.closed:
			return 0, c.fault("read", net.ErrClosed)
		case c.reading.passed():
			return 0, c.fault("read", os.ErrDeadlineExceeded)
		case len(b) == 0:
			return 0, nil
		case c.in.ready > 0:
			return c.in.read(b), nil
		case c.err != nil:
			return 0, c.fault("read", os.NewSyscallError("read", c.err))
		case c.in.ended:
			return 0, io.EOF
		}
		c.reading.wait(&c.in.arrived)
	}
}

// Write sends bytes. It blocks while the reader is too far behind.
func (c *conn) Write(b []byte) (int, error) {
	mu := &c.host.net.mu
	mu.Lock()
	defer mu.Unlock()
	sent, mine := 0, false
	defer func() {
		if mine {
			c.writing = false
			c.out.room.Broadcast()
		}
	}()
	for {
		switch {
		case c.closed:
			return sent, c.fault("write", net.ErrClosed)
		case c.sending.passed():
			return sent, c.fault("write", os.ErrDeadlineExceeded)
		case c.err != nil:
			return sent, c.fault("write", os.NewSyscallError("write", c.err))
		case c.out.shut:
			return sent, c.fault("write", os.NewSyscallError("write", syscall.EPIPE))
		case mine || !c.writing:
			mine, c.writing = true, true
			sent += c.out.write(b[sent:])
			if sent == len(b) {
				return sent, nil
			}
			if c.over() {
				continue
			}
		}
		c.sending.wait(&c.out.room)
	}
}

// Close closes the connection. Bytes that were written still arrive, followed by the end of the
// stream. If this side has unread bytes, the other one gets a reset instead.
func (c *conn) Close() error {
	c.host.net.mu.Lock()
	defer c.host.net.mu.Unlock()
	if c.closed {
		return c.fault("close", net.ErrClosed)
	}
	last := ending
	if c.in.ready > 0 {
		last = reset
	}
	c.close(last)
	return nil
}

// CloseWrite sends the end of the stream. Reading continues to work.
func (c *conn) CloseWrite() error {
	c.host.net.mu.Lock()
	defer c.host.net.mu.Unlock()
	if c.closed {
		return c.fault("close", net.ErrClosed)
	}
	if c.err == nil && !c.out.shut {
		c.out.shut = true
		c.out.transmit(ending, 0)
		c.out.room.Broadcast()
	}
	return nil
}

// LocalAddr returns the address of this end, a *net.TCPAddr.
func (c *conn) LocalAddr() net.Addr { return c.local }

// RemoteAddr returns the address of the other end, a *net.TCPAddr.
func (c *conn) RemoteAddr() net.Addr { return c.remote }

// SetDeadline sets both deadlines.
func (c *conn) SetDeadline(t time.Time) error { return c.setDeadlines(t, &c.reading, &c.sending) }

// SetReadDeadline makes reads fail with os.ErrDeadlineExceeded after t, including those that are
// blocked. The zero time means no deadline.
func (c *conn) SetReadDeadline(t time.Time) error { return c.setDeadlines(t, &c.reading) }

// SetWriteDeadline makes writes fail with os.ErrDeadlineExceeded after t, including those that are
// blocked. The zero time means no deadline.
func (c *conn) SetWriteDeadline(t time.Time) error { return c.setDeadlines(t, &c.sending) }

func (c *conn) setDeadlines(t time.Time, which ...*deadline) error {
	c.host.net.mu.Lock()
	defer c.host.net.mu.Unlock()
	if c.closed {
		return c.fault("set", net.ErrClosed)
	}
	for _, d := range which {
		d.at = t
	}
	c.wake()
	return nil
}

// close closes this end and sends the last segment.
func (c *conn) close(last kind) {
	c.closed = true
	if c.err == nil && (last == reset || !c.out.shut) {
		c.out.shut = true
		c.out.transmit(last, 0)
	}
	c.in.discard()
	c.stop()
}

// abort closes this end without a call to Close, because the process crashed or the connection was
// never accepted.
func (c *conn) abort() {
	if c.stream.index < 0 || c.err != nil {
		c.closed = true
		return
	}
	if c.out.path.closed {
		c.out.drop() // no process is left to send it again
	}
	c.close(reset)
}

// fail breaks this end with a network error. Bytes that have arrived can still be read.
func (c *conn) fail(err syscall.Errno) {
	if c.over() {
		return
	}
	c.host.net.stats.Resets++
	c.err = err
	c.out.drop()
	c.stop()
}

// over reports whether this end is closed or broken.
func (c *conn) over() bool { return c.closed || c.err != nil }

func (c *conn) stop() {
	c.reading.stop()
	c.sending.stop()
	c.wake()
	c.stream.unregister()
}

func (c *conn) wake() {
	c.in.arrived.Broadcast()
	c.out.room.Broadcast()
}

func (c *conn) fault(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.local, Addr: c.remote, Err: err}
}

// deadline limits how long one direction may block. It is guarded by Network.mu. The timer only runs
// while a goroutine waits. Moving the deadline does not reset the timer, which may then fire too
// early: deadlines are moved often and rarely reached.
type deadline struct {
	at    time.Time // zero means no deadline
	armed time.Time // when the timer fires; zero means it is not running
	timer *time.Timer
}

func (d *deadline) passed() bool { return !d.at.IsZero() && !time.Now().Before(d.at) }

// wait waits for the condition or the deadline. It may return early.
func (d *deadline) wait(cond *sync.Cond) {
	if !d.at.IsZero() && (d.armed.IsZero() || d.armed.After(d.at)) {
		d.armed = d.at
		if d.timer == nil {
			d.timer = time.AfterFunc(time.Until(d.at), func() {
				cond.L.Lock()
				defer cond.L.Unlock()
				d.armed = time.Time{}
				cond.Broadcast()
			})
		} else {
			d.timer.Reset(time.Until(d.at))
		}
	}
	cond.Wait()
}

func (d *deadline) stop() {
	if d.timer != nil {
		d.timer.Stop()
	}
}
