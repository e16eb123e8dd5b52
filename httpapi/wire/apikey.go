package wire

import "encoding/json"

// NewAPIKey is the body of POST /apikeys.
type NewAPIKey struct {
	Name         string          `json:"name" required:"true" doc:"1 to 64 letters, digits, or any of . _ - @. The keys of a user have different names."`
	User         string          `json:"user,omitempty" doc:"The user as whom the key acts. The default is the caller."`
	Scopes       []string        `json:"scopes,omitempty" doc:"With neither scopes nor allowed_tasks, the key gets the rights that its user has now."`
	AllowedTasks []string        `json:"allowed_tasks,omitempty"`
	Expires      json.RawMessage `json:"expires,omitempty" doc:"How long the key works: seconds, or with a unit (90d). The default is until it is revoked."`
}

// APIKey is what the API shows of an API key.
type APIKey struct {
	Name         string   `json:"name"`
	User         string   `json:"user"`
	Scopes       []string `json:"scopes"`
	AllowedTasks []string `json:"allowed_tasks"`
	CreatedAt    string   `json:"created_at" jsonschema:"format=date-time"`
	ExpiresAt    string   `json:"expires_at,omitempty" jsonschema:"format=date-time"`
	LastUsedAt   string   `json:"last_used_at,omitempty" jsonschema:"format=date-time" doc:"To the minute; absent if the key was never used."`
	Key          string   `json:"key,omitempty" doc:"Send it like a token. Only the answer to POST /apikeys has it."`
}

// APIKeyList is the answer to GET /apikeys.
type APIKeyList struct {
	Keys []APIKey `json:"keys"`
}
