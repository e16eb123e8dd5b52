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
func (c *call) getTask() {
	id := c.params.ByName("id")
	wait, err := parseWait(c.query)
	if err != nil {
		c.badQuery(err.Error())
		return
	}
	consistency, err := parseConsistency(c.query)
	if err != nil {
		c.badQuery(err.Error())
		return
	}
	omitArgs, ok := c.queryFlag("omit_args")
	if !ok {
		return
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
	if err == nil {
		err = c.sendTask(t, status, !omitArgs)
	}
	if err != nil {
		c.failTask(err, id)
	}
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

// visibleTask returns a task that the caller may see. If ok is false, it has already answered with
// an error.
func (c *call) visibleTask(id string) (t *fsm.Task, ok bool) {
	ctx, cancel := c.context()
	defer cancel()
	t, err := c.api.Tasks.Task(ctx, id, Default)
	if err == nil && !c.maySee(t) {
		err = fsm.ErrNotFound
	}
	if err != nil {
		c.failTask(err, id)
		return nil, false
	}
	return t, true
}

// failTask answers a failed read of one task.
func (c *call) failTask(err error, id string) { c.failFind(err, noSuchTask(id)) }

// failFind answers a failed read of one record. notFound is the answer if there is no such record.
func (c *call) failFind(err error, notFound *problem) {
	switch {
	case codeOf(err) != wire.CodeNotFound:
		c.failRead(err)
	case c.tokenProblem != nil: // with a valid token, the caller might see the record
		c.refuse(c.tokenProblem)
	default:
		c.refuse(notFound)
	}
}

func noSuchTask(id string) *problem {
	return &problem{code: wire.CodeNotFound, message: "There is no task with the id " + id + "."}
}

// revokedView is the answer to POST /task/:id/cancel.
type revokedView struct {
	ID     string      `json:"id"`
	Status statusShape `json:"status"`
}

// cancel is POST /task/:id/cancel. Cancelling a task twice succeeds, so that a caller who got no
// answer can repeat the request.
func (c *call) cancel() {
	id := c.params.ByName("id")
	if !c.mayCancel(id) {
		return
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
				c.failTask(err, id)
				return
			}
			status = t.Status
		}
	case code == wire.CodeNotFound:
		c.failTask(err, id)
		return
	case err != nil:
		c.failWrite(err, id)
		return
	}
	if status != fsm.Status_REVOKED {
		c.sendError(errorBody{
			Message: "The task has already finished.", Code: wire.CodeFinished, ID: id, Status: status.String(),
		})
		return
	}
	c.sendView(revokedView{id, statusShape(status.String())})
}

// mayCancel reports whether the caller may cancel a task. If it returns false, it has already
// answered with an error.
func (c *call) mayCancel(id string) bool {
	if p := c.mayChangeAny("cancel"); p != nil {
		c.refuse(p)
		return false
	}
	if c.caller.May(auth.TasksWrite) {
		return true
	}
	t, ok := c.visibleTask(id)
	if !ok {
		return false
	}
	p := c.mayChangeTask(t, "cancel")
	if p != nil {
		c.refuse(p)
	}
	return p == nil
}

// mayChangeAny returns nil if the caller can cancel or delete tasks at all, otherwise the reason.
// how is "cancel" or "delete".
func (c *call) mayChangeAny(how string) *problem {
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
func (c *call) mayChangeTask(t *fsm.Task, how string) *problem {
	if c.caller.May(auth.TasksWrite) || c.caller.Owns(t.Owner) {
		return nil
	}
	return forbidden("This is another user's task. To " + how + " it, you need the `" + auth.TasksWrite + "` scope.")
}

// list is GET /task. It returns the caller's tasks, or all tasks if the caller has the scope
// tasks:read. Args and results may be large, so items include them only with ?fields=, and a page
// ends early when it has maxListBytes of them.
func (c *call) list() {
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
			c.badQuery("fields must be any of args, result, preview and retried_as, separated by commas; " +
				"all other fields are always included")
			return
		}
	}
	f, consistency, ok := c.listFilter(defaultLimit)
	if !ok {
		return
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
		c.failRead(err)
		return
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
	c.buf = append(b, '}')
	if err := c.sendTasks(http.StatusOK); err != nil {
		c.failRead(err)
	}
}

// listTypes is GET /tasks.
func (c *call) listTypes() {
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
	c.buf = append(b, '}')
	c.sendJSON(http.StatusOK)
}
