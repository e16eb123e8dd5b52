package forms

import (
	"errors"
	"fmt"
	"math/big"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	day  = 24 * time.Hour
	week = 7 * day
)

var durationUnits = map[time.Duration][]string{
	time.Nanosecond:  {"ns", "nanosecond", "nanoseconds"},
	time.Microsecond: {"us", "\u00b5s", "\u03bcs", "microsecond", "microseconds"},
	time.Millisecond: {"ms", "millisecond", "milliseconds"},
	time.Second:      {"s", "sec", "secs", "second", "seconds"},
	time.Minute:      {"m", "min", "mins", "minute", "minutes"},
	time.Hour:        {"h", "hr", "hrs", "hour", "hours"},
	day:              {"d", "day", "days"},
	week:             {"w", "week", "weeks"},
}

var calendarUnits = []string{"mo", "month", "months", "y", "yr", "year", "years"}

var (
	term        = regexp.MustCompile(`^(` + number + `) *([A-Za-z\x{b5}\x{3bc}]+)(?:,? +)?`)
	isoDuration = regexp.MustCompile(strings.ReplaceAll(
		`^P(?:#Y)?(?:#M)?(?:#W)?(?:#D)?(?:T(?:#H)?(?:#M)?(?:#S)?)?$`, "#", `([0-9]+(?:[.,][0-9]+)?)`))
	clock     = regexp.MustCompile(`^(?:([0-9]+)(?:-| days?,? ))?([0-9]+):([0-9]{1,2}):([0-9]{1,2}(?:\.[0-9]+)?)$`)
	slurmDays = regexp.MustCompile(`^([0-9]{1,3})-([01]?[0-9]|2[0-3])(?::([0-9]{1,2}))?$`)
	twoFields = regexp.MustCompile(`^([0-9]+):([0-9]{2})$`)
)

// ErrNotDuration is the error for a text that is nothing like a duration. The other errors of
// Duration say more about the mistake.
var ErrNotDuration = errors.New("is not a duration; use 30s, 5m, 1h30m, 7d or a number of seconds")

var errNoFixedLength = errors.New(
	"has months or years, which differ in length; write days, such as 30d, or minutes, such as 1m")

// Duration parses a number of seconds, or a text such as 1h30m, 7d, PT90M, 01:30:00 or 1-12:00:00.
func Duration(text string) (time.Duration, error) {
	if n, err := strconv.ParseUint(text, 10, 32); err == nil { // most requests take this way or the next
		return time.Duration(n) * time.Second, nil
	}
	if d, err := time.ParseDuration(text); err == nil {
		return d, nil
	}
	sign, rest := cutSign(strings.ReplaceAll(text, "_", ""))
	if digits, _ := strings.CutSuffix(rest, "d"); !onlyNumber.MatchString(digits) { // released nodes accept 0x1p4 and 1e0003
		if n, err := strconv.ParseFloat(digits, 64); err == nil && !strings.ContainsAny(digits[:1], "+-") {
			rest = strconv.FormatFloat(n, 'e', -1, 64) + rest[len(digits):]
		}
	}
	total, err := nanoseconds(rest, sign < 0)
	switch {
	case err != nil:
		return 0, err
	case !total.IsInt64():
		return 0, errors.New("is longer than the limit of 292 years")
	}
	return time.Duration(sign * total.Int64()), nil
}

// nanoseconds parses a duration without its sign.
func nanoseconds(text string, negative bool) (*big.Int, error) {
	if onlyNumber.MatchString(text) {
		return scale(text, int64(time.Second)), nil
	}
	for _, pattern := range []*regexp.Regexp{clock, slurmDays} {
		if m := pattern.FindStringSubmatch(text); m != nil {
			if negative && m[1] != "" { // Python's "-1 day, 23:00:00" is minus one hour
				return nil, ErrNotDuration
			}
			return sum(m[1:], day, time.Hour, time.Minute, time.Second), nil
		}
	}
	if m := twoFields.FindStringSubmatch(text); m != nil {
		return nil, fmt.Errorf("is ambiguous; write %[1]sh%[2]sm or %[1]sm%[2]ss", m[1], m[2])
	}
	upper := strings.Map(upperASCII, text)
	if m := isoDuration.FindStringSubmatch(upper); m != nil && upper != "P" && !strings.HasSuffix(upper, "T") {
		if strings.ContainsAny(m[1]+m[2], "123456789") {
			return nil, errNoFixedLength
		}
		return sum(m[3:], week, day, time.Hour, time.Minute, time.Second), nil
	}
	return sumTerms(text)
}

// sum adds numbers, each with its unit.
func sum(numbers []string, units ...time.Duration) *big.Int {
	total := new(big.Int)
	for i, n := range numbers {
		total.Add(total, scale(strings.Replace(n, ",", ".", 1), int64(units[i])))
	}
	return total
}

// sumTerms parses numbers with units, such as 1h30m or "1 hour, 30 minutes".
func sumTerms(text string) (*big.Int, error) {
	total := new(big.Int)
	for rest := text; ; {
		m := term.FindStringSubmatch(rest)
		if m == nil {
			return nil, ErrNotDuration
		}
		name := strings.ToLower(m[2])
		if slices.Contains(calendarUnits, name) || m[2] == "M" && rest == text { // in 1H30M, it can only be minutes
			return nil, errNoFixedLength
		}
		unit := unitOf(name)
		if unit == 0 {
			return nil, ErrNotDuration
		}
		total.Add(total, scale(m[1], int64(unit)))
		if rest = rest[len(m[0]):]; rest == "" {
			return total, nil
		}
	}
}

func unitOf(name string) time.Duration {
	for unit, names := range durationUnits {
		if slices.Contains(names, name) {
			return unit
		}
	}
	return 0
}

// upperASCII is unicode.ToUpper without the two letters of other alphabets that become I and S.
func upperASCII(r rune) rune {
	if 'a' <= r && r <= 'z' {
		return r - 'a' + 'A'
	}
	return r
}

// FormatDuration writes a duration in a form that every release reads, without the zeros of
// time.Duration.String: 24h, 1m30s.
func FormatDuration(d time.Duration) string {
	text := d.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}
