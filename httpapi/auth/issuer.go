package auth

import (
	"context"
	"crypto"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"
)

// maxIssuerTokenLen is the longest token of an issuer, in bytes. Some list hundreds of groups.
const maxIssuerTokenLen = 16 << 10

// IssuerConfig describes an OpenID Connect provider whose tokens the cluster accepts.
type IssuerConfig struct {
	// Name begins the names of its callers, as in "corp:ann". It has no colon, and at most 16 bytes.
	Name string
	// URL is the iss claim of its tokens, and where discovery starts.
	URL string
	// Audience must be in the aud claim of a token.
	Audience string
	// Grants are the only source of rights. A token gets those of all grants that match it.
	Grants []Grant
}

// Grant gives rights to the tokens in which a claim has a value, or is a list with that value.
type Grant struct {
	// Claim is a name, or a path with dots through nested objects.
	Claim, Value string
	// Scopes and Allowed are as in Rights.
	Scopes, Allowed []string
}

// matches reports whether a grant applies to an object of claims. Names can have dots themselves, so
// each dot may or may not be a step into a nested object.
func (g *Grant) matches(claims map[string]any, path string) bool {
	for name, value := range claims {
		rest, isAbove := strings.CutPrefix(path, name+".")
		if inner, ok := value.(map[string]any); ok && isAbove && g.matches(inner, rest) {
			return true
		}
	}
	switch value := claims[path].(type) {
	case []any:
		return slices.Contains(value, any(g.Value))
	case string:
		// Only OAuth's scopes are lists with spaces. The group "former admins" is not the group "admins".
		isList := g.Claim == "scope" || g.Claim == "scp"
		return value == g.Value || isList && slices.Contains(strings.Split(value, " "), g.Value)
	case bool, json.Number:
		return fmt.Sprint(value) == g.Value
	}
	return false
}

// WithIssuers returns a copy of the set in which VerifyAny also accepts the tokens of these issuers.
func (s *KeySet) WithIssuers(issuers ...*Issuer) *KeySet {
	return &KeySet{keys: s.keys, rules: s.rules, issuers: issuers}
}

// HasIssuers reports whether VerifyAny accepts the tokens of any issuer.
func (s *KeySet) HasIssuers() bool { return len(s.issuers) > 0 }

// VerifyAny is Verify for a token that may also be from one of the issuers. If that token has a new
// key, it waits for the issuer, at most until ctx ends. It calls ctx only then.
func (s *KeySet) VerifyAny(ctx func() context.Context, token string, now time.Time) (*Claims, error) {
	c, err := s.Verify(token, now)
	if err == nil {
		ownsName := func(i *Issuer) bool { return strings.HasPrefix(c.Sub, i.cfg.Name+":") }
		if slices.ContainsFunc(s.issuers, ownsName) {
			return nil, withCause(ErrClaims, errors.New("sub names the caller of an issuer"))
		}
		return c, nil
	}
	if len(token) > maxIssuerTokenLen {
		return nil, err
	}
	// Until the signature is checked, the claims only choose the issuer.
	claims := jwt.MapClaims{}
	parser := jwt.NewParser(jwt.WithStrictDecoding(), jwt.WithJSONNumber())
	t, parts, unreadable := parser.ParseUnverified(token, claims)
	from, _ := claims["iss"].(string)
	if unreadable != nil || !strings.Contains(from, "://") {
		return nil, err
	}
	for _, i := range s.issuers {
		if i.cfg.URL != from {
			continue
		}
		key, err := i.checkSignature(ctx, t, parts[0]+"."+parts[1])
		if err != nil {
			return nil, err
		}
		c := &Claims{Issuer: from, issuer: i, issuerKey: key}
		c.Text, _ = parser.DecodeSegment(parts[1]) // ParseUnverified has done the same
		if err := i.readClaims(c, claims, now); err != nil {
			return nil, err
		}
		return c, nil
	}
	return nil, &Error{
		code: ErrIssuer.code, message: fmt.Sprintf("This node does not trust the issuer of this token, %.200q.", from),
		advice: "The url of one of the node's --issuers must be exactly that text.",
	}
}

// refuse returns an error about a token of this issuer, with the code of another error.
func (i *Issuer) refuse(like *Error, format string, args ...any) *Error {
	return &Error{code: like.code, message: fmt.Sprintf(format, args...), advice: "Get a new token from " + i.cfg.URL}
}

// checkSignature returns the key of the issuer that has signed a token. signed is its header and payload.
func (i *Issuer) checkSignature(ctx func() context.Context, t *jwt.Token, signed string) (crypto.PublicKey, error) {
	algorithm := t.Method.Alg()
	switch t.Method.(type) {
	case *jwt.SigningMethodRSA, *jwt.SigningMethodRSAPSS, *jwt.SigningMethodECDSA, *jwt.SigningMethodEd25519:
	default:
		return nil, i.refuse(ErrAlgorithm, "The algorithm %s is not accepted. The issuer must sign with a private key, "+
			"as with RS256 or ES256.", algorithm)
	}
	if t.Header["crit"] != nil {
		return nil, i.refuse(ErrMalformed, "This token has the header crit, which is not supported.")
	}
	id, _ := t.Header["kid"].(string)
	find := func() (crypto.PublicKey, *Error) {
		why := i.refuse(ErrKey, "The key of this token is not one that its issuer publishes for %s.", algorithm)
		for _, k := range i.knownKeys() {
			if id != "" && k.KeyID != id || k.Algorithm != "" && k.Algorithm != algorithm {
				continue
			}
			if t.Method.Verify(signed, t.Signature, k.Key) == nil { // which also checks the type of the key
				return k.Key, nil
			}
			why = i.refuse(ErrSignature, textSignature)
		}
		return nil, why
	}
	if key, why := find(); why == nil {
		return key, nil
	}
	isCurrent := i.askForKeys(ctx()) // also for a wrong signature: some issuers give a new key the old id, or none
	key, why := find()
	switch {
	case why == nil:
		return key, nil
	case !isCurrent:
		return nil, &Error{code: ErrNoKeys.code, message: "This node cannot get the keys of " + i.cfg.URL +
			" right now, and its log says why. Try again in a moment."}
	}
	return nil, why
}

// readClaims checks the claims of a token with a valid signature, and sets the caller and the rights in c.
// Claims such as scopes and allowed_tasks mean nothing here, because users may be able to set them.
func (i *Issuer) readClaims(c *Claims, claims jwt.MapClaims, now time.Time) error {
	sub, _ := claims.GetSubject() // like aud and exp, it is empty if it has the wrong type
	audiences, _ := claims.GetAudience()
	c.Expires, _ = claims.GetExpirationTime()
	notBefore, err := claims.GetNotBefore()
	switch {
	case !slices.Contains(audiences, i.cfg.Audience):
		return i.refuse(ErrAudience, "This token is for the audience %.200q, but this cluster needs %q.",
			strings.Join(audiences, ", "), i.cfg.Audience)
	case sub == "" || c.Expires == nil || err != nil:
		return i.refuse(ErrClaims, "This token needs a text as its claim sub, and numbers as exp and any nbf.")
	case notBefore != nil && now.Add(maxClockSkew).Before(notBefore.Time):
		return i.refuse(ErrNotYetValid, "This token is not valid yet. Check the clocks of the node and the issuer.")
	}
	c.Sub = i.callerName(sub)
	for _, g := range i.cfg.Grants {
		if g.matches(claims, g.Claim) {
			c.Scopes, c.Allowed = append(c.Scopes, g.Scopes...), append(c.Allowed, g.Allowed...)
		}
	}
	return i.recheck(c, now)
}

// callerName returns the name under which a subject owns tasks. No user has it, because of the colon. It needs
// no quotes in a shell, and is stored with tasks, so its form must never change.
func (i *Issuer) callerName(sub string) string {
	name := i.cfg.Name + ":" + strings.ReplaceAll(url.QueryEscape(sub), "%40", "@")
	if len(name) <= maxSubLen {
		return name
	}
	sum := sha256.Sum256([]byte(sub))
	return i.cfg.Name + "::" + base64.RawURLEncoding.EncodeToString(sum[:]) // escaping leaves no second colon
}

// recheck is KeySet.Recheck for a token of this issuer.
func (i *Issuer) recheck(c *Claims, now time.Time) error {
	if !now.Before(c.Expires.Time) {
		return i.refuse(ErrExpired, "This token has expired.")
	}
	for _, k := range i.knownKeys() {
		if k.Key.(interface{ Equal(crypto.PublicKey) bool }).Equal(c.issuerKey) { // all public keys have this method
			return nil
		}
	}
	return i.refuse(ErrKey, "The issuer has withdrawn the key of this token.")
}
