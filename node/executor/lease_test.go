package executor

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

// renewFor renews the leases now, and every second for some time.
func (h *harness) renewFor(d time.Duration) {
	for end := time.Now().Add(d); ; time.Sleep(time.Second) {
		h.Renew(Contact{Sent: time.Now(), Verified: true})
		if synctest.Wait(); !time.Now().Before(end) {
			return
		}
	}
}

// wantStopAfter checks that the only attempt is stopped after d without contact, and no sooner.
func (h *harness) wantStopAfter(d time.Duration) {
	h.t.Helper()
	go h.Run(h.t.Context())
	time.Sleep(d)
	h.wantReports(0, 0)
	time.Sleep(checkEvery)
	h.wantReports(0, 1)
	h.wantRequeued(map[byte]string{1: fsm.ReasonCutOff})
}

func longTask(number byte) *fsm.Task {
	t := newTask(number, "blocks", 1)
	t.LostAfterMs = (5 * time.Minute).Milliseconds()
	return t
}

func TestLeases(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		lostAfter, ran, lease time.Duration
		level                 uint32
		beginErr              error
		asked                 []int64 // seconds
	}{
		"new":                     {ran: 14 * s, lease: 15 * s, level: 3},
		"granted after a contact": {ran: 15 * s, lease: 15 * s, level: 3, asked: []int64{30}},
		"grown":                   {ran: 61 * s, lease: 120 * s, level: 3, asked: []int64{30, 60, 120}},
		"longest":                 {ran: 1800 * s, lease: 600 * s, level: 3, asked: []int64{30, 60, 120, 240, 480, 600}},
		"not granted":             {ran: 20 * s, lease: 15 * s, level: 3, beginErr: fsm.ErrUnknown, asked: []int64{30}},
		"level 2":                 {ran: 600 * s, lease: 15 * s, level: 2},
		"lost_after":              {lostAfter: 300 * s, lease: 300 * s, level: 3},
		"short lost_after":        {lostAfter: 20 * s, ran: 600 * s, lease: 20 * s, level: 3},
	} {
		t.Run(name, func(t *testing.T) {
			testExecutor(t, 1, func(t *testing.T, h *harness) {
				var asked []int64
				h.cfg.Level = func() uint32 { return c.level }
				h.cfg.Begin = func(_ context.Context, b *fsm.Begin) error {
					asked = append(asked, b.LeaseMs/1000)
					return c.beginErr
				}
				task := newTask(1, "blocks", 1)
				task.LostAfterMs = c.lostAfter.Milliseconds()
				h.assign(task)
				h.renewFor(c.ran)
				h.wantStopAfter(fsm.StopAfter(c.lease))
				if !slices.Equal(asked, c.asked) {
					t.Errorf("asked for leases of %v s, want %v", asked, c.asked)
				}
			})
		})
	}
}

// TestTimeThatCountsAgainstLease: in each case, a minute of the lease is used up.
func TestTimeThatCountsAgainstLease(t *testing.T) {
	for name, pass := range map[string]func(*harness){
		"late answer": func(h *harness) {
			c := Contact{Sent: time.Now(), Verified: true}
			time.Sleep(time.Minute)
			h.Renew(c)
		},
		"leader without proof": func(h *harness) {
			time.Sleep(time.Minute)
			h.Renew(Contact{Sent: time.Now()})
		},
		"suspended": func(h *harness) { h.Suspended(time.Minute) },
	} {
		t.Run(name, func(t *testing.T) {
			testExecutor(t, 1, func(t *testing.T, h *harness) {
				h.renewFor(0)
				h.assign(longTask(1))
				pass(h)
				h.wantStopAfter(fsm.StopAfter(5*time.Minute) - time.Minute)
			})
		})
	}
}

func TestLastMomentAnswerWithoutProof(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.renewFor(0)
		h.assign(longTask(1))
		time.Sleep(fsm.StopAfter(5*time.Minute) - time.Second)
		h.Renew(Contact{Sent: time.Now()})
		h.wantStopAfter(time.Second)
	})
}

// TestLeaseBeforeFirstProof: on a slow network, a new node may get tasks before any contact is verified.
func TestLeaseBeforeFirstProof(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.Renew(Contact{Sent: time.Now()})
		h.assign(longTask(1))
		h.wantStopAfter(fsm.StopAfter(5 * time.Minute))
	})
}

// TestBackAfterFreeze: an answer does not revive a lease that has ended, and an old notice starts nothing.
func TestBackAfterFreeze(t *testing.T) {
	testExecutor(t, 4, func(t *testing.T, h *harness) {
		h.renewFor(0)
		h.assign(newTask(1, "blocks", 1), longTask(2))
		time.Sleep(time.Minute)
		h.Renew(Contact{Sent: time.Now(), Applied: 50, Verified: true})
		h.notify(10, newTask(3, "echo", 1))
		h.wantReports(0, 1)
		h.wantRequeued(map[byte]string{1: fsm.ReasonCutOff})
		h.notify(51, newTask(4, "echo", 1))
		h.wantReports(1, 1)
	})
}

func TestTimeLimit(t *testing.T) {
	testExecutor(t, 3, func(t *testing.T, h *harness) {
		h.cfg.EndsAt = time.Now().Add(time.Minute)
		fits, tooLong := newTask(1, "echo", 1), newTask(2, "echo", 1)
		fits.TimeoutMs, tooLong.TimeoutMs = 60_000, 60_001
		h.assign(fits, tooLong, newTask(3, "echo", 1)) // the node's own timeout of an hour does not count
		h.wantReports(2, 1)
		h.wantRequeued(map[byte]string{2: fsm.ReasonNotStarted})
	})
}

// TestIdle: Run sleeps while there are no attempts, and IdleFor counts that time.
func TestIdle(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		go h.Run(t.Context())
		task := newTask(1, "blocks", 1)
		h.assign(task)
		time.Sleep(time.Second)
		if got := h.IdleFor(); got != 0 {
			t.Errorf("IdleFor = %v while a task runs", got)
		}
		h.setStatus(task, fsm.Status_REVOKED)
		time.Sleep(5 * time.Second)
		if got := h.IdleFor(); got != 5*time.Second || h.checking {
			t.Errorf("IdleFor = %v, want 5s; still checking: %v", got, h.checking)
		}
		h.assign(newTask(2, "blocks", 1), newTask(3, "blocks", 1))
		time.Sleep(stuckAfter + checkEvery)
		h.wantReports(0, 1)
	})
}

// TestIdleWithoutCluster: a result that cannot be reported keeps the node busy only for its lease.
func TestIdleWithoutCluster(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.assign(longTask(1))
		h.unblock()
		for _, want := range []time.Duration{0, time.Minute} {
			if time.Sleep(3 * time.Minute); h.IdleFor() != want {
				t.Errorf("IdleFor = %v, want %v", h.IdleFor(), want)
			}
		}
	})
}

// TestLeaseCountsFromProof: a proof that took long gains no time.
func TestLeaseCountsFromProof(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.assign(longTask(1))
		h.Renew(Contact{Sent: time.Now(), Verified: true, ProofAge: 5 * time.Second})
		h.wantStopAfter(fsm.StopAfter(5*time.Minute) - 5*time.Second)
	})
}
