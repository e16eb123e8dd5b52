package rest

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
)

const (
	// noteUseEvery is how often the cluster stores the last use of an API key.
	noteUseEvery = time.Minute
	// noteUseTimeout is how long a request waits for that. A cluster without a leader still answers reads.
	noteUseTimeout = 500 * time.Millisecond
)

// verifyAPIKey returns the claims and the caller for the API key of a user with this hash. The caller may do what
// both the key and its user may do.
func (c *Call) verifyAPIKey(name string, hash []byte) (*auth.Claims, *auth.Principal, error) {
	if !fsm.ValidUserName(name) {
		return nil, nil, auth.ErrAPIKey
	}
	u := c.Server.Users.User(name)
	if u.KeyWithHash(hash) == nil { // this node may not have a new key yet
		if err := c.Server.CatchUp(c.Context()); err != nil {
			return nil, nil, fmt.Errorf("find an API key of %s: %w", name, err)
		}
		u = c.Server.Users.User(name)
	}
	key := c.Server.validKey(u, hash)
	if key == nil {
		return nil, nil, auth.ErrAPIKey
	}
	c.APIKey, c.User = key, u
	c.noteUse(u.Name, key)
	claims := &auth.Claims{Sub: u.Name, Scopes: key.Scopes, Allowed: key.AllowedTasks}
	if key.ExpiresMs != 0 {
		claims.Expires = jwt.NewNumericDate(time.UnixMilli(key.ExpiresMs))
	}
	return claims, principal(c.anonymous(), u.Name, claims.Rights(), access.RightsOf(u)), nil
}

// validKey returns the API key of a user with this hash, or nil if there is none or it has expired.
func (a *Server) validKey(u *fsm.User, hash []byte) *fsm.ApiKey {
	key := u.KeyWithHash(hash)
	if key.GetExpiresMs() != 0 && a.Now().UnixMilli() >= key.ExpiresMs {
		return nil
	}
	return key
}

// noteUse stores the time of this request as the last use of a key, unless the stored one is recent.
func (c *Call) noteUse(user string, key *fsm.ApiKey) {
	now := c.Server.Now()
	isRecent := now.Sub(time.UnixMilli(key.UsedMs)).Abs() < noteUseEvery
	if isRecent || c.Server.Do == nil || !c.Server.keyUses.begin(key.Hash, now) {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(c.Request.Context()), noteUseTimeout)
	defer cancel()
	use := &fsm.ApiKeyUse{User: user, Hash: key.Hash, UsedMs: now.UnixMilli()}
	if _, err := c.Server.Do(ctx, &fsm.Command{Kind: &fsm.Command_ApiKeyUse{ApiKeyUse: use}}); err != nil {
		c.Server.Logger.Debug("could not store the last use of an API key", "user", user, "key", key.Name, "err", err)
	}
}

// keyUses are the API keys whose last use this node has tried to store since a certain time.
type keyUses struct {
	mu     sync.Mutex
	since  time.Time
	hashes map[string]bool
}

// begin reports whether this request is the one to store the last use of a key.
func (k *keyUses) begin(hash []byte, now time.Time) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if now.Sub(k.since).Abs() >= noteUseEvery {
		k.since, k.hashes = now, map[string]bool{}
	}
	isFirst := !k.hashes[string(hash)]
	k.hashes[string(hash)] = true
	return isFirst
}
