package wire

import (
	"encoding/json"
	"time"
)

// Credentials is the body of GET and POST /token.
type Credentials struct {
	User     string `json:"user" required:"true"`
	Password string `json:"password" required:"true"`
}

// Token is the answer to GET and POST /token.
type Token struct {
	Token string `json:"token" doc:"Send it as the header Authorization: Bearer TOKEN."`
	Exp   string `json:"exp" doc:"When the token expires, in seconds since 1970, or infinity."`
}

// Code is the answer to POST /token/code.
type Code struct {
	Code string `json:"code" doc:"Open / with #login=CODE in a browser. The code works once."`
}

// Whoami is the answer to GET /whoami.
type Whoami struct {
	User         string   `json:"user,omitempty" doc:"Absent if there is no token, or if it names no user."`
	Anonymous    bool     `json:"anonymous" doc:"The request has no token."`
	Scopes       []string `json:"scopes" doc:"All scopes that you have now. An administrator has every scope."`
	AllowedTasks []string `json:"allowed_tasks" doc:"The protected tasks that you may run: task types, pack.* or *."`
	Can          Can      `json:"can"`

	ExpiresAt  *time.Time `json:"expires_at,omitempty" doc:"When your token expires; absent if it does not."`
	RenewUntil *time.Time `json:"renew_until,omitempty" doc:"Until when POST /token renews your token; absent if it cannot be renewed."`

	Node    string `json:"node,omitempty" doc:"The name of the node that answers; absent for callers with no permissions."`
	Version string `json:"version" doc:"The version of this node."`
}

// Can tells a web page what to show. Callers may always read and cancel their own tasks.
type Can struct {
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

// User is what the API shows of a user.
type User struct {
	Name         string   `json:"name"`
	Scopes       []string `json:"scopes"`
	AllowedTasks []string `json:"allowed_tasks"`
	CreatedAt    string   `json:"created_at" jsonschema:"format=date-time"`
	ChangedAt    string   `json:"changed_at" jsonschema:"format=date-time"`
}

// UserList is the answer to GET /users.
type UserList struct {
	Users []User `json:"users"`
}

// UserChange is the body of POST /users. Fields that are nil stay as they are. allowed_tasks may
// also be a map, as in tokens: {"pack.main.task": true}.
type UserChange struct {
	Name         string          `json:"name" required:"true"`
	Password     *string         `json:"password" doc:"Required for a new user."`
	Scopes       *[]string       `json:"scopes"`
	AllowedTasks json.RawMessage `json:"allowed_tasks" doc:"Protected tasks to allow, such as pack.main.task or pack.*"`
	Create       bool            `json:"create" doc:"Fail if the user exists."`
	Restore      bool            `json:"restore" doc:"Create the user even if a removed user had the name. The new user owns the tasks of the removed one."`
}

// PasswordChange is the body of POST /users/:name/password.
type PasswordChange struct {
	Old *string `json:"old" doc:"Required for your own password."`
	New *string `json:"new" required:"true"`
}

// Key is what the API shows of a signing key.
type Key struct {
	ID          string     `json:"id"`
	Algorithm   string     `json:"algorithm"`
	Signs       bool       `json:"signs"`
	CreatedAt   *time.Time `json:"created_at,omitempty"`
	VerifyUntil *time.Time `json:"verify_until,omitempty" doc:"When the key stops verifying tokens; absent if it never does."`
}

// KeyList is the answer to GET /keys.
type KeyList struct {
	Keys []Key `json:"keys" doc:"The first key signs."`
}

// JWKS is the answer to GET /.well-known/jwks.json, a JSON Web Key Set (RFC 7517).
type JWKS struct {
	Keys []Object `json:"keys"`
}

// SchemaName returns its name in the OpenAPI document.
func (JWKS) SchemaName() string { return "Jwks" }

// AuditLine is one line of GET /audit.
type AuditLine struct {
	Index  uint64    `json:"index" doc:"The index of the log entry. One entry may have several lines."`
	Time   time.Time `json:"time"`
	Sub    string    `json:"sub" doc:"The user; empty for a caller without a token."`
	Addr   string    `json:"addr" doc:"The IP address of the caller, or the word task and an id if a task sent the request."`
	Action string    `json:"action"`
	Target string    `json:"target,omitempty"`
	Code   string    `json:"code"`
	Count  uint64    `json:"count,omitempty"`
	Detail string    `json:"detail,omitempty"`
}

// NewAPIKey is the body of POST /apikeys.
type NewAPIKey struct {
	Name         string          `json:"name" required:"true" doc:"1 to 64 letters, digits, or any of . _ - @. The keys of a user have different names."`
	User         string          `json:"user,omitempty" doc:"The user as whom the key acts. The default is the caller."`
	Scopes       []string        `json:"scopes,omitempty" doc:"With neither scopes nor allowed_tasks, the key gets the rights that its user has now."`
	AllowedTasks []string        `json:"allowed_tasks,omitempty"`
	ReadOnly     bool            `json:"read_only,omitempty" doc:"The key changes nothing, and cannot even cancel. Without scopes, it reads the tasks that its user may read now."`
	Expires      json.RawMessage `json:"expires,omitempty" doc:"How long the key works: seconds, or with a unit (90d). The default is until it is revoked."`
	Invitation   bool            `json:"invitation,omitempty" doc:"The key does not work as a token, but can be exchanged once at POST /apikeys/redeem. It needs expires."`
}

// RedeemedInvitation is the body of POST /apikeys/redeem.
type RedeemedInvitation struct {
	Key  string `json:"key" required:"true" doc:"From POST /apikeys with invitation."`
	Name string `json:"name" required:"true" doc:"Of the new API key."`
}

// APIKey is what the API shows of an API key.
type APIKey struct {
	Name         string   `json:"name"`
	User         string   `json:"user"`
	Scopes       []string `json:"scopes"`
	AllowedTasks []string `json:"allowed_tasks"`
	ReadOnly     bool     `json:"read_only,omitempty"`
	CreatedAt    string   `json:"created_at" jsonschema:"format=date-time"`
	ExpiresAt    string   `json:"expires_at,omitempty" jsonschema:"format=date-time"`
	LastUsedAt   string   `json:"last_used_at,omitempty" jsonschema:"format=date-time" doc:"To the minute; absent if the key was never used."`
	Key          string   `json:"key,omitempty" doc:"Send it like a token. Only the answer to POST /apikeys has it."`
}

// RevokedAPIKey is the answer to DELETE /apikeys/:user/:name.
type RevokedAPIKey struct {
	Name               string   `json:"name"`
	Status             string   `json:"status" enum:"revoked,removed,changed,draining,resumed,labelled" doc:"Always revoked."`
	PausedSchedules    []string `json:"paused_schedules,omitempty" doc:"They were last set, paused or resumed with this key."`
	DisabledWebhooks   []string `json:"disabled_webhooks,omitempty" doc:"They were last set with this key."`
	RunningSchedules   []string `json:"running_schedules,omitempty" doc:"Schedules of the user that may come from this key and keep running: those of packs, and those set before cluster level 4."`
	RunningWebhooks    []string `json:"running_webhooks,omitempty" doc:"The same for webhooks."`
	RevokedInvitations []string `json:"revoked_invitations,omitempty" doc:"The ids of the invitations for machines that were made with this key."`
	RevokedLogins      []string `json:"revoked_logins,omitempty" doc:"The users whose unused invitation to log in was made with this key."`
	OpenInvitations    []string `json:"open_invitations,omitempty" doc:"Invitations of the user that may come from this key and stay open: those made before cluster level 5."`
	Message            string   `json:"message,omitempty" doc:"The same for people, with what to do; a line for each list."`
}

// APIKeyList is the answer to GET /apikeys.
type APIKeyList struct {
	Keys []APIKey `json:"keys"`
}

// The scopes that users can have. ScopeAdmin includes all others.
const (
	ScopeTasksRead   = "tasks:read" // includes ScopeMetricsRead
	ScopeTasksWrite  = "tasks:write"
	ScopePacksWrite  = "packs:write"
	ScopeNodesWrite  = "nodes:write"
	ScopeUsersWrite  = "users:write"
	ScopeAuditRead   = "audit:read"
	ScopeMetricsRead = "metrics:read"
	ScopeAdmin       = "admin"
)

// Scopes returns all scopes.
func Scopes() []string {
	return []string{
		ScopeTasksRead, ScopeTasksWrite, ScopePacksWrite,
		ScopeNodesWrite, ScopeUsersWrite, ScopeAuditRead, ScopeMetricsRead, ScopeAdmin,
	}
}

// CodeTokenMissing is the code of the error for a request that needs a token, and has none.
const CodeTokenMissing = "token_missing"
