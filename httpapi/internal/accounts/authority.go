package accounts

import (
	"context"
	"net/http"

	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

// Authority signs the certificates of the nodes. Its errors are fsm.ErrUpgradeNeeded below cluster level 4, and
// fsm.ErrNoLeader until the leader has created it.
type Authority interface {
	// PEM returns its certificate.
	PEM() ([]byte, error)
	// ReplaceAuthority creates a new authority with a new key.
	ReplaceAuthority(ctx context.Context) error
}

// AuthorityAPI has the routes of the authority.
type AuthorityAPI struct{ Authority Authority }

// Routes returns the operations for the authority.
func (a AuthorityAPI) Routes() []rest.Route {
	return []rest.Route{
		{
			Method: "GET", Pattern: rest.AuthorityPath, Needs: rest.Public, NoLog: true, Handle: a.get,
			ID: "getAuthority", Summary: "Get the certificate of the cluster's own authority for TLS, as PEM",
			Doc:    "Anyone on the way can forge the answer, so ask on a node's machine or through SSH.",
			Answer: rest.PlainText, Errors: rest.Codes(rest.ReadErrors, wire.CodeUpgradeNeeded),
		},
		{
			Method: "POST", Pattern: rest.AuthorityPath, Needs: auth.Admin, Handle: a.replace,
			ID: "replaceAuthority", Summary: "Replace the cluster's authority",
			Doc:    "Clients, invitations and invited nodes that know only the old one can no longer connect.",
			Answer: wire.Done{}, Errors: rest.Codes(rest.WriteErrors, wire.CodeUpgradeNeeded, wire.CodeConflict),
		},
	}
}

// get is GET /authority. It does not catch up, because anybody may call it.
func (a AuthorityAPI) get(c *rest.Call) (any, error) {
	text, err := a.Authority.PEM()
	if err != nil {
		return nil, err
	}
	return c.Raw(http.StatusOK, rest.TypeText, text), nil
}

// replace is POST /authority.
func (a AuthorityAPI) replace(c *rest.Call) (any, error) {
	if err := a.Authority.ReplaceAuthority(c.WriteContext()); err != nil {
		return nil, problem.OfWrite(err)
	}
	return wire.Done{Name: "authority", Status: "changed"}, nil
}
