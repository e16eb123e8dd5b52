package client

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"
)

// logSilence is how long a node may send nothing of a log before it counts as lost. It sends an empty line
// every 5 s.
const logSilence = 15 * time.Second

var (
	errSilent  = fmt.Errorf("the node has sent nothing for %s", logSilence)
	errLogText = errors.New("the node runs an older release, which sends logs only as text")
)

// Log copies what a task has printed to w. With follow, it continues until the task is finished. If the
// connection ends before that, Log continues at the same place, at any node. It gives up if no node
// responds for RetryFor.
func (c *Client) Log(ctx context.Context, id string, follow bool, w io.Writer) error {
	if !follow {
		return c.logAsText(ctx, id, false, &logCopy{w: w})
	}
	f := &logFollower{c: c, id: id, log: &logCopy{w: w}}
	next := f.follow
	for giveUp := time.Now(); ; {
		err := next(ctx)
		if f.alive && !f.ended {
			giveUp = time.Now().Add(c.RetryFor)
			c.preferred.Store((c.preferred.Load() + 1) % int32(len(c.Addrs))) // this one may be cut off
		}
		_, refused := errors.AsType[*APIError](err)
		switch {
		case f.ended || refused:
			return err
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.Is(err, errLogText):
			next = f.followText
			continue
		case errors.Is(err, errSilent) && f.after == "": // an older node responds only when the task prints
		case time.Now().After(giveUp):
			return fmt.Errorf("read the log of task %s: %w", id, err)
		}
		if err := Pause(ctx, minWait); err != nil {
			return err
		}
	}
}

// logFollower copies a log from responses with JSON lines, or with text if only older nodes respond.
type logFollower struct {
	c     *Client
	id    string
	log   *logCopy
	after string // the position after what was copied
	alive bool   // the last response had at least one line, or has lasted
	ended bool   // the log is complete, or its writer has failed
}

// follow copies what one response has.
func (f *logFollower) follow(ctx context.Context) error {
	f.alive = false
	r := request{method: http.MethodGet, path: taskPath(f.id) + "/logs", query: url.Values{"follow": {"1"}}, lines: true}
	if f.after != "" {
		r.query.Set("after", f.after)
	}
	var broken error // of a response that has begun
	var older error  // errLogText or errSilent, if any node has behaved like one of an older release
	err := f.c.tryNodes(ctx, r, func(base string) error {
		defer f.c.keepRenewing(ctx, base)()
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		silence := time.AfterFunc(logSilence, func() { cancel(errSilent) })
		defer silence.Stop()
		resp, err := f.c.open(ctx, base, r)
		refused, _ := errors.AsType[*APIError](err)
		switch {
		case f.after != "" && refused != nil && refused.Status == http.StatusBadRequest: // it does not know ?after=
			older = errLogText
			return older
		case f.after == "" && errors.Is(err, errSilent):
			older = errSilent
			return err
		case err != nil:
			return err
		}
		defer resp.Body.Close()
		if broken = errLogText; isLines(resp) {
			broken = f.copy(readerFunc(func(p []byte) (int, error) {
				silence.Reset(logSilence)
				defer silence.Stop() // the writer may take any time, for example if it leads to a pager
				n, err := resp.Body.Read(p)
				return n, sendError(ctx, err)
			}))
		}
		return nil
	})
	switch {
	case err == nil:
		return broken
	case older != nil && isUnavailable(err):
		return older
	}
	return err
}

// isUnavailable reports whether tryNodes has found no node that could answer.
func isUnavailable(err error) bool {
	refused, ok := errors.AsType[*APIError](err)
	return !ok || refused.fromProxy() || refused.Status == http.StatusServiceUnavailable
}

// followText is follow for text, which nodes of all releases send. It leaves out what was copied before.
func (f *logFollower) followText(ctx context.Context) error {
	f.log.began = time.Time{}
	at := f.log.at
	err := f.c.logAsText(ctx, f.id, true, f.log)
	f.alive = f.log.at != at || !f.log.began.IsZero() && time.Since(f.log.began) >= slowFailure
	f.ended = err == nil || f.log.failed
	return err
}

func (f *logFollower) copy(body io.Reader) error {
	for lines := bufio.NewReader(body); ; {
		text, err := lines.ReadBytes('\n')
		if err != nil {
			return fmt.Errorf("lost the connection: %w", err)
		}
		var line struct {
			After  string `json:"after"`
			Text   string `json:"text"`
			Base64 []byte `json:"base64"`
			End    bool   `json:"end"`
		}
		if len(bytes.TrimSpace(text)) > 0 {
			if err := json.Unmarshal(text, &line); err != nil {
				return fmt.Errorf("decode a line: %w", err)
			}
		}
		if line.After != "" {
			if _, err := f.log.Write(append(line.Base64, line.Text...)); err != nil {
				f.ended = true
				return err
			}
			f.after = line.After
		}
		if f.alive, f.ended = true, line.End; f.ended {
			return nil
		}
	}
}

// logAsText is Log for a response without positions.
func (c *Client) logAsText(ctx context.Context, id string, follow bool, log *logCopy) error {
	next := func() (request, error) {
		r := request{method: http.MethodGet, path: taskPath(id) + "/logs"}
		if log.at > 0 {
			sofar, err := c.do(ctx, r)
			if log.repeated = len(sofar); err != nil {
				return r, err
			}
		}
		if follow {
			r.query = url.Values{"follow": {"1"}}
		}
		return r, nil
	}
	err := c.readStream(ctx, next, log.copy)
	if _, refused := errors.AsType[*APIError](err); err != nil && !refused && !follow && log.tail != nil {
		return fmt.Errorf("read the log of task %s: %w", id, err)
	}
	return err
}

// logTail is how many bytes a logCopy remembers to find its place again.
const logTail = 512

// logCopy copies a log from several responses, each of which starts at the beginning.
type logCopy struct {
	w        io.Writer
	at       int       // how much of the last response was copied
	tail     []byte    // the last bytes that were copied
	repeated int       // about how much of the next response is old output
	began    time.Time // when the last response began
	failed   bool      // w has returned an error
}

func (l *logCopy) copy(body io.Reader) error {
	if l.began = time.Now(); l.at > 0 {
		old, err := io.ReadAll(io.LimitReader(body, int64(l.repeated)))
		if err != nil {
			return err
		}
		if err := l.continueIn(old); err != nil {
			return err
		}
	}
	_, err := io.Copy(l, body)
	return err
}

// continueIn copies the end of a log from where the last response broke off. That place moves if the node has
// left out the middle of a long log.
func (l *logCopy) continueIn(log []byte) error {
	if l.at > len(log) || !bytes.HasSuffix(log[:l.at], l.tail) {
		found := bytes.LastIndex(log, l.tail)
		if l.at = found + len(l.tail); found < 0 {
			l.at = 0
			if _, err := io.WriteString(l.w, "\n--- the connection was renewed; the log starts again ---\n"); err != nil {
				l.failed = true
				return err
			}
		}
	}
	_, err := l.Write(log[l.at:])
	return err
}

// Write copies new output.
func (l *logCopy) Write(part []byte) (int, error) {
	l.at += len(part)
	l.tail = append(l.tail, part...)
	l.tail = l.tail[max(0, len(l.tail)-logTail):]
	n, err := l.w.Write(part)
	l.failed = err != nil
	return n, err
}
