package placement

import (
	"slices"

	"pytasks/fsm"
)

// WhyNotOpen returns why calls must be ordinary tasks for now, or "" if this new open task may run them.
func (r *Round) WhyNotOpen(n *fsm.NewTask) string {
	hasRate := func(u fsm.LimitUse) bool { return u.Rate != nil && fsm.CoversType(u.Type, n.Type) }
	if n.Limit.GetRate() != nil || slices.ContainsFunc(r.limits, hasRate) {
		return "its type has a limit with a rate, which would not count the requests"
	}
	own := r.QueueOf(n)
	for queue, count := range r.pending {
		if count > 0 && !queue.Needs.FitsIn(own.Needs) && r.isInTheWay(own, queue) {
			return "a larger task waits, and open tasks leave no gaps between them in which it could start"
		}
	}
	return ""
}

// isInTheWay reports whether the tasks of a queue may take what those of a larger one wait for.
func (r *Round) isInTheWay(own, larger fsm.QueueKey) bool {
	able := r.ableTo(larger)
	if _, isServed := r.firstServed(larger, able); !isServed {
		return false
	}
	cards := fsm.Amounts{GPUs: larger.Needs.GPUs, GPUShare: larger.Needs.GPUShare}
	return slices.ContainsFunc(able, func(w *Worker) bool {
		return w.canRun(own) && (own.Needs.MilliGPUs() > 0 || cards.MilliGPUs() == 0 || cards.FitsIn(w.free()))
	})
}
