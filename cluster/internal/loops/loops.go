// Package loops has what the background loops of a node wait with.
package loops

import (
	"context"
	"sync"
	"time"
)

// Signal lets any number of goroutines wait for the next change of something. The zero value is
// ready to use.
type Signal struct {
	mu sync.Mutex
	ch chan struct{} // guarded by mu; nil means no goroutine waits
}

// Wait returns a channel that is closed by the next broadcast. Get it before you read the state
// that may change.
func (s *Signal) Wait() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ch == nil {
		s.ch = make(chan struct{})
	}
	return s.ch
}

func (s *Signal) Broadcast() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ch != nil {
		close(s.ch)
		s.ch = nil
	}
}

// Notify wakes the goroutine that reads from a channel of capacity 1. If a notification is already
// pending, it does nothing.
func Notify(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// PollPause returns the pause of a loop that has been asking another node for something since start. It grows
// with that time, up to most, so a quick answer is noticed quickly and a long wait stays cheap.
func PollPause(start time.Time, most time.Duration) time.Duration {
	return min(max(time.Since(start)/4, 2*time.Millisecond), most)
}

func Sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
