package rpc

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"
)

// MaxPayload is the maximum size of an answer in bytes, and of a request with its method and one more
// byte.
const MaxPayload = 32 << 20

// A frame consists of the payload length (uint32, big endian), the kind (1 byte), the request id
// (uint32) and the payload. The payload of a request holds its method and body; that of an error
// holds its code and message. Each pair is encoded as the length of the first part (1 byte), the
// first part, and the second part.
const (
	kindRequest byte = iota + 1
	kindResponse
	kindError
	kindCancel // the caller has stopped waiting for the request
	kindPing   // keeps an idle connection alive; never answered, because both sides send pings

	headerSize = 9
	// silentPeriods is how many keepalive periods without traffic end a connection.
	silentPeriods = 5
	// initialBuffer is how many bytes are allocated first. The buffer grows only as the payload
	// arrives, so a forged length costs little.
	initialBuffer = 1 << 20
	// readStep is how many bytes of a payload must arrive within the duration of silence.
	readStep = 256 << 10
)

// appendFrame appends a frame to b.
func appendFrame(b []byte, kind byte, id uint32, body []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(len(body)))
	b = append(b, kind)
	b = binary.BigEndian.AppendUint32(b, id)
	return append(b, body...)
}

// appendPair appends a frame whose payload is a string (at most 255 bytes) and a body.
func appendPair(b []byte, kind byte, id uint32, first string, body []byte) []byte {
	first = first[:min(len(first), 255)]
	b = binary.BigEndian.AppendUint32(b, uint32(1+len(first)+len(body)))
	b = append(b, kind)
	b = binary.BigEndian.AppendUint32(b, id)
	b = append(b, byte(len(first)))
	b = append(b, first...)
	return append(b, body...)
}

// splitPair splits a payload written by appendPair.
func splitPair(payload []byte) (first, body []byte, err error) {
	if len(payload) == 0 || len(payload) < 1+int(payload[0]) {
		return nil, nil, fmt.Errorf("frame is cut short")
	}
	n := 1 + int(payload[0])
	return payload[1:n:n], payload[n:], nil
}

// frameReader reads frames. It fails if nothing arrives for the duration of silence, or if a large
// payload arrives more slowly than readStep in that time.
type frameReader struct {
	conn    net.Conn
	buf     *bufio.Reader
	silence time.Duration
	armed   time.Time // when the read deadline was last set
	header  [headerSize]byte
}

func newFrameReader(conn net.Conn, buf *bufio.Reader, silence time.Duration) *frameReader {
	return &frameReader{conn: conn, buf: buf, silence: silence}
}

// next returns the next frame. The caller owns the payload.
func (r *frameReader) next() (kind byte, id uint32, payload []byte, err error) {
	if err = r.arm(); err != nil {
		return 0, 0, nil, err
	}
	if _, err = io.ReadFull(r.buf, r.header[:]); err != nil {
		return 0, 0, nil, err
	}
	size := int(binary.BigEndian.Uint32(r.header[:4]))
	if size > MaxPayload {
		return 0, 0, nil, fmt.Errorf("frame of %d bytes: %w", size, ErrTooLarge)
	}
	kind, id = r.header[4], binary.BigEndian.Uint32(r.header[5:])
	if size == 0 {
		return kind, id, nil, nil
	}
	if kind == kindResponse && size == ChunkSize {
		payload = newChunk()
	} else {
		payload = make([]byte, min(size, initialBuffer))
	}
	for read := 0; ; {
		end := min(len(payload), read+readStep)
		if _, err = io.ReadFull(r.buf, payload[read:end]); err != nil {
			return 0, 0, nil, err
		}
		if read = end; read == size {
			return kind, id, payload, nil
		}
		if err = r.arm(); err != nil {
			return 0, 0, nil, err
		}
		if read == len(payload) {
			grown := make([]byte, min(size, 2*read))
			copy(grown, payload)
			payload = grown
		}
	}
}

// arm moves the read deadline, but at most ten times per period of silence: setting a deadline
// costs more than reading a frame.
func (r *frameReader) arm() error {
	now := time.Now()
	if now.Sub(r.armed) < r.silence/10 {
		return nil
	}
	r.armed = now
	return r.conn.SetReadDeadline(now.Add(r.silence))
}

const (
	maxUnsent      = 8 << 20   // bytes that may wait for a running write; further senders block
	writeStep      = 256 << 10 // bytes that the connection must take within the write timeout
	maxWriteRounds = 4         // writes that one sender makes for others before a goroutine takes over
	maxKeptBuffer  = 1 << 20   // larger buffers are left to the garbage collector
)

// frameWriter combines frames from many senders. If no write is running, a sender writes its frame
// itself. Frames that arrive during a write leave together in the next one. So a lone sender needs
// no goroutine switch, and a busy connection needs few system calls.
type frameWriter struct {
	conn    net.Conn
	below   *gatherer // nil without TLS
	timeout time.Duration
	quiet   *time.Timer // fires when a ping is due

	mu      sync.Mutex
	room    sync.Cond // signals that unsent has shrunk, or that the connection broke
	unsent  []byte    // guarded by mu
	spare   []byte    // guarded by mu
	writing bool      // guarded by mu: drain is running
	err     error     // guarded by mu: why the connection is broken

	// chunks counts the large frames that have asked for their turn, and turn those that have had it. Guarded by mu.
	chunks, turn uint64
}

func newFrameWriter(conn net.Conn, timeout time.Duration) *frameWriter {
	w := &frameWriter{conn: conn, below: gathererOf(conn), timeout: timeout}
	w.quiet = time.NewTimer(w.pingAfter())
	w.room.L = &w.mu
	return w
}

// send queues a frame and makes sure that it gets written. An error means that no byte of it was
// sent.
func (w *frameWriter) send(kind byte, id uint32, body []byte) error {
	return w.add(len(body), func(b []byte) []byte { return appendFrame(b, kind, id, body) })
}

// sendPair sends a frame with a payload of two parts.
func (w *frameWriter) sendPair(kind byte, id uint32, first string, body []byte) error {
	return w.add(len(body), func(b []byte) []byte { return appendPair(b, kind, id, first, body) })
}

// add queues a frame with a body of size bytes. Those of blobs enter the queue in order, and only while it fits into a
// buffer that is used again. So small frames pass those that wait.
func (w *frameWriter) add(size int, appendTo func([]byte) []byte) error {
	w.mu.Lock()
	if size >= minGathered && size <= ChunkSize {
		mine := w.chunks
		w.chunks++
		for (w.turn != mine || len(w.unsent)+size > ChunkSize+minGathered/2) && w.err == nil {
			w.room.Wait()
		}
		w.turn++
		w.room.Broadcast()
		if len(w.unsent)+size+headerSize > cap(w.unsent) {
			w.unsent = append(newChunk()[:0], w.unsent...)
		}
	}
	for len(w.unsent) > maxUnsent && w.err == nil {
		w.room.Wait()
	}
	if err := w.err; err != nil {
		w.mu.Unlock()
		return err
	}
	w.unsent = appendTo(w.unsent)
	if w.writing {
		w.mu.Unlock()
		return nil
	}
	w.writing = true
	w.drain(maxWriteRounds)
	return nil
}

// drain writes until nothing is left. The caller holds mu and has set writing; drain releases both.
func (w *frameWriter) drain(rounds int) {
	for ; len(w.unsent) > 0 && w.err == nil; rounds-- {
		if rounds == 0 {
			w.mu.Unlock()
			go func() { // ends with the connection at the latest, because writes have a deadline
				w.mu.Lock()
				w.drain(-1)
			}()
			return
		}
		out := w.unsent
		w.unsent, w.spare = w.spare[:0], nil
		w.room.Broadcast()
		w.mu.Unlock()
		err := w.write(out)
		w.mu.Lock()
		if cap(out) <= maxKeptBuffer {
			w.spare = out
		} else {
			Recycle(out)
		}
		if err != nil && w.err == nil {
			w.err = err
			w.conn.Close()
			w.room.Broadcast()
		}
	}
	w.writing = false
	w.mu.Unlock()
}

func (w *frameWriter) write(out []byte) error {
	for len(out) > 0 {
		now := time.Now()
		w.quiet.Reset(w.pingAfter())
		if err := w.conn.SetWriteDeadline(now.Add(w.timeout)); err != nil {
			return err
		}
		n, err := w.writeStep(out[:min(len(out), writeStep)])
		if err != nil {
			return err
		}
		out = out[n:]
	}
	return nil
}

func (w *frameWriter) writeStep(part []byte) (int, error) {
	if w.below == nil || len(part) < minGathered {
		return w.conn.Write(part)
	}
	return w.below.gather(w.conn, part)
}

// fail closes the connection. Later sends return err.
func (w *frameWriter) fail(err error) {
	w.mu.Lock()
	w.err = cmp.Or(w.err, err)
	w.room.Broadcast()
	w.mu.Unlock()
	w.conn.Close()
}

// keepAlive sends a ping whenever nothing else was written for a while. It returns when done is
// closed.
func (w *frameWriter) keepAlive(done <-chan struct{}) {
	defer w.quiet.Stop()
	for {
		select {
		case <-done:
			return
		case <-w.quiet.C:
			if w.send(kindPing, 0, nil) != nil {
				return
			}
		}
	}
}

// pingAfter returns how long a connection may be quiet. That is a little more than the keepalive period, so
// that heartbeats with the same period make pings unnecessary, and the timer never wakes the process.
func (w *frameWriter) pingAfter() time.Duration { return w.timeout / silentPeriods * 5 / 4 }

// Error is an error with a stable code. Only the code and the message are sent between nodes. So
// errors.Is compares the codes, and also works for errors of handlers on other nodes.
type Error struct{ code, message string }

var (
	// ErrUnreachable is definite: the request was not sent.
	ErrUnreachable = NewError("unreachable", "the node cannot be reached")
	// ErrUnknown is ambiguous: the request was sent, but the connection or the caller's context
	// ended before the answer came.
	ErrUnknown = NewError("outcome_unknown", "the outcome is unknown")
	// ErrTooLarge means that a message exceeds MaxPayload.
	ErrTooLarge = NewError("too_large", "the message is larger than 32 MiB")
	// ErrInternal stands for errors of handlers that have no code.
	ErrInternal = NewError("internal", "internal error")
)

// NewError returns an error with a code.
func NewError(code, message string) *Error { return &Error{code, message} }

// Error returns the message.
func (e *Error) Error() string { return e.message }

// Code returns the code.
func (e *Error) Code() string { return e.code }

// Is reports whether target has the same code.
func (e *Error) Is(target error) bool {
	coded, ok := target.(interface{ Code() string })
	return ok && coded.Code() == e.code
}

// CodeOf returns the code of err, or that of ErrInternal if it has none.
func CodeOf(err error) string {
	var coded interface{ Code() string }
	if errors.As(err, &coded) {
		return coded.Code()
	}
	return ErrInternal.code
}
