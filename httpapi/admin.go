package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"strconv"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/forms"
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

// Audit is the audit log.
type Audit interface {
	// EachAudit passes each record after a log index to out, until out returns an error.
	EachAudit(after uint64, out func(fsm.AuditRecord) error) error
	// EachChange is like EachAudit without submitted and cancelled tasks, and uploaded files.
	EachChange(after uint64, out func(fsm.AuditRecord) error) error
}

// publicKeys is GET /.well-known/jwks.json.
func (c *call) publicKeys() (any, error) {
	return c.json(http.StatusOK, append(c.buf[:0], c.api.Keys.Set().JWKS()...)), nil
}

// keys is GET /keys.
func (c *call) keys() (any, error) {
	return wire.KeyList{Keys: notNil(c.api.Keys.List())}, nil
}

// rotateKeys is POST /keys/rotate.
func (c *call) rotateKeys() (any, error) {
	ctx, cancel := c.context()
	defer cancel()
	if err := c.api.Keys.Rotate(c.withActor(ctx)); err != nil {
		return nil, ofWrite(err)
	}
	return c.keys()
}

// secret is GET /cluster/secret.
func (c *call) secret() (any, error) {
	ctx, cancel := c.context()
	defer cancel()
	return c.api.Secrets.Rotation(ctx), nil
}

// secretChange has a name of its own, because errors about the body mention it.
type secretChange wire.SecretChange

// rotateSecret is POST /cluster/secret.
func (c *call) rotateSecret() (any, error) {
	var body secretChange
	if err := c.readStruct(&body); err != nil {
		return nil, err
	}
	ctx, cancel := c.context()
	defer cancel()
	if err := c.api.Secrets.Rotate(c.withActor(ctx), body.Secret); err != nil {
		return nil, ofWrite(err)
	}
	return c.api.Secrets.Rotation(ctx), nil
}

// Limits of the number of lines of GET /audit.
const (
	defaultAudit = 1000
	maxAudit     = 100_000
)

// auditFilter selects lines of the audit log.
type auditFilter struct {
	after   uint64 // log index
	limit   int
	since   time.Time
	changes bool // without submitted and cancelled tasks, and uploaded files
}

// auditFilter reads the query parameters of GET /audit.
func (c *call) auditFilter() (f auditFilter, err error) {
	f.limit = defaultAudit
	if text := c.query.Get("after"); text != "" {
		if f.after, err = strconv.ParseUint(text, 10, 64); err != nil {
			return f, errors.New("after must be a log index, such as the index field of a line")
		}
	}
	for _, name := range []string{"limit", "last"} {
		if text := c.query.Get(name); text != "" {
			if f.limit, err = strconv.Atoi(text); err != nil || f.limit < 1 || f.limit > maxAudit {
				return f, fmt.Errorf("%s must be a whole number from 1 to %d", name, maxAudit)
			}
		}
	}
	if text := c.query.Get("since"); text != "" {
		var ok bool
		if f.since, ok = parsePast(text, c.api.Now()); !ok {
			return f, errNotPast("since")
		}
	}
	if text := c.query.Get("changes"); text != "" {
		if f.changes, err = forms.Bool(text); err != nil {
			return f, errors.New("changes must be true or false")
		}
	}
	return f, nil
}

// audit is GET /audit. It answers with one JSON object per line, oldest first: those after the log
// index ?after=, or only the newest ?last= lines.
func (c *call) audit() (any, error) {
	f, err := c.auditFilter()
	if err != nil {
		return nil, badRequest(err.Error())
	}
	read := c.readAudit
	if c.query.Has("last") {
		read = c.newestAudit
	}
	lines, err := read(f)
	if err != nil {
		return nil, err
	}
	b := c.buf[:0]
	for _, line := range lines {
		text, err := json.Marshal(line)
		if err != nil {
			return nil, err
		}
		b = append(append(b, text...), '\n')
	}
	return &reply{http.StatusOK, typeLines, b}, nil
}

// readAudit returns the oldest lines. It never returns only a part of a log entry's lines, because
// ?after= would skip the rest. So there can be a few more than the limit.
func (c *call) readAudit(f auditFilter) (lines []wire.AuditLine, err error) {
	errLimit := errors.New("limit reached")
	each := c.api.Audit.EachAudit
	if f.changes {
		each = c.api.Audit.EachChange
	}
	err = each(f.after, func(r fsm.AuditRecord) error {
		if time.UnixMilli(r.TimeMs).Before(f.since) {
			return nil
		}
		if len(lines) >= f.limit && r.Index != lines[len(lines)-1].Index {
			return errLimit
		}
		lines = append(lines, wire.AuditLine{
			Index: r.Index, Time: time.UnixMilli(r.TimeMs).UTC(), Sub: r.User, Addr: r.Addr,
			Action: r.ActionName(), Target: r.Target, Code: r.Code.Name(), Count: r.Count, Detail: r.Detail,
		})
		return nil
	})
	if errors.Is(err, errLimit) {
		err = nil
	}
	return lines, err
}

// newestAudit returns the newest lines. Most log entries have no audit line, so it reads further back
// until it has enough.
func (c *call) newestAudit(f auditFilter) ([]wire.AuditLine, error) {
	applied, after, n := c.api.Cluster.Status().AppliedIndex, f.after, f.limit
	f.limit = math.MaxInt
	for back := uint64(n); ; back *= 8 {
		f.after = after
		if applied > back {
			f.after = max(after, applied-back)
		}
		lines, err := c.readAudit(f)
		if err != nil || len(lines) >= n || f.after == after {
			return lines[max(0, len(lines)-n):], err
		}
	}
}
