package tasks

import (
	"context"
	"net/http"
	"slices"

	"pytasks/fsm"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

// Mailboxes is an optional part of Tasks. It connects the calls of a pool with their program.
type Mailboxes interface {
	// Visit waits at a mailbox on the leader, and returns a wire.MailboxAnswer or wire.MailboxRequests as JSON.
	Visit(ctx context.Context, v *MailboxVisit) ([]byte, error)
}

// MailboxVisit is what a call or a program brings to a mailbox. Nodes send it as JSON.
type MailboxVisit struct {
	Owner, Name string               // the name ends with the result of programOf
	Key         fsm.Key              // of the call's task
	Request     *wire.MailboxRequest // nil for a program
	wire.MailboxReplies
}

const maxMailboxName, maxMessageID, maxMessage = 64, 64, 1 << 20 // in bytes

// useMailbox returns the handler for a call's request, or for a program's replies.
func (a *API) useMailbox(isCall bool) func(*rest.Call) (any, error) {
	return func(c *rest.Call) (any, error) {
		if p := a.Rules.For(&c.Sender).MayUseMailbox(c.Request.Context(), isCall); p != nil {
			return nil, p
		}
		v, request := &MailboxVisit{Owner: c.Caller.Sub, Name: c.Param("name")}, new(wire.MailboxRequest)
		body := any(&v.MailboxReplies)
		if isCall {
			request.Task, request.Attempt = c.Task.ID(), c.Task.Attempt
			v.Key, v.Request, body = fsm.Key(c.Task.Key), request, &request.MailboxMessage
		}
		c.BodyLimit = 8 * maxMessage // for 4 MiB as base64, and the ids
		if err := c.ReadStruct(body); err != nil {
			return nil, err
		}
		c.ReleaseBody() // or one user's waits would hold up the large requests of all; the leader limits them
		mailboxes, ok := a.Tasks.(Mailboxes)
		switch {
		case len(v.Name) > maxMailboxName || !admit.ValidID(v.Name):
			return nil, problem.BadRequest("The name of a mailbox has 1 to 64 letters, digits and characters of `._:-`.")
		case isCall && isBadMessage(request.MailboxMessage), slices.ContainsFunc(v.Replies, isBadMessage):
			return nil, problem.BadRequest("A message needs an id of 1 to 64 bytes, and data of at most 1 MiB.")
		case !ok:
			return nil, rest.ErrNoPath
		}
		program, err := a.programOf(c)
		if err != nil {
			return nil, err
		}
		v.Name += "/" + program
		answer, err := mailboxes.Visit(c.Request.Context(), v)
		return c.JSON(http.StatusOK, answer), err
	}
}

// programOf returns the id of the nearest task at or above the caller that is no call of a pool, or "" if a user has
// started them all. Each has its own mailboxes: the task of somebody else's pack may read its owner's tasks, and so
// their names, but must not send pickles to its owner's program.
func (a *API) programOf(c *rest.Call) (id string, err error) {
	t := c.Task
	for t != nil && a.Rules.IsCall(t) {
		if t.Parent == "" {
			return "", nil
		}
		if t, err = a.Tasks.Task(c.Context(), t.Parent, rest.Default); err != nil {
			return "", err
		}
	}
	if t != nil {
		id = t.ID()
	}
	return id, nil
}

func isBadMessage(m wire.MailboxMessage) bool {
	return m.ID == "" || len(m.ID) > maxMessageID || m.Data == nil || len(m.Data) > maxMessage
}
