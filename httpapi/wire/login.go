package wire

// LoginInvitation is the body of POST /logins.
type LoginInvitation struct {
	User    string `json:"user" required:"true" doc:"The user as whom the code logs in."`
	Expires string `json:"expires" required:"true" doc:"How long the code works, such as 24h; at most 30d."`
}

// LoginCode is the answer to POST /logins.
type LoginCode struct {
	Code      string `json:"code" doc:"For POST /logins/redeem. It does not work as a token."`
	ExpiresAt string `json:"expires_at" jsonschema:"format=date-time"`
}

// LoginRedemption is the body of POST /logins/redeem.
type LoginRedemption struct {
	Code string `json:"code" required:"true"`
	Name string `json:"name" required:"true" doc:"Of the new API key: 1 to 50 letters, digits, or any of . _ - @. If the user has such a key, the name gets a suffix."`
}
