package httpapi

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/event"
	"pytasks/httpapi/wire"
)

// This file sends events, which are the changes of tasks and workflows. An answer is a stream of
// server-sent events, a stream of JSON lines, or with ?wait=, one JSON object with a list.

// Events are the changes of tasks and workflows, as this node has applied them. Positions are the
// same at all nodes. Errors carry the codes of package fsm.
type Events interface {
	event.Records
	// Next returns the events after a position, and the position of the last one that it has read.
	// It waits for events until ctx ends, and then returns none, and no error. The error is
	// fsm.ErrEventsGone if events after the position were deleted, and fsm.ErrNoLeader if this node
	// is cut off or shuts down.
	Next(ctx context.Context, after fsm.EventID) (events []*event.Item, reached fsm.EventID, err error)
	// Check returns fsm.ErrEventsGone if a reader cannot continue after a position, and
	// fsm.ErrUpgradeNeeded if the cluster has no events yet.
	Check(ctx context.Context, after fsm.EventID) error
	// Since returns the position before the first event at a time or later.
	Since(at time.Time) (fsm.EventID, error)
	// End returns the position after all events.
	End() fsm.EventID
}

// TaskWatcher is an optional part of Events. Without it, a caller who follows one task reads the events
// of all tasks.
type TaskWatcher interface {
	// WatchTask follows the changes of a task until stop is called. wait returns true when this node's
	// record may have changed since the last call, and false when ctx ends. Its errors are those of Next.
	WatchTask(task fsm.Key) (wait func(ctx context.Context) (changed bool, err error), stop func())
}

const (

	// maxEventScan is how much longer than ?wait= a request may take to search old events for those
	// that match its filter.
	maxEventScan = time.Second
)

// eventSource returns the next events for a caller. It waits for some until ctx ends. end is true
// if there will be no more.
type eventSource func(ctx context.Context) (events []sentEvent, end bool, err error)

// sentEvent is an event as JSON on one line.
type sentEvent struct {
	id   string
	json []byte
}

// events is GET /events.
func (c *call) events() (any, error) {
	filter, err := c.eventFilter()
	if err != nil {
		return nil, badRequest(err.Error())
	}
	if p := c.restrictEvents(&filter); p != nil {
		return nil, p
	}
	after, err := c.eventPosition()
	if err != nil {
		return nil, err
	}
	next := func(ctx context.Context) (matching []sentEvent, end bool, err error) {
		var all []*event.Item
		if all, after, err = c.api.Events.Next(ctx, after); err != nil {
			return nil, false, err
		}
		for _, e := range all {
			if filter.Matches(e) {
				matching = append(matching, sentEvent{e.ID, e.JSON})
			}
		}
		return matching, false, nil
	}
	return c.sendEvents(next, func() string { return after.String() })
}

// eventFilter reads the query parameters that select events.
func (c *call) eventFilter() (event.Filter, error) {
	f := event.Filter{
		Kind: c.query.Get("kind"), Status: slices.Clone(c.query["status"]), Type: c.query.Get("type"),
		Tag: c.query.Get("tag"), Owner: c.query.Get("owner"), Workflow: c.query.Get("workflow"),
	}
	return f, f.Check()
}

// restrictEvents limits a filter to the caller's own tasks and workflows, unless they have the
// scope tasks:read.
func (c *call) restrictEvents(f *event.Filter) *problem {
	if c.caller.May(auth.TasksRead) {
		return nil
	}
	if f.Owner != "" && f.Owner != c.caller.Sub || c.caller.Sub == "" {
		return lacksScope(auth.TasksRead)
	}
	f.Owner = c.caller.Sub
	return nil
}

// lastEventID returns the id of the last event that the caller has, "" if they have none.
func (c *call) lastEventID() string {
	if id := c.r.Header.Get("Last-Event-ID"); id != "" { // a browser sends it when it connects again
		return id
	}
	return c.query.Get("after")
}

// eventPosition returns where the caller wants to start.
func (c *call) eventPosition() (after fsm.EventID, err error) {
	id, since := c.lastEventID(), c.query.Get("since")
	switch {
	case id != "":
		var ok bool
		if after, ok = fsm.ParseEventID(id); !ok {
			return after, badRequest("the id of an event looks like 812-3: take it from the event")
		}
	case since != "":
		at, ok := parsePast(since, c.api.Now())
		if !ok {
			return after, badRequest(errNotPast("since").Error())
		}
		if after, err = c.api.Events.Since(at); err != nil {
			return after, err
		}
	default:
		after = c.api.Events.End()
	}
	ctx, cancel := c.context()
	defer cancel()
	if err := c.api.Events.Check(ctx, after); err != nil {
		return after, c.failEvents(err)
	}
	return after, nil
}

// failEvents returns the error for a request for events that failed with err.
func (c *call) failEvents(err error) error {
	if errors.Is(err, fsm.ErrEventsGone) {
		return eventsGone()
	}
	return err
}

func eventsGone() *problem {
	return &problem{
		code: fsm.ErrEventsGone.Code(), message: "Some events after this one are no longer kept.",
		detail: "Start again without an id: first ask GET /events for new events, then GET /task for the tasks " +
			"that have changed in the meantime.",
	}
}

// taskEvents is GET /task/:id/events: the history of a task, then its changes until it is finished.
func (c *call) taskEvents() (any, error) {
	id := c.params.ByName("id")
	last, hasLast := event.Step{}, c.lastEventID() != ""
	if hasLast {
		var ok bool
		if last, ok = event.ParseStep(c.lastEventID()); !ok {
			return nil, badRequest("the id of an event of a task looks like 1-STARTED: take it from the event")
		}
	}
	after := c.api.Events.End() // before reading the record, so that no change is missed
	t, err := c.visibleTask(id)
	if err != nil {
		return nil, err
	}
	if hasLast && t.Status.Final() && last.Status.Final() && !c.query.Has("wait") {
		return &reply{status: http.StatusNoContent}, nil // after any other answer, a browser would connect again
	}
	ctx, cancel := c.context()
	defer cancel()
	if err := c.api.Events.Check(ctx, after); err != nil {
		return nil, c.failEvents(err)
	}
	awaitChange, stop := c.watchTask(fsm.Key(t.Key), after)
	defer stop()
	next := func(ctx context.Context) (changes []sentEvent, end bool, err error) {
		for {
			for _, v := range event.History(t, c.api.Events) {
				step, _ := event.ParseStep(v.ID)
				if hasLast && step.Compare(last) <= 0 {
					continue
				}
				text, err := v.Encode()
				if err != nil {
					return nil, false, err
				}
				changes = append(changes, sentEvent{v.ID, text})
				last, hasLast = step, true
			}
			if len(changes) > 0 || t.Status.Final() || ctx.Err() != nil {
				return changes, t.Status.Final(), nil
			}
			if changed, err := awaitChange(ctx); err != nil || !changed {
				return nil, false, err
			}
			t, err = c.api.Tasks.Task(c.r.Context(), id, Stale)
			if err != nil { // a user may have deleted the task
				return nil, codeOf(err) == wire.CodeNotFound, ignoreNotFound(err)
			}
		}
	}
	return c.sendEvents(next, func() string {
		if !hasLast {
			return "" // without an id, a client gets the whole history
		}
		return last.String()
	})
}

// watchTask is TaskWatcher.WatchTask for any Events. after is a position from before the caller read the task.
func (c *call) watchTask(task fsm.Key, after fsm.EventID) (wait func(context.Context) (bool, error), stop func()) {
	if watcher, ok := c.api.Events.(TaskWatcher); ok {
		return watcher.WatchTask(task)
	}
	return func(ctx context.Context) (changed bool, err error) {
		for ctx.Err() == nil && !changed && err == nil {
			var events []*event.Item
			events, after, err = c.api.Events.Next(ctx, after)
			if errors.Is(err, fsm.ErrEventsGone) { // the task's record shows what was missed
				after = c.api.Events.End()
				return true, nil
			}
			changed = slices.ContainsFunc(events, func(e *event.Item) bool { return e.Key == task })
		}
		return changed, err
	}, func() {}
}

func ignoreNotFound(err error) error {
	if codeOf(err) == wire.CodeNotFound {
		return nil
	}
	return err
}

// sendEvents answers with events, in the form that the caller wants. reached returns the id after
// which the caller can continue.
func (c *call) sendEvents(next eventSource, reached func() string) (any, error) {
	if c.query.Has("wait") {
		return c.sendEventPage(next, reached)
	}
	c.streamEvents(next, reached)
	return nil, nil
}

// streamEvents sends events until there are no more, or until the client has to connect again.
func (c *call) streamEvents(next eventSource, reached func() string) {
	c.api.eventStreams.Inc()
	defer c.api.eventStreams.Dec()
	asLines := c.acceptsLines()
	contentType := typeEvents
	if asLines {
		contentType = typeLines
	}
	c.w.Header()["Cache-Control"] = []string{"no-store"}
	out := c.stream(contentType)
	pulse, lastLine := func() string { return positionEvent(reached()) }, problemEvent
	if asLines {
		pulse, lastLine = func() string { return "\n" }, problemLine
	}
	out.setLastLine(lastLine)
	if _, err := out.Write([]byte(pulse())); err != nil { // sends the headers
		return
	}
	lastSent := time.Now()
	for {
		ctx, cancel := context.WithDeadline(c.r.Context(), lastSent.Add(answerPulse))
		events, end, err := next(ctx)
		cancel()
		if errors.Is(err, fsm.ErrEventsGone) { // a client that has no id yet would start again after the gap
			_, _ = out.Write(lastLine(eventsGone())) // an error means that the client has gone
			return
		}
		if err != nil || c.r.Context().Err() != nil {
			// The client connects again, and continues or learns what is wrong.
			c.api.Logger.Debug("stream of events ended", "request", c.requestID(), "err", err)
			return
		}
		c.buf = c.buf[:0]
		for _, e := range events {
			if len(c.buf) > sendLinesAt { // so that thousands of readers do not need much memory
				if _, err := out.Write(c.buf); err != nil {
					return
				}
				c.buf = c.buf[:0]
			}
			if asLines {
				c.buf = append(append(c.buf, e.json...), '\n')
				continue
			}
			c.buf = append(append(c.buf, "id: "...), e.id...)
			c.buf = append(append(append(c.buf, "\ndata: "...), e.json...), "\n\n"...)
		}
		if len(events) == 0 && !end && time.Since(lastSent) >= answerPulse {
			c.buf = append(c.buf, pulse()...)
		}
		if len(c.buf) > 0 {
			if _, err := out.Write(c.buf); err != nil {
				return
			}
			lastSent = time.Now()
		}
		if end {
			return
		}
	}
}

// positionEvent returns a server-sent event without data. A browser passes nothing to the page, but continues
// after this id if it has to connect again, even if it never got an event that matches its filter.
func positionEvent(id string) string {
	if id == "" {
		return ":\n"
	}
	return "id: " + id + "\n\n"
}

// problemEvent returns a problem as a server-sent event of the type "error".
func problemEvent(p *problem) []byte {
	return slices.Concat([]byte("event: error\ndata: "), problemLine(p), []byte("\n"))
}

// sendEventPage answers with the next events as soon as there are some, or with none after the time in
// ?wait=.
func (c *call) sendEventPage(next eventSource, reached func() string) (any, error) {
	wait, err := parseWait(c.query)
	if err != nil {
		return nil, err
	}
	c.extendDeadline(wait)
	ctx, cancel := context.WithTimeout(c.r.Context(), wait)
	defer cancel()
	giveUp := time.Now().Add(wait + maxEventScan)
	var events []sentEvent
	end := false
	for before, first := "", true; err == nil && len(events) == 0 && !end; first = false {
		if !first && ctx.Err() != nil && (before == reached() || time.Now().After(giveUp)) {
			break
		}
		before = reached()
		events, end, err = next(ctx)
	}
	if err != nil {
		return nil, c.failEvents(err)
	}
	b := append(c.buf[:0], `{"events":[`...)
	for i, e := range events {
		if i > 0 {
			b = append(b, ',')
		}
		b = append(b, e.json...)
	}
	b = appendText(append(b, ']'), "after", reached())
	if end {
		b = strconv.AppendBool(append(b, `,"end":`...), end)
	}
	return c.json(http.StatusOK, append(b, '}')), nil
}
