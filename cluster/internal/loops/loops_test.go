package loops

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestSignalWakesEarlierWaitersOnly(t *testing.T) {
	var s Signal
	first, second := s.Wait(), s.Wait()
	s.Broadcast()
	<-first
	<-second
	select {
	case <-s.Wait():
		t.Error("a broadcast woke a later waiter")
	default:
	}
}

func TestSleepUnless(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
		defer cancel()
		wake, start := make(chan struct{}, 1), time.Now()
		Notify(wake)
		Notify(wake) // does not block, and does not count
		for _, want := range []struct {
			ok    bool
			after time.Duration
		}{{true, 0}, {true, time.Minute}, {false, 90 * time.Second}} {
			if ok := SleepUnless(ctx, time.Minute, wake); ok != want.ok || time.Since(start) != want.after {
				t.Errorf("got %v after %v, want %+v", ok, time.Since(start), want)
			}
		}
	})
}

// TestGroupWaitsForAll: a goroutine that starts while the group stops is either refused or waited for.
func TestGroupWaitsForAll(t *testing.T) {
	g := NewGroup()
	var started, ended atomic.Int32
	var callers sync.WaitGroup
	for range 100 {
		callers.Go(func() {
			if g.TryGo(func() { <-g.Done(); ended.Add(1) }) {
				started.Add(1)
			}
		})
	}
	g.Stop()
	g.Wait()
	got := ended.Load()
	if callers.Wait(); got != started.Load() || g.TryGo(func() {}) {
		t.Errorf("%d of %d goroutines had ended, or one started after Stop", got, started.Load())
	}
}
