package feed

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
)

// This file sends events, which are the changes of tasks and workflows. An answer is a stream of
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
	id   string
	json []byte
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
	pulse, lastLine := func() string { return positionEvent(reached()) }, problemEvent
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
			_, _ = out.Write(lastLine(eventsGone())) // an error means that the client has gone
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
		if asLines {
			b = append(append(b, e.json...), '\n')
		} else {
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

// problemEvent returns a problem as a server-sent event of the type "error".
func problemEvent(p *problem.Problem) []byte {
	return slices.Concat([]byte("event: error\ndata: "), rest.ProblemLine(p), []byte("\n"))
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
		if i > 0 {
			b = append(b, ',')
		}
		b = append(b, e.json...)
	}
	b = jsonbuf.Text(append(b, ']'), "after", reached())
	if end {
		b = strconv.AppendBool(append(b, `,"end":`...), end)
	}
	return c.JSON(http.StatusOK, append(b, '}')), nil
}
