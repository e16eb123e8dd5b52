package httpapi

import (
	"slices"

	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
)

// whoami is GET /whoami. It uses the same checks as other requests, so it says exactly what they
// allow.
func (c *call) whoami() (any, error) {
	who := c.caller
	v := wire.Whoami{
		User: who.Sub, Anonymous: c.claims == nil && who.Sub == "", Scopes: []string{}, AllowedTasks: c.allowedTasks(),
		Can: wire.Can{
			SubmitAll: who.MaySubmit(""),
			Read:      who.May(auth.TasksRead), Cancel: who.May(auth.TasksWrite), Packs: who.May(auth.PacksWrite),
			Nodes: who.May(auth.NodesWrite), Users: who.May(auth.UsersWrite), Audit: who.May(auth.AuditRead),
			Admin: who.May(auth.Admin),
		},
		Version: c.api.Version,
	}
	v.Can.Submit = v.Can.SubmitAll || len(v.AllowedTasks) > 0
	for _, scope := range auth.Scopes() {
		if who.May(scope) {
			v.Scopes = append(v.Scopes, scope)
		}
	}
	if c.claims != nil && c.claims.Expires != nil {
		expires := c.claims.Expires.UTC()
		v.ExpiresAt = &expires
	}
	if until := c.renewUntil(); !until.IsZero() {
		until = until.UTC()
		v.RenewUntil = &until
	}
	if who != nobody {
		v.Node = c.api.Cluster.Status().Node
	}
	return v, nil
}

// allowedTasks returns the patterns of the protected tasks that the caller may run.
func (c *call) allowedTasks() []string {
	if c.caller.MayRun("*") {
		return []string{"*"}
	}
	allowed := []string{}
	for _, rights := range c.caller.Rights {
		for _, pattern := range rights.Allowed {
			if c.caller.MayRun(pattern) {
				allowed = append(allowed, pattern)
			}
		}
	}
	slices.Sort(allowed)
	return slices.Compact(allowed)
}
