// Package jsonbuf writes JSON by appending to a buffer. Task records already contain the JSON of args and
// results, and encoding/json would parse all of it again.
package jsonbuf

import (
	"bytes"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"pytasks/fsm"
)

func Int(b []byte, n int64) []byte { return strconv.AppendInt(b, n, 10) }

// Comma writes a comma if an item follows another one.
func Comma(b []byte, follows bool) []byte {
	if follows {
		return append(b, ',')
	}
	return b
}

// Key writes a key that needs no escapes, and the colon.
func Key(b []byte, key string) []byte {
	b = append(b, '"')
	b = append(b, key...)
	return append(b, '"', ':')
}

// Text writes a comma, the key and a string.
func Text(b []byte, key, s string) []byte {
	return String(Key(append(b, ','), key), s)
}

// TextField is Text, but writes nothing for an empty string.
func TextField(b []byte, key, s string) []byte {
	if s == "" {
		return b
	}
	return Text(b, key, s)
}

// Flag writes a comma, the key and true. It writes nothing if the flag is not set.
func Flag(b []byte, key string, isSet bool) []byte {
	if !isSet {
		return b
	}
	return append(Key(append(b, ','), key), "true"...)
}

// Quoted returns s as a JSON string.
func Quoted(s string) []byte { return String(nil, s) }

// String writes s as a JSON string. Invalid UTF-8 becomes U+FFFD.
func String(b []byte, s string) []byte {
	const hex = "0123456789abcdef"
	b = append(b, '"')
	start := 0 // of the part that is not written yet
	for i := 0; i < len(s); {
		switch ch := s[i]; {
		case ch >= utf8.RuneSelf:
			r, size := utf8.DecodeRuneInString(s[i:])
			if r == utf8.RuneError && size == 1 {
				b = append(append(b, s[start:i]...), `\ufffd`...)
				start = i + 1
			}
			i += size
			continue
		case ch == '"' || ch == '\\':
			b = append(append(b, s[start:i]...), '\\', ch)
			start = i + 1
		case ch == '\n':
			b = append(append(b, s[start:i]...), '\\', 'n')
			start = i + 1
		case ch < 0x20:
			b = append(append(b, s[start:i]...), '\\', 'u', '0', '0', hex[ch>>4], hex[ch&15])
			start = i + 1
		}
		i++
	}
	return append(append(b, s[start:]...), '"')
}

func Strings(b []byte, list []string) []byte {
	b = append(b, '[')
	for i, s := range list {
		b = String(Comma(b, i > 0), s)
	}
	return append(b, ']')
}

// Labels writes KEY=VALUE labels as an object.
func Labels(b []byte, labels []string) []byte {
	b = append(b, '{')
	for i, label := range labels {
		b = Comma(b, i > 0)
		key, value, _ := strings.Cut(label, "=")
		b = String(append(String(b, key), ':'), value)
	}
	return append(b, '}')
}

// Time writes milliseconds since 1970 as RFC 3339 in UTC.
func Time(b []byte, ms int64) []byte {
	return time.UnixMilli(ms).UTC().AppendFormat(b, `"2006-01-02T15:04:05.000Z"`)
}

// TimeField writes a comma, the key and the time. It writes nothing for 0, which means that
// the event has not happened.
func TimeField(b []byte, key string, ms int64) []byte {
	if ms == 0 {
		return b
	}
	return Time(Key(append(b, ','), key), ms)
}

// Seconds writes milliseconds as seconds, without rounding.
func Seconds(b []byte, ms int64) []byte {
	return strconv.AppendFloat(b, float64(ms)/1000, 'f', -1, 64)
}

var Null = []byte("null")

// IsSet reports whether a field has a value. null means the same as leaving the field out.
func IsSet(value []byte) bool { return value != nil && !bytes.Equal(value, Null) }

// Limit writes the limit of a task.
func Limit(b []byte, l *fsm.Limit) []byte {
	b = String(append(b, `{"key":`...), l.Key)
	if l.Running > 0 {
		b = Int(append(b, `,"running":`...), int64(l.Running))
	}
	if l.Rate != nil {
		b = Text(b, "rate", l.Rate.Text())
	}
	return append(b, '}')
}
