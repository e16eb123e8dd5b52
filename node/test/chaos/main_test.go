//go:build linux

package chaos

import (
	"flag"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// settings are the flags of the tests.
type settings struct {
	chaos bool
	runs  int
	table string
	keep  string
	soak  time.Duration
}

var flags settings

// built is the program that the nodes run, node/test/chaos/chaosnode. It is built once per test run.
var built struct {
	once sync.Once
	dir  string
	path string
	err  error
}

func TestMain(m *testing.M) {
	flag.BoolVar(&flags.chaos, "chaos", false, "run the whole matrix of faults, about 45 minutes")
	flag.IntVar(&flags.runs, "runs", 1, "how often to run each fault of the matrix")
	flag.StringVar(&flags.table, "table", "", "write the table of results to this file")
	flag.StringVar(&flags.keep, "keep", "", "copy the files of failed runs to this folder")
	flag.DurationVar(&flags.soak, "soak", 0, "run the soak test for this long")
	flag.Parse()
	code := m.Run()
	if built.dir != "" {
		os.RemoveAll(built.dir)
	}
	os.Exit(code)
}

// program returns the path of the program. It has the race detector if this test does.
func program(t testing.TB) string {
	t.Helper()
	built.once.Do(func() {
		if built.dir, built.err = os.MkdirTemp("", "pytasks-chaos-"); built.err != nil {
			return
		}
		built.path = filepath.Join(built.dir, "chaosnode")
		built.err = harness.Build("pytasks/node/test/chaos/chaosnode", built.path)
	})
	check(t, built.err)
	return built.path
}
