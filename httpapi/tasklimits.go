package httpapi

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

// Limits has the limits of tasks. Errors carry the codes of package fsm.
type Limits interface {
	// TypeLimits returns the limits of task types, sorted by type.
	TypeLimits() []fsm.LimitUse
	// KeyLimit returns the limit of the newest unfinished task with a limit key, nil if there is none.
	KeyLimit(key string) *fsm.Limit
	// PutLimit sets the limit of a task type, or changes it.
	PutLimit(ctx context.Context, l *fsm.LimitPut) error
	// RemoveLimit removes the limit of a task type, or returns fsm.ErrNotFound.
	RemoveLimit(ctx context.Context, taskType string) error
}

const (
	// maxKeyPeriod is the longest period of a rate for a key. Every node remembers the key for that
	// long, and nobody can reset it.
	maxKeyPeriod = 24 * time.Hour

	wantRunning = "a whole number from 1 to 1000000"
	wantRate    = `a number of tasks and a period, such as "10/m" or "5/30s"`
)

// limit reads the limit of a task.
func (p *optionParser) limit(value []byte) *fsm.Limit {
	if value[0] != '{' {
		p.refuse("limit", value, `an object, such as {"key": "customer-42", "running": 3}`)
		return nil
	}
	l := new(fsm.Limit)
	for name, v := range rawjson.Members(value) {
		if !isSet(v) {
			continue
		}
		switch string(name) {
		case "key":
			key, ok := rawjson.Text(v)
			if l.Key = string(key); !ok || !validLimitKey(l.Key) {
				p.refuse("limit.key", v, fmt.Sprintf("a string of 1 to %d characters", wire.MaxLimitKey))
			}
		case "running":
			l.Running = p.running("limit.running", v)
		case "rate":
			if l.Rate = p.rate("limit.rate", v); l.Rate.GetPerMs() > maxKeyPeriod.Milliseconds() {
				p.refuse("limit.rate", v, `a rate with a period of at most a day, such as "10/d"`)
			}
		default:
			p.refuse("limit."+clipped(name), v, "left out: limit has key, running and rate")
		}
	}
	if l.Key == "" && len(p.faults) == 0 {
		p.refuse("limit", value, `an object with a key, such as {"key": "customer-42", "running": 3}: `+
			`tasks with the same key share the limit`)
	}
	return l
}

func (p *optionParser) running(option string, value []byte) uint32 {
	n, err := strconv.ParseUint(string(value), 10, 32)
	if err != nil || n < 1 || n > wire.MaxRunning {
		p.refuse(option, value, wantRunning)
	}
	return uint32(n)
}

func (p *optionParser) rate(option string, value []byte) *fsm.Rate {
	text, isText := rawjson.Text(value)
	r, ok := fsm.ParseRate(string(text))
	if !isText || !ok {
		p.refuse(option, value, wantRate)
		return nil
	}
	return r
}

func validLimitKey(key string) bool {
	return key != "" && utf8.RuneCountInString(key) <= wire.MaxLimitKey && !strings.ContainsFunc(key, unicode.IsControl)
}

// LimitObject converts a limit that is written as text, such as customer-42=3,10/m, to JSON. It
// does not check the values.
func LimitObject(text string) json.RawMessage {
	b := []byte(`{"key":`)
	i := strings.LastIndexByte(text, '=')
	if i < 0 {
		return append(appendString(b, text), '}')
	}
	b = appendString(b, text[:i])
	for part := range strings.SplitSeq(text[i+1:], ",") {
		if strings.Contains(part, "/") {
			b = append(append(b, `,"rate":`...), quoted(part)...)
		} else {
			b = append(append(b, `,"running":`...), numberOrString(part)...)
		}
	}
	return append(b, '}')
}

// appendLimit writes the limit of a task.
func appendLimit(b []byte, l *fsm.Limit) []byte {
	b = appendString(append(b, `{"key":`...), l.Key)
	if l.Running > 0 {
		b = appendInt(append(b, `,"running":`...), int64(l.Running))
	}
	if l.Rate != nil {
		b = appendText(b, "rate", l.Rate.Text())
	}
	return append(b, '}')
}

// warnOfLimits adds a warning if tasks with the same limit key have different limits. That is
// allowed, but usually a mistake.
func (c *call) warnOfLimits(tasks []*fsm.NewTask) {
	var seen map[string]*fsm.Limit
	for _, n := range tasks {
		if n.Limit == nil {
			continue
		}
		other, ok := seen[n.Limit.Key]
		if !ok {
			if other = c.api.Limits.KeyLimit(n.Limit.Key); other == nil {
				other = n.Limit
			}
			if seen == nil {
				seen = map[string]*fsm.Limit{}
			}
			seen[n.Limit.Key] = other
		}
		if got, want := appendLimit(nil, n.Limit), appendLimit(nil, other); !bytes.Equal(got, want) {
			c.warn(fmt.Sprintf("tasks with the limit key %s have different limits, such as %s and %s; "+
				"each task keeps to its own", n.Limit.Key, want, got))
		}
	}
}

// limits is GET /limits.
func (c *call) limits() (any, error) {
	list := []wire.TypeLimit{}
	for _, l := range c.api.Limits.TypeLimits() {
		v := wire.TypeLimit{
			Type: l.Type, Running: int(l.Limit), Paused: l.Paused, Started: l.Running, Pending: l.Pending,
			ChangedAt: time.UnixMilli(l.ChangedMs).UTC(), ChangedBy: l.ChangedBy,
		}
		if l.Rate != nil {
			v.Rate = l.Rate.Text()
		}
		list = append(list, v)
	}
	return wire.LimitList{Limits: list}, nil
}

// limitChange has a name of its own, because errors about the body mention it.
type limitChange wire.LimitChange

// command checks the change and returns its command.
func (l *limitChange) command(taskType string) (*fsm.LimitPut, []taskpacks.Fault) {
	var p optionParser
	put := &fsm.LimitPut{
		Type: taskType, KeepRunning: l.Running == nil, KeepRate: l.Rate == nil, KeepPaused: l.Paused == nil,
	}
	if isSet(l.Running) {
		put.Running = p.running("running", l.Running)
	}
	if isSet(l.Rate) {
		put.Rate = p.rate("rate", l.Rate)
	}
	var ok bool
	if put.Paused, ok = parseBool(l.Paused); isSet(l.Paused) && !ok {
		p.refuse("paused", l.Paused, "true or false")
	}
	return put, p.faults
}

// setLimit is PUT /limits/:type.
func (c *call) setLimit() (any, error) {
	taskType := c.params.ByName("type")
	var change limitChange
	if err := c.readStruct(&change); err != nil {
		return nil, err
	}
	put, faults := change.command(taskType)
	switch {
	case auth.CheckAllowed([]string{taskType}) != nil:
		return nil, &problem{code: wire.CodeInvalid, message: taskType + " is not a task type. " +
			"Limit a type such as pack.main.task, pack.* for all tasks of a pack together, or * for all tasks."}
	case faults != nil:
		return nil, &problem{code: wire.CodeInvalid, message: faults[0].Message, faults: faults}
	case put.KeepRunning && put.KeepRate && put.KeepPaused:
		return nil, &problem{
			code:    wire.CodeInvalid,
			message: `The body changes nothing. Send {"running": 5}, {"rate": "100/m"} or {"paused": true}.`,
		}
	}
	ctx, cancel := c.context()
	defer cancel()
	if err := c.api.Limits.PutLimit(c.withActor(ctx), put); err != nil {
		return nil, c.failLimit(err, taskType)
	}
	return wire.Done{Name: taskType, Status: "changed"}, nil
}

// removeLimit is DELETE /limits/:type.
func (c *call) removeLimit() (any, error) {
	taskType := c.params.ByName("type")
	ctx, cancel := c.context()
	defer cancel()
	if err := c.api.Limits.RemoveLimit(c.withActor(ctx), taskType); err != nil {
		return nil, c.failLimit(err, taskType)
	}
	return wire.Done{Name: taskType, Status: "removed"}, nil
}

func (c *call) failLimit(err error, taskType string) error {
	switch codeOf(err) {
	case wire.CodeNotFound:
		return &problem{
			code: wire.CodeNotFound, message: "There is no limit for " + taskType + ". GET /limits lists the limits.",
		}
	case fsm.ErrInvalid.Code(): // everything else was checked before
		return &problem{
			code:    wire.CodeInvalid,
			message: fmt.Sprintf("There are already %d limits. Remove one, or limit a whole pack: pack.*", fsm.MaxTypeLimits),
		}
	default:
		return ofChange(err, "Repeating the request is safe.")
	}
}
