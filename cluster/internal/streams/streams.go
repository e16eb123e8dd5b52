// Package streams carries many connections over one, in both directions.
//
// A frame consists of its kind (1 byte), the id of its stream and a size (each a big-endian uint32), and for data
// that many bytes. The side that opened the connection gives its streams odd ids, the other side even ones. Each
// stream has a window of its own, so a reader that stops does not hold up the others.
//
// yamux and smux do the same, but keep timers or channels in global pools. Go refuses to share those between the
// bubbles of testing/synctest, in which the simulation runs.
package streams

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"pytasks/cluster/internal/loops"
)

const (
	kindOpen   byte = iota + 1
	kindData        // size bytes follow
	kindCredit      // the reader has taken size bytes
	kindClose
	kindPing

	headerSize = 9
	maxData    = 32 << 10 // bytes in a frame
	// window is how many bytes of a stream can be on their way. It allows 80 MB/s with a round trip of 50 ms.
	window = 4 << 20
	// MaxStreams is how many streams a session can have open.
	MaxStreams = 128
	// silentPeriods is how many keepalive periods without traffic end a session.
	silentPeriods = 5
)

// ErrTooMany means that a session has MaxStreams.
var ErrTooMany = errors.New("the connection has too many streams")

// Session is one end of a connection. All of its methods may be called at the same time.
type Session struct {
	conn      net.Conn
	keepalive time.Duration
	done      chan struct{} // closed by Close
	workers   sync.WaitGroup

	// turn is full while a frame is written. With a mutex, writers could not give up when the session ends, and
	// would stop the virtual time of the simulation while a link is cut.
	turn  chan struct{}
	quiet *time.Timer // fires when a ping is due

	mu      sync.Mutex
	streams map[uint32]*stream // guarded by mu; nil after Close
	next    uint32             // guarded by mu: id of the next stream that this side opens
	err     error              // guarded by mu: why the session ended
}

// New returns a session on conn. dialed must be true on exactly one side. The session sends a ping after about
// a period of keepalive without traffic, and ends if nothing arrives for five times that long. The caller must
// call Run.
func New(conn net.Conn, dialed bool, keepalive time.Duration) *Session {
	s := &Session{
		conn: conn, keepalive: keepalive, done: make(chan struct{}), turn: make(chan struct{}, 1),
		streams: map[uint32]*stream{}, next: 2,
	}
	if dialed {
		s.next = 1
	}
	s.quiet = time.NewTimer(s.pingAfter())
	return s
}

// pingAfter is a little more than the keepalive period, so that heartbeats make pings unnecessary.
func (s *Session) pingAfter() time.Duration { return s.keepalive * 5 / 4 }

// Run serves the session until it ends, and returns why. It calls accept on a new goroutine for each stream that
// the other side opens, and waits for those calls.
func (s *Session) Run(accept func(net.Conn)) error {
	s.workers.Go(s.ping)
	s.Close(s.read(accept))
	s.workers.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// Close ends the session and its streams. Run returns the reason of the first call.
func (s *Session) Close(reason error) {
	s.mu.Lock()
	streams := s.streams
	if streams != nil {
		s.streams, s.err = nil, reason
		close(s.done)
		s.workers.Go(func() { s.conn.Close() }) // TLS may wait for seconds to say goodbye
	}
	s.mu.Unlock()
	for _, st := range streams {
		st.inner.Close()
	}
}

// Done returns a channel that is closed when the session has ended.
func (s *Session) Done() <-chan struct{} { return s.done }

// Open opens a stream. It does not wait for the other side.
func (s *Session) Open() (net.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.next += 2
	return s.add(s.next-2, true)
}

// add starts a stream, and returns the end for its user. mu is held.
func (s *Session) add(id uint32, announce bool) (net.Conn, error) {
	switch {
	case s.streams == nil:
		return nil, s.err
	case len(s.streams) >= MaxStreams:
		return nil, ErrTooMany
	}
	outer, inner := net.Pipe() // which has the deadlines
	st := &stream{
		session: s, id: id, inner: inner, credit: window,
		arrived: make(chan struct{}, 1), granted: make(chan struct{}, 1), ended: make(chan struct{}),
	}
	s.streams[id] = st
	s.workers.Go(func() { st.send(announce) })
	s.workers.Go(st.deliver)
	return &conn{Conn: outer, session: s.conn}, nil
}

// conn is the user's end of a stream.
type conn struct {
	net.Conn
	session net.Conn
}

func (c *conn) LocalAddr() net.Addr  { return c.session.LocalAddr() }
func (c *conn) RemoteAddr() net.Addr { return c.session.RemoteAddr() }

// SetDeadline never fails. That of a pipe does once the other side has closed it, and the caller would then drop
// what it has already read.
func (c *conn) SetDeadline(t time.Time) error {
	_ = c.Conn.SetDeadline(t)
	return nil
}

func (s *Session) read(accept func(net.Conn)) error {
	var header [headerSize]byte
	for {
		if err := s.conn.SetReadDeadline(time.Now().Add(silentPeriods * s.keepalive)); err != nil {
			return err
		}
		if _, err := io.ReadFull(s.conn, header[:]); err != nil {
			return err
		}
		kind, id, size := header[0], binary.BigEndian.Uint32(header[1:]), binary.BigEndian.Uint32(header[5:])
		var data []byte
		if kind == kindData {
			if size == 0 || size > maxData {
				return fmt.Errorf("frame with %d bytes of data", size)
			}
			data = make([]byte, size)
			if _, err := io.ReadFull(s.conn, data); err != nil {
				return err
			}
		}
		if err := s.take(kind, id, size, data, accept); err != nil {
			return err
		}
	}
}

// take handles a frame without blocking. It ignores frames for streams that this side has closed.
func (s *Session) take(kind byte, id, size uint32, data []byte, accept func(net.Conn)) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch st := s.streams[id]; {
	case kind < kindOpen || kind > kindPing:
		return fmt.Errorf("unexpected frame of kind %d", kind)
	case kind == kindOpen:
		if st != nil || id%2 == s.next%2 {
			return fmt.Errorf("stream id %d is not available", id)
		}
		c, err := s.add(id, false)
		if err != nil {
			return err
		}
		s.workers.Go(func() { accept(c) })
	case st == nil:
	case kind == kindData:
		if st.unread += len(data); st.unread > window {
			return fmt.Errorf("stream %d has exceeded its window", id)
		}
		st.received = append(st.received, data...)
		loops.Notify(st.arrived)
	case kind == kindCredit:
		st.credit = min(st.credit+int(min(size, window)), window)
		loops.Notify(st.granted)
	case kind == kindClose:
		st.closed = true
		loops.Notify(st.arrived)
	}
	return nil
}

// write sends a frame. frame has room for the header, followed by the data. An error ends the session.
func (s *Session) write(kind byte, id uint32, size int, frame []byte) {
	frame[0] = kind
	binary.BigEndian.PutUint32(frame[1:], id)
	binary.BigEndian.PutUint32(frame[5:], uint32(size))
	select {
	case s.turn <- struct{}{}:
	case <-s.done:
		return
	}
	s.quiet.Reset(s.pingAfter())
	err := s.conn.SetWriteDeadline(time.Now().Add(silentPeriods * s.keepalive))
	if err == nil {
		_, err = s.conn.Write(frame)
	}
	<-s.turn
	if err != nil {
		s.Close(err)
	}
}

func (s *Session) signal(kind byte, id uint32, size int) {
	s.write(kind, id, size, make([]byte, headerSize))
}

func (s *Session) ping() {
	defer s.quiet.Stop()
	for {
		select {
		case <-s.quiet.C:
			s.signal(kindPing, 0, 0)
		case <-s.done:
			return
		}
	}
}

// stream moves bytes between the session and a pipe.
type stream struct {
	session          *Session
	id               uint32
	inner            net.Conn
	arrived, granted chan struct{} // capacity 1: received or closed has changed; credit has
	ended            chan struct{} // closed when send returns

	// The other fields are guarded by the session's mu.

	received []byte // not yet delivered
	unread   int    // bytes for which the other side has not got credit again
	credit   int    // bytes that this side may send
	closed   bool   // by the other side
}

// send sends what the user writes, until either side closes the stream.
func (st *stream) send(announce bool) {
	s := st.session
	defer func() {
		close(st.ended)
		s.signal(kindClose, st.id, 0) // first, so that the other side never counts more streams than this one
		s.mu.Lock()
		delete(s.streams, st.id)
		s.mu.Unlock()
	}()
	if announce {
		s.signal(kindOpen, st.id, 0)
	}
	frame := make([]byte, headerSize+maxData)
	for {
		n, err := st.inner.Read(frame[headerSize:])
		if err != nil || n > 0 && !st.spend(n) {
			return
		}
		if n > 0 {
			s.write(kindData, st.id, n, frame[:headerSize+n])
		}
	}
}

// spend waits for n bytes of credit. It returns false if the session has ended.
func (st *stream) spend(n int) bool {
	for s := st.session; ; {
		s.mu.Lock()
		enough := st.credit >= n || st.closed // the other side then drops the data
		if enough {
			st.credit -= n
		}
		s.mu.Unlock()
		if enough {
			return true
		}
		select {
		case <-st.granted:
		case <-s.done:
			return false
		}
	}
}

// deliver hands the received bytes to the user. If the user has closed the stream, it drops them, so that the
// other side does not wait for credit.
func (st *stream) deliver() {
	defer loops.Notify(st.granted)
	defer st.inner.Close()
	for s, taken := st.session, 0; ; {
		select {
		case <-st.arrived:
		case <-st.ended:
			return
		}
		s.mu.Lock()
		data, closed := st.received, st.closed
		st.received = nil
		s.mu.Unlock()
		if len(data) > 0 {
			_, _ = st.inner.Write(data)
		}
		if closed {
			return
		}
		if taken += len(data); taken >= window/8 {
			s.mu.Lock()
			st.unread -= taken
			s.mu.Unlock()
			s.signal(kindCredit, st.id, taken)
			taken = 0
		}
	}
}
