package httpapi

import (
	"slices"
	"time"

	"pytasks/httpapi/auth"
)

// whoamiView is the answer to GET /whoami.
type whoamiView struct {
	User         string   `json:"user,omitempty" doc:"Absent if there is no token, or if it names no user."`
	Anonymous    bool     `json:"anonymous" doc:"The request has no token."`
	Scopes       []string `json:"scopes" doc:"All scopes that you have now. An administrator has every scope."`
	AllowedTasks []string `json:"allowed_tasks" doc:"The protected tasks that you may run: task types, pack.* or *."`
	Can          canView  `json:"can"`

	ExpiresAt  *time.Time `json:"expires_at,omitempty" doc:"When your token expires; absent if it does not."`
	RenewUntil *time.Time `json:"renew_until,omitempty" doc:"Until when POST /token renews your token; absent if it cannot be renewed."`

	Node    string `json:"node,omitempty" doc:"The name of the node that answers; absent for callers with no permissions."`
	Version string `json:"version" doc:"The version of this node."`
}

// canView tells a web page what to show. Callers may always read and cancel their own tasks.
type canView struct {
	Submit    bool `json:"submit" doc:"Submit tasks: those in allowed_tasks, or more."`
	SubmitAll bool `json:"submit_all" doc:"Submit all tasks that are not protected."`
	Read      bool `json:"read" doc:"Read all tasks and the state of the cluster, not only your own tasks."`
	Cancel    bool `json:"cancel" doc:"Cancel all tasks, not only your own."`
	Packs     bool `json:"packs" doc:"Install and remove packs, and set their environment variables."`
	Nodes     bool `json:"nodes" doc:"Drain, label and remove nodes."`
	Users     bool `json:"users" doc:"Manage users."`
	Audit     bool `json:"audit" doc:"Read the audit log."`
	Admin     bool `json:"admin" doc:"Everything, such as managing keys and taking snapshots."`
}

// whoami is GET /whoami. It uses the same checks as other requests, so it says exactly what they
// allow.
func (c *call) whoami() (any, error) {
	who := c.caller
	v := whoamiView{
		User: who.Sub, Anonymous: c.claims == nil && who.Sub == "", Scopes: []string{}, AllowedTasks: c.allowedTasks(),
		Can: canView{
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
