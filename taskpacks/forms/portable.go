package forms

import (
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Nodes below cluster level 3 read only some of the spellings. The functions in this file rewrite the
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
