package admit

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"pytasks/fsm"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/rawjson"
)

// maxKeyPeriod is the longest period of a rate for a key. Every node remembers the key for that
// long, and nobody can reset it.
const maxKeyPeriod = 24 * time.Hour

// limit reads the limit of a task.
func (p *optionParser) limit(value []byte) *fsm.Limit {
	if value[0] != '{' {
		p.refuse("limit", value, `an object, such as {"key": "customer-42", "running": 3}`)
		return nil
	}
	l := new(fsm.Limit)
	for name, v := range rawjson.Members(value) {
		if !jsonbuf.IsSet(v) {
			continue
		}
		switch string(name) {
		case "key":
			key, ok := rawjson.Text(v)
			if l.Key = string(key); !ok || !validLimitKey(l.Key) {
				p.refuse("limit.key", v, fmt.Sprintf("a string of 1 to %d characters", wire.MaxLimitKey))
			}
		case "running":
			l.Running = p.count("limit.running", v, wire.MaxRunning)
		case "rate":
			if l.Rate = p.rate("limit.rate", v); l.Rate.GetPerMs() > maxKeyPeriod.Milliseconds() {
				p.refuse("limit.rate", v, `a rate with a period of at most a day, such as "10/d"`)
			}
		default:
			p.refuse("limit."+problem.Clipped(name), v, "left out: limit has key, running and rate")
		}
	}
	if l.Key == "" && len(p.faults) == 0 {
		p.refuse("limit", value, `an object with a key, such as {"key": "customer-42", "running": 3}: `+
			`tasks with the same key share the limit`)
	}
	return l
}

// defaultLimit reads the limit of a task type, with the same checks as the option.
func (p *optionParser) defaultLimit(l *taskpacks.Limit) *fsm.Limit {
	value, _ := json.Marshal(l) // never fails: it has only texts and numbers
	return p.limit(value)
}

func (p *optionParser) rate(option string, value []byte) *fsm.Rate {
	text, isText := rawjson.Text(value)
	r, ok := fsm.ParseRate(string(text))
	if !isText || !ok {
		p.refuse(option, value, `a number of tasks and a period, such as "10/m" or "5/30s"`)
		return nil
	}
	return r
}

func validLimitKey(key string) bool {
	return key != "" && utf8.RuneCountInString(key) <= wire.MaxLimitKey && !strings.ContainsFunc(key, unicode.IsControl)
}

// LimitChange has a name of its own, because errors about the body mention it.
type LimitChange wire.LimitChange

// Command checks the change and returns its command.
func (l *LimitChange) Command(taskType string) (*fsm.LimitPut, []taskpacks.Fault) {
	var p optionParser
	put := &fsm.LimitPut{
		Type: taskType, KeepRunning: l.Running == nil, KeepRate: l.Rate == nil, KeepPaused: l.Paused == nil,
	}
	if jsonbuf.IsSet(l.Running) {
		put.Running = p.count("running", l.Running, wire.MaxRunning)
	}
	if jsonbuf.IsSet(l.Rate) {
		put.Rate = p.rate("rate", l.Rate)
	}
	var err error
	if put.Paused, err = forms.Bool(valueText(l.Paused)); jsonbuf.IsSet(l.Paused) && err != nil {
		p.refuse("paused", l.Paused, "true or false")
	}
	return put, p.faults
}
