// Package loops has what the background loops of a node need to pause and to wake each other.
package loops

import (
	"context"
	"time"
)

// Sleep waits for d. It returns false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool { return Wait(ctx, time.After(d)) }

// Wait receives from c. It returns false if ctx ends first.
func Wait[T any](ctx context.Context, c <-chan T) bool { return WaitEither[T, T](ctx, c, nil) }

// WaitEither is Wait for the first of two channels. A nil channel is never ready.
func WaitEither[A, B any](ctx context.Context, a <-chan A, b <-chan B) bool {
	select {
	case <-a:
	case <-b:
	case <-ctx.Done():
		return false
	}
	return true
}

// IsClosed reports whether c, a channel that nothing is sent on, has been closed. It never blocks.
func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// Notify wakes the loop that receives from c, a channel of capacity 1. It never blocks.
func Notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
