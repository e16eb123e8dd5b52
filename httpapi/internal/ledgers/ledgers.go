// Package ledgers serves ledgers: lists of lines that the programs and tasks of one user write together.
package ledgers

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
)

// API serves ledgers.
type API struct{ Ledgers Ledgers }

// Ledgers is a part of fsm.State.
type Ledgers interface {
	Level() uint32
	AllLedgers() []*fsm.Ledger
	ReadLedger(owner, name string, after uint64) (*fsm.Ledger, []string, error)
	TaskByKey(fsm.Key) (*fsm.Task, error)
}

const (
	maxAttempts = 10_000                       // of one request
	maxBody     = 6*fsm.MaxLedgerEntry + 1<<10 // JSON may take six bytes for one
)

// Routes returns the operations of this package.
func (a *API) Routes() []rest.Route {
	codes := rest.Codes(rest.ReadErrors, wire.CodeNotFound, wire.CodeUpgradeNeeded)
	return []rest.Route{
		{
			Method: "GET", Pattern: "/ledgers", Needs: rest.TokenOrSubmit, Handle: a.list, CatchUp: true,
			ID: "listLedgers", Summary: "List your ledgers, or with the scope tasks:read, those of all users",
			Answer: wire.LedgerList{},
		},
		{
			Method: "POST", Pattern: "/ledgers/:name", Needs: rest.TokenOrSubmit, Handle: a.add,
			ID: "appendToLedger", Summary: "Add an entry to your ledger, which begins with its first entry",
			Doc:  "After `conflict`, read the newer entries, and send yours again unless it is among them.",
			Body: wire.LedgerEntry{}, Answer: struct{}{},
			Errors: rest.Codes(codes, rest.WriteErrors, rest.BodyErrors, wire.CodeConflict),
		},
		{
			Method: "POST", Pattern: "/ledgers/:name/read", Needs: rest.TokenOrSubmit, Handle: a.read, Reads: true,
			ID: "readLedger", Summary: "Get the next entries of your ledger, and whether their writers still run",
			Body: wire.LedgerRead{}, Answer: wire.LedgerPage{}, Errors: rest.Codes(codes, rest.BodyErrors),
		},
		{
			Method: "DELETE", Pattern: "/ledgers/:name", Needs: rest.TokenOrSubmit, Handle: a.remove,
			ID: "deleteLedger", Summary: "Delete a ledger, if it exists",
			Params: []openapi.Param{rest.Text("owner", "The user whose ledger it is. The default is the caller.")},
			Answer: struct{}{}, Errors: rest.Codes(codes, rest.WriteErrors),
		},
	}
}

// check returns an error unless the caller can have a ledger with the name in the request. With catchUp, it also waits
// until this node has every entry that any node has confirmed.
func (a *API) check(c *rest.Call, catchUp bool) error {
	switch {
	case c.TokenProblem != nil:
		return c.TokenProblem
	case c.Caller.Sub == "":
		return rest.NeedsToken(rest.AnyToken)
	case !admit.ValidRunName(c.Param("name")):
		return problem.BadRequest("The name of a ledger must be " + admit.RunNameRule + ".")
	}
	if catchUp {
		if err := c.Server.CatchUp(c.Context()); err != nil {
			return err
		}
	}
	if a.Ledgers.Level() < fsm.Level5 {
		return problem.New(wire.CodeUpgradeNeeded,
			"Ledgers need cluster level 5. Upgrade all nodes; `pytasks cluster status` shows what is missing.")
	}
	return nil
}

func errGone(c *rest.Call) error {
	return problem.Newf(wire.CodeNotFound, "The ledger %q is not the one that you have read: it was deleted or "+
		"restored from a backup, or this is another cluster or user. Open it again.", c.Param("name"))
}

// parseCursor returns the id of a ledger and a position in it. Both are 0 for "".
func parseCursor(cursor string) (id, after uint64, err error) {
	if _, err := fmt.Sscanf(cmp.Or(cursor, "0-0")+"\n", "%d-%d\n", &id, &after); err != nil {
		return 0, 0, problem.BadRequest("The cursor must be from a read of this ledger.")
	}
	return id, after, nil
}

func (a *API) list(c *rest.Call) (any, error) {
	list := wire.LedgerList{Ledgers: []wire.Ledger{}}
	for _, l := range a.Ledgers.AllLedgers() {
		if l.Owner == c.Caller.Sub || c.Caller.May(auth.TasksRead) {
			list.Ledgers = append(list.Ledgers, wire.Ledger{Name: l.Name, Owner: l.Owner, Size: l.Size})
		}
	}
	return list, nil
}

func (a *API) add(c *rest.Call) (any, error) {
	var body wire.LedgerEntry
	c.BodyLimit = maxBody
	if err := cmp.Or(a.check(c, false), c.ReadStruct(&body)); err != nil {
		return nil, err
	}
	id, after, err := parseCursor(body.Cursor)
	switch {
	case err != nil:
		return nil, err
	case len(body.Entry) > fsm.MaxLedgerEntry:
		return nil, problem.Newf(wire.CodeTooLarge, "An entry of a ledger can have up to %d KiB.", fsm.MaxLedgerEntry>>10)
	case body.Entry == "" || strings.Contains(body.Entry, "\n"):
		return nil, problem.BadRequest("The entry must be one line of text.")
	}
	cmd := &fsm.LedgerAppend{Name: c.Param("name"), Id: id, After: after, Entry: body.Entry}
	_, err = c.Server.Do(c.WriteContext(), &fsm.Command{Kind: &fsm.Command_LedgerAppend{LedgerAppend: cmd}})
	if errors.Is(err, fsm.ErrNotFound) {
		return nil, errGone(c)
	} else if err != nil {
		return nil, problem.OfChange(err, "Send the same request again.")
	}
	return struct{}{}, nil
}

func (a *API) read(c *rest.Call) (any, error) {
	var body wire.LedgerRead
	c.BodyLimit = maxBody
	if err := cmp.Or(a.check(c, true), c.ReadStruct(&body)); err != nil {
		return nil, err
	}
	id, after, err := parseCursor(body.Cursor)
	if err != nil {
		return nil, err
	} else if len(body.Attempts) > maxAttempts {
		return nil, problem.Newf(wire.CodeTooLarge, "One request can ask about %d attempts.", maxAttempts)
	}
	l, entries, err := a.Ledgers.ReadLedger(c.Caller.Sub, c.Param("name"), after)
	if errors.Is(err, fsm.ErrBadCursor) || id != 0 && id != l.GetId() {
		return nil, errGone(c)
	} else if err != nil {
		return nil, err
	}
	page := wire.LedgerPage{
		Entries: rest.NotNil(entries), Time: float64(c.Server.Now().UnixMilli()) / 1000, Attempts: map[string]string{},
	}
	for _, entry := range entries {
		after += uint64(len(entry)) + 1
	}
	if l != nil {
		page.Cursor, page.More = fmt.Sprint(l.Id, "-", after), after < l.Size
	}
	if c.Task != nil {
		page.Attempt = fmt.Sprintf("%x-%d", c.Task.Key, c.Task.Attempt)
	}
	for _, attempt := range body.Attempts {
		if page.Attempts[attempt], err = a.stateOf(c, attempt); err != nil {
			return nil, err
		}
	}
	return page, nil
}

// stateOf says what has become of an attempt. The numbers that users see would not do: an attempt that is given back,
// as in a drain, leaves its number to the next one.
func (a *API) stateOf(c *rest.Call, attempt string) (string, error) {
	var key []byte
	var number uint32
	if _, err := fmt.Sscanf(attempt, "%x-%d", &key, &number); err != nil || len(key) != len(fsm.Key{}) {
		return "lost", nil
	}
	switch t, err := a.Ledgers.TaskByKey(fsm.Key(key)); {
	case t == nil || t.Owner != c.Caller.Sub || t.Attempt != number:
		return "lost", err
	case t.Status == fsm.Status_STARTED:
		return "running", nil
	case t.Status == fsm.Status_SUCCESS:
		return "succeeded", nil
	}
	return "lost", nil
}

func (a *API) remove(c *rest.Call) (any, error) {
	owner := cmp.Or(c.Query.Get("owner"), c.Caller.Sub)
	if err := a.check(c, true); err != nil {
		return nil, err
	} else if c.IsPackCode() {
		return nil, problem.Forbidden("A running task cannot delete a ledger. Do that in your program.")
	} else if p := c.CheckOwner(owner, "ledger", "delete"); p != nil {
		return nil, p
	}
	l, _, err := a.Ledgers.ReadLedger(owner, c.Param("name"), 0)
	if l != nil && err == nil {
		cmd := &fsm.LedgerRemove{Owner: owner, Name: l.Name, Id: l.Id}
		_, err = c.Server.Do(c.WriteContext(), &fsm.Command{Kind: &fsm.Command_LedgerRemove{LedgerRemove: cmd}})
	}
	if err != nil && !errors.Is(err, fsm.ErrNotFound) {
		return nil, problem.OfChange(err, "Send the same request again.")
	}
	return struct{}{}, nil
}
