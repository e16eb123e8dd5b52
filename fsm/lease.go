package fsm

import "time"

// An attempt's lease is how long the leader waits for its silent node before it gives the task to another
// one. The leader and the node both take it from the task's record, so they need no common clock.
// scheduler/DECISIONS.md explains why the node always stops first.

const (
	// MinLease is the lease of a new attempt without lost_after, and of all attempts below Level3.
	MinLease = 15 * time.Second
	// MaxDefaultLease is the longest lease of an attempt without lost_after.
	MaxDefaultLease = 10 * time.Minute
	// leaseMargin is how long before the end of a lease the node stops the attempt. Processes are killed
	// after 4 s, and a leader may answer for a moment after its successor was elected.
	leaseMargin = 5 * time.Second
)

// Lease returns the lease of the task's current attempt.
func (t *Task) Lease() time.Duration {
	return max(MinLease, time.Duration(max(t.LostAfterMs, t.LeaseMs))*time.Millisecond)
}

// DefaultLease returns the lease that an attempt without lost_after asks for after it has run for some time.
// The lease doubles whenever the attempt is as old as it, because each change costs a command.
func DefaultLease(ran time.Duration) time.Duration {
	if ran >= MaxDefaultLease/2 {
		return MaxDefaultLease
	}
	lease := MinLease
	for lease <= ran {
		lease *= 2
	}
	return lease
}

// StopAfter returns how long a node runs an attempt with this lease without contact to a leader. For long
// leases, it allows for clocks whose speeds differ by 1%.
func StopAfter(lease time.Duration) time.Duration { return lease - leaseMargin - (lease-MinLease)/100 }
