package cluster

import (
	"sync"
	"time"
)

// signal lets any number of goroutines wait for the next change of something. The zero value is
// ready to use.
type signal struct {
	mu sync.Mutex
	ch chan struct{} // guarded by mu; nil means no goroutine waits
}

// wait returns a channel that is closed by the next broadcast. Get it before you read the state
// that may change.
func (s *signal) wait() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ch == nil {
		s.ch = make(chan struct{})
	}
	return s.ch
}

func (s *signal) broadcast() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ch != nil {
		close(s.ch)
		s.ch = nil
	}
}

// notify wakes the goroutine that reads from a channel of capacity 1. If a notification is already
// pending, it does nothing.
func notify(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// pollPause returns the pause of a loop that has been asking another node for something since start. It grows
// with that time, up to most, so a quick answer is noticed quickly and a long wait stays cheap.
func pollPause(start time.Time, most time.Duration) time.Duration {
	return min(max(time.Since(start)/4, 2*time.Millisecond), most)
}
