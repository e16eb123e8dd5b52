package accounts

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"strconv"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

// Audit is the audit log.
type Audit interface {
	// EachAudit passes each record after a log index to out, until out returns an error.
	EachAudit(after uint64, out func(fsm.AuditRecord) error) error
	// EachChange is like EachAudit without submitted and cancelled tasks, and uploaded files.
	EachChange(after uint64, out func(fsm.AuditRecord) error) error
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

// readAuditFilter reads the query parameters of GET /audit.
func readAuditFilter(c *rest.Call) (f auditFilter, err error) {
	f.limit = defaultAudit
	if text := c.Query.Get("after"); text != "" {
		if f.after, err = strconv.ParseUint(text, 10, 64); err != nil {
			return f, errors.New("after must be a log index, such as the index field of a line")
		}
	}
	for _, name := range []string{"limit", "last"} {
		if text := c.Query.Get(name); text != "" {
			if f.limit, err = strconv.Atoi(text); err != nil || f.limit < 1 || f.limit > maxAudit {
				return f, fmt.Errorf("%s must be a whole number from 1 to %d", name, maxAudit)
			}
		}
	}
	if text := c.Query.Get("since"); text != "" {
		var ok bool
		if f.since, ok = rest.ParsePast(text, c.Server.Now()); !ok {
			return f, rest.ErrNotPast("since")
		}
	}
	f.changes, err = c.QueryFlag("changes")
	return f, err
}

// audit is GET /audit. It answers with one JSON object per line, oldest first: those after the log
// index ?after=, or only the newest ?last= lines.
func (a *API) audit(c *rest.Call) (any, error) {
	f, err := readAuditFilter(c)
	if err != nil {
		return nil, problem.BadRequest(err.Error())
	}
	read := a.readAudit
	if c.Query.Has("last") {
		read = a.newestAudit
	}
	lines, err := read(f)
	if err != nil {
		return nil, err
	}
	b := c.Buf[:0]
	for _, line := range lines {
		text, err := json.Marshal(line)
		if err != nil {
			return nil, err
		}
		b = append(append(b, text...), '\n')
	}
	return c.Raw(http.StatusOK, rest.TypeLines, b), nil
}

// readAudit returns the oldest lines. It never returns only a part of a log entry's lines, because
// ?after= would skip the rest. So there can be a few more than the limit.
func (a *API) readAudit(f auditFilter) (lines []wire.AuditLine, err error) {
	errLimit := errors.New("limit reached")
	each := a.Audit.EachAudit
	if f.changes {
		each = a.Audit.EachChange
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
func (a *API) newestAudit(f auditFilter) ([]wire.AuditLine, error) {
	applied, after, n := a.Cluster.Status().AppliedIndex, f.after, f.limit
	f.limit = math.MaxInt
	for back := uint64(n); ; back *= 8 {
		f.after = after
		if applied > back {
			f.after = max(after, applied-back)
		}
		lines, err := a.readAudit(f)
		if err != nil || len(lines) >= n || f.after == after {
			return lines[max(0, len(lines)-n):], err
		}
	}
}
