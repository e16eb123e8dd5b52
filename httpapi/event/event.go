// Package event describes changes of tasks and workflows, for the API and for webhooks.
package event

import (
	"errors"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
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
		Kind: KindTask, Task: t.ID(), Type: t.Type, Status: status.String(), Attempt: attempt,
		Owner: t.Owner, Tags: t.Tags,
	}
	if t.Step != nil {
		addStep(&v, t.Step, from)
	}
	node := uint32(0)
	if attempt > 0 && attempt == t.Attempt {
		node = t.NodeBoot.GetNode()
	}
	switch {
	case status.Final():
		v.Reason = t.Reason
		if t.Error != nil {
			v.Error = &Failure{Type: t.Error.Type, Message: t.Error.Message}
		}
		if status == fsm.Status_SUCCESS && len(t.Result) <= MaxResult {
			v.Result = t.Result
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
		part := int(step.Part) - 1
		v.Part = &part
	}
}
