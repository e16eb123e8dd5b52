package wire

import "encoding/json"

// NewAPIKey is the body of POST /apikeys.
type NewAPIKey struct {
	Name         string          `json:"name" required:"true" doc:"1 to 64 letters, digits, or any of . _ - @. The keys of a user have different names."`
	User         string          `json:"user,omitempty" doc:"The user as whom the key acts. The default is the caller."`
	Scopes       []string        `json:"scopes,omitempty" doc:"With neither scopes nor allowed_tasks, the key gets the rights that its user has now."`
	AllowedTasks []string        `json:"allowed_tasks,omitempty"`
	ReadOnly     bool            `json:"read_only,omitempty" doc:"The key changes nothing, and cannot even cancel. Without scopes, it reads the tasks that its user may read now."`
	Expires      json.RawMessage `json:"expires,omitempty" doc:"How long the key works: seconds, or with a unit (90d). The default is until it is revoked."`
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
	Name             string   `json:"name"`
	Status           string   `json:"status" enum:"revoked,removed,changed,draining,resumed,labelled" doc:"Always revoked."`
	PausedSchedules  []string `json:"paused_schedules,omitempty" doc:"They were last set, paused or resumed with this key."`
	DisabledWebhooks []string `json:"disabled_webhooks,omitempty" doc:"They were last set with this key."`
	RunningSchedules []string `json:"running_schedules,omitempty" doc:"Schedules of the user that may come from this key and keep running: those of packs, and those set before cluster level 4."`
	RunningWebhooks  []string `json:"running_webhooks,omitempty" doc:"The same for webhooks."`
	Message          string   `json:"message,omitempty" doc:"The same for people, with what to do; a line for each list."`
}

// APIKeyList is the answer to GET /apikeys.
type APIKeyList struct {
	Keys []APIKey `json:"keys"`
}
