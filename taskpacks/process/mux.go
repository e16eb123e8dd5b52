package process

import (
	"encoding/binary"
	"io"
	"sync"
	"sync/atomic"
)

// The kinds of frames between the node and a shared worker.
const (
	frameRequest = 'r' // begins a call
	frameMessage = 'm' // JSON about a running call, in either direction
	frameLog     = 'l' // bytes that the call has printed
	frameEnd     = 'e' // the result or the error; the call's code no longer runs

	// These are frameMessage and frameEnd with their content on descriptor 6. So the worker can write all frames on
	// descriptor 4 without a lock: the system does not mix short writes to a pipe.
	frameLongMessage, frameLongEnd = 'M', 'E'
)

// Notes in the log of a call, about output that the worker has not assigned to one.
const (
	noteUnassigned = "pytasks: this log also gets what native code and background threads print in the shared " +
		"process, which may come from other calls.\n"
	noteLeftOut = "pytasks: native code or a background thread has printed in the shared process. That output is " +
		"left out, because the process runs calls of several users.\n"
)

// mux is the connection to a worker that runs many calls at once. It is safe for concurrent use.
type mux struct {
	w        *worker
	draining atomic.Bool // the worker gets no new calls

	mu       sync.Mutex
	calls    map[uint32]*sharedCall // by their numbers; nil once the worker has ended; guarded by mu
	number   uint32                 // of the latest call; guarded by mu
	peak     int                    // the most calls that it has had at once; guarded by mu
	owner    string                 // of its first call; guarded by mu
	isMixed  bool                   // it has had calls of other owners, too; guarded by mu
	outbox   [][]byte               // frames that have not been written; guarded by mu
	writing  bool                   // a goroutine empties outbox; guarded by mu
	isKilled bool                   // the node has killed it because of a call that does not stop; guarded by mu

	// These are set before the frames of the calls are closed.
	printed string // the end of the output that belongs to no call; "" if that may be another user's
	broken  error  // how the worker has broken the protocol, or nil
	victims int    // how many calls it had

	health health
	hog    hog
}

// received is a frame for a call, or what is wrong with it.
type received struct {
	answer
	err   error
	isEnd bool
}

// newMux takes over a worker that has just become ready. The caller must have called beginCall.
func newMux(w *worker) *mux {
	m := &mux{w: w, calls: map[uint32]*sharedCall{}}
	w.log.finishCall()
	w.log.startCall(unassigned{m})
	w.host.wg.Go(m.read)
	return m
}

// add gives a call its number. It returns false if the worker takes no more calls.
func (m *mux) add(c *sharedCall) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.calls == nil || m.draining.Load() {
		return false
	}
	if m.number++; m.number == 1 {
		m.owner = c.owner
	}
	if m.number == uint32(m.w.host.cfg.MaxCalls) || m.number == 1<<31 {
		m.draining.Store(true)
	}
	c.number, m.calls[m.number] = m.number, c
	m.peak, m.isMixed = max(m.peak, len(m.calls)), m.isMixed || c.owner != m.owner
	return true
}

func (m *mux) remove(c *sharedCall) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.calls, c.number)
	if m.draining.Load() {
		m.killIfStuck()
	}
}

// send queues a frame, which begins with its length. It does not wait, because a call must be able to time out
// while the worker reads nothing.
func (m *mux) send(number uint32, kind byte, frame []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.outbox = append(m.outbox, append(binary.BigEndian.AppendUint32(nil, number), kind), frame)
	if !m.writing {
		m.writing = true
		m.w.host.wg.Go(m.write)
	}
}

// tell sends a call a message such as {"stop":true}.
func (m *mux) tell(c *sharedCall, what string) { m.send(c.number, frameMessage, flagFrame(what)) }

// write empties the outbox. If the worker has ended, read notices that.
func (m *mux) write() {
	for {
		m.mu.Lock()
		frames := m.outbox
		m.outbox, m.writing = nil, len(frames) > 0
		m.mu.Unlock()
		if len(frames) == 0 {
			return
		}
		var small []byte
		for _, frame := range frames {
			if len(frame) < pipeSize {
				small = append(small, frame...)
				continue
			}
			m.w.requests.Write(small)
			m.w.requests.Write(frame)
			small = small[:0]
		}
		m.w.requests.Write(small)
	}
}

// read passes frames to their calls until the worker has ended.
func (m *mux) read() {
	var err error
	for err == nil {
		err = m.readFrame()
	}
	m.draining.Store(true)
	w := m.w
	w.killAfter(err)
	<-w.done
	<-w.log.ended
	printed := w.log.finishCall()

	m.mu.Lock()
	defer m.mu.Unlock()
	if err != io.EOF {
		m.broken = err
	}
	if m.victims = len(m.calls); !m.isMixed {
		m.printed = printed
	}
	for _, c := range m.calls {
		close(c.frames)
	}
	m.calls = nil
}

// readFrame reads one frame. The error is io.EOF if the worker has exited. Other errors concern all calls.
func (m *mux) readFrame() error {
	var header [9]byte
	if _, err := io.ReadFull(m.w.answers, header[:]); err != nil {
		return io.EOF
	}
	kind, size := header[4], int64(binary.BigEndian.Uint32(header[5:]))
	content := m.w.answers
	switch kind {
	case frameMessage, frameLog, frameEnd:
	case frameLongMessage, frameLongEnd:
		content = m.w.stack.answers
	default:
		return badFrame("%w: it has the kind %q", errFrame, kind)
	}
	m.mu.Lock()
	c := m.calls[binary.BigEndian.Uint32(header[:])]
	m.mu.Unlock()

	limit, r := m.w.host.cfg.MaxResult, &received{isEnd: kind == frameEnd || kind == frameLongEnd}
	if c == nil || size > limit+frameSlack {
		if _, err := io.CopyN(io.Discard, content, size); err != nil {
			return io.EOF
		}
		if c != nil {
			r.err = tooLarge(size, limit)
			c.deliver(r)
		}
		return nil
	}
	text := make([]byte, size)
	if _, err := io.ReadFull(content, text); err != nil {
		return io.EOF
	}
	if kind == frameLog {
		c.print(text)
		return nil
	}
	r.answer, r.err = parseAnswer(text, limit)
	c.deliver(r)
	return nil
}

// unassigned gets what a shared worker writes to its descriptors 1 and 2. Nobody knows which call that is from,
// and the C library may have kept it for long. So it reaches a log only if all calls have had the same owner.
type unassigned struct{ *mux }

// Write passes output to the oldest call.
func (u unassigned) Write(p []byte) (int, error) {
	u.mu.Lock()
	var oldest *sharedCall
	for _, c := range u.calls {
		if oldest == nil || c.number < oldest.number {
			oldest = c
		}
	}
	isMixed, isAlone := u.isMixed, len(u.calls) == 1
	u.mu.Unlock()
	switch {
	case oldest == nil:
		u.w.log.logIdle(string(p))
	case isMixed:
		oldest.note(noteLeftOut)
	default:
		if !isAlone {
			oldest.note(noteUnassigned)
		}
		oldest.print(p)
	}
	return len(p), nil
}

// crashError is the error of a call whose worker has died by itself.
func (m *mux) crashError() error {
	if m.broken != nil {
		return copyError(m.broken)
	}
	return sharedHint(m.w.crashError(m.printed), m.victims)
}
