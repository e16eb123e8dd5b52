package simnet

import (
	"sync"
	"syscall"
	"time"
)

const (
	window     = 256 << 10 // bytes that a writer may be ahead of its reader
	maxSegment = 16 << 10  // bytes in one segment
)

// stream is a connection. It consists of two ends and one half per direction. Everything in it is
// guarded by Network.mu.
type stream struct {
	ends  [2]*conn
	pair  *pair
	index int // in pair.streams
}

// fail breaks both ends with an error.
func (s *stream) fail(err syscall.Errno) {
	for _, c := range s.ends {
		c.fail(err)
	}
}

// unregister removes the stream from its pair once both ends are closed or broken.
func (s *stream) unregister() {
	if s.index < 0 || !s.ends[0].over() || !s.ends[1].over() {
		return
	}
	all := s.pair.streams
	last := len(all) - 1
	all[s.index] = all[last]
	all[s.index].index = s.index
	all[last] = nil
	s.pair.streams = all[:last]
	s.index = -1
}

// kind is the type of a segment.
type kind uint8

const (
	data    kind = iota
	opening      // the connection is established; pass it to the listener
	ending       // the end of the stream
	reset        // the other end has closed the connection or crashed
	broken       // the segment was lost too often
)

// segment is a part of a stream on its way. Its bytes are in the buffer of the half.
type segment struct {
	due  time.Duration // never means held up by a cut
	n    int           // bytes
	kind kind
}

// half is one direction of a stream. One buffer holds both the bytes that have arrived and those on
// their way. Everything in it is guarded by Network.mu.
type half struct {
	path     *path
	from, to *conn
	buf      []byte // starting at off: the ready bytes, then those on their way
	off      int
	ready    int
	inFlight []segment // the earliest first
	armed    bool      // an event for this half is scheduled
	unacked  int       // bytes that were read, but not acknowledged because the way back is cut
	ended    bool      // the end has arrived: EOF follows the ready bytes
	shut     bool      // the end was sent
	arrived  sync.Cond // for the reader
	room     sync.Cond // for the writer
}

func newHalf(p *path, from, to *conn) *half {
	h := &half{path: p, from: from, to: to}
	h.arrived.L, h.room.L = &p.net.mu, &p.net.mu
	return h
}

func (h *half) free() int { return window - (len(h.buf) - h.off) - h.unacked }

// write sends as many bytes as there is space for.
func (h *half) write(b []byte) int {
	sent := 0
	for limit := min(len(b), h.free()); sent < limit && !h.from.over(); {
		n := min(limit-sent, maxSegment)
		if len(h.buf)+n > cap(h.buf) && h.off >= len(h.buf)/4 { // keeps the buffer below twice the window
			h.buf = h.buf[:copy(h.buf, h.buf[h.off:])]
			h.off = 0
		}
		h.buf = append(h.buf, b[sent:sent+n]...)
		sent += n
		h.transmit(data, n)
	}
	return sent
}

// transmit sends one segment. Its bytes are already at the end of the buffer.
func (h *half) transmit(k kind, n int) {
	p := h.path
	p.net.stats.Segments++
	p.count(n)
	if len(h.inFlight) == 0 && !p.closed && p.settings().perfect() {
		h.deliver(k, n)
		return
	}
	s := segment{due: never, n: n, kind: k}
	if p.closed {
		p.net.stats.SegmentsCut++
	} else {
		now := p.net.now()
		s.due = now + p.delay()
		for wait := minRetry; p.lost(); wait = min(2*wait, maxRetry) {
			p.net.stats.SegmentsLost++
			if s.due += wait + p.random(wait); s.due-now > UserTimeout {
				s.kind = broken
				break
			}
		}
	}
	if last := len(h.inFlight) - 1; last >= 0 {
		s.due = max(s.due, h.inFlight[last].due)
	}
	h.inFlight = append(h.inFlight, s)
	h.arm()
}

func (h *half) arm() {
	if !h.armed && len(h.inFlight) > 0 && h.inFlight[0].due != never {
		h.armed = true
		h.path.net.schedule(h.inFlight[0].due, h)
	}
}

// run delivers the segments that are due. If the path is closed, it holds up all of them.
func (h *half) run(now time.Duration) {
	h.armed = false
	if h.path.closed {
		for i := range h.inFlight {
			if h.inFlight[i].due != never {
				h.inFlight[i].due = never
				h.path.net.stats.SegmentsCut++
			}
		}
		return
	}
	done := 0
	for done < len(h.inFlight) && h.inFlight[done].due <= now {
		s := h.inFlight[done]
		done++
		h.deliver(s.kind, s.n)
	}
	h.inFlight = h.inFlight[:copy(h.inFlight, h.inFlight[min(done, len(h.inFlight)):])]
	h.arm()
}

// deliver handles the arrival of a segment. It may send a segment in the other direction, but not
// on this half.
func (h *half) deliver(k kind, n int) {
	switch k {
	case data:
		h.ready += n
		if h.to.over() {
			h.discard()
			h.to.out.transmit(reset, 0)
		}
	case opening:
		h.to.listener.enqueue(h.to)
	case ending:
		h.ended = true
	case reset:
		h.to.fail(syscall.ECONNRESET)
	case broken:
		h.to.stream.fail(syscall.ETIMEDOUT)
	}
	h.arrived.Broadcast()
}

// resume delivers the data that could not pass while the connection was cut. It takes a while to
// arrive, because TCP retries at growing intervals.
func (h *half) resume(now time.Duration) {
	due := now + h.path.delay() + minRetry + h.path.random(min(now-h.path.closedAt, maxRetry))
	for i := range h.inFlight { // the first ones may still be on their way from before the cut
		if h.inFlight[i].due == never {
			h.inFlight[i].due = due
		}
		due = max(due, h.inFlight[i].due)
	}
	h.arm()
}

// acknowledge lets the writer continue when the way back is open again.
func (h *half) acknowledge() {
	h.unacked = 0
	h.room.Broadcast()
}

// read takes ready bytes.
func (h *half) read(b []byte) int {
	n := copy(b, h.buf[h.off:h.off+h.ready])
	h.consume(n)
	return n
}

// discard drops the ready bytes, because they will not be read.
func (h *half) discard() { h.consume(h.ready) }

func (h *half) consume(n int) {
	h.off += n
	h.ready -= n
	if h.path.back.closed {
		h.unacked += n
	} else {
		h.room.Broadcast()
	}
	if h.off == len(h.buf) {
		h.buf, h.off = h.buf[:0], 0
	}
}

// drop discards the bytes that are on their way.
func (h *half) drop() {
	h.buf = h.buf[:h.off+h.ready]
	h.inFlight = h.inFlight[:0]
}
