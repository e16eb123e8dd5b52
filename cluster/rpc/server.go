package rpc

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// Handler answers a request. It may keep body. method is a slice because a string would cost an
// allocation per request. ctx ends when the caller gives up or the connection ends.
type Handler func(ctx context.Context, method, body []byte) ([]byte, error)

// server answers the requests on one connection.
type server struct {
	handle Handler
	out    *frameWriter
	used   bool // a frame has arrived
	loans  loans

	next chan func()  // hands a request to a goroutine that has answered one before
	idle atomic.Int32 // how many of those wait

	mu      sync.Mutex
	running map[uint32]context.CancelFunc // guarded by mu; by request id
}

// Serve answers the requests on conn, from which r reads, until the connection ends. Then it cancels
// the running handlers and waits for them. It returns why the connection ended, and whether the
// other side had used it at all. See NewClient for keepalive.
func Serve(ctx context.Context, conn net.Conn, r *bufio.Reader, keepalive time.Duration, handle Handler) (
	used bool, err error,
) {
	silence := silentPeriods * keepalive
	s := &server{handle: handle, out: newFrameWriter(conn, silence), running: make(map[uint32]context.CancelFunc)}
	ctx, cancel := context.WithCancel(context.WithValue(ctx, loansKey{}, &s.loans))
	var handlers sync.WaitGroup
	handlers.Go(func() { s.out.keepAlive(ctx.Done()) })
	err = s.read(ctx, newFrameReader(conn, r, silence), &handlers)
	cancel()
	s.out.fail(err)
	handlers.Wait()
	return s.used, err
}

func (s *server) read(ctx context.Context, in *frameReader, handlers *sync.WaitGroup) error {
	s.next = make(chan func())
	defer close(s.next)
	for {
		kind, id, payload, err := in.next()
		if err != nil {
			return err
		}
		s.used = true
		switch kind {
		case kindRequest:
			method, body, err := splitPair(payload)
			if err != nil {
				return err
			}
			request, ok := s.startRequest(ctx, id)
			if !ok { // only a faulty caller reuses the id of a running request
				return fmt.Errorf("request id %d is already in use", id)
			}
			answer := func() { s.answer(ctx, request, id, method, body) }
			select {
			case s.next <- answer:
			default:
				handlers.Add(1)
				go s.work(answer, handlers) // a closure would keep the first body in memory
			}
		case kindCancel:
			s.mu.Lock()
			cancel := s.running[id]
			s.mu.Unlock()
			if cancel != nil {
				cancel()
			}
		case kindPing:
		default:
			return fmt.Errorf("unexpected frame of kind %d", kind)
		}
	}
}

// maxIdle is how many goroutines wait for the requests of one connection.
const maxIdle = 4

// work answers one request, and then further ones. A new goroutine would first have to grow its stack, which
// costs as much as a small request.
func (s *server) work(answer func(), handlers *sync.WaitGroup) {
	defer handlers.Done()
	for answer != nil {
		answer()
		answer = nil
		if s.idle.Add(1) <= maxIdle {
			answer = <-s.next
		}
		s.idle.Add(-1)
	}
}

// startRequest registers a running request. It returns false if the id is already in use.
func (s *server) startRequest(ctx context.Context, id uint32) (context.Context, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running[id] != nil {
		return nil, false
	}
	ctx, s.running[id] = context.WithCancel(ctx)
	return ctx, true
}

// answer handles one request. conn is the context of the connection.
func (s *server) answer(conn, request context.Context, id uint32, method, body []byte) {
	result, err := s.handle(request, method, body)
	defer s.loans.settle(result)
	s.mu.Lock()
	cancel := s.running[id]
	delete(s.running, id)
	s.mu.Unlock()
	cancel()
	if conn.Err() != nil {
		return // the handler was interrupted; the broken connection tells the caller that the outcome is unknown
	}
	if err == nil && len(result) > MaxPayload {
		err = fmt.Errorf("answer to %s has %d bytes: %w", method, len(result), ErrTooLarge)
	}
	if err != nil {
		message := err.Error()
		s.out.sendPair(kindError, id, CodeOf(err), []byte(message[:min(len(message), maxMessage)]))
		return
	}
	s.out.send(kindResponse, id, result)
}

const maxMessage = 16 << 10 // bytes of an error message sent to the caller
