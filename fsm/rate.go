package fsm

import (
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"pytasks/taskpacks/forms"
)

// rateUnits has the periods that Text writes as a letter.
var rateUnits = []struct {
	ms   int64
	name string
}{{1000, "s"}, {60_000, "m"}, {3_600_000, "h"}, {86_400_000, "d"}}

// ParseRate parses a rate: a number of tasks and a period, such as 10/m or 5/30s.
func ParseRate(text string) (*Rate, bool) {
	number, period, _ := strings.Cut(text, "/")
	tasks, err := strconv.ParseUint(strings.TrimSpace(number), 10, 32)
	if err != nil {
		return nil, false
	}
	r := &Rate{Tasks: uint32(tasks)}
	period = strings.TrimSpace(period)
	if first, _ := utf8.DecodeRuneInString(period); unicode.IsLetter(first) && unicode.ToUpper(first) != 'P' {
		period = "1" + period // a unit alone, unlike PT1M
	}
	if d, err := forms.Duration(period); err == nil {
		r.PerMs = d.Milliseconds()
	}
	return r, r.valid()
}

// Text returns the rate as people write it: 10/m.
func (r *Rate) Text() string {
	tasks := strconv.FormatUint(uint64(r.Tasks), 10)
	for _, u := range rateUnits {
		if r.PerMs == u.ms {
			return tasks + "/" + u.name
		}
	}
	return tasks + "/" + (time.Duration(r.PerMs) * time.Millisecond).String()
}
