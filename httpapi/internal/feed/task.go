package feed

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/event"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/wire"
)

// TaskWatcher is an optional part of Events. Without it, a caller who follows one task reads the events
// of all tasks.
type TaskWatcher interface {
	// WatchTask follows the changes of a task until stop is called. wait returns true when this node's
	// record may have changed since the last call, and false when ctx ends. Its errors are those of Next.
	WatchTask(task fsm.Key) (wait func(ctx context.Context) (changed bool, err error), stop func())
}

// ProgressReader is an optional part of API.Tasks. Without it, streams have no progress.
type ProgressReader interface {
	// Progress asks the node that runs a task for its latest report, and waits only briefly. It returns nil if it
	// gets none.
	Progress(ctx context.Context, t *fsm.Task) *fsm.Progress
}

// progressEvery is how often the stream of a running task looks for new progress.
const progressEvery = 500 * time.Millisecond

// ticket is POST /task/:id/ticket.
func (a *API) ticket(c *rest.Call) (any, error) {
	if c.TokenProblem != nil { // the ticket would not end with the token's user
		return nil, c.TokenProblem
	}
	t, err := tasks.Visible(c, a.Tasks, c.Param("id"))
	if err != nil {
		return nil, err
	}
	return c.NewTicket(t)
}

// taskEvents is GET /task/:id/events: the history of a task, then its changes until it is finished.
func (a *API) taskEvents(c *rest.Call) (any, error) {
	f := &taskFollower{API: a, lastID: lastEventID(c)}
	last, ok := event.ParseStep(f.lastID)
	if f.lastID != "" && !ok {
		return nil, problem.BadRequest("the id of an event of a task looks like 1-STARTED: take it from the event")
	}
	after := a.Events.End() // before reading the record, so that no change is missed
	t, err := tasks.Visible(c, a.Tasks, c.Param("id"))
	if err != nil {
		return nil, err
	}
	if t.Status.Final() && last.Status.Final() && !c.Query.Has("wait") {
		return c.Raw(http.StatusNoContent, nil, nil), nil // after a 200, a browser would connect again
	}
	if err := a.Events.Check(c.Context(), after); err != nil {
		return nil, failEvents(err)
	}
	if !c.AcceptsLines() && !c.Query.Has("wait") { // clients of the other forms take each event for a change
		f.reports, _ = a.Tasks.(ProgressReader)
	}
	awaitChange, stop := a.watchTask(fsm.Key(t.Key), after)
	defer stop()
	f.task, f.awaitChange = t, awaitChange
	return a.sendEvents(c, f.next, func() string { return f.lastID })
}

// taskFollower finds the events of one task for one caller.
type taskFollower struct {
	*API
	task        *fsm.Task
	awaitChange func(context.Context) (changed bool, err error)
	reports     ProgressReader // nil if the caller gets no progress

	lastID       string // of the caller's last event; with "", they get the whole history
	lastProgress []byte // the last progress event that was sent
}

// next is an eventSource.
func (f *taskFollower) next(ctx context.Context) ([]sentEvent, bool, error) {
	for {
		events, err := f.newChanges()
		if err != nil || len(events) > 0 || f.task.Status.Final() || ctx.Err() != nil {
			return events, f.task.Status.Final(), err
		}
		progress, changed, err := f.awaitNews(ctx)
		if err != nil || !changed {
			return progress, false, err
		}
		// By its key, because the id may belong to another task by now.
		if f.task, err = f.Events.TaskByKey(fsm.Key(f.task.Key)); f.task == nil {
			return nil, err == nil, err // a user has deleted the task
		}
	}
}

// newChanges returns the changes in the task's record that the caller does not have.
func (f *taskFollower) newChanges() (changes []sentEvent, err error) {
	last, hasLast := event.ParseStep(f.lastID)
	for _, v := range event.History(f.task, f.Events) {
		// Only the end stops a browser, so it is also sent to one whose id is from before a restore.
		step, _ := event.ParseStep(v.ID)
		if hasLast && step.Compare(last) <= 0 && (!step.Status.Final() || last.Status.Final()) {
			continue
		}
		text, err := v.Encode()
		if err != nil {
			return nil, err
		}
		changes = append(changes, sentEvent{id: v.ID, json: text})
		f.lastID, last, hasLast = v.ID, step, true
	}
	return changes, nil
}

// awaitNews waits until the task's record may have changed, or ctx ends. It returns earlier with new progress.
func (f *taskFollower) awaitNews(ctx context.Context) (progress []sentEvent, changed bool, err error) {
	// Progress belongs to the caller's last event, and this node's record may be older than that.
	if f.reports == nil || f.lastID != (event.Step{Attempt: f.task.Attempt, Status: fsm.Status_STARTED}).String() {
		changed, err = f.awaitChange(ctx)
		return nil, changed, err
	}
	for !changed && err == nil && ctx.Err() == nil {
		if text := f.sharedProgress(ctx); text != nil && !bytes.Equal(text, f.lastProgress) {
			f.lastProgress = text
			return []sentEvent{{json: text, isProgress: true}}, false, nil
		}
		pause, cancel := context.WithTimeout(ctx, progressEvery)
		changed, err = f.awaitChange(pause)
		cancel()
	}
	return nil, changed, err
}

// sharedProgress returns the task's progress as an event, or nil. All streams of an attempt share each answer for a
// moment, so the load on the task's node does not grow with their number.
func (f *taskFollower) sharedProgress(ctx context.Context) []byte {
	t, attempt := f.task, string(f.task.Key)+f.lastID
	read, _ := f.progress.LoadOrStore(attempt, sync.OnceValue(func() []byte {
		p := f.reports.Progress(context.WithoutCancel(ctx), t)
		time.AfterFunc(progressEvery/2, func() { f.progress.Delete(attempt) })
		if p == nil {
			return nil
		}
		// It repeats the event of the start, for clients that read each data line whatever its type.
		history := event.History(t, f.Events)
		v := history[len(history)-1]
		if v.Progress = (&wire.Progress{Fraction: p.Fraction, Text: p.Text}); len(p.Data) > 0 {
			v.Progress.Data = new(json.RawMessage(p.Data))
		}
		text, err := v.Encode()
		if err != nil { // a faulty report must not end the stream
			return nil
		}
		return text
	}))
	return read.(func() []byte)()
}

// watchTask is TaskWatcher.WatchTask for any Events. after is a position from before the caller read the task.
func (a *API) watchTask(task fsm.Key, after fsm.EventID) (wait func(context.Context) (bool, error), stop func()) {
	if watcher, ok := a.Events.(TaskWatcher); ok {
		return watcher.WatchTask(task)
	}
	return func(ctx context.Context) (changed bool, err error) {
		for ctx.Err() == nil && !changed && err == nil {
			var events []*event.Item
			events, after, err = a.Events.Next(ctx, after)
			if errors.Is(err, fsm.ErrEventsGone) { // the task's record shows what was missed
				after = a.Events.End()
				return true, nil
			}
			changed = slices.ContainsFunc(events, func(e *event.Item) bool { return e.Key == task })
		}
		return changed, err
	}, func() {}
}
