// Package forms parses durations, sizes, times and booleans as people type them. Every flag, option
// and setting uses it. docs/reference/inputs.md has the grammars. The Python package has the same ones
// in _base/forms.py, and both are tested against testdata/forms.json.
//
// Errors continue a message that starts with the text: "10:30" is ambiguous; write 10h30m or 10m30s.
// Durations and sizes may be zero or negative, so callers check the range.
package forms

import (
	"cmp"
	"errors"
	"fmt"
	"math/big"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// maxLength limits a text, in bytes.
const maxLength = 200

// number is the pattern of a decimal number without a sign.
const number = `(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]{1,3})?`

var (
	onlyNumber = regexp.MustCompile(`^` + number + `$`)
	cpuText    = regexp.MustCompile(`^(` + number + `)(m?)$`)
)

// Bool parses true, yes, on, t, y and 1, and their opposites, in upper or lower case.
func Bool(text string) (bool, error) {
	switch strings.ToLower(strings.TrimSpace(text)) {
	case "true", "t", "yes", "y", "on", "1":
		return true, nil
	case "false", "f", "no", "n", "off", "0":
		return false, nil
	}
	return false, errors.New("is neither true nor false")
}

// CPU parses a number of CPUs, such as 0.5 or, in thousandths, 500m.
func CPU(text string) (float64, error) {
	sign, digits := cutSign(text)
	if m := cpuText.FindStringSubmatch(digits); m != nil {
		if n, err := strconv.ParseFloat(m[1], 64); err == nil {
			if m[2] != "" {
				n /= 1000
			}
			return float64(sign) * n, nil
		}
	}
	return 0, errors.New("is not a number of CPUs; use 2, 0.5 or 500m")
}

// GPUForms says which numbers GPUs accepts.
const GPUForms = "a whole number from 0 to 1000, or a share of one GPU, such as 0.25"

// GPUs splits a number of GPUs into whole ones and thousandths of one. At most one of them is not 0. A share is
// rounded down, so that six tasks with 1/6 fit on one card.
func GPUs(n float64) (whole, share int64, ok bool) {
	if n >= 0.001 && n < 1 {
		return 0, min(int64(1000*n+1e-6), 999), true
	}
	return int64(n), 0, n >= 0 && n <= 1000 && n == float64(int64(n))
}

// cutSign returns 1 or -1, and the text without its sign and the space around it. If the text is too
// long, the rest is empty, which no grammar accepts.
func cutSign(text string) (sign int64, rest string) {
	switch text = strings.TrimSpace(text); {
	case text == "" || len(text) > maxLength:
		return 1, ""
	case text[0] == '-':
		return -1, text[1:]
	}
	return 1, strings.TrimPrefix(text, "+")
}

// scale returns a number times a unit, rounded half up. Floats would not be exact. An empty number
// is 0.
func scale(digits string, unit int64) *big.Int {
	r, ok := new(big.Rat).SetString(digits)
	if !ok {
		return new(big.Int)
	}
	r.Mul(r, new(big.Rat).SetInt64(unit)).Add(r, big.NewRat(1, 2))
	return new(big.Int).Quo(r.Num(), r.Denom())
}

// MatchesType reports whether a pattern matches a task type. In the pattern, * stands for any text.
func MatchesType(taskType, pattern string) bool {
	if !strings.Contains(pattern, "*") {
		return taskType == pattern
	}
	ok, err := path.Match(pattern, taskType)
	return ok && err == nil // no type has the characters that make a pattern invalid
}

var sizeText = regexp.MustCompile(`^(` + number + `)[ \t]*(?:([kmgtp])(ib|i|b)?|b|bytes?)?$`)

var errNotSize = errors.New("is not a size; use 512MiB, 4GiB or a number of bytes")

// Size parses a number of bytes, or a text such as 4GB, 512MiB, 512Mi or 1G. kB, MB and GB are powers
// of 1000. A single letter is a power of 1024, as in Docker and Slurm.
func Size(text string) (int64, error) {
	sign, rest := cutSign(strings.ReplaceAll(text, "_", ""))
	m := sizeText.FindStringSubmatch(strings.Map(lowerASCII, rest))
	if m == nil {
		return 0, errNotSize
	}
	unit, base := int64(1), int64(1024)
	if m[3] == "b" {
		base = 1000
	}
	if m[2] != "" {
		for range 1 + strings.Index("kmgtp", m[2]) {
			unit *= base
		}
	}
	size := scale(m[1], unit)
	if !size.IsInt64() {
		return 0, errNotSize
	}
	n := size.Int64()
	if exact, _ := strconv.ParseFloat(m[1], 64); unit == 1 && n < 1024 && exact != float64(n) {
		return 0, errNotSize // 1.5 lacks its unit
	}
	return sign * n, nil
}

// CheckMemory refuses an amount of memory that must lack its unit: even a WASM module needs 64 KiB.
func CheckMemory(bytes int64) error {
	if bytes > 0 && bytes < 64<<10 {
		return fmt.Errorf("means %d bytes; add a unit, as in %[1]dGB or %[1]dMB", bytes)
	}
	return nil
}

// lowerASCII is unicode.ToLower without the Kelvin sign and the dotted I, which become k and i.
func lowerASCII(r rune) rune {
	if 'A' <= r && r <= 'Z' {
		return r - 'A' + 'a'
	}
	return r
}

// Nodes below cluster level 3 read only some of the spellings. The functions below rewrite the
// others, for texts that are sent to such a node or stored in the log. They check a text like the
// parsers do, and return it unchanged if the API of every release reads it.

var (
	portableDuration = regexp.MustCompile(`^\d+(\.\d+)?d?$`)
	portableSize     = regexp.MustCompile(`(?i)^\s*([+-]?[\d_]+\s*(([kmgt]i?)?b)?|[\d_]+\.[\d_]+\s*[kmgt]i?b)\s*$`)
)

// PortableDuration rewrites a text for Duration.
func PortableDuration(text string) (string, error) {
	d, err := Duration(text)
	if _, notGo := time.ParseDuration(text); err != nil || notGo == nil || portableDuration.MatchString(text) {
		return text, err
	}
	return FormatDuration(d), nil
}

// PortableSize rewrites a text for Size. The only such option of a task is memory, so it also calls CheckMemory.
func PortableSize(text string) (string, error) {
	n, err := Size(text)
	if err = cmp.Or(err, CheckMemory(n)); err != nil || portableSize.MatchString(text) {
		return text, err
	}
	return strconv.FormatInt(n, 10), nil
}

// PortableTime rewrites a text for Time.
func PortableTime(text string, zone *time.Location) (string, error) {
	if _, err := time.Parse(time.RFC3339, text); err == nil {
		return text, nil
	}
	t, err := Time(text, zone)
	if err != nil {
		return text, err
	}
	if _, offset := t.Zone(); offset%60 != 0 { // RFC 3339 has no seconds in an offset
		t = t.UTC()
	}
	return t.Format(time.RFC3339Nano), nil
}

// PortableMoment rewrites a text for ParseMoment.
func PortableMoment(text string, zone *time.Location) (string, error) {
	m, err := ParseMoment(text, zone)
	switch {
	case err != nil:
		return text, err
	case m.IsTime:
		return PortableTime(text, zone)
	}
	return PortableDuration(text)
}

// PortableAge rewrites a text for the option cache, which is a duration or else a boolean.
func PortableAge(text string) (string, error) {
	age, err := PortableDuration(text)
	if on, notBool := Bool(text); notBool == nil && (err != nil || strings.TrimSpace(text) == "0") {
		return strconv.FormatBool(on), nil
	}
	return age, err
}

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

// FormatMemory formats a number of bytes as people write it: "8 GiB" for 8589934592, and "8 GB" for
// 8000000000.
func FormatMemory(n int64) string {
	for _, u := range []struct {
		name        string
		size, exact int64
	}{{"TiB", 1 << 40, 1 << 39}, {"GiB", 1 << 30, 1 << 28}, {"MiB", 1 << 20, 1 << 20}} {
		if n >= u.size && n%u.exact == 0 {
			return strconv.FormatFloat(float64(n)/float64(u.size), 'f', -1, 64) + " " + u.name
		}
	}
	switch {
	case n >= 1e12:
		return strconv.FormatFloat(float64(n/1e10)/100, 'f', -1, 64) + " TB"
	case n >= 1e9:
		return strconv.FormatFloat(float64(n/1e7)/100, 'f', -1, 64) + " GB"
	case n >= 1e6:
		return strconv.FormatInt(n/1e6, 10) + " MB"
	}
	return strconv.FormatInt(n, 10) + " bytes"
}

// RoundSize formats a number of bytes with at least two digits: 12 MiB, 9216 KiB.
func RoundSize(n int64) string {
	for i, unit := range []string{"TiB", "GiB", "MiB", "KiB"} {
		if size := int64(1) << (40 - 10*i); n >= 10*size {
			return fmt.Sprintf("%d %s", n/size, unit)
		}
	}
	return fmt.Sprintf("%d B", n)
}
