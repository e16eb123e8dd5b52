package feed

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/event"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
)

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

// EventFollower is an optional part of Events. Without it, each caller reads and filters all events.
type EventFollower interface {
	// Follow returns the events after a position that match a filter, until stop is called. next waits and
	// fails as Next does.
	Follow(after fsm.EventID, filter event.Filter) (next event.Source, stop func())
}

// events is GET /events.
func (a *API) events(c *rest.Call) (any, error) {
	filter, err := eventFilter(c)
	if err != nil {
		return nil, problem.BadRequest(err.Error())
	}
	if p := restrictEvents(c, &filter); p != nil {
		return nil, p
	}
	after, err := a.eventPosition(c)
	if err != nil {
		return nil, err
	}
	source, stop := a.follow(after, filter)
	defer stop()
	next := func(ctx context.Context) (matching []sentEvent, end bool, err error) {
		events, reached, err := source(ctx)
		if err != nil {
			return nil, false, err
		}
		after, matching = reached, make([]sentEvent, len(events))
		for i, e := range events {
			matching[i] = sentEvent{id: e.ID, json: e.JSON}
		}
		return matching, false, nil
	}
	return a.sendEvents(c, next, func() string { return after.String() })
}

// follow is EventFollower.Follow for any Events.
func (a *API) follow(after fsm.EventID, filter event.Filter) (next event.Source, stop func()) {
	if follower, ok := a.Events.(EventFollower); ok {
		return follower.Follow(after, filter)
	}
	return func(ctx context.Context) (events []*event.Item, _ fsm.EventID, err error) {
		events, after, err = a.Events.Next(ctx, after)
		return event.Matching(events, &filter), after, err
	}, func() {}
}

// eventFilter reads the query parameters that select events.
func eventFilter(c *rest.Call) (event.Filter, error) {
	f := event.Filter{
		Kind: c.Query.Get("kind"), Status: slices.Clone(c.Query["status"]), Type: c.Query.Get("type"),
		Tag: c.Query.Get("tag"), Owner: c.Query.Get("owner"), Workflow: c.Query.Get("workflow"),
	}
	return f, f.Check()
}

// restrictEvents limits a filter to the caller's own tasks and workflows, unless they have the
// scope tasks:read.
func restrictEvents(c *rest.Call, f *event.Filter) *problem.Problem {
	if c.Caller.May(auth.TasksRead) {
		return nil
	}
	if f.Owner != "" && f.Owner != c.Caller.Sub || c.Caller.Sub == "" {
		return access.LacksScope(auth.TasksRead)
	}
	f.Owner = c.Caller.Sub
	return nil
}

// lastEventID returns the id of the last event that the caller has, "" if they have none. A browser
// sends the header when it connects again.
func lastEventID(c *rest.Call) string {
	return cmp.Or(c.Request.Header.Get("Last-Event-ID"), c.Query.Get("after"))
}

// eventPosition returns where the caller wants to start.
func (a *API) eventPosition(c *rest.Call) (after fsm.EventID, err error) {
	id, since := lastEventID(c), c.Query.Get("since")
	switch {
	case id != "":
		var ok bool
		if after, ok = fsm.ParseEventID(id); !ok {
			return after, problem.BadRequest("the id of an event looks like 812-3: take it from the event")
		}
	case since != "":
		at, ok := rest.ParsePast(since, c.Server.Now())
		if !ok {
			return after, problem.BadRequest(rest.ErrNotPast("since").Error())
		}
		if after, err = a.Events.Since(at); err != nil {
			return after, err
		}
	default:
		after = a.Events.End()
	}
	if err := a.Events.Check(c.Context(), after); err != nil {
		return after, failEvents(err)
	}
	return after, nil
}

// failEvents returns the error for a request for events that failed with err.
func failEvents(err error) error {
	if errors.Is(err, fsm.ErrEventsGone) {
		return errEventsGone
	}
	return err
}

var errEventsGone = &problem.Problem{
	Code: fsm.ErrEventsGone.Code(), Message: "Some events after this one are no longer kept.",
	Detail: "Start again without an id: first ask GET /events for new events, then GET /task for the tasks " +
		"that have changed in the meantime.",
}

// This section sends events, which are the changes of tasks and workflows. An answer is a stream of
// server-sent events, a stream of JSON lines, or with ?wait=, one JSON object with a list.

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
	id         string
	json       []byte
	isProgress bool // it has no id, because only the latest progress counts
}

// sendEvents answers with events, in the form that the caller wants. reached returns the id after
// which the caller can continue.
func (a *API) sendEvents(c *rest.Call, next eventSource, reached func() string) (any, error) {
	if c.Query.Has("wait") {
		return sendEventPage(c, next, reached)
	}
	a.streamEvents(c, next, reached)
	return nil, nil
}

// streamEvents sends events until there are no more, or until the client has to connect again.
func (a *API) streamEvents(c *rest.Call, next eventSource, reached func() string) {
	a.Streams.Inc()
	defer a.Streams.Dec()
	asLines := c.AcceptsLines()
	contentType := rest.TypeEvents
	if asLines {
		contentType = rest.TypeLines
	}
	c.Header()["Cache-Control"] = []string{"no-store"}
	out := c.Stream(contentType)
	pulse, lastLine := func() string { return positionEvent(reached()) }, rest.ProblemEvent
	if asLines {
		pulse, lastLine = func() string { return "\n" }, rest.ProblemLine
	}
	out.SetLastLine(lastLine)
	c.Buf = nil                                           // an earlier request may have left a large one
	if _, err := out.Write([]byte(pulse())); err != nil { // sends the headers
		return
	}
	lastSent := time.Now()
	for {
		ctx, cancel := context.WithDeadline(c.Request.Context(), lastSent.Add(rest.AnswerPulse))
		events, end, err := next(ctx)
		cancel()
		if errors.Is(err, fsm.ErrEventsGone) { // a client that has no id yet would start again after the gap
			_, _ = out.Write(lastLine(errEventsGone)) // an error means that the client has gone
			return
		}
		if err != nil || c.Request.Context().Err() != nil {
			// The client connects again, and continues or learns what is wrong.
			c.Server.Logger.Debug("stream of events ended", "request", c.RequestID(), "err", err)
			return
		}
		switch {
		case len(events) > 0:
			err, lastSent = a.writeEvents(out, events, asLines), time.Now()
		case !end && time.Since(lastSent) >= rest.AnswerPulse:
			_, err = out.Write([]byte(pulse()))
			lastSent = time.Now()
		}
		if end || err != nil {
			return
		}
	}
}

// writeEvents sends events in parts of limited size. Streams share the buffers, because most of them wait.
func (a *API) writeEvents(out *rest.Stream, events []sentEvent, asLines bool) error {
	shared, ok := a.buffers.Get().(*[]byte)
	if !ok {
		shared = new([]byte)
	}
	defer a.buffers.Put(shared)
	b := (*shared)[:0]
	for i, e := range events {
		switch {
		case asLines:
			b = append(append(b, e.json...), '\n')
		case e.isProgress: // with a type of its own, it does not reach a page's onmessage
			b = append(append(append(b, "event: progress\ndata: "...), e.json...), "\n\n"...)
		default:
			b = append(append(b, "id: "...), e.id...)
			b = append(append(append(b, "\ndata: "...), e.json...), "\n\n"...)
		}
		if len(b) > rest.SendLinesAt || i == len(events)-1 {
			if _, err := out.Write(b); err != nil {
				return err
			}
			b = b[:0]
		}
	}
	*shared = b
	return nil
}

// positionEvent returns a server-sent event without data. A browser passes nothing to the page, but continues
// after this id if it has to connect again, even if it never got an event that matches its filter.
func positionEvent(id string) string {
	if id == "" {
		return ":\n"
	}
	return "id: " + id + "\n\n"
}

// sendEventPage answers with the next events as soon as there are some, or with none after the time in
// ?wait=.
func sendEventPage(c *rest.Call, next eventSource, reached func() string) (any, error) {
	c.ExtendDeadline(c.Wait)
	ctx, cancel := context.WithTimeout(c.Request.Context(), c.Wait)
	defer cancel()
	giveUp := time.Now().Add(c.Wait + maxEventScan)
	var events []sentEvent
	var err error
	end := false
	for before, first := "", true; err == nil && len(events) == 0 && !end; first = false {
		if !first && ctx.Err() != nil && (before == reached() || time.Now().After(giveUp)) {
			break
		}
		before = reached()
		events, end, err = next(ctx)
	}
	if err != nil {
		return nil, failEvents(err)
	}
	b := append(c.Buf[:0], `{"events":[`...)
	for i, e := range events {
		b = append(jsonbuf.Comma(b, i > 0), e.json...)
	}
	b = jsonbuf.Text(append(b, ']'), "after", reached())
	if end {
		b = strconv.AppendBool(append(b, `,"end":`...), end)
	}
	return c.JSON(http.StatusOK, append(b, '}')), nil
}
