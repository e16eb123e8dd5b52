// Package forms parses durations, sizes, times and booleans as people type them. Every flag, option
// and setting uses it. docs/reference/inputs.md has the grammars. The Python package has the same ones
// in _base/forms.py, and both are tested against testdata/forms.json.
//
// Errors continue a message that starts with the text: "10:30" is ambiguous; write 10h30m or 10m30s.
// Durations and sizes may be zero or negative, so callers check the range.
package forms

import (
	"errors"
	"math/big"
	"path"
	"regexp"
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

// PortableSize rewrites a text for Size.
func PortableSize(text string) (string, error) {
	n, err := Size(text)
	if err != nil || portableSize.MatchString(text) {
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
