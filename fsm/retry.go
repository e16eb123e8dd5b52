package fsm

import (
	"fmt"
	"slices"
	"time"
)

// Allows reports whether the policy allows another attempt after a failure. names are the reason of
// the failure and the classes of its exception. Allows does not count attempts. A nil policy allows
// every failure.
func (r *Retry) Allows(names ...string) bool {
	isNamed := func(failure string) bool { return slices.Contains(names, failure) }
	return r.GetOn() == nil || slices.ContainsFunc(r.On.Failures, isNamed)
}

// The default delays of a retry policy, see Retry.
const (
	RetryInitial = time.Second
	RetryFactor  = 2
	RetryMax     = 5 * time.Minute
	RetryJitter  = 0.2
)

// NewRetry returns a retry policy with the default delays.
func NewRetry(attempts uint32) *Retry {
	return &Retry{
		MaxAttempts: attempts, InitialMs: RetryInitial.Milliseconds(), Factor: RetryFactor,
		MaxMs: RetryMax.Milliseconds(), Jitter: RetryJitter,
	}
}

// askedAttempts is how many attempts a task without a retry policy gets if its code asks for them.
const askedAttempts = 10

// maxAttempts returns after how many failed attempts a task fails, if the last one ended with f.
func (a *applier) maxAttempts(t *Task, f *Finish) uint32 {
	if t.Retry == nil && f.WantsRetry && a.Level() >= Level3 {
		return askedAttempts
	}
	return max(1, t.Retry.GetMaxAttempts())
}

// mayRunAgain reports whether a task may run again after its node was lost, or stopped it for this
// reason.
func (t *Task) mayRunAgain(reason string) bool {
	return reason == ReasonNotStarted || t.Retry.Allows(ReasonWorkerLost, workerLost)
}

// workerLost is Failure.Type of tasks whose node was lost.
const workerLost = "WorkerLost"

// notAgain returns the error of a task that must not run again after its node was lost, or stopped
// it for this reason.
func notAgain(reason string) *Failure {
	// All nodes must store the same text, so changing it needs a higher cluster level.
	message := "the node that ran it was lost"
	if reason != ReasonWorkerLost {
		message = fmt.Sprintf("the node that ran it has stopped it (%s)", reason)
	}
	message += ", and it must not run again: its retry policy does not have worker_lost"
	return &Failure{Type: workerLost, Message: message}
}
