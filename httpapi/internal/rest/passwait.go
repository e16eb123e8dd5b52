package rest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"time"

	"pytasks/httpapi/internal/problem"
)

// Waits and streams last long enough that this node or the other one may stop in the meantime. This file makes
// them end as they do on a node that holds the log.

// stopGrace is how long a stream goes on while this node shuts down. Tasks that still run there need the
// results that are ready.
const stopGrace = 500 * time.Millisecond

// maxRefusals is how often a wait for events is repeated after a 503. A node that shuts down gives that answer,
// and this one needs a moment to learn that it should use another.
const maxRefusals = 10

// goElsewhere is how the last line of a stream of results begins if its node shuts down.
const goElsewhere = `{"code":"no_leader"`

var errStreamEnded = problem.New("no_leader", "This node is shutting down. "+
	"Send the remaining ids again, to another node if possible.")

// await returns the beginning of the answer to a read with ?wait=. As with a local wait, a task lends its CPUs,
// and the wait ends early if this node stops, but not if the other one does.
func (p *passing) await(ctx context.Context) (*http.Response, error) {
	p.until = time.Now().Add(p.Wait)
	if p.Task != nil && p.route.Or202 {
		waiting, cancel := context.WithDeadline(ctx, p.until)
		defer cancel()
		defer p.Server.LendCPUs(waiting, p.Task)()
	}
	waiting, cancel := context.WithCancel(ctx)
	p.cancels = append(p.cancels, cancel)
	running := p.Server.OnStop(cancel)
	answer, err := p.send(waiting)
	for refusals := 0; err == nil && time.Until(p.until) > passPause; {
		if answer.StatusCode == http.StatusServiceUnavailable && refusals < maxRefusals && p.route.Streams {
			refusals++
		} else if answer.StatusCode != http.StatusAccepted {
			break
		}
		answer.Body.Close()
		time.Sleep(passPause)
		answer, err = p.send(waiting)
	}
	if running() {
		return answer, err
	}
	if err == nil {
		answer.Body.Close()
	}
	p.until = time.Now()
	return p.send(ctx)
}

// startAndAwait starts a task or a workflow, and waits for it with a second request. That one can be repeated at
// another node, and if it fails, the caller still gets the id.
func (p *passing) startAndAwait(ctx context.Context) (*http.Response, error) {
	first, err := p.send(ctx)
	if err != nil || first.StatusCode != http.StatusOK {
		return first, err
	}
	text, err := io.ReadAll(first.Body)
	first.Body.Close()
	var started struct {
		ID, Type string
		Warnings []string
	}
	if err != nil || json.Unmarshal(text, &started) != nil {
		return nil, errNoAnswer
	}
	first.StatusCode, first.Body = http.StatusAccepted, io.NopCloser(bytes.NewReader(text))
	p.ReleaseBody()
	location := first.Header.Get("Location") // every task has one
	p.method, p.url = http.MethodGet, url.URL{Path: cmp.Or(location, "/workflows/"+started.ID)}
	p.reads, p.body, p.upload, p.Warnings = true, nil, nil, started.Warnings
	g, isGuarded := p.Writer.(*guard)
	if isGuarded {
		ctx = g.ctx
	}
	answer, err := p.await(ctx)
	if err != nil {
		return first, nil
	}
	// An unfinished task is shown in full, an unfinished workflow only with its id.
	shows := answer.StatusCode == http.StatusOK || answer.StatusCode == http.StatusAccepted && started.Type != ""
	if !shows || isGuarded && g.recheck() != nil {
		answer.Body.Close()
		return first, nil
	}
	if location != "" {
		answer.Header.Set("Location", location)
	}
	return answer, nil
}

// isEndless reports whether the answer is a stream that waits for tasks or events.
func (p *passing) isEndless() bool {
	follow, _ := p.QueryFlag("follow") // the other node refuses an invalid one
	return follow || p.route.Reads || p.route.Streams && !p.Query.Has("wait")
}

// endWhenQuiet calls end after stopGrace, or later if the client is just getting a long line. It may run after
// the request.
func (p *passing) endWhenQuiet(ctx context.Context, end func()) {
	defer end()
	for waits := true; waits; waits = p.midLine.Load() {
		select {
		case <-time.After(stopGrace):
		case <-ctx.Done():
			return
		}
	}
}

// relayStream copies an endless answer. If that breaks off, it tells the client to resume, in the route's own way.
func (p *passing) relayStream(answer *http.Response) error {
	out := &Stream{c: p.Call}
	if err := out.Flush(); err != nil {
		return err
	}
	contentType := answer.Header.Get("Content-Type")
	if p.route.Streams && contentType == TypeEvents[0] {
		out.SetLastLine(func(why *problem.Problem) []byte {
			return []byte("event: error\ndata: " + string(ProblemLine(why)) + "\n")
		})
	} else if p.route.Streams || p.route.Reads {
		out.SetLastLine(ProblemLine)
	}
	var ended error
	for buf := make([]byte, 16<<10); ended == nil; {
		var n int
		if n, ended = answer.Body.Read(buf); n == 0 {
			continue
		}
		// That line is not true of this node. A client that knows no other one would give up, while it resumes
		// after a closed connection.
		last := bytes.LastIndexByte(buf[:n-1], '\n') + 1
		if p.route.Reads && (last > 0 || !p.midLine.Load()) && bytes.HasPrefix(buf[last:n], []byte(goElsewhere)) {
			_, err := out.Write(buf[:last])
			return cmp.Or(err, io.ErrUnexpectedEOF)
		}
		p.midLine.Store(buf[n-1] != '\n' && contentType != TypeText[0])
		if _, err := out.Write(buf[:n]); err != nil {
			return err
		}
	}
	p.ExtendDeadline(0) // the last part may have been sent long ago
	switch {
	case ended == io.EOF, p.route.Streams && !p.midLine.Load():
		return nil
	case p.route.Reads && !p.midLine.Load() && errors.Is(ended, context.Canceled):
		_, ended = out.Write(ProblemLine(errStreamEnded))
	}
	return ended
}
