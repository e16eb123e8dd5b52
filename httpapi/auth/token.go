package auth

import (
	"bytes"
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"pytasks/httpapi/wire"
	"pytasks/taskpacks/rawjson"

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
	// Python implementation do. These tokens may lack the issuer, the audience and the user, but
	// wrong ones are refused. Their key id is ignored: the set has one key, which programs name as they like.
	External bool
	// NoExpiry accepts and makes tokens that never expire.
	NoExpiry bool
}

// KeySet signs and verifies tokens. It signs with the first key, and verifies with any of them.
type KeySet struct {
	keys    []*Key
	rules   Rules
	issuers []*Issuer
	recent  [64]atomic.Pointer[signed] // by the first byte of the digest
}

// signed is a token whose signature is right. Checking that takes a tenth of the time of a short call.
type signed struct {
	digest [sha256.Size]byte
	claims Claims
}

// NewKeySet returns a set of keys. The first one signs if it has a private half.
func NewKeySet(rules Rules, keys ...*Key) *KeySet { return &KeySet{keys: keys, rules: rules} }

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
		if s.rules.External {
			return "", ErrCannotSign
		}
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
	digest := sha256.Sum256([]byte(token))
	place := &s.recent[digest[0]%64]
	known := place.Load()
	if known == nil || known.digest != digest {
		c, err := s.readSigned(token)
		if err != nil {
			return nil, err
		}
		known = &signed{digest, *c}
		place.Store(known)
	}
	c := known.claims
	if err := s.checkClaims(&c, now); err != nil {
		return nil, err
	}
	return &c, nil
}

// readSigned checks the signature of a token, but not its claims.
func (s *KeySet) readSigned(token string) (*Claims, error) {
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
		return nil, &Error{code: ErrClaims.code, message: textUnexpected, cause: err}
	case err != nil:
		return nil, withCause(ErrClaims, err)
	}
	c.key = key.ID
	return c, nil
}

// Recheck returns an error if a token that an earlier Verify accepted has expired since, or if its
// key is gone. It does not check the signature again, so it is cheap. Its errors are *Error.
func (s *KeySet) Recheck(c *Claims, now time.Time) error {
	if c.FromIssuer() {
		return c.issuer.recheck(c, now)
	}
	if c.Expires != nil && !now.Before(c.Expires.Time) {
		return ErrExpired
	}
	if !s.HasKey(c.key) {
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
		if k.Algorithm() == h.algorithm && (h.key == k.ID || s.rules.External) {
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
	advice  string // may be empty
	cause   error  // for logs; may be nil
}

// Error returns the message.
func (e *Error) Error() string { return e.message }

// Code returns the code for programs.
func (e *Error) Code() string { return e.code }

// Advice says how to get a valid token. It is empty if a login does that.
func (e *Error) Advice() string { return e.advice }

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.cause }

// Is reports whether two errors have the same code.
func (e *Error) Is(target error) bool {
	other, ok := errors.AsType[*Error](target)
	return ok && other.code == e.code
}

func withCause(e *Error, cause error) *Error {
	return &Error{code: e.code, message: e.message, cause: cause}
}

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
	ErrMissing     = &Error{code: wire.CodeTokenMissing, message: textMissing}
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
	// ErrCannotSign means that the operator gave the node only a public key. Waiting does not help.
	ErrCannotSign = &Error{
		code: wire.CodeForbidden,
		message: "This node cannot sign tokens, because it has only a public key (--jwt-public-key). " +
			"Get a token from the program that has the private key, or start the nodes with --jwt-private-key.",
	}
)

// Claims are the contents of a token. They are parsed strictly, except for two features of the
// Python implementation's tokens: times may be strings of digits, and allowed_tasks is a map.
type Claims struct {
	Sub       string
	Issuer    string
	Audience  []string
	Issued    *jwt.NumericDate // nil if absent, like the next two
	NotBefore *jwt.NumericDate
	Expires   *jwt.NumericDate
	LoggedIn  *jwt.NumericDate // when the user logged in; nil for tokens made by other programs
	Epoch     uint64           // the user's epoch when the token was made; a new password changes it

	Scopes  []string
	Allowed []string // task types and patterns
	Denied  []string // task types that are false in the map
	// TasksGiven reports whether the token has a valid allowed_tasks.
	TasksGiven bool
	// key is the id of the key that signed a verified token.
	key string
	// issuer and issuerKey take the place of key if an Issuer made the token.
	issuer    *Issuer
	issuerKey crypto.PublicKey
	// Text is the payload as it was sent. It is nil for a token that is not signed yet.
	Text []byte
}

// The following methods implement jwt.Claims.

// GetExpirationTime returns exp.
func (c *Claims) GetExpirationTime() (*jwt.NumericDate, error) { return c.Expires, nil }

// GetIssuedAt returns iat.
func (c *Claims) GetIssuedAt() (*jwt.NumericDate, error) { return c.Issued, nil }

// GetNotBefore returns nbf.
func (c *Claims) GetNotBefore() (*jwt.NumericDate, error) { return c.NotBefore, nil }

// GetIssuer returns iss.
func (c *Claims) GetIssuer() (string, error) { return c.Issuer, nil }

// GetSubject returns sub.
func (c *Claims) GetSubject() (string, error) { return c.Sub, nil }

// GetAudience returns aud.
func (c *Claims) GetAudience() (jwt.ClaimStrings, error) { return c.Audience, nil }

// Rights returns the permissions in the token.
func (c *Claims) Rights() Rights {
	return Rights{Scopes: c.Scopes, Allowed: c.Allowed, Denied: c.Denied}
}

// FromCluster reports whether a verified token was made by the cluster, not by another program with
// the same key.
func (c *Claims) FromCluster() bool { return c.Issuer != "" && !c.FromIssuer() }

// FromIssuer reports whether a verified token was made by an Issuer. c may be nil.
func (c *Claims) FromIssuer() bool { return c != nil && c.issuer != nil }

// MarshalJSON writes the payload of a token. Times are numbers, and allowed_tasks is a map, as in
// the Python implementation.
func (c *Claims) MarshalJSON() ([]byte, error) {
	fields := map[string]any{"allowed_tasks": allowedMap(c.Allowed, c.Denied)}
	if c.Sub != "" {
		fields["sub"] = c.Sub
	}
	if c.Issuer != "" {
		fields["iss"] = c.Issuer
	}
	if len(c.Audience) == 1 {
		fields["aud"] = c.Audience[0]
	} else if len(c.Audience) > 1 {
		fields["aud"] = c.Audience
	}
	for name, t := range map[string]*jwt.NumericDate{
		"iat": c.Issued, "nbf": c.NotBefore, "exp": c.Expires, "auth_time": c.LoggedIn,
	} {
		if t != nil {
			fields[name] = t.Unix()
		}
	}
	if c.Epoch != 0 {
		fields["epoch"] = c.Epoch
	}
	if len(c.Scopes) > 0 {
		fields["scopes"] = c.Scopes
	}
	return json.Marshal(fields)
}

func allowedMap(allowed, denied []string) map[string]bool {
	m := make(map[string]bool, len(allowed)+len(denied))
	for _, t := range allowed {
		m[t] = true
	}
	for _, t := range denied {
		m[t] = false
	}
	return m
}

var (
	errNotObject = errors.New("not a JSON object")
	// errIssuedString has its own message in the Python implementation.
	errIssuedString = errors.New("iat is a string")
)

// UnmarshalJSON reads the payload of a token and ignores unknown claims. Names must match exactly
// and occur once: otherwise another program could read different claims from the same token.
func (c *Claims) UnmarshalJSON(text []byte) error {
	f, err := members(text)
	if err != nil {
		return err
	}
	if c.Sub, err = readString(f["sub"]); err != nil {
		return fmt.Errorf("sub: %w", err)
	}
	if c.Issuer, err = readString(f["iss"]); err != nil {
		return fmt.Errorf("iss: %w", err)
	}
	if raw := f["epoch"]; raw != nil {
		if err := json.Unmarshal(raw, &c.Epoch); err != nil {
			return fmt.Errorf("epoch: %w", err)
		}
	}
	if raw := f["iat"]; raw != nil && raw[0] == '"' {
		return errIssuedString
	}
	for name, t := range map[string]**jwt.NumericDate{"iat": &c.Issued, "nbf": &c.NotBefore, "exp": &c.Expires} {
		if *t, err = readTime(f[name]); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	c.LoggedIn, _ = readTime(f["auth_time"]) // other programs may use the claim in their own way
	if c.Audience, err = readStrings(f["aud"]); err != nil {
		return fmt.Errorf("aud: %w", err)
	}
	if c.Scopes, err = readStrings(f["scopes"]); err != nil {
		return fmt.Errorf("scopes: %w", err)
	}
	c.Allowed, c.Denied, c.TasksGiven = readTasks(f["allowed_tasks"])
	c.Text = bytes.Clone(text)
	return nil
}

// readTime reads seconds since 1970: a number, or a string that contains a whole number. It returns
// nil if raw is absent.
func readTime(raw json.RawMessage) (*jwt.NumericDate, error) {
	if raw == nil {
		return nil, nil
	}
	text := string(raw)
	if raw[0] == '"' {
		if err := json.Unmarshal(raw, &text); err != nil {
			return nil, err
		}
		if _, err := strconv.ParseInt(text, 10, 64); err != nil {
			return nil, errors.New("the string is not a whole number")
		}
	}
	seconds, err := json.Number(text).Float64()
	if err != nil || math.IsNaN(seconds) || math.Abs(seconds) > 1e12 {
		return nil, errors.New("not a valid time")
	}
	whole, part := math.Modf(seconds)
	return &jwt.NumericDate{Time: time.Unix(int64(whole), int64(part*1e9))}, nil
}

// readString reads a string. It returns "" if raw is null or absent.
func readString(raw json.RawMessage) (text string, err error) {
	if raw != nil {
		err = json.Unmarshal(raw, &text)
	}
	return text, err
}

// readStrings reads a string or a list of strings.
func readStrings(raw json.RawMessage) ([]string, error) {
	if raw == nil || string(raw) == "null" {
		return nil, nil
	}
	if raw[0] == '"' {
		text, err := readString(raw)
		return []string{text}, err
	}
	var texts []string
	err := json.Unmarshal(raw, &texts)
	return texts, err
}

// readTasks reads allowed_tasks: a list of task types, or the Python implementation's map from
// task types to values that are true or false in Python. For anything else ok is false, and no task
// is allowed.
func readTasks(raw json.RawMessage) (allowed, denied []string, ok bool) {
	if raw == nil || string(raw) == "null" {
		return nil, nil, false
	}
	var list []string
	if json.Unmarshal(raw, &list) == nil {
		return list, nil, true
	}
	m, err := members(raw)
	if err != nil {
		return nil, nil, false
	}
	for t, v := range m {
		if isTrue(v) {
			allowed = append(allowed, t)
		} else {
			denied = append(denied, t)
		}
	}
	slices.Sort(allowed)
	slices.Sort(denied)
	return allowed, denied, true
}

// isTrue reports whether a value counts as true in Python.
func isTrue(raw json.RawMessage) bool {
	switch text := string(raw); text {
	case "false", "null", `""`, "[]", "{}":
		return false
	default:
		f, err := strconv.ParseFloat(text, 64)
		return err != nil || f != 0
	}
}

// ParseAllowed reads the allowed_tasks of a user: a list, or a map whose values are all true. null
// is an empty list, because some programs write it that way.
func ParseAllowed(raw json.RawMessage) (allowed []string, ok bool) {
	if string(raw) == "null" {
		return nil, true
	}
	allowed, denied, ok := readTasks(raw)
	var list []string
	var m map[string]bool
	return allowed, ok && len(denied) == 0 && (json.Unmarshal(raw, &list) == nil || json.Unmarshal(raw, &m) == nil)
}

// members returns the members of a JSON object. It is an error if a name occurs twice.
func members(text []byte) (map[string]json.RawMessage, error) {
	if !utf8.Valid(text) {
		return nil, errors.New("not valid UTF-8")
	}
	if !json.Valid(text) || bytes.TrimSpace(text)[0] != '{' {
		return nil, errNotObject
	}
	m := map[string]json.RawMessage{}
	for name, value := range rawjson.Members(text) {
		if m[string(name)] != nil {
			return nil, fmt.Errorf("%.80q occurs twice", name)
		}
		m[string(name)] = value
	}
	return m, nil
}

// apiKeyPrefix begins every API key, so that people and scanners of repositories can recognise one.
const apiKeyPrefix = "ptk_"

// ErrAPIKey means that the cluster has no such API key, or that it has expired.
var ErrAPIKey = &Error{code: ErrRevoked.code, message: "This API key was revoked, has expired, or is not from this cluster."}

// NewAPIKey returns a new API key for a user, and the hash to store. The key contains the name of the user,
// and only characters that need no quoting in a URL or a shell.
func NewAPIKey(user string) (key string, hash []byte) {
	key = apiKeyPrefix + hex.EncodeToString([]byte(user)) + "_" + rand.Text()
	_, hash, _ = ParseAPIKey(key)
	return key, hash
}

// ParseAPIKey returns the user whom a token names and its hash. ok is false if it is another kind of token. A fast
// hash is enough, because a key has 130 random bits.
func ParseAPIKey(token string) (user string, hash []byte, ok bool) {
	rest, ok := strings.CutPrefix(token, apiKeyPrefix)
	if !ok {
		return "", nil, false
	}
	encoded, _, _ := strings.Cut(rest, "_")
	name, _ := hex.DecodeString(encoded) // the hash of a damaged key matches no stored one
	sum := sha256.Sum256([]byte(token))
	return string(name), sum[:], true
}
