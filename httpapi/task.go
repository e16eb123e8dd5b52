package httpapi

import (
	"context"
	"net/http"
	"strconv"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
)

const (
	defaultLimit = 50   // of GET /task
	maxLimit     = 1000 // of all requests that take the filters of GET /task
	// maxListBytes is about how many bytes of args and results a page of GET /task has at most.
	maxListBytes = 8 << 20
	previewBytes = 200 // length of the preview of args in lists
)

// getTask is GET /task/:id.
func (c *call) getTask() (any, error) {
	id := c.params.ByName("id")
	wait, err := parseWait(c.query)
	if err != nil {
		return nil, err
	}
	consistency, err := parseConsistency(c.query)
	if err != nil {
		return nil, err
	}
	omitArgs, err := c.queryFlag("omit_args")
	if err != nil {
		return nil, err
	}
	var t *fsm.Task
	status := http.StatusOK
	if wait > 0 {
		if t, err = c.waitFor(id, wait); err == nil {
			status = waitStatus(t)
		}
	} else {
		ctx, cancel := c.context()
		defer cancel()
		t, err = c.api.Tasks.Task(ctx, id, consistency)
	}
	if err == nil && !c.maySee(t) {
		err = fsm.ErrNotFound
	}
	var v any
	if err == nil {
		v, err = c.sendTask(t, status, !omitArgs)
	}
	if err != nil {
		return nil, c.failTask(err, id)
	}
	return v, nil
}

// waitFor waits until a task is finished and returns it. If that takes longer than wait, it returns
// the unfinished task.
func (c *call) waitFor(id string, wait time.Duration) (*fsm.Task, error) {
	return await(c, wait, func(ctx context.Context) (*fsm.Task, error) { return c.api.Tasks.Wait(ctx, id) })
}

// waitStatus is the status of an answer with a task that the caller waited for.
func waitStatus(t *fsm.Task) int {
	if t.Status.Final() {
		return http.StatusOK
	}
	return http.StatusAccepted
}

// visibleTask returns a task that the caller may see.
func (c *call) visibleTask(id string) (t *fsm.Task, err error) {
	ctx, cancel := c.context()
	defer cancel()
	t, err = c.api.Tasks.Task(ctx, id, Default)
	if err == nil && !c.maySee(t) {
		err = fsm.ErrNotFound
	}
	if err != nil {
		return nil, c.failTask(err, id)
	}
	return t, nil
}

// failTask returns the error for a failed read of one task.
func (c *call) failTask(err error, id string) error {
	return c.failFind(err, noSuchTask(id))
}

// failFind returns the error for a failed read of one record. notFound is the answer if there is no such record.
func (c *call) failFind(err error, notFound *problem) error {
	switch {
	case codeOf(err) != wire.CodeNotFound:
		return err
	case c.tokenProblem != nil: // with a valid token, the caller might see the record
		return c.tokenProblem
	default:
		return notFound
	}
}

func noSuchTask(id string) *problem {
	return &problem{code: wire.CodeNotFound, message: "There is no task with the id " + id + "."}
}

// cancel is POST /task/:id/cancel. Cancelling a task twice succeeds, so that a caller who got no
// answer can repeat the request.
func (c *call) cancel() (any, error) {
	id := c.params.ByName("id")
	if err := c.mayCancel(id); err != nil {
		return nil, err
	}
	ctx, cancel := c.context()
	defer cancel()
	out, err := c.api.Tasks.Cancel(c.withActor(ctx), id)
	status := fsm.Status_REVOKED
	switch code := codeOf(err); {
	case code == wire.CodeFinished:
		if status = out.GetStatus(); !status.Final() {
			t, err := c.api.Tasks.Task(ctx, id, Default)
			if err != nil {
				return nil, c.failTask(err, id)
			}
			status = t.Status
		}
	case code == wire.CodeNotFound:
		return nil, c.failTask(err, id)
	case err != nil:
		return nil, ofWrite(err, id)
	}
	if status != fsm.Status_REVOKED {
		return nil, &problem{
			message: "The task has already finished.", code: wire.CodeFinished, ids: []string{id}, status: status.String(),
		}
	}
	return wire.Revoked{ID: id, Status: wire.Status(status.String())}, nil
}

// mayCancel returns nil if the caller may cancel a task, otherwise the reason.
func (c *call) mayCancel(id string) error {
	if p := c.mayChangeAny("cancel"); p != nil {
		return p
	}
	if c.caller.May(auth.TasksWrite) {
		return nil
	}
	t, err := c.visibleTask(id)
	if err != nil {
		return err
	}
	return c.mayChangeTask(t, "cancel")
}

// mayChangeAny returns nil if the caller can cancel or delete tasks at all, otherwise the reason.
// how is "cancel" or "delete".
func (c *call) mayChangeAny(how string) error {
	if c.tokenProblem != nil {
		return c.tokenProblem
	}
	if c.task != nil {
		return forbidden("The token of a running task cannot " + how + " tasks.")
	}
	return nil
}

// mayChangeTask returns nil if the caller may cancel or delete this task: their own, or any with
// the scope tasks:write.
func (c *call) mayChangeTask(t *fsm.Task, how string) error {
	if c.caller.May(auth.TasksWrite) || c.caller.Owns(t.Owner) {
		return nil
	}
	return forbidden("This is another user's task. To " + how + " it, you need the `" + auth.TasksWrite + "` scope.")
}

// list is GET /task. It returns the caller's tasks, or all tasks if the caller has the scope
// tasks:read. Args and results may be large, so items include them only with ?fields=, and a page
// ends early when it has maxListBytes of them.
func (c *call) list() (any, error) {
	var show shownFields
	for name := range strings.FieldsFuncSeq(c.query.Get("fields"), func(r rune) bool { return r == ',' }) {
		switch name {
		case "args":
			show.args = true
		case "result":
			show.result = true
		case "preview":
			show.preview = true
		case "retried_as":
			show.retriedAs = true
		default:
			return nil, badRequest("fields must be any of args, result, preview and retried_as, separated by commas; " +
				"all other fields are always included")
		}
	}
	f, consistency, err := c.listFilter(defaultLimit)
	if err != nil {
		return nil, err
	}
	if show.args || show.result {
		f.Bytes = maxListBytes
	}
	if show.preview {
		f.Preview = previewBytes
	}
	ctx, cancel := c.context()
	defer cancel()
	page, err := c.api.Tasks.List(ctx, f, consistency)
	if err != nil {
		return nil, err
	}
	b := append(c.buf[:0], `{"items":[`...)
	for i, t := range page.Tasks {
		if i > 0 {
			b = append(b, ',')
		}
		b = c.appendSummary(b, t, show)
	}
	b = append(b, ']')
	if page.Next != "" {
		b = appendText(b, "next_cursor", page.Next)
	}
	return c.sendTasks(http.StatusOK, append(b, '}'))
}

// listTypes is GET /tasks.
func (c *call) listTypes() (any, error) {
	b := append(c.buf[:0], '{')
	for i, spec := range c.api.Catalog.Specs() {
		if i > 0 {
			b = append(b, ',')
		}
		b = appendString(b, spec.Name)
		b = append(b, `:{"require_authorization":`...)
		b = strconv.AppendBool(b, spec.Protected)
		b = append(b, `,"args":{`...)
		for j := range spec.Params {
			if j > 0 {
				b = append(b, ',')
			}
			b = appendString(b, spec.Params[j].Name)
			b = append(b, ':')
			b = appendString(b, spec.Params[j].Type.String())
		}
		b = append(b, '}')
		if spec.Returns != nil {
			b = appendString(append(b, `,"returns":`...), spec.Returns.String())
		}
		b = append(b, '}')
	}
	return c.json(http.StatusOK, append(b, '}')), nil
}
