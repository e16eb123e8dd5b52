package harness

import (
	"os"
	"testing"

	"pytasks/node/test/tiers"
)

// Main runs the tests of a package and removes the program and the clients that they made.
func Main(m *testing.M) {
	dir, err := os.MkdirTemp("", "pytasks-tokens-")
	if err != nil {
		panic(err)
	}
	os.Setenv("XDG_RUNTIME_DIR", dir)    // where nodes leave tokens for command lines
	os.Setenv("PYTASKS_CONTEXT", "none") // so that no client uses a cluster that the developer has remembered
	code := m.Run()
	os.RemoveAll(dir)
	os.RemoveAll(built.dir)
	os.RemoveAll(clients.dir)
	os.Exit(code)
}

// Quick reports whether this run has -short without SLOW_TESTS=1, as make race does.
func Quick() bool { return tiers.Quick() }

// SkipIfShort leaves a test to CI. It is for tests that cannot be made cheap, if a quick run has another
// one for the same subject.
func SkipIfShort(t testing.TB) {
	t.Helper()
	tiers.LeaveToCI(t)
}

// LeaveToTestAll leaves a test to make test-all. It is for the slowest tests, if CI has another one for the
// same subject.
func LeaveToTestAll(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("runs in make test-all")
	}
}
