package placement

import (
	"slices"
	"time"

	"pytasks/fsm"
)

// This file keeps tasks from the nodes on which they would probably fail: see outcomes.go. It never takes the last
// node from a task.

const (
	// The pause before a probe starts at firstProbeAfter, and grows fourfold with each failed one.
	firstProbeAfter, maxProbeAfter = 100 * time.Millisecond, 40 * time.Second
	// Until another node has tried the tasks, bad arguments are as likely, and good ones may wait behind them.
	maxProbeAfterAlone = time.Second
	// A probe that would also have room elsewhere waits until other nodes have finished some tasks. Their number
	// doubles up to maxProbeGap, so probes are few, and do not fall in step with a pattern in the arguments.
	maxProbeGap = 50
	// maxRetryWait is how long a retry waits for another node. The tasks there may never end, or may wait for it.
	maxRetryWait = 10 * time.Minute
)

// hasFailed reports whether an earlier attempt of a task has failed, or has asked to run again.
func hasFailed(task *fsm.Task) bool {
	return slices.ContainsFunc(task.PastAttempts, func(past *fsm.PastAttempt) bool {
		return isFailure(past.Reason) || past.Reason == fsm.ReasonAgain
	})
}

// risk is what decides where a task may fail.
type risk struct {
	kind      kind
	failedOn  uint32 // the node of its last failed attempt; 0 if there is none
	hasFailed bool   // so it is no probe
}

func (a *assigner) riskOf(task *fsm.Task) risk {
	r := risk{kind: kindOf(task), hasFailed: hasFailed(task)}
	for _, past := range task.PastAttempts {
		if isFailure(past.Reason) && a.now.Sub(time.UnixMilli(task.DueMs)) < maxRetryWait {
			r.failedOn = past.Node
		} else if past.Reason == fsm.ReasonAgain {
			r.failedOn = 0
		}
	}
	return r
}

// trusted returns those of the able workers that a task waits for: it avoids the excluded ones, and the one on which
// it has just failed. h is nil if no node is in doubt. Otherwise, outcomes.mu is held.
func (a *assigner) trusted(able []*Worker, queue fsm.QueueKey, r risk, h *history) []*Worker {
	avoid := func(matches func(*Worker) bool) {
		rest := slices.DeleteFunc(slices.Clone(able), matches)
		// The node that is sick may be the first that has a new script.
		if slices.ContainsFunc(rest, func(w *Worker) bool { return w.canFree(queue) }) ||
			slices.ContainsFunc(a.workers, func(w *Worker) bool { return w.prepares(queue, r.kind.owner) }) {
			able = rest
		}
	}
	if h != nil {
		avoid(func(w *Worker) bool { return h.on(w).isExcluded() })
	}
	if r.failedOn != 0 {
		avoid(func(w *Worker) bool { return w.Number == r.failedOn })
	}
	if r.failedOn != 0 && h != nil { // or two sick nodes would pass it back and forth
		avoid(func(w *Worker) bool { return h.on(w).isDoubted() })
	}
	return able
}

// trustedFor returns the workers for which a task waits.
func (a *assigner) trustedFor(queue fsm.QueueKey, task *fsm.Task) []*Worker {
	a.outcomes.mu.Lock()
	defer a.outcomes.mu.Unlock()
	able := a.ableFor(queue, task.Owner, task.TimeoutMs)
	return a.trusted(able, queue, a.riskOf(task), a.outcomes.doubted[kindOf(task)])
}

// candidates returns the workers among which to choose for a task now. If the task is to be a probe, that is only one,
// and probed is its standing.
func (a *assigner) candidates(queue fsm.QueueKey, p pace, want wishes) (workers []*Worker, probed *standing) {
	able := a.sampleFor(queue, p, want)
	if !a.hasDoubts {
		return a.trusted(able, queue, want.risk, nil), nil
	}
	a.outcomes.mu.Lock()
	defer a.outcomes.mu.Unlock()
	h := a.outcomes.doubted[want.risk.kind]
	trusted := a.trusted(able, queue, want.risk, h)
	if h == nil {
		return trusted, nil
	}
	atOnce := pace{brief: p.brief, priority: p.priority}
	workers = slices.DeleteFunc(slices.Clone(trusted), func(w *Worker) bool {
		return !w.hasRoom(queue, p) || h.on(w).isDoubted() && !w.hasRoom(queue, atOnce)
	})
	for _, w := range able {
		s := h.on(w)
		if s.isExcluded() && !want.risk.hasFailed && s.wantsProbe(a.now, h.successes, len(workers) == 0) &&
			w.hasRoom(queue, atOnce) {
			return []*Worker{w}, s
		}
	}
	return workers, nil
}

// wantsProbe reports whether an excluded node gets a task now. wouldWait says that no other node has room for it.
func (s *standing) wantsProbe(now time.Time, successes int, wouldWait bool) bool {
	n, longest := min(s.failedProbes, 8), maxProbeAfter
	if successes > s.successesAtFirst { // only now can probes tell the node from the tasks, so the pauses start anew
		n = min(s.failedProbes-s.earlyProbes, 8)
	}
	if s.isAlone {
		longest = maxProbeAfterAlone
	}
	return s.probedAt.IsZero() && now.Sub(s.failedAt) >= min(firstProbeAfter<<(2*n), longest) &&
		(wouldWait || successes-s.successesAtLast >= min(1<<n, maxProbeGap))
}

func (a *assigner) beginProbe(s *standing, key fsm.Key) {
	a.outcomes.mu.Lock()
	defer a.outcomes.mu.Unlock()
	s.probe, s.probedAt = key, a.now
}

// hasCandidate reports whether one of the nodes with room for a pending task may get it.
func (a *assigner) hasCandidate(pending fsm.PendingTask, task *fsm.Task) bool {
	if !a.hasDoubts && len(task.PastAttempts) == 0 {
		return true
	}
	p := a.paceOf(task.Type).withPriority(pending.Priority)
	want := wishes{owner: task.Owner, timeoutMs: task.TimeoutMs, risk: a.riskOf(task)}
	workers, _ := a.candidates(pending.Queue, p, want)
	return slices.ContainsFunc(workers, func(w *Worker) bool { return w.hasRoom(pending.Queue, p) })
}

// excludes reports whether a worker gets only probes of a kind.
func (o *outcomes) excludes(w *Worker, k kind) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	h := o.doubted[k]
	return h != nil && h.on(w).isExcluded()
}
