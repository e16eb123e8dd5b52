package rest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
)

// A browser's EventSource cannot send a token, so a page puts a ticket in the URL. A ticket is signed and not
// stored, and lets its holder read one task.

// ticketLifetime is longer than that of tokens, because a browser reconnects with its first URL.
const ticketLifetime = 24 * time.Hour

var ticketParam = Shared(Text("ticket", "A ticket from `POST /task/{id}/ticket`, instead of a token."))

// takesTicket reports whether a ticket opens the route. Its handler must check the task with Call.MaySee.
func (rt *Route) takesTicket() bool {
	return rt.Method == http.MethodGet &&
		slices.Contains([]string{"/task/:id", "/task/:id/events", "/task/:id/files", "/task/:id/files/:name"}, rt.Pattern)
}

func hasTicket(r *http.Request) bool {
	return r.URL.RawQuery != "" && r.URL.Query().Has(ticketParam.Name)
}

// ticket is the payload of a ticket. Its holder can read it.
type ticket struct {
	Task    string `json:"task"` // the id in the path
	Key     []byte `json:"key"`  // of the task; a later task with the same id has another one
	Expires int64  `json:"exp"`  // in seconds since 1970

	// The other fields are empty unless a user of the cluster has asked for the ticket.
	User     string `json:"user,omitempty"`
	Epoch    uint64 `json:"epoch,omitempty"`
	APIKey   uint64 `json:"api_key,omitempty"`   // see fsm.ApiKey.ID
	ReadsAll bool   `json:"reads_all,omitempty"` // the task is another user's, so the ticket needs tasks:read

	signedBy string // the id of the signing key
}

// NewTicket returns a ticket for the task in the path. The handler has checked that the caller may see it.
func (c *Call) NewTicket(task *fsm.Task) (*wire.Ticket, error) {
	if !c.Server.HasLevel(fsm.Level6) { // a page that reconnected to an older node would be refused
		return nil, problem.OfWrite(fsm.ErrUpgradeNeeded)
	}
	t := ticket{Task: c.Param("id"), Key: task.Key, Expires: c.Server.Now().Add(ticketLifetime).Unix()}
	if u := c.User; u != nil {
		t.User, t.Epoch, t.APIKey, t.ReadsAll = u.Name, u.Epoch, c.APIKey.ID(), u.Name != task.Owner && readsAll(u)
	}
	if ms := c.APIKey.GetExpiresMs(); ms != 0 {
		t.Expires = min(t.Expires, ms/1000)
	}
	payload, _ := json.Marshal(t) // never fails
	text, err := c.Server.Keys.Set().SignTicket(payload)
	if refused, ok := errors.AsType[*auth.Error](err); ok {
		return nil, problem.New(refused.Code(), refused.Error())
	}
	return &wire.Ticket{Ticket: text, ExpiresAt: time.Unix(t.Expires, 0).UTC()}, err
}

func readsAll(u *fsm.User) bool {
	return (&auth.Principal{Rights: []auth.Rights{access.RightsOf(u)}}).May(auth.TasksRead)
}

// ticketHolder is the caller of a request with a ticket. It has no rights, and no user can have its name.
var ticketHolder = &auth.Principal{Sub: "(ticket)"}

type ticketKey struct{}

// MaySee is Sender.MaySee, except that a ticket shows its own task and no other.
func (c *Call) MaySee(task *fsm.Task) bool {
	if c.Caller != ticketHolder {
		return c.Sender.MaySee(task)
	}
	return bytes.Equal(task.Key, c.Request.Context().Value(ticketKey{}).(*ticket).Key)
}

// handleWithTicket is handle for a request with a ticket. A light node leaves the check to the node that answers.
func (c *Call) handleWithTicket(rt Route) {
	rt.Needs, c.route = Anyone, &rt
	c.Request.Header.Del("Authorization") // a browser may add the password of a proxy
	if err := c.prepare(&rt); err != nil {
		c.Refuse(err)
		return
	}
	if c.passes {
		c.respond(&rt)
		return
	}
	t, p := c.verifyTicket()
	if p == errTicketKey || p == errTicketRevoked { // this node may not have a new key or user yet
		if p = errTicketUnchecked; c.Server.CatchUp(c.Context()) == nil {
			t, p = c.verifyTicket()
		}
	}
	if p != nil {
		c.Refuse(p)
		return
	}
	c.Caller, c.Request = ticketHolder, c.Request.WithContext(context.WithValue(c.Request.Context(), ticketKey{}, t))
	server := c.Server // the guard may outlive c
	g := &guard{ResponseWriter: c.Writer, recheck: func() *problem.Problem { return server.recheckTicket(t) }}
	g.run(c, &rt)
}

var (
	errNoTicket      = ticketProblem(auth.ErrMalformed, "This is not a ticket.")
	errTicketKey     = ticketProblem(auth.ErrKey, "This ticket was not signed with a current key of this cluster.")
	errTicketTask    = ticketProblem(auth.ErrClaims, "This ticket is for another task.")
	errTicketExpired = ticketProblem(auth.ErrExpired, "This ticket has expired.")
	errTicketRevoked = ticketProblem(auth.ErrRevoked, "The password, API key or right behind this ticket was revoked.")

	errTicketUnchecked = problem.New(wire.CodeTimeout, "This node cannot check the ticket right now. Try again.")
)

func ticketProblem(like *auth.Error, message string) *problem.Problem {
	return &problem.Problem{
		Code: like.Code(), Message: message, Detail: "POST /task/<id>/ticket returns a new one.", Challenge: "Bearer",
	}
}

// verifyTicket returns the ticket of the request, or why it is not valid for the id in the path.
func (c *Call) verifyTicket() (*ticket, *problem.Problem) {
	payload, keyID, err := c.Server.Keys.Set().VerifyTicket(c.Query.Get(ticketParam.Name))
	t := &ticket{signedBy: keyID}
	switch {
	case errors.Is(err, auth.ErrKey):
		return nil, errTicketKey
	case err != nil || json.Unmarshal(payload, t) != nil:
		return nil, errNoTicket
	case t.Task != c.Param("id"):
		return nil, errTicketTask
	}
	return t, c.Server.recheckTicket(t)
}

// recheckTicket says why a verified ticket has ended, or returns nil. It reads only this node's memory.
func (a *Server) recheckTicket(t *ticket) *problem.Problem {
	switch {
	case a.Now().Unix() >= t.Expires:
		return errTicketExpired
	case !a.Keys.Set().HasKey(t.signedBy):
		return errTicketKey
	case t.User == "":
		return nil
	}
	u := a.Users.User(t.User)
	valid := u != nil && u.Epoch == t.Epoch
	if t.APIKey != 0 { // a key outlasts a new password
		valid = slices.ContainsFunc(u.GetApiKeys(), func(k *fsm.ApiKey) bool { return k.ID() == t.APIKey })
	}
	if !valid || t.ReadsAll && !readsAll(u) {
		return errTicketRevoked
	}
	return nil
}

// keepPagesTrying closes the connection of an EventSource with a ticket instead of answering "try again later".
// A browser gives up after any status but 200, and reconnects after a closed connection. A proxy tries another node.
func keepPagesTrying(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Accept") != TypeEvents[0] || !hasTicket(r) {
			next.ServeHTTP(w, r)
			return
		}
		page := &pageWriter{ResponseWriter: w}
		if next.ServeHTTP(page, r); page.tryLater {
			panic(http.ErrAbortHandler) // discards the answer, which is short enough to be still in the buffer
		}
	})
}

// pageWriter notes whether an answer asks the client to try again later.
type pageWriter struct {
	http.ResponseWriter
	tryLater bool
}

func (w *pageWriter) WriteHeader(status int) {
	w.tryLater = status == http.StatusServiceUnavailable || status == http.StatusTooManyRequests
	w.ResponseWriter.WriteHeader(status)
}

func (w *pageWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
