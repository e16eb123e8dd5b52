package fsm

import "fmt"

// This file has the commands that end an attempt without its outcome, and Begin, which decides what that
// costs the task.

func (a *applier) begin(c *Begin) (*Outcome, error) {
	old, out, err := a.runningTask(c.Key, c.Attempt)
	if old == nil {
		return out, err
	}
	if old.Unconfirmed || c.LeaseMs > old.LeaseMs {
		t := old.clone()
		t.Unconfirmed, t.LeaseMs = false, max(old.LeaseMs, c.LeaseMs)
		a.putTask(old, t)
	}
	return &Outcome{Status: old.Status}, nil
}

func (a *applier) requeue(c *Requeue) (*Outcome, error) {
	old, out, err := a.runningTask(c.Key, c.Attempt)
	if old == nil {
		return out, err
	}
	t := a.requeueTask(old, c.Reason)
	return &Outcome{Status: t.Status}, nil
}

// requeueTask ends the current attempt of a task without an outcome. The task keeps its position in
// the queue. It fails if it has lost too many nodes, or must not run again.
func (a *applier) requeueTask(old *Task, reason string) *Task {
	t := old.clone()
	if t.Unconfirmed && reason != ReasonRestored { // the Begin may have come after the snapshot
		reason = ReasonNotStarted
	}
	if reason == ReasonWorkerLost {
		t.Lost++
	}
	if reason == ReasonNotStarted && a.Level() >= Level4 {
		t.GivenBack++
	}
	switch {
	case !t.mayRunAgain(reason):
		t.Error = notAgain(reason)
		t.finish(a.clock(), Status_FAILURE, ReasonWorkerLost)
	case t.Lost >= maxNodesLost:
		// The text is part of the replicated state, so changing it needs a higher cluster level.
		t.Error = &Failure{Type: workerLost, Message: fmt.Sprintf(
			"the node that ran it was lost %d times: the task may be what kills it", t.Lost)}
		t.finish(a.clock(), Status_FAILURE, reason)
	case t.Cancelled:
		t.finish(a.clock(), Status_REVOKED, ReasonCancelled)
	default:
		t.Status = Status_PENDING
		if reason != ReasonNotStarted {
			t.endAttempt(a.clock(), reason, "")
		}
	}
	a.putTask(old, t)
	return t
}

func (a *applier) cancel(c *Cancel) (*Outcome, error) {
	old, err := a.taskByID(c.Id)
	if err != nil || old == nil {
		return &Outcome{Code: Code_NOT_FOUND}, err
	}
	if old.Status.Final() {
		return &Outcome{Code: Code_FINISHED, Status: old.Status}, nil
	}
	if !c.LetFinish || old.Status != Status_STARTED || old.NodeBoot == nil || old.Unconfirmed {
		return &Outcome{Status: a.revoke(old).Status}, nil
	}
	if !old.Cancelled {
		t := old.clone()
		t.Cancelled = true
		a.putTask(old, t)
	}
	return &Outcome{Status: old.Status}, nil
}
