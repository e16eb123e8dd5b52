// Package tiers keeps tests out of make test. It imports nothing of the program, so that every package's tests can
// use it.
package tiers

import (
	"os"
	"testing"
)

// Quick reports whether this is a run of make test or make quick. CI passes -short as well, which makes searches and
// loads smaller, but it sets SLOW_TESTS=1.
func Quick() bool { return testing.Short() && os.Getenv("SLOW_TESTS") == "" }

// LeaveToCI skips a test in a quick run. It is for tests that need more than Go and Python, or cannot be made cheap.
func LeaveToCI(t testing.TB) {
	t.Helper()
	if Quick() {
		t.Skip("runs in CI")
	}
}
