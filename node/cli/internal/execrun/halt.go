package execrun

import (
	"cmp"
	"context"
	"errors"
	"regexp"
	"strconv"

	"pytasks/node/client"
)

// Halt says when a run ends early, as --halt of GNU parallel does. The zero value never does.
type Halt struct {
	now     bool   // stop the running commands, too
	counts  string // "fail", "success" or "done"
	limit   int
	percent bool
}

var haltText = regexp.MustCompile(`^(now|soon),(fail|success|done)=([1-9]\d{0,8})(%?)$`)

// ParseHalt reads a text such as now,fail=1 or soon,done=10%.
func ParseHalt(text string) (Halt, error) {
	m := haltText.FindStringSubmatch(cmp.Or(map[string]string{"1": "soon,fail=1", "2": "now,fail=1"}[text], text))
	switch {
	case text == "never" || text == "0":
		return Halt{}, nil
	case m == nil:
		return Halt{}, errors.New("write now or soon, and fail, success or done with a number above 0, " +
			"such as now,fail=1 or soon,done=10%")
	}
	limit, _ := strconv.Atoi(m[3])
	return Halt{now: m[1] == "now", counts: m[2], limit: limit, percent: m[4] != ""}, nil
}

// halter is the state of a run with Config.Halt. The cluster would start the next command before the run has heard
// of a failure, so such a run queues only as many as can run.
type halter struct {
	slots  chan struct{} // has a value for each unfinished task; nil if the run never halts
	halted chan struct{} // closed when cause is set
	total  int           // commands, with those of earlier runs

	cause       *job // whose end has halted the run; guarded by run.mu
	failedThen  int  // how many had failed by then
	causeStatus int
}

// openSlots sets how many commands are queued at once. view is empty if the user may not see the nodes.
func (r *run) openSlots(view *client.Cluster) {
	fit, cpu := 0, cmp.Or(*cmp.Or(r.Task.CPU, new(float64)), 1)
	for _, n := range view.Nodes {
		if n.Status == "alive" {
			fit += int(float64(n.Slots) / cpu)
		}
	}
	if r.Halt.limit > 0 {
		r.slots, r.halted = make(chan struct{}, max(1, cmp.Or(r.Jobs, fit, transfers))), make(chan struct{})
	}
}

// freeSlots waits until a command may start, and returns how many may, up to most. After a halt, that is 0.
func (r *run) freeSlots(ctx context.Context, most int) int {
	if r.slots == nil {
		return most
	}
	select {
	case r.slots <- struct{}{}:
		<-r.slots
	case <-r.halted:
	case <-ctx.Done():
	}
	if r.isHalted() || ctx.Err() != nil {
		return 0
	}
	return min(most, cap(r.slots)-len(r.slots))
}

func (r *run) isHalted() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.cause != nil
}

// countForHalt notes the end of a job that countFinished has counted. The caller holds r.mu.
func (r *run) countForHalt(j *job) {
	count := map[string]int{"fail": r.failed, "success": r.finished - r.failed, "done": r.finished}[r.Halt.counts]
	switch {
	case r.cause != nil:
	case r.Halt.percent && count*100 >= r.Halt.limit*r.total, !r.Halt.percent && count >= r.Halt.limit:
		r.cause, r.failedThen, j.halts = j, r.failed, true
		close(r.halted)
	}
}

// exitStatus returns the exit status of a run with several commands.
func (r *run) exitStatus() int {
	h, failures, total := r.Halt, r.report.failures, r.report.delivered
	if r.cause != nil {
		failures, total = r.failedThen, r.total
	}
	status := min(failures, maxFailures)
	switch {
	case r.cause != nil && h.counts == "success":
		status = 0
	case r.cause != nil && (h.percent && h.limit*total == 100 || !h.percent && h.limit == 1):
		status = r.causeStatus
	case h.percent && total > 0:
		status = (failures*100 + total - 1) / total
	}
	return cmp.Or(status, min(r.report.misplaced.count, 1))
}
