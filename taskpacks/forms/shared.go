package forms

import (
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// This file has the labels, rates and limits that the state machine checks, and that clients check or print too.
// Apply depends on them, so a change needs a new cluster level.

const (
	// MaxRatePeriod is the longest period of a rate, in ms: a year.
	MaxRatePeriod = 366 * 24 * 3600 * 1000
	// AllPacks is the pack of an environment variable for the tasks of all packs.
	AllPacks = "*"
	// MaxEnvVariables limits the number of environment variables for tasks.
	MaxEnvVariables = 1000
	// MaxEnvValue limits the value of a variable, in bytes.
	MaxEnvValue = 32 << 10

	maxLabelLen = 63 // of a key or a value, in bytes
)

// ValidLabel reports whether text is valid as a label's key or value: 1 to 63 characters of A-Z a-z
// 0-9 . _ / -
func ValidLabel(text string) bool {
	if len(text) < 1 || len(text) > maxLabelLen {
		return false
	}
	for i := range len(text) {
		switch c := text[i]; {
		case '0' <= c && c <= '9', 'a' <= c|0x20 && c|0x20 <= 'z', c == '.', c == '_', c == '/', c == '-':
		default:
			return false
		}
	}
	return true
}

// FormatWhere returns labels as text: "key=value,key=value", sorted by key.
func FormatWhere(labels map[string]string) string {
	var b strings.Builder
	for i, key := range slices.Sorted(maps.Keys(labels)) {
		if i > 0 {
			b.WriteByte(',')
		}
		b.WriteString(key + "=" + labels[key])
	}
	return b.String()
}

// CoversType reports whether a limit applies to a task type. limited is the type of the limit: a task
// type, "pack.*" or "*".
func CoversType(limited, taskType string) bool {
	prefix, isPattern := strings.CutSuffix(limited, "*")
	return limited == taskType || isPattern && strings.HasPrefix(taskType, prefix)
}

// rateUnits has the periods that Text writes as a letter.
var rateUnits = []struct {
	ms   int64
	name string
}{{1000, "s"}, {60_000, "m"}, {3_600_000, "h"}, {86_400_000, "d"}}

// FormatRate returns a rate as people write it: 10/m.
func FormatRate(tasks uint32, perMs int64) string {
	count := strconv.FormatUint(uint64(tasks), 10)
	for _, u := range rateUnits {
		if perMs == u.ms {
			return count + "/" + u.name
		}
	}
	return count + "/" + (time.Duration(perMs) * time.Millisecond).String()
}

// Rate parses a number of tasks and a period, such as 10/m or 5/30s.
func Rate(text string) (tasks uint32, perMs int64, ok bool) {
	number, period, _ := strings.Cut(text, "/")
	n, err := strconv.ParseUint(strings.TrimSpace(number), 10, 32)
	if err != nil {
		return 0, 0, false
	}
	period = strings.TrimSpace(period)
	if first, _ := utf8.DecodeRuneInString(period); unicode.IsLetter(first) && unicode.ToUpper(first) != 'P' {
		period = "1" + period // a unit alone, unlike PT1M
	}
	if d, err := Duration(period); err == nil {
		perMs = d.Milliseconds()
	}
	return uint32(n), perMs, ValidRate(uint32(n), perMs)
}

// ValidRate reports whether a rate allows a task, and has a period of at most MaxRatePeriod.
func ValidRate(tasks uint32, perMs int64) bool {
	return tasks > 0 && perMs > 0 && perMs <= MaxRatePeriod
}

// PortableRate rewrites a rate in the spelling that every release reads. It does not change an invalid
// one.
func PortableRate(text string) string {
	if tasks, perMs, ok := Rate(text); ok {
		return FormatRate(tasks, perMs)
	}
	return text
}
