package fsm

import (
	"strings"
	"testing"
)

func expires(m *Moment) func(*NewTask)  { return func(n *NewTask) { n.Expires = m } }
func deadline(m *Moment) func(*NewTask) { return func(n *NewTask) { n.Deadline = m } }

// TestExpiry checks that a waiting task ends when it expires or misses its deadline, and that a running
// one continues. A task can expire only before its first attempt.
func TestExpiry(t *testing.T) {
	soon := &Moment{AfterMs: 1000}
	first := place(1, 1)
	tests := []struct {
		name   string
		task   *NewTask
		then   []*Command
		want   Status
		reason string
		text   string // in the message of the error
	}{
		{"pending", task(1, expires(soon)), nil, Status_REVOKED, ReasonExpired, ""},
		{"scheduled", task(1, expires(soon), delayed(5000)), nil, Status_REVOKED, ReasonExpired, ""},
		{"a point in time", task(1, expires(&Moment{AtMs: startClock + 1000})), nil, Status_REVOKED, ReasonExpired, ""},
		{"running", task(1, expires(soon), at(first)), nil, Status_STARTED, "", ""},
		{"its first attempt failed", task(1, expires(soon), at(first), attempts(2)), []*Command{fail(k(1), 1)}, Status_PENDING, "", ""},
		{"its node was lost", task(1, expires(soon), at(first)), []*Command{down(first, ReasonWorkerLost, false)}, Status_PENDING, "", ""},
		{"its node had no room after all", task(1, expires(soon), at(first)), []*Command{release(k(1), 1, ReasonNotStarted)},
			Status_REVOKED, ReasonExpired, ""},

		{"deadline while pending", task(1, deadline(soon)), nil, Status_FAILURE, ReasonDeadline, "before the task could start"},
		{"deadline while running", task(1, deadline(soon), at(first)), nil, Status_STARTED, "", ""},
		{"deadline after a lost node", task(1, deadline(soon), at(first)), []*Command{down(first, ReasonWorkerLost, false)},
			Status_FAILURE, ReasonDeadline, "attempt 1 ended with the reason worker_lost"},
		{"deadline before a retry starts", task(1, deadline(soon), at(first), attempts(9)), []*Command{fail(k(1), 1, retryIn(999))},
			Status_FAILURE, ReasonDeadline, "attempt 1 ended with the reason error: no"},
		{"no time for a retry", task(1, deadline(soon), at(first), attempts(9)), []*Command{fail(k(1), 1, retryIn(1000))},
			Status_FAILURE, ReasonDeadline, "no: the deadline leaves no time for another attempt"},
		{"both", task(1, expires(soon), deadline(&Moment{AfterMs: 2000})), nil, Status_REVOKED, ReasonExpired, ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			m := newCluster(t)
			m.ok(submit(tt.task))
			m.ok(tt.then...)
			m.clock += 999
			m.ok(tick(10))
			if got := m.get(k(1).String()); got.Status.Final() && tt.want.Final() && !strings.HasPrefix(tt.name, "no time") {
				t.Fatalf("it ended a millisecond early: %v", got)
			}
			m.clock++
			m.gives(Code_INVALID, assign(k(1), 9, first)) // a late assignment changes nothing
			m.ok(tick(10))
			got := m.get(k(1).String())
			if got.Status != tt.want || got.Reason != tt.reason || !strings.Contains(got.Error.GetMessage(), tt.text) {
				t.Errorf("the task is %v, want %v, %q, %q", got, tt.want, tt.reason, tt.text)
			}
		})
	}
}

// TestAssignOverdue checks that a task cannot start after its expiry or deadline, even if no Tick has
// ended it yet.
func TestAssignOverdue(t *testing.T) {
	m := newCluster(t)
	past := &Moment{AtMs: startClock - 1}
	m.ok(submit(task(1, expires(&Moment{AfterMs: 10})), task(2, deadline(past), at(place(1, 1)))))
	m.is(Status_PENDING, 0, k(1), k(2))
	if ms, ok := m.NextDue(); !ok || ms != startClock-1 {
		t.Errorf("the next timer is at %d, %v; want %d", ms, ok, startClock-1)
	}
	m.clock += 10
	m.gives(Code_INVALID, assign(k(1), 1, place(1, 1)))
	m.gives(Code_INVALID, assign(k(2), 1, place(1, 1)))
	m.ok(tick(1)) // the tasks that it ends count towards its limit
	m.is(Status_PENDING, 0, k(1))
	m.is(Status_FAILURE, 0, k(2))
	m.ok(tick(1))
	m.is(Status_REVOKED, 0, k(1))
}

// TestExpiryAndClocks checks that tasks still end on time after the members' clocks were set back.
func TestExpiryAndClocks(t *testing.T) {
	m := newCluster(t)
	m.ok(levelRaise(Level2), submit(task(1, expires(&Moment{AfterMs: 1000}))), clockStep(600_000))
	m.ok(submit(task(2, deadline(&Moment{AfterMs: 1000})), task(3, deadline(&Moment{AtMs: startClock - 600_000 + 2000}))))
	m.clock += 1000
	m.ok(tick(10))
	m.is(Status_REVOKED, 0, k(1))
	m.is(Status_FAILURE, 0, k(2))
	m.is(Status_PENDING, 0, k(3))
	m.clock += 1000
	m.ok(tick(10))
	m.is(Status_FAILURE, 0, k(3))
}

// TestExpiryOfSteps checks that the expiry and deadline of a workflow's step count from when the step is
// ready, not from the start of the workflow. The same is true for the parts of a step.
func TestExpiryOfSteps(t *testing.T) {
	m := newCluster(t)
	soon, step := &Moment{AfterMs: 1000}, func(n *NewTask) *NewStep { n.Key = nil; return &NewStep{Step: &Step{Name: "s"}, Task: n} }
	range1, range2 := Key{11: 1}, Key{11: 2}
	m.ok(levelRaise(Level2), &Command{Kind: &Command_WorkflowStart{WorkflowStart: &WorkflowStart{Key: range1[:], Steps: []*NewStep{
		step(task(1, expires(soon))), step(task(1, deadline(soon))),
	}}}})
	m.clock += 5000
	first, second := range1.At(1), range1.At(2)
	m.ok(tick(10))
	m.is(Status_SCHEDULED, 0, first, second)
	m.ok(&Command{Kind: &Command_StepRun{StepRun: &StepRun{Key: first[:]}}})
	m.ok(&Command{Kind: &Command_StepRun{StepRun: &StepRun{Key: second[:], FirstKey: range2[:], Total: 1, Until: 1, NewParts: []*NewPart{{Args: []byte("{}")}}}}})
	m.clock += 999
	m.ok(tick(10))
	m.is(Status_PENDING, 0, first, range2)
	m.clock++
	m.ok(tick(10))
	m.is(Status_REVOKED, 0, first)
	m.is(Status_FAILURE, 0, range2, second)
}
