package accounts

import (
	"slices"

	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

// whoami is GET /whoami. It uses the same checks as other requests, so it says exactly what they
// allow.
func (a *API) whoami(c *rest.Call) (any, error) {
	who := c.Caller
	v := wire.Whoami{
		User: who.Sub, Anonymous: c.Claims == nil && who.Sub == "", Scopes: []string{}, AllowedTasks: allowedTasks(c),
		Can: wire.Can{
			SubmitAll: who.MaySubmit(""),
			Read:      who.May(auth.TasksRead), Cancel: who.May(auth.TasksWrite), Packs: who.May(auth.PacksWrite),
			Nodes: who.May(auth.NodesWrite), Users: who.May(auth.UsersWrite), Audit: who.May(auth.AuditRead),
			Admin: who.May(auth.Admin),
		},
		Version: c.Server.Version,
	}
	v.Can.Submit = v.Can.SubmitAll || len(v.AllowedTasks) > 0
	for _, scope := range auth.Scopes() {
		if who.May(scope) {
			v.Scopes = append(v.Scopes, scope)
		}
	}
	if c.Claims != nil && c.Claims.Expires != nil {
		v.ExpiresAt = new(c.Claims.Expires.UTC())
	}
	if until := renewUntil(c); !until.IsZero() {
		until = until.UTC()
		v.RenewUntil = &until
	}
	if who != access.Nobody {
		v.Node = a.Cluster.Status().Node
	}
	return v, nil
}

// allowedTasks returns the patterns of the protected tasks that the caller may run.
func allowedTasks(c *rest.Call) []string {
	if c.Caller.MayRun("*") {
		return []string{"*"}
	}
	allowed := []string{}
	for _, rights := range c.Caller.Rights {
		for _, pattern := range rights.Allowed {
			if c.Caller.MayRun(pattern) {
				allowed = append(allowed, pattern)
			}
		}
	}
	slices.Sort(allowed)
	return slices.Compact(allowed)
}
