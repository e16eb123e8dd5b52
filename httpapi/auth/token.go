package auth

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"
)

const (
	// maxTokenLen is the longest token, in bytes.
	maxTokenLen = 8 << 10
	// maxSubLen is the longest name of a user, in bytes.
	maxSubLen = 64
	// maxClockSkew is how far the clock of the node that made a token may be ahead. The expiry
	// allows no difference, as in the Python implementation.
	maxClockSkew = 30 * time.Second
	// audience is the aud claim of the cluster's tokens.
	audience = "pytasks"
	// maxSession is how long after the login a token can be renewed.
	maxSession = 24 * time.Hour
)

// Rules are the conditions that a token must meet.
type Rules struct {
	// Issuer is the iss claim of the cluster's own tokens.
	Issuer string
	// External accepts tokens that other programs make with the same key, as clients of the
	// Python implementation do. These tokens may lack the issuer, the audience, the user and the
	// key id, but wrong ones are refused.
	External bool
	// NoExpiry accepts and makes tokens that never expire.
	NoExpiry bool
}

// KeySet signs and verifies tokens. It signs with the first key, and verifies with any of them.
type KeySet struct {
	keys  []*Key
	rules Rules
}

// NewKeySet returns a set of keys. The first one signs if it has a private half.
func NewKeySet(rules Rules, keys ...*Key) *KeySet { return &KeySet{keys, rules} }

// JWKS returns the public halves as a JSON Web Key Set (RFC 7517).
func (s *KeySet) JWKS() []byte {
	set := struct {
		Keys []json.RawMessage `json:"keys"`
	}{[]json.RawMessage{}}
	for _, k := range s.keys {
		set.Keys = append(set.Keys, k.JWK())
	}
	text, _ := json.Marshal(set) // never fails
	return text
}

// Sign returns a token with the user and the rights in c, which expires after ttl. It sets the
// issuer, the audience and the times in c.
func (s *KeySet) Sign(c *Claims, now time.Time, ttl time.Duration) (string, error) {
	if len(s.keys) == 0 || !s.keys[0].Signs() {
		return "", ErrNoKeys
	}
	key := s.keys[0]
	c.Issuer, c.Audience, c.Issued = s.rules.Issuer, []string{audience}, jwt.NewNumericDate(now)
	if !s.rules.NoExpiry {
		c.Expires = jwt.NewNumericDate(now.Add(ttl))
	}
	t := jwt.NewWithClaims(jwt.GetSigningMethod(key.Algorithm()), c)
	t.Header["kid"] = key.ID
	text, err := t.SignedString(key.private)
	if err != nil {
		return "", fmt.Errorf("sign a token: %w", err)
	}
	return text, nil
}

// RenewUntil returns the time until which a verified token can be renewed, or the zero time if it
// cannot be renewed. Tokens signed with an older key cannot be renewed. Otherwise, an attacker with
// a stolen key could forge a token and renew it, and rotating the keys would not stop them.
func (s *KeySet) RenewUntil(c *Claims) time.Time {
	if len(s.keys) == 0 || c.LoggedIn == nil || !c.FromCluster() || c.key != s.keys[0].ID {
		return time.Time{}
	}
	return c.LoggedIn.Add(maxSession)
}

// KeyOf returns the id of the cluster's key that has signed a verified token. It returns "" for the operator's
// key, and for claims that are not from such a token.
func (s *KeySet) KeyOf(c *Claims) string {
	if s.rules.External {
		return ""
	}
	return c.key
}

// header is the part of a token that says how to verify it.
type header struct {
	algorithm string
	key       string // empty if the token names no key
}

func parseHeader(text []byte) (h header, err error) {
	f, err := members(text)
	if err != nil {
		return h, err
	}
	if f["crit"] != nil {
		return h, errors.New("crit is not supported")
	}
	if h.algorithm, err = readString(f["alg"]); err != nil {
		return h, err
	}
	h.key, err = readString(f["kid"])
	return h, err
}

// payload keeps the claims of a token as text until the signature is verified.
type payload struct {
	Claims
	text []byte
}

// UnmarshalJSON copies the text.
func (p *payload) UnmarshalJSON(text []byte) error {
	p.text = bytes.Clone(text)
	return nil
}

// Verify checks a token and returns its claims. Its errors are *Error.
func (s *KeySet) Verify(token string, now time.Time) (*Claims, error) {
	if len(token) > maxTokenLen || strings.Count(token, ".") != 2 {
		return nil, ErrMalformed
	}
	first, _, _ := strings.Cut(token, ".")
	raw, err := base64.RawURLEncoding.Strict().DecodeString(first)
	if err != nil {
		return nil, withCause(ErrMalformed, err)
	}
	h, err := parseHeader(raw)
	if err != nil {
		return nil, withCause(ErrMalformed, err)
	}
	key, err := s.find(h)
	if err != nil {
		return nil, err
	}
	p := &payload{}
	parser := jwt.NewParser(
		jwt.WithValidMethods([]string{key.Algorithm()}), jwt.WithStrictDecoding(), jwt.WithoutClaimsValidation())
	_, err = parser.ParseWithClaims(token, p, func(*jwt.Token) (any, error) { return key.Public, nil })
	switch {
	case errors.Is(err, jwt.ErrTokenSignatureInvalid):
		return nil, withCause(ErrSignature, err)
	case err != nil:
		return nil, withCause(ErrMalformed, err)
	}
	c := &Claims{}
	switch err := c.UnmarshalJSON(p.text); {
	case errors.Is(err, errNotObject):
		return nil, withCause(ErrMalformed, err)
	case errors.Is(err, errIssuedString):
		return nil, &Error{ErrClaims.code, textUnexpected, err}
	case err != nil:
		return nil, withCause(ErrClaims, err)
	}
	if err := s.checkClaims(c, now); err != nil {
		return nil, err
	}
	c.key = key.ID
	return c, nil
}

// Recheck returns an error if a token that an earlier Verify accepted has expired since, or if its
// key is gone. It does not check the signature again, so it is cheap. Its errors are *Error.
func (s *KeySet) Recheck(c *Claims, now time.Time) error {
	if c.Expires != nil && !now.Before(c.Expires.Time) {
		return ErrExpired
	}
	if !slices.ContainsFunc(s.keys, func(k *Key) bool { return k.ID == c.key }) {
		return ErrKey
	}
	return nil
}

// find returns the key that verifies a token. The key determines the algorithm, never the token:
// otherwise an attacker could sign with the public key as an HMAC secret.
func (s *KeySet) find(h header) (*Key, error) {
	if len(s.keys) == 0 {
		return nil, ErrNoKeys
	}
	if !slices.ContainsFunc(s.keys, func(k *Key) bool { return k.Algorithm() == h.algorithm }) {
		return nil, ErrAlgorithm
	}
	for _, k := range s.keys {
		if k.Algorithm() == h.algorithm && (h.key == k.ID || h.key == "" && s.rules.External) {
			return k, nil
		}
	}
	return nil, ErrKey
}

func (s *KeySet) checkClaims(c *Claims, now time.Time) error {
	latest := now.Add(maxClockSkew)
	switch {
	case c.Expires == nil && !s.rules.NoExpiry:
		return withCause(ErrClaims, errors.New("exp is missing"))
	case c.Expires != nil && !now.Before(c.Expires.Time):
		return ErrExpired
	case c.NotBefore != nil && latest.Before(c.NotBefore.Time), c.Issued != nil && latest.Before(c.Issued.Time):
		return ErrNotYetValid
	case c.Issuer != s.rules.Issuer && !(c.Issuer == "" && s.rules.External):
		return ErrIssuer
	case !slices.Contains(c.Audience, audience) && !(len(c.Audience) == 0 && s.rules.External):
		return ErrAudience
	case c.Sub == "" && !s.rules.External:
		return withCause(ErrClaims, errors.New("sub is missing"))
	case len(c.Sub) > maxSubLen:
		return withCause(ErrClaims, errors.New("sub is longer than any user's name"))
	}
	return nil
}

// Error is why a token is refused. Clients of the Python implementation know the messages.
type Error struct {
	code    string // stable, for programs
	message string
	cause   error // for logs; may be nil
}

// Error returns the message.
func (e *Error) Error() string { return e.message }

// Code returns the code for programs.
func (e *Error) Code() string { return e.code }

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.cause }

// Is reports whether two errors have the same code.
func (e *Error) Is(target error) bool {
	var other *Error
	return errors.As(target, &other) && other.code == e.code
}

func withCause(e *Error, cause error) *Error { return &Error{e.code, e.message, cause} }

// The Python implementation's messages, except that its first one calls the header
// Authentication.
const (
	textMissing    = "This endpoint requires the 'Authorization: Bearer JWT_token' header."
	textInvalid    = "This token is invalid"
	textSignature  = "This token has invalid signature."
	textExpired    = "This token signature has expired."
	textUnexpected = "An unexpected error occured during JWT decryption." // for an iat that is a string
)

const textEnded = "This token is no longer valid: it works only while its task runs, and only at the node that runs it."

const textLocal = "This token is not valid here: it works only on the machine of the node that made it, " +
	"and only until that node stops."

const textRevoked = "This token is no longer valid: its user was removed or has a new password. Get a new token."

// The reasons why a token is refused.
var (
	ErrMissing     = &Error{code: "token_missing", message: textMissing}
	ErrMalformed   = &Error{code: "token_malformed", message: textInvalid}
	ErrAlgorithm   = &Error{code: "token_algorithm", message: textInvalid}
	ErrKey         = &Error{code: "token_key", message: textInvalid}
	ErrClaims      = &Error{code: "token_claims", message: textInvalid}
	ErrSignature   = &Error{code: "token_signature", message: textSignature}
	ErrExpired     = &Error{code: "token_expired", message: textExpired}
	ErrNotYetValid = &Error{code: "token_not_yet_valid", message: textInvalid}
	ErrIssuer      = &Error{code: "token_issuer", message: textInvalid}
	ErrAudience    = &Error{code: "token_audience", message: textInvalid}
	ErrRevoked     = &Error{code: "token_revoked", message: textRevoked}
	// ErrTaskEnded means that the token belongs to a task that does not run on this node now.
	ErrTaskEnded = &Error{code: "token_ended", message: textEnded}
	// ErrLocal means that a node made the token for programs on its machine, and that it is not valid
	// here or no longer valid.
	ErrLocal = &Error{code: "token_local", message: textLocal}
	// ErrNoKeys means that the cluster has no signing key yet, so it can neither make nor verify
	// tokens.
	ErrNoKeys = &Error{
		code: "no_keys", message: "The cluster has no signing key for tokens yet. Try again in a moment.",
	}
)
