package harness

import (
	"sync"
	"testing"
	"time"
)

// InParallel runs f for each number below n at the same time, and waits for all.
func InParallel(n int, f func(i int)) {
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { f(i) })
	}
	wg.Wait()
}

// CheckDuration fails the test if more time than limit has passed since start.
func CheckDuration(t *testing.T, start time.Time, limit time.Duration, what string) {
	t.Helper()
	if took := time.Since(start); took > limit {
		t.Errorf("%s took %s, want at most %s", what, took.Round(time.Millisecond), limit)
	}
}

// Eventually calls try until it returns nil. After the timeout the test fails with its last error.
// The pauses grow from 10 to 100 ms, so that a long wait leaves the CPU to other tests.
func Eventually(t *testing.T, within time.Duration, what string, try func() error) {
	t.Helper()
	start, deadline := time.Now(), time.After(within)
	for {
		err := try()
		if err == nil {
			return
		}
		select {
		case <-time.After(min(10*time.Millisecond+time.Since(start)/20, 100*time.Millisecond)):
		case <-deadline:
			t.Fatalf("%s: not within %s: %v", what, within, err)
		}
	}
}
