// Package cron calculates when schedules are due. A library parses the cron expressions. This package adds
// the rules for daylight saving time, because the library has them only in its own scheduler.
package cron

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	_ "time/tzdata" // for machines without time zones, such as small containers

	"github.com/netresearch/go-cron"

	"pytasks/taskpacks"
	"pytasks/taskpacks/forms"
)

// minInterval is the shortest interval of "@every".
const minInterval = time.Second

// parser accepts the syntax of cron on Linux, and also L for the last day and FRI#2 for the second Friday.
var parser = cron.MustNewParser(syntax | cron.DowOrDom | cron.StepWildcard).WithMaxSearchYears(longestGap)

// bothDaysParser is parser for schedules whose day of the month and day of the week must both fit.
var bothDaysParser = cron.MustNewParser(syntax).WithMaxSearchYears(longestGap)

const syntax = cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor | cron.Extended |
	cron.StrictDays | cron.LenientSteps

// longestGap is the most years between two times of a schedule: February 29 falls on the same day of the week
// every 28 years, or after 40 around a year such as 2100.
const longestGap = 40

// Times are the times at which a schedule is due.
type Times struct {
	interval time.Duration // of "@every"; 0 for all others
	zone     *time.Location
	spec     *cron.SpecSchedule
}

// Parse reads five fields such as "30 2 * * *", a name such as "@daily", or "@every 10m". The timezone is
// a name such as "Europe/Berlin"; "" means UTC. As in a crontab, the expression can also begin with
// CRON_TZ=NAME or TZ=NAME. If both the day of the month and the day of the week are given, one of them must
// fit, or both if the day of the week begins with &. The error tells a user what to write instead.
func Parse(expression, timezone string) (*Times, error) {
	expression, named := cutZone(expression)
	if named != "" && timezone != "" && named != timezone {
		return nil, fmt.Errorf("it names the time zone %.80q, but the timezone is %.80q; keep one of them", named, timezone)
	}
	zone, err := zoneOf(cmp.Or(named, timezone))
	if err != nil {
		return nil, err
	}
	expression = Clean(expression)
	if text, ok := strings.CutPrefix(expression, "@every "); ok {
		d, err := forms.Duration(text)
		if err != nil && !errors.Is(err, forms.ErrNotDuration) {
			return nil, fmt.Errorf("%.80q %w", text, err)
		}
		if err != nil || d < minInterval || d%time.Millisecond != 0 {
			return nil, fmt.Errorf(`%.80q is not an interval; write "@every 90s", "@every 10m" or "@every 12h"`, expression)
		}
		return &Times{interval: d, zone: zone}, nil
	}
	expression, bothDays := cutBothDays(expression)
	if !strings.HasPrefix(expression, "@") {
		if err := checkFields(strings.Fields(expression)); err != nil {
			return nil, err
		}
	}
	chosen := parser
	if bothDays {
		chosen = bothDaysParser
	}
	parsed, err := chosen.Parse(expression)
	spec, ok := parsed.(*cron.SpecSchedule)
	switch {
	case err == nil && ok:
		return &Times{zone: zone, spec: spec}, nil
	case strings.HasPrefix(expression, "@"):
		return nil, fmt.Errorf("%.80q is unknown; write @hourly, @daily, @weekly, @monthly, @yearly or @every 10m",
			expression)
	}
	return nil, err
}

// cutBothDays returns a clean expression without the & before its day of the week, and whether it had one.
func cutBothDays(expression string) (rest string, found bool) {
	parts := strings.Fields(expression)
	if len(parts) != len(fields) || len(parts[4]) == 1 {
		return expression, false
	}
	parts[4], found = strings.CutPrefix(parts[4], "&")
	return strings.Join(parts, " "), found
}

// NeedsLevel3 reports whether nodes below cluster level 3 cannot read a valid expression.
func NeedsLevel3(expression string) bool {
	expression, _ = cutZone(expression)
	_, bothDays := cutBothDays(expression)
	return bothDays
}

func zoneOf(timezone string) (*time.Location, error) {
	zone, err := time.LoadLocation(timezone)
	if err != nil || zone == time.Local { // the nodes may have different local times
		return nil, fmt.Errorf(`there is no time zone %.80q; write a name such as "Europe/Berlin"`, timezone)
	}
	return zone, nil
}

// zonePrefix matches the setting of a crontab that names its time zone.
var zonePrefix = regexp.MustCompile(`^\s*(?:CRON_)?TZ\s*=\s*["']?([^\s"']+)["']?\s`)

// cutZone returns an expression without CRON_TZ=NAME, and the name.
func cutZone(expression string) (rest, timezone string) {
	if m := zonePrefix.FindStringSubmatch(expression); m != nil {
		return expression[len(m[0]):], m[1]
	}
	return expression, ""
}

// Normalize rewrites a valid schedule so that nodes of every release can read it from the log: the time
// zone is in its own field, and an interval is a Go duration. It does not change an invalid schedule.
func Normalize(s *taskpacks.Schedule) {
	t, err := Parse(s.Cron, s.Timezone)
	if err != nil {
		return
	}
	if rest, named := cutZone(s.Cron); named != "" {
		s.Cron, s.Timezone = Clean(rest), named
	}
	if _, notGo := time.ParseDuration(strings.TrimPrefix(Clean(s.Cron), "@every ")); t.IsInterval() && notGo != nil {
		s.Cron = "@every " + forms.FormatDuration(t.interval)
	}
}

// Clean returns an expression with single spaces, and with names such as @daily in lower case.
func Clean(expression string) string {
	expression = strings.Join(strings.Fields(expression), " ")
	if strings.HasPrefix(expression, "@") {
		return strings.ToLower(expression)
	}
	return expression
}

// Check returns the name of an invalid field of a schedule, and what is wrong with it. If all fields are valid,
// the error is nil.
func Check(s *taskpacks.Schedule) (field string, err error) {
	oneOf := func(value string, choices ...string) error {
		if value == "" || slices.Contains(choices, value) {
			return nil
		}
		return fmt.Errorf("it is %.80q, but must be %s or %s", value, strings.Join(choices[:2], ", "), choices[2])
	}
	if _, err := zoneOf(s.Timezone); err != nil {
		return "timezone", err
	}
	if _, err := Parse(s.Cron, s.Timezone); err != nil {
		return "cron", err
	}
	if err := oneOf(s.Missed, "one", "skip", "all"); err != nil {
		return "missed", err
	}
	return "overlap", oneOf(s.Overlap, "allow", "forbid", "replace")
}

// fields describes the fields of a cron expression.
var fields = [...]struct{ name, want string }{
	{"minute", "0 to 59"},
	{"hour", "0 to 23"},
	{"day of the month", "1 to 31, or L for the last day"},
	{"month", "1 to 12, or JAN to DEC"},
	{"day of the week", "0 (Sunday) to 6 (Saturday), or SUN to SAT"},
}

// commandWord matches a word of a crontab line that cannot be a field: a path, or a name that is longer than MON.
var commandWord = regexp.MustCompile(`^[/.~$]|^[A-Za-z_]{4}|^(cd|sh)$`)

// checkFields returns an error that names the field that is wrong. The library's errors do not.
func checkFields(got []string) error {
	if len(got) != len(fields) {
		hint := ""
		switch {
		case len(got) > 0 && strings.Contains(got[0], "="):
			hint = "; of the settings of a crontab, only the timezone works: CRON_TZ=Europe/Berlin 30 2 * * *"
		case len(got) > len(fields) && commandWord.MatchString(got[len(fields)]):
			hint = "; leave out the command of the crontab line"
		case len(got) == len(fields)+1:
			hint = "; without seconds: for those, write @every 10s"
		}
		return fmt.Errorf(`it has %d fields, but needs 5: minute, hour, day of the month, month and day of the week, `+
			`such as "30 2 * * *"%s`, len(got), hint)
	}
	for i, f := range fields {
		alone := []string{"*", "*", "*", "*", "*"}
		alone[i] = got[i]
		if _, err := parser.Parse(strings.Join(alone, " ")); err != nil {
			hint := ""
			if strings.Contains(got[i], "~") {
				hint = "; there are no random values, so choose one"
			}
			return fmt.Errorf("the %s (field %d) is %.80q, but must be %s%s", f.name, i+1, got[i], f.want, hint)
		}
	}
	return nil
}

// IsInterval reports whether the schedule is an interval such as "@every 10m".
func (t *Times) IsInterval() bool { return t.interval > 0 }

// Next returns the first time after a given one, or the zero time if there is none.
//
// On days when the clocks change, "30 2 * * *" is still due exactly once, as in calendars (RFC 5545). If the
// clocks go back and 02:30 comes twice, the first one counts. If the clocks skip from 02:00 to 03:00, it is due at
// 03:30. These rules do not apply to schedules that run every hour.
func (t *Times) Next(after time.Time) time.Time {
	if t.IsInterval() {
		return after.Add(t.interval)
	}
	everyHour := t.spec.Hour&(1<<24-1) == 1<<24-1
	for from := after.Add(1); ; { // each round covers the time until the next change of the clocks
		start, end := from.In(t.zone).ZoneBounds()
		offset := offsetAt(from, t.zone)
		next := t.match(from, offset)
		if !everyHour && !start.IsZero() {
			before := offsetAt(start.Add(-1), t.zone)
			forward := offset - before // how far the clocks went forward at start; negative if they went back
			// Right after the clocks went forward, the skipped times are due when the old clock would show them.
			if skipped := t.match(from, before); skipped.Before(start.Add(forward)) && skipped.Before(next) {
				next = skipped
			}
			// Right after the clocks went back, the same times come again. They are not due twice.
			if repeatedUntil := start.Add(-forward); next.Before(repeatedUntil) {
				next = t.match(repeatedUntil, offset)
			}
		}
		if next.IsZero() || end.IsZero() || next.Before(end) || !end.After(from) {
			return next
		}
		from = end
	}
}

// match returns the first time at or after from that fits the cron expression, if the clocks have this offset
// from UTC.
func (t *Times) match(from time.Time, offset time.Duration) time.Time {
	next := t.spec.Next(from.Add(offset - 1).UTC())
	if next.IsZero() {
		return next
	}
	return next.Add(-offset)
}

func offsetAt(at time.Time, zone *time.Location) time.Duration {
	_, seconds := at.In(zone).Zone()
	return time.Duration(seconds) * time.Second
}
