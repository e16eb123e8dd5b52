package accounts

import (
	"context"
	"net/http"

	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

// Keys are the signing keys of tokens.
type Keys interface {
	// Set returns the keys that sign and verify tokens now.
	Set() *auth.KeySet
	// List returns all keys, the one that signs first.
	List() []wire.Key
	// Rotate creates a new key that signs from now on. It returns a *SecretError if that is not
	// possible.
	Rotate(ctx context.Context) error
}

// Secrets changes the secret of the cluster.
type Secrets interface {
	// Rotation returns the progress of the current change.
	Rotation(ctx context.Context) wire.Rotation
	// Rotate starts to replace the secret. It returns a *SecretError if the new one cannot be used.
	Rotate(ctx context.Context, secret string) error
}

// SecretError is the reason why a new secret or signing key cannot be used. The API answers with
// 422.
type SecretError struct{ Message string }

// Error returns the message.
func (e *SecretError) Error() string { return e.Message }

// Code returns the code for programs.
func (e *SecretError) Code() string { return wire.CodeInvalid }

// publicKeys is GET /.well-known/jwks.json.
func (a *API) publicKeys(c *rest.Call) (any, error) {
	return c.JSON(http.StatusOK, append(c.Buf[:0], a.Keys.Set().JWKS()...)), nil
}

// keys is GET /keys.
func (a *API) keys(c *rest.Call) (any, error) {
	return wire.KeyList{Keys: rest.NotNil(a.Keys.List())}, nil
}

// rotateKeys is POST /keys/rotate.
func (a *API) rotateKeys(c *rest.Call) (any, error) {
	if err := a.Keys.Rotate(c.WriteContext()); err != nil {
		return nil, problem.OfWrite(err)
	}
	return a.keys(c)
}

// secret is GET /cluster/secret.
func (a *API) secret(c *rest.Call) (any, error) { return a.Secrets.Rotation(c.Context()), nil }

// secretChange has a name of its own, because errors about the body mention it.
type secretChange wire.SecretChange

// rotateSecret is POST /cluster/secret.
func (a *API) rotateSecret(c *rest.Call, body *secretChange) (any, error) {
	ctx := c.Context()
	if err := a.Secrets.Rotate(c.WithActor(ctx), body.Secret); err != nil {
		return nil, problem.OfWrite(err)
	}
	return a.Secrets.Rotation(ctx), nil
}
