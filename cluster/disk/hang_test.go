package disk

import (
	"strings"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"
)

// TestWatchdog runs a call that never ends, in virtual time, on machines that are busy for a while.
func TestWatchdog(t *testing.T) {
	const timeout = 10 * time.Second
	starved := func(busy time.Duration) func(time.Duration) Load {
		return func(since time.Duration) Load { return Load{Waited: min(since, busy)} }
	}
	for name, tt := range map[string]struct {
		load  func(since time.Duration) Load
		after time.Duration
		want  string
	}{
		"idle": {starved(0), timeout, "longer than 10s: the disk hangs"},
		"all CPUs in use": {
			func(since time.Duration) Load { return Load{Waited: since / 4, Queue: 3} }, timeout, "10s: the disk hangs",
		},
		"the node gets no CPU for 31 s": {starved(31 * time.Second), 40 * time.Second, "10s: the disk hangs"},
		"a long queue for 31 s": {
			func(since time.Duration) Load {
				if since <= 31*time.Second {
					return Load{Queue: 100}
				}
				return Load{}
			}, 40 * time.Second, "10s: the disk hangs",
		},
		"overloaded for ever": {starved(time.Hour), 2 * time.Minute, "longer than 2m0s: the machine is overloaded, or the disk hangs"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start, hung := time.Now(), make(chan error)
				w := Watchdog{Timeout: timeout, Load: func() Load { return tt.load(time.Since(start)) }}
				defer w.Watch(func(err error) { hung <- err })()
				if err, took := <-hung, time.Since(start); took != tt.after || !strings.Contains(err.Error(), tt.want) {
					t.Errorf("got %q after %s, want %q after %s", err, took, tt.want, tt.after)
				}
			})
		})
	}
}

// TestSlowCallOnOverloadedMachine checks that a call may take longer than the timeout there.
func TestSlowCallOnOverloadedMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := Watchdog{Timeout: 10 * time.Second, Load: func() Load { return Load{Queue: 100} }}
		stop := w.Watch(func(err error) { t.Errorf("the call %v", err) })
		time.Sleep(time.Minute)
		stop()
		time.Sleep(time.Hour)
	})
}

func TestReadLoad(t *testing.T) {
	got := readLoad(fstest.MapFS{
		"self/task/7/schedstat": {Data: []byte("900 2000000000 3\n")},
		"self/task/8/schedstat": {Data: []byte("900 500000000 3\n")},
		"self/task/9/comm":      {Data: []byte("it has just ended\n")},
		"stat":                  {Data: []byte("cpu  1 2\ncpu0 1 1\ncpu1 0 1\nctxt 5\nprocs_running 201\nprocs_blocked 4\n")},
	})
	if want := (Load{Waited: 2500 * time.Millisecond, Queue: 100}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	if got := readLoad(fstest.MapFS{}); got != (Load{}) {
		t.Errorf("without /proc: got %+v, want zeros", got)
	}
}
