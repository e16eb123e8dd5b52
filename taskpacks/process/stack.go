package process

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"
)

const (
	// stackTimeout is how long a worker may take to send its stack trace.
	stackTimeout = 1500 * time.Millisecond
	// maxStack is the maximum size of a stack trace in bytes.
	maxStack = 256 << 10
)

// busyWorker replaces the stack trace if the worker does not answer in time.
const busyWorker = "The process does not answer. Its code is probably busy in native code, such as a module " +
	"written in C, that keeps all Python threads of the process from running.\n"

// stackPipes ask a worker for its stack trace.
type stackPipes struct {
	requests *os.File // the other end is descriptor 5 of the worker
	fd6      *os.File // the other end is descriptor 6 of the worker

	mu      sync.Mutex    // held while a request waits for its answer
	answers *bufio.Reader // reads from fd6; guarded by mu
	missing int           // requests that the worker has not answered yet; guarded by mu
}

func newStackPipes(requests, fd6 *os.File) *stackPipes {
	return &stackPipes{requests: requests, fd6: fd6, answers: bufio.NewReader(fd6)}
}

func (s *stackPipes) close() {
	s.requests.Close()
	s.fd6.Close()
}

// read returns the stacks of the worker's threads as text.
func (s *stackPipes) read(ctx context.Context) (string, error) {
	deadline := time.Now().Add(stackTimeout) // includes the time until earlier requests have their answers
	s.mu.Lock()
	defer s.mu.Unlock()
	if ctx.Err() != nil {
		return "", ctx.Err()
	}
	err := s.fd6.SetDeadline(deadline)
	if err == nil {
		_, err = s.requests.Write([]byte{'?'})
	}
	s.missing++
	for err == nil {
		var text []byte
		if text, err = s.answer(); err == nil {
			if s.missing--; s.missing == 0 { // earlier answers belong to requests that gave up waiting
				return string(text), nil
			}
		}
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return busyWorker, nil
	}
	return "", fmt.Errorf("read the stack of a worker: %w", err)
}

// answer returns the next answer, or its beginning if it is too long. mu is held.
func (s *stackPipes) answer() (text []byte, err error) {
	for {
		part, err := s.answers.ReadSlice(0)
		if err == nil {
			part = part[:len(part)-1]
		}
		text = append(text, part[:min(len(part), maxStack-len(text))]...)
		if !errors.Is(err, bufio.ErrBufferFull) {
			return text, err
		}
	}
}
