package forms

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"
)

const offsetPattern = `(?: ?(Z|UTC|GMT)| ?([+-](?:[01]\d|2[0-3]))(?::?([0-5]\d))?)?`

var (
	timePatterns = []*regexp.Regexp{
		regexp.MustCompile(`^(\d{4})-(\d\d)-(\d\d)(?:[T ](\d\d?):(\d\d)(?::(\d\d)(?:[.,](\d+))?)?` + offsetPattern + `)?$`),
		regexp.MustCompile(`^(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(?:(\d\d)(?:[.,](\d+))?)?` + offsetPattern + `$`),
	}
	epochSeconds = regexp.MustCompile(`^(\d{9,11})(\.\d{1,20})?$`) // fewer digits may be a date; more are milliseconds
	dateStart    = regexp.MustCompile(`^\s*(\d{4}-\d\d-|\d{8}[Tt])`)
	timeOfDay    = regexp.MustCompile(`^([01]?\d|2[0-3]):(\d\d):(\d\d)$`)
)

// ErrNotTime is the error for a text that is nothing like a time. The other errors of Time say more
// about the mistake.
var ErrNotTime = errors.New("is not a time; use 2030-01-02T15:04:05Z or 2030-01-02 15:04:05+01:00")

// Time parses a time in the formats of ISO 8601 and Python, or seconds since 1970. A time without an
// offset is in the given zone. If that is nil, as on a node that does not know where its caller is,
// such a time is an error.
func Time(text string, zone *time.Location) (time.Time, error) {
	if t, err := time.Parse(time.RFC3339, text); err == nil {
		return t, nil
	}
	if m := epochSeconds.FindStringSubmatch(strings.TrimSpace(text)); m != nil {
		return time.Unix(scale(m[1], 1).Int64(), scale(m[2], 1e9).Int64()).UTC(), nil
	}
	local, offset, ok := splitTime(text)
	t, err := time.Parse(time.RFC3339, local+cmp.Or(offset, "Z"))
	switch {
	case !ok || err != nil || t.Year() == 0:
		return time.Time{}, ErrNotTime
	case offset != "":
		return t, nil
	case zone == nil:
		return time.Time{}, fmt.Errorf("has no time zone; write %sZ for UTC, or add an offset such as +01:00", local)
	}
	return inZone(t, zone)
}

// Datetime rewrites a time in the format of RFC 3339, for a parameter of a task. A time without an
// offset stays without one. It does not check that the date exists.
func Datetime(text string) (string, bool) {
	local, offset, ok := splitTime(text)
	return local + offset, ok
}

// splitTime returns the two parts of a time as RFC 3339 writes them. The offset may be empty.
func splitTime(text string) (local, offset string, ok bool) {
	if len(text) > maxLength {
		return "", "", false
	}
	for _, pattern := range timePatterns {
		m := pattern.FindStringSubmatch(strings.Map(upperASCII, strings.TrimSpace(text)))
		if m == nil {
			continue
		}
		local = fmt.Sprintf("%s-%s-%sT%02s:%02s:%02s", m[1], m[2], m[3], m[4], m[5], m[6])
		if m[7] != "" {
			local += "." + m[7]
		}
		if m[8] != "" {
			offset = "Z"
		} else if m[9] != "" {
			offset = fmt.Sprintf("%s:%02s", m[9], m[10])
		}
		return local, offset, true
	}
	return "", "", false
}

// inZone returns the time at which the clocks of a zone show what the clocks of UTC show at wall.
func inZone(wall time.Time, zone *time.Location) (time.Time, error) {
	var found []time.Time
	for _, shift := range []time.Duration{-day, day} { // the offsets before and after a change of the clocks
		_, offset := wall.Add(shift).In(zone).Zone()
		t := wall.Add(-time.Duration(offset) * time.Second).In(zone)
		if _, actual := t.Zone(); actual == offset {
			found = append(found, t)
		}
	}
	if len(found) == 0 || !found[0].Equal(found[len(found)-1]) {
		return time.Time{}, errors.New("is skipped or repeated when the clocks change; add an offset, such as +01:00")
	}
	return found[0], nil
}

// StartsWithDate reports whether a text is meant as a time, even if it is not a valid one.
func StartsWithDate(text string) bool { return dateStart.MatchString(text) }

// Moment is a point in time, or else a duration from now.
type Moment struct {
	IsTime   bool
	Time     time.Time
	Duration time.Duration
}

// ParseMoment parses an option that takes a time or a duration. A number is a duration. For zone,
// see Time.
func ParseMoment(text string, zone *time.Location) (m Moment, err error) {
	if m.IsTime = StartsWithDate(text); m.IsTime {
		m.Time, err = Time(text, zone)
	} else if p := timeOfDay.FindStringSubmatch(strings.TrimSpace(text)); p != nil {
		err = fmt.Errorf("may be a time of day or a duration; add the date, or write %sh%sm%ss", p[1], p[2], p[3])
	} else {
		m.Duration, err = Duration(text)
	}
	return m, err
}
