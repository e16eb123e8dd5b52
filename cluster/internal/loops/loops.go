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

// Broadcast wakes all goroutines that wait.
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

// Wait receives from c. It returns false if ctx ends first.
func Wait[T any](ctx context.Context, c <-chan T) bool {
	select {
	case <-c:
		return true
	case <-ctx.Done():
		return false
	}
}

// IsClosed reports whether c is closed. Nothing may be sent on c.
func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// Sleep waits for d. It returns false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool { return Wait(ctx, time.After(d)) }

// SleepUnless is Sleep, but returns early when it can receive from wake.
func SleepUnless(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	select {
	case <-time.After(d):
	case <-wake:
	case <-ctx.Done():
		return false
	}
	return true
}

// Group owns the goroutines of a node. As a context, it ends with Stop.
type Group struct {
	context.Context
	cancel context.CancelFunc
	mu     sync.Mutex // orders TryGo and Stop
	wg     sync.WaitGroup
}

// NewGroup returns a group that runs until Stop.
func NewGroup() *Group {
	ctx, cancel := context.WithCancel(context.Background())
	return &Group{Context: ctx, cancel: cancel}
}

// Go starts f. Call it before Stop, or from a goroutine of the group.
func (g *Group) Go(f func()) { g.wg.Go(f) }

// TryGo is Go for all other callers. After Stop, it returns false and starts nothing.
func (g *Group) TryGo(f func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.Err() != nil {
		return false
	}
	g.wg.Go(f)
	return true
}

// Start runs each loop until Stop.
func (g *Group) Start(loops ...func(context.Context)) {
	for _, loop := range loops {
		g.wg.Go(func() { loop(g) })
	}
}

// Stop ends the context.
func (g *Group) Stop() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.cancel()
}

// Wait returns when all goroutines have ended.
func (g *Group) Wait() { g.wg.Wait() }
