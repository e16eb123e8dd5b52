package history

import (
	"cmp"
	"fmt"
	"time"
)

// Options describes what happened during a run.
type Options struct {
	// MinRate is the minimum average of acknowledged writes per second. 0 means 1.
	MinRate float64
	// Faults is how many faults had an effect, such as killed nodes or cut connections. A run
	// without any proves nothing and fails.
	Faults int
	// LeaseFaults reports whether a fault may have kept a node from stopping its attempts at the end of
	// their leases, such as a stopped process. Then two attempts of a task may run at the same time, and
	// are only counted. Otherwise they are violations.
	LeaseFaults bool
	// Connected reports whether every node was in contact with the current leader all the time. Then no node may show a
	// task that another one has deleted.
	Connected bool
	// Gone are nodes that were removed from the cluster or stay broken. They do not need to have
	// all tasks in the end.
	Gone []string
	// Grace is how long code may run after a client has seen its task final: the time of a lease
	// plus the longest fault that breaks one. Longer leases are added. 0 means do not check this.
	Grace time.Duration
	// MaxAttempts is the highest number that an attempt may have. 0 means 50.
	MaxAttempts int
	// SearchTime limits the search for an order of the operations. 0 means 60 s. It needs real
	// time, so call Check outside of a testing/synctest bubble.
	SearchTime time.Duration
}

// Check checks a complete history and the journals of all nodes against what the cluster promises.
// The package documentation lists the checks.
func Check(h *History, journal []Entry, o Options) *Report {
	o.MinRate = cmp.Or(o.MinRate, 1)
	o.MaxAttempts = cmp.Or(o.MaxAttempts, 50)
	o.SearchTime = cmp.Or(o.SearchTime, time.Minute)
	v := newView(h, journal)
	r := v.count()
	for _, check := range []func(*view, Options) []string{
		checkLoad, checkAcked, checkEnds, checkFinal, checkOwnState, checkDenied, checkKeys, checkLists,
		checkRuns, checkLimits, checkCommitted, checkStopped, checkLeases, checkCheckpoints, checkOrder, checkGraphs,
		checkChains,
	} {
		r.Violations = append(r.Violations, check(v, o)...)
	}
	return r
}

// checkLoad finds runs that prove nothing because little happened.
func checkLoad(v *view, o Options) (bad []string) {
	if o.Faults < 1 {
		bad = append(bad, "no fault had an effect, so the run proves nothing")
	}
	if rate := v.rate(); rate < o.MinRate {
		bad = append(bad, fmt.Sprintf("only %.1f writes per second were acknowledged, want at least %.1f for a valid test", rate, o.MinRate))
	}
	return bad
}
