package node

import (
	"context"
	"slices"
	"time"

	"pytasks/fsm"
	"pytasks/node/executor"
	"pytasks/scheduler"
)

// maxContactGap is the longest pause between two answers after which the second one needs no proof
// that it comes from the current leader. A leader that was frozen believes for a moment that it still leads.
const maxContactGap = heartbeatEvery * 3 / 2

// proof is a read that shows that the leader had a majority after began.
type proof struct {
	began  time.Time
	result chan error // capacity 1
}

// renewLeases sends a heartbeat, and tells the executor if a leader has answered.
func (m *membership) renewLeases(ctx context.Context) (err error) {
	m.countSuspension()
	c := executor.Contact{Sent: time.Now()}
	if time.Since(m.verified) > maxContactGap {
		c.ProofAge, c.Verified = m.awaitProof(ctx, c.Sent)
	}
	if c.Applied, err = m.heartbeat(ctx); err != nil {
		return err
	}
	if m.countSuspension() {
		return fsm.ErrNoLeader // the answer may be hours old
	}
	if c.Verified = c.Verified || time.Since(m.verified) <= maxContactGap; c.Verified {
		m.verified = c.Sent.Add(-c.ProofAge)
	}
	m.exec.Renew(c)
	return nil
}

// awaitProof waits for a proof, and returns how long before now it began. With slow disks, a proof takes longer
// than a heartbeat may wait, so the next call continues with the same one.
func (m *membership) awaitProof(ctx context.Context, now time.Time) (age time.Duration, ok bool) {
	if m.proof == nil {
		p := &proof{began: now, result: make(chan error, 1)}
		m.proof = p
		m.proving.Go(func() {
			_, err := m.link.cluster.ReadIndex(ctx) // has its own timeout
			p.result <- err
		})
	}
	select {
	case err := <-m.proof.result:
		age, m.proof = now.Sub(m.proof.began), nil
		return age, err == nil
	case <-time.After(heartbeatEvery):
		return 0, false
	}
}

// countSuspension reports whether the machine was suspended since the last call, and counts that time
// against the leases. If this node is the only voter, no leader can have moved its tasks meanwhile.
func (m *membership) countSuspension() bool {
	slept := scheduler.Suspended() - m.suspended
	if slept < heartbeatEvery {
		return false
	}
	m.suspended += slept
	if slices.Equal(m.link.Voters(), []string{m.link.self}) {
		return false
	}
	m.verified, m.proof = time.Time{}, nil
	m.exec.Suspended(slept)
	return true
}
