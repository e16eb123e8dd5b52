package socket

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestMonitor checks that a Monitor leaves out system calls only while its timer is pending, and that single pieces
// of work set none: it would wake an idle node.
func TestMonitor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Monitor
		if m.BeforeLongWork(false); m.hasTimer.Load() {
			t.Error("a single piece of work has set a timer")
		}
		if m.BeforeLongWork(true); !m.hasTimer.Load() {
			t.Error("no timer is set although more work follows")
		}
		time.Sleep(awakeFor / 2)
		m.BeforeLongWork(true)
		time.Sleep(awakeFor / 2)
		if synctest.Wait(); m.hasTimer.Load() {
			t.Error("system calls are still left out after the timer")
		}
	})
}
