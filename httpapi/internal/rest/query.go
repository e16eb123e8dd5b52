package rest

import (
	"cmp"
	"errors"
	"net/url"
	"slices"
	"strings"
	"time"

	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/forms"
)

// Consistency is how fresh the data of an answer must be.
type Consistency string

// The consistencies that callers can choose.
const (
	// Default returns finished tasks from this node's data. For other tasks it asks the leader, and
	// returns this node's data if the leader does not answer.
	Default Consistency = "default"
	// Stale always returns this node's data.
	Stale Consistency = "stale"
	// Linearizable includes every change that was confirmed before the request.
	Linearizable Consistency = "linearizable"
)

// maxWait is the longest ?wait=.
const maxWait = 10 * time.Minute

// cacheBuster is the query parameter that browser libraries add to avoid caches. It is ignored.
const cacheBuster = "_"

// readQuery reads the query parameters and refuses unknown ones, because a filter with a typo would
// match everything. Public routes have no parameters, and ignore those that health checks and
// browsers add.
func (c *Call) readQuery(rt *Route) *problem.Problem {
	if c.Request.URL.RawQuery == "" || rt.Needs == Public {
		return nil
	}
	bad := func(format string, args ...any) *problem.Problem {
		return problem.Newf(wire.CodeBadRequest, format, args...)
	}
	query, err := url.ParseQuery(c.Request.URL.RawQuery)
	if err != nil {
		return bad("cannot read the query parameters: %v", err)
	}
	delete(query, cacheBuster)
	for name, values := range query {
		i := slices.IndexFunc(rt.Params, func(p openapi.Param) bool {
			return p.In == openapi.InQuery && p.Name == name
		})
		switch {
		case i < 0:
			return bad("unknown query parameter %.80q: %s", name, rt.queryParams())
		case len(values) > 1 && !rt.Params[i].Many:
			return bad("the query parameter %s is given more than once", name)
		}
	}
	c.Query = query
	return nil
}

// queryParams lists the query parameters of a route, for an error message.
func (rt *Route) queryParams() string {
	var names []string
	for _, p := range rt.Params {
		if p.In == openapi.InQuery {
			names = append(names, p.Name)
		}
	}
	name := rt.Method + " " + OpenAPIPath(rt.Pattern)
	if names == nil {
		return name + " takes none"
	}
	return name + " takes " + strings.Join(names, ", ")
}

// readCommon reads the query parameters that many routes have.
func (c *Call) readCommon() *problem.Problem {
	if text := c.Query.Get("wait"); text != "" {
		var ok bool
		if c.Wait, ok = ParseDuration(text); !ok || c.Wait < 0 || c.Wait > maxWait {
			return problem.BadRequest("wait must be a time from 0 to 10m, such as 10s or 1.5 (seconds)")
		}
	}
	c.Consistency = cmp.Or(Consistency(c.Query.Get("consistency")), Default)
	if !slices.Contains([]Consistency{Default, Stale, Linearizable}, c.Consistency) {
		return problem.BadRequest("consistency must be default, stale or linearizable")
	}
	return nil
}

// QueryFlag reads a query parameter that is true or false; it is false if absent.
func (c *Call) QueryFlag(name string) (bool, error) {
	value, err := forms.Bool(cmp.Or(c.Query.Get(name), "false"))
	if err != nil {
		return false, problem.BadRequest(name + " must be true or false")
	}
	return value, nil
}

func ErrNotPast(name string) error {
	return errors.New(name + " must be a time, such as 2030-01-02T15:04:05Z, or how long ago it was, such as 1h. " +
		"A time needs its date, and Z or an offset.")
}

// ParsePast reads a time from a query, or how long ago it was, such as 1h.
func ParsePast(text string, now time.Time) (time.Time, bool) {
	m, err := forms.ParseMoment(admit.RestorePlus(text), nil)
	if m.IsTime {
		return m.Time, err == nil
	}
	return now.Add(-m.Duration), err == nil && m.Duration >= 0
}

// ParseDuration is forms.Duration for callers with a message of their own.
func ParseDuration(text string) (time.Duration, bool) {
	d, err := forms.Duration(text)
	return d, err == nil
}
