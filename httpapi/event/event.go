// Package event describes changes of tasks and workflows, for the API and for webhooks.
package event

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/rawjson"
)

// MaxResult is the size of the largest result that an event contains, in bytes.
const MaxResult = 4 << 10

// Event is one change of a task or a workflow, as the API shows it.
type Event = wire.Event

// Failure is the error of a failed task or attempt.
type Failure = wire.Failure

// Filter selects events.
type Filter = wire.Filter

// The kinds of events.
const (
	KindTask     = wire.KindTask
	KindWorkflow = wire.KindWorkflow
)

// Item is an event that many readers share.
type Item = wire.EventItem

// Source returns the next events of a reader and, unless it fails, the position after which the reader continues.
type Source func(ctx context.Context) (events []*Item, reached fsm.EventID, err error)

// Matching returns the events that a filter selects.
func Matching(events []*Item, f *Filter) (matching []*Item) {
	for _, e := range events {
		if f.Matches(e) {
			matching = append(matching, e)
		}
	}
	return matching
}

// Records are the records that events refer to. *fsm.State implements it.
type Records interface {
	TaskByKey(k fsm.Key) (*fsm.Task, error)
	Workflow(id string) (*fsm.Workflow, error)
	Node(number uint32) *fsm.Node
}

// New returns an event with the details of its task or workflow. It returns nil if these were
// deleted.
func New(e fsm.Event, from Records) (*Item, error) {
	v := Event{Kind: KindTask, Status: e.Status.String(), Attempt: e.Attempt}
	if e.IsWorkflow {
		w, err := from.Workflow(e.Key.String())
		if errors.Is(err, fsm.ErrNotFound) {
			return nil, nil
		}
		if err != nil {
			return nil, err
		}
		v.Kind, v.Workflow, v.Name, v.Owner = KindWorkflow, e.Key.String(), w.Name, w.Owner
	} else {
		t, err := from.TaskByKey(e.Key)
		if t == nil || err != nil {
			return nil, err
		}
		v = ofTask(t, e.Status, e.Attempt, from)
	}
	v.ID, v.Time = e.ID.String(), time.UnixMilli(e.TimeMs).UTC()
	text, err := v.Encode()
	return &Item{Event: v, Position: e.ID, Key: e.Key, JSON: text}, err
}

// ofTask describes the change of a task to a status. The caller adds the id and the time.
func ofTask(t *fsm.Task, status fsm.Status, attempt uint32, from Records) Event {
	v := Event{
		Kind: KindTask, Task: t.ID(), Type: t.Type, Status: status.String(), Attempt: t.AttemptsAfter(attempt),
		Owner: t.Owner, Tags: t.Tags,
	}
	if status == fsm.Status_STARTED {
		v.Attempt = t.AttemptsDuring(attempt)
	}
	if t.Step != nil {
		addStep(&v, t.Step, from)
	}
	node := uint32(0)
	if v.Attempt > 0 && attempt == t.Attempt {
		node = t.NodeBoot.GetNode()
	}
	switch {
	case status.Final():
		v.Reason = t.Reason
		if t.Error != nil {
			v.Error = &Failure{Type: t.Error.Type, Message: t.Error.Message}
		}
		result := t.Result
		if t.Tagged {
			result = rawjson.Plain(result)
		}
		if status == fsm.Status_SUCCESS && len(result) <= MaxResult {
			v.Result = result
		}
	case attempt > 0:
		for _, p := range t.PastAttempts {
			if p.Attempt != attempt {
				continue
			}
			if node = p.Node; status != fsm.Status_STARTED {
				v.Reason = p.Reason
				if p.Message != "" {
					v.Error = &Failure{Message: p.Message}
				}
			}
		}
	}
	if n := from.Node(node); n != nil {
		v.Node = n.Name
	}
	return v
}

// addStep adds the workflow and the step that a task belongs to.
func addStep(v *Event, step *fsm.StepRef, from Records) {
	v.Workflow = fsm.Key(step.Workflow).String()
	if w, err := from.Workflow(v.Workflow); err == nil && int(step.Step) < len(w.Steps) {
		v.Step = w.Steps[step.Step].Name
	}
	if step.Part > 0 {
		v.Part = new(int(step.Part) - 1)
	}
}

// Step is a point in the life of a task: a status within an attempt. A task reaches each step at
// most once, and Compare returns which of two steps comes first. So a client that follows one task
// can continue after its last step at any node, even if the events were deleted.
type Step struct {
	Attempt uint32
	Status  fsm.Status
}

// String returns the step as the API shows it, in the ids of a task's events: 2-STARTED.
func (s Step) String() string {
	return strconv.FormatUint(uint64(s.Attempt), 10) + "-" + s.Status.String()
}

// ParseStep parses the text that String returns.
func ParseStep(text string) (s Step, ok bool) {
	attempt, status, _ := strings.Cut(text, "-")
	n, err := strconv.ParseUint(attempt, 10, 32)
	s = Step{uint32(n), fsm.Status(fsm.Status_value[status])}
	return s, err == nil && s.Status != fsm.Status_UNKNOWN
}

// Compare returns a negative number if s comes before other, 0 if they are equal, and else a
// positive one.
func (s Step) Compare(other Step) int {
	return cmp.Or(cmp.Compare(s.Attempt, other.Attempt), cmp.Compare(s.rank(), other.rank()))
}

// rank orders the statuses within an attempt. Before the first attempt, a task is SCHEDULED, then
// PENDING. After a failed attempt, it is in RETRY, then PENDING again.
func (s Step) rank() int {
	if s.Status == fsm.Status_PENDING && s.Attempt > 0 {
		return int(fsm.Status_RETRY)*2 + 1
	}
	return int(s.Status) * 2
}

// History returns the changes of a task that can be seen in its record, oldest first. The record
// has only the last 20 attempts.
func History(t *fsm.Task, from Records) []Event {
	var list []Event
	add := func(status fsm.Status, attempt uint32, ms int64) {
		v := ofTask(t, status, attempt, from)
		v.ID, v.Time = Step{attempt, status}.String(), time.UnixMilli(ms).UTC()
		list = append(list, v)
	}
	ready := t.CreatedMs // when the task first became PENDING
	isAgain := func(p *fsm.PastAttempt) bool { return p.Reason == fsm.ReasonAgain }
	if t.Failures == 0 && !slices.ContainsFunc(t.PastAttempts, isAgain) { // otherwise, DueMs belongs to a later attempt
		ready = max(ready, t.DueMs)
	}
	isStep := t.Step.GetPart() == 0 && t.Step != nil
	if t.Status == fsm.Status_SCHEDULED || isStep || ready > t.CreatedMs || len(t.After) > 0 && t.Attempt == 0 {
		add(fsm.Status_SCHEDULED, 0, t.CreatedMs)
	}
	started := t.AssignedMs
	if len(t.PastAttempts) > 0 {
		started = t.PastAttempts[0].StartMs
	}
	endedEarly := t.Status.Final() && t.Attempt == 0 && ((isStep || len(t.After) > 0) && t.DueMs == 0 || t.FinishedMs < ready)
	neverReady := t.Status == fsm.Status_SCHEDULED || endedEarly
	if !neverReady && started != ready {
		add(fsm.Status_PENDING, 0, ready)
	}
	last := uint32(0)
	for _, p := range t.PastAttempts {
		last = p.Attempt
		add(fsm.Status_STARTED, p.Attempt, p.StartMs)
		add(endOf(p), p.Attempt, p.EndMs)
	}
	if t.Attempt > last || t.Parts.GetFirstKey() != nil {
		add(fsm.Status_STARTED, t.Attempt, t.AssignedMs)
	}
	switch {
	case t.Status.Final():
		add(t.Status, t.Attempt, t.FinishedMs)
	case t.Status == fsm.Status_PENDING && t.Attempt > 0 && list[len(list)-1].Status != t.Status.String():
		add(t.Status, t.Attempt, max(t.DueMs, t.AssignedMs))
	}
	return list
}

// endOf returns the status of a task after an attempt that was not the last one.
func endOf(p *fsm.PastAttempt) fsm.Status {
	switch p.Reason {
	case fsm.ReasonWorkerLost, fsm.ReasonCutOff, fsm.ReasonDrain, fsm.ReasonRestored:
		return fsm.Status_PENDING // the task was not at fault
	}
	return fsm.Status_RETRY
}
