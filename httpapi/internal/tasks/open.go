package tasks

import (
	"context"
	"encoding/json"
	"net/http"
	"strconv"

	"pytasks/fsm"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/rawjson"
)

// OpenTasks is an optional part of Tasks. Without it, open tasks get no requests.
type OpenTasks interface {
	// Started returns the record of a task. It waits a moment for it to start or finish.
	Started(ctx context.Context, id string) (*fsm.Task, error)
	// Send gives a request to the node that runs a task. After an error, the node may have it.
	Send(ctx context.Context, t *fsm.Task, r *fsm.OpenRequest) (*fsm.OpenReply, error)
}

// sendRequest is POST /task/:id/requests.
func (a *API) sendRequest(c *rest.Call) (any, error) {
	request, err := readRequest(c)
	if err != nil {
		return nil, err
	}
	id := c.Param("id")
	open, ok := a.Tasks.(OpenTasks)
	if !ok {
		return nil, rest.ErrNoPath
	}
	ctx := c.Context()
	t, err := open.Started(ctx, id)
	if err == nil && !c.MaySee(t) {
		err = fsm.ErrNotFound
	}
	if err != nil {
		return nil, failTask(c, err, id)
	}
	if p := a.Rules.For(&c.Sender).MaySendTo(t); p != nil {
		return nil, p
	}
	if request.Args != nil && t.Tagged && !c.SendsTags {
		request.Args = rawjson.EscapeMembers(request.Args)
	}
	reply := &fsm.OpenReply{Waiting: !t.Status.Final()}
	if t.Status == fsm.Status_STARTED {
		if reply, err = open.Send(ctx, t, request); err != nil {
			reply = &fsm.OpenReply{} // the task's outcome will tell
		}
	}
	b := strconv.AppendBool(append(c.Buf[:0], `{"open":`...), reply.Open)
	b = jsonbuf.Flag(b, "waiting", reply.Waiting)
	if json.Valid(reply.Result) { // it may be from an invited node
		b = append(append(b, `,"result":`...), c.Values(reply.Result, t.Tagged)...)
	}
	return c.JSON(http.StatusOK, append(b, '}')), nil
}

// readRequest reads a wire.OpenRequest.
func readRequest(c *rest.Call) (*fsm.OpenRequest, error) {
	c.BodyLimit = rest.MaxAdminBody // the arguments may go into the task's record
	_, object, err := c.ReadObject("number", "The body needs number", admit.MaxDepth)
	if err != nil {
		return nil, err
	}
	r, calls := new(fsm.OpenRequest), uint64(1)
	for key, value := range rawjson.Members(object) {
		switch string(key) {
		case "number":
			r.Number, err = strconv.ParseUint(string(value), 10, 63)
		case "calls":
			calls, err = strconv.ParseUint(string(value), 10, 32)
		case "args":
			r.Args = value
		default:
			err = strconv.ErrSyntax
		}
		if err != nil || calls > wire.MaxCalls || r.Args != nil && r.Args[0] != '{' {
			return nil, problem.BadRequest("The body may have number and calls, which are whole numbers, and the object args.")
		}
	}
	if r.Calls = uint32(calls); r.Number == 0 && r.Args != nil {
		return nil, problem.BadRequest("A request with args needs a number from 1.")
	}
	return r, nil
}
