package tasks

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"net/http"
	"unicode/utf8"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/rawjson"
)

// This file sends what a task prints and yields, also while the task runs.

// LogResumer is an optional part of Tasks. Without it, logs are only sent as text.
type LogResumer interface {
	// LogAfter is Tasks.Log from a position on; "" is the beginning. With each part, out gets the position after
	// it, which is valid at every node. With follow, out also gets an empty part, whose position means nothing, at
	// first and after a few seconds without output. The error is ErrLogPosition if after is not a position.
	LogAfter(ctx context.Context, id, after string, follow bool, out func(part []byte, after string) error) error
}

// ErrLogPosition means that a text is not a position in a log.
var ErrLogPosition = errors.New("after must be the field after of a line of this log")

// taskLog is GET /task/:id/logs: what the task has printed. With ?follow=1 the answer continues
// until the task is finished.
func (a *API) taskLog(c *rest.Call) (any, error) {
	if logs, ok := a.Tasks.(LogResumer); ok && c.AcceptsLines() {
		return a.taskLogLines(c, logs)
	}
	if c.Query.Has("after") {
		return nil, problem.BadRequest("after needs the header Accept: " + rest.TypeLines[0])
	}
	return a.followTask(c, rest.TypeText, func(ctx context.Context, id string, follow bool, out *rest.Stream) error {
		return a.Tasks.Log(ctx, id, follow, func(part []byte) error {
			_, err := out.Write(part)
			return err
		})
	})
}

// taskLogLines sends a log as JSON lines. Unlike text, they have room for positions, for empty lines that keep
// the connection open, and for a last line that tells the end of the log from the end of the connection.
func (a *API) taskLogLines(c *rest.Call, logs LogResumer) (any, error) {
	return a.followTask(c, rest.TypeLines, func(ctx context.Context, id string, follow bool, out *rest.Stream) error {
		err := logs.LogAfter(ctx, id, c.Query.Get("after"), follow, func(part []byte, after string) error {
			c.Buf = append(appendLogPart(c.Buf[:0], part, after), '\n')
			_, err := out.Write(c.Buf)
			return err
		})
		if errors.Is(err, ErrLogPosition) {
			return problem.BadRequest(err.Error())
		}
		if err == nil {
			_, err = out.Write([]byte(`{"end":true}` + "\n"))
		}
		return err
	})
}

// appendLogPart appends a part of a log as a JSON object, unless it is empty.
func appendLogPart(b, part []byte, after string) []byte {
	if len(part) == 0 {
		return b
	}
	b = jsonbuf.String(append(b, `{"after":`...), after)
	if utf8.Valid(part) {
		return append(jsonbuf.Text(b, "text", string(part)), '}')
	}
	return append(base64.StdEncoding.AppendEncode(append(b, `,"base64":"`...), part), `"}`...)
}

// ErrNoItems means that a task has finished with a result that is not a list.
var ErrNoItems = errors.New("the result of the task is not a list")

// taskItems is GET /task/:id/items: what the task has yielded, as JSON lines. With ?follow=1 the
// answer continues until the task is finished. The last line has the task's status. If the task
// starts again, a line with the number of the new attempt comes before its items.
func (a *API) taskItems(c *rest.Call) (any, error) {
	return a.followTask(c, rest.TypeLines, func(ctx context.Context, id string, follow bool, out *rest.Stream) error {
		last := uint32(0)
		var stored *fsm.Task // read only if it matters how its items are stored
		t, err := a.Tasks.Items(ctx, id, follow, func(attempt uint32, lines []byte) error {
			if rawjson.MayNeedEscape(lines) {
				if stored == nil {
					var err error
					if stored, err = a.Tasks.Task(ctx, id, rest.Default); err != nil {
						return err
					}
				}
				lines = c.Values(lines, stored.Tagged)
			}
			b := c.Buf[:0]
			if last != 0 && attempt != last {
				b = append(jsonbuf.Int(append(b, `{"attempt":`...), int64(attempt)), "}\n"...)
			}
			last = attempt
			for line := range bytes.Lines(lines) {
				if len(line) > 1 {
					b = append(append(append(b, `{"item":`...), line[:len(line)-1]...), "}\n"...)
				} else {
					b = append(b, '\n') // shows that the connection works
				}
			}
			c.Buf = b
			_, err := out.Write(b)
			return err
		})
		if errors.Is(err, ErrNoItems) {
			p := problem.New(wire.CodeNoItems, "This task did not return a list. GET /task/"+id+" has its result.")
			if !c.Began() {
				return p
			}
			b := jsonbuf.Text(append(c.Buf[:0], `{"status":"SUCCESS"`...), "code", p.Code)
			_, err = out.Write(append(jsonbuf.Text(b, "message", p.Message), "}\n"...))
			return err
		}
		if err != nil {
			return err
		}
		b := append(append(c.Buf[:0], `{"status":"`...), t.Status.String()...)
		b = append(b, '"')
		if t.Status.Final() && t.Error != nil {
			b = append(AppendTaskError(b, t.Error), '}')
		}
		_, err = out.Write(append(b, "}\n"...))
		return err
	})
}

// followTask answers with what read writes to out: the output or the items of a task. With
// ?follow=1, read continues until the task is finished.
func (a *API) followTask(
	c *rest.Call, contentType []string, read func(ctx context.Context, id string, follow bool, out *rest.Stream) error,
) (any, error) {
	id := c.Param("id")
	follow, err := c.QueryFlag("follow")
	if err != nil {
		return nil, err
	}
	if c.TokenProblem != nil {
		return nil, c.TokenProblem
	}
	if !c.Caller.May(auth.TasksRead) {
		if _, err := Visible(c, a.Tasks, id); err != nil {
			return nil, err
		}
	}
	ctx := c.Request.Context()
	if !follow {
		ctx = c.Context()
	}
	err = read(ctx, id, follow, c.Stream(contentType))
	switch {

	case err != nil:
		return nil, failTask(c, err, id)
	case !c.Began(): // the task has printed nothing
		c.BeginAnswer(http.StatusOK, contentType)
	}
	return nil, nil
}
