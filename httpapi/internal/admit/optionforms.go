package admit

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/rawjson"
)

// This file reads the options that are durations and times. Package forms has their grammars.

// valueText returns the text of a JSON string, and any other value as it is written.
func valueText(value []byte) string {
	if text, ok := rawjson.Text(value); ok {
		return string(text)
	}
	return string(value)
}

// refuseForm is refuse for a value that package forms has parsed. If its error says more than want
// does, the message ends with it.
func (p *optionParser) refuseForm(option string, value []byte, want string, err error) {
	p.refuse(option, value, want)
	if err != nil && !errors.Is(err, forms.ErrNotDuration) && !errors.Is(err, forms.ErrNotTime) {
		p.faults[len(p.faults)-1].Message += fmt.Sprintf(" %s %v.", problem.Clipped(value), err)
	}
}

// duration reads a duration and returns milliseconds.
func (p *optionParser) duration(option string, value []byte, least time.Duration) int64 {
	d, err := forms.Duration(valueText(value))
	if err != nil || d < least || d > MaxDuration {
		p.refuseForm(option, value, fmt.Sprintf(
			`a time from %v to %dh, in seconds (1.5) or with a unit ("1.5s")`, least, MaxDuration/time.Hour), err)
		return 0
	}
	return d.Round(time.Millisecond).Milliseconds()
}

// lostAfter reads the option lost_after, and returns milliseconds.
func (p *optionParser) lostAfter(value []byte) int64 {
	d, err := forms.Duration(valueText(value))
	if err != nil || d < fsm.MinLostAfter || d > fsm.MaxLostAfter {
		p.refuseForm("lost_after", value, fmt.Sprintf(
			`a time from %v to %dh, in seconds (300) or with a unit ("5m")`, fsm.MinLostAfter, fsm.MaxLostAfter/time.Hour), err)
		return 0
	}
	return d.Milliseconds()
}

// time reads a time or seconds since 1970, and returns milliseconds since 1970.
func (p *optionParser) time(option string, value []byte) int64 {
	const lastMs = 253_402_300_799_000 // the end of the year 9999
	ms := int64(-1)
	t, err := forms.Time(valueText(value), nil)
	if s, notNumber := strconv.ParseFloat(string(value), 64); notNumber == nil && s >= 0 && s <= lastMs/1000 {
		ms = int64(s*1000 + 0.5)
	} else if err == nil {
		ms = t.UnixMilli()
	}
	if ms < 0 || ms > lastMs {
		p.refuseForm(option, value,
			`a time of the years 1970 to 9999, as "2030-01-02T15:04:05Z" or in seconds since 1970`, err)
		return 0
	}
	return max(ms, 1) // 0 means that the task has no eta
}

// moment reads a duration or a time.
func (p *optionParser) moment(option string, value []byte) *fsm.Moment {
	m, err := forms.ParseMoment(valueText(value), nil)
	if err == nil && m.IsTime && m.Time.UnixMilli() > 0 {
		return &fsm.Moment{AtMs: m.Time.UnixMilli()}
	}
	if err != nil || m.Duration < time.Millisecond || m.Duration > MaxDuration {
		p.refuseForm(option, value, `a time from now, in seconds (90) or with a unit ("1h30m"), `+
			`or a point in time, such as "2030-01-02T15:04:05Z"`, err)
	}
	return inFuture(m.Duration)
}

// PortableWorkflow rewrites the options of a workflow's steps in the spellings that every release reads.
func PortableWorkflow(definition []byte) []byte {
	return rawjson.Replace(definition, func(key string, steps []byte) []byte {
		if key != "steps" || steps[0] != '[' {
			return steps
		}
		list := []byte("[")
		for step := range rawjson.Elements(steps) {
			if len(list) > 1 {
				list = append(list, ',')
			}
			list = append(list, rawjson.Replace(step, portableOption)...)
		}
		return append(list, ']')
	})
}

// portableOption rewrites one field of a task or a step. It does not change an invalid value.
func portableOption(key string, value []byte) []byte {
	var kind wire.OptionKind
	if i := wire.FieldIndex(key); i >= 0 && wire.TaskOptions[i].In&wire.InStep != 0 {
		kind = wire.TaskOptions[i].Kind
	}
	text := valueText(value)
	portable, err := text, error(nil)
	switch {
	case kind == wire.KindObject, kind == wire.KindLimit:
		return rawjson.Replace(value, func(field string, v []byte) []byte { return portableOption(key+"."+field, v) })
	case kind == wire.KindDuration, key == "retry.initial", key == "retry.max":
		portable, err = forms.PortableDuration(text)
	case kind == wire.KindMoment:
		portable, err = forms.PortableMoment(text, nil)
	case kind == wire.KindAge:
		portable, err = forms.PortableAge(text)
	case kind == wire.KindSize:
		portable, err = forms.PortableSize(text)
	case key == "limit.rate":
		portable = PortableRate(text)
	case kind == wire.KindCPU:
		if n, err := forms.CPU(text); err == nil && value[0] == '"' {
			return strconv.AppendFloat(nil, n, 'f', -1, 64)
		}
	}
	if err != nil || portable == text {
		return value
	}
	return jsonbuf.Quoted(portable)
}

// PortableRate rewrites a rate in the spelling that every release reads. It does not change an invalid
// one.
func PortableRate(text string) string {
	if rate, ok := fsm.ParseRate(text); ok {
		return rate.Text()
	}
	return text
}
