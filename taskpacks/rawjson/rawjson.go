// Package rawjson finds the parts of a JSON text without decoding them, so that the numbers and
// strings of callers pass through the program exactly as they were sent.
//
// The text should be valid JSON. Invalid text never causes a panic or an endless loop: the
// functions return what they can read of it.
package rawjson

import (
	"bytes"
	"encoding/json"
	"iter"
)

// Members returns the keys of a JSON object, without escapes, and their values as they were sent.
// For other values it returns nothing. If a key occurs twice, so does its member.
func Members(object []byte) iter.Seq2[[]byte, []byte] {
	// The loops are in functions of their own so that the compiler inlines this one, and callers
	// allocate nothing.
	return func(yield func(key, value []byte) bool) { eachMember(object, yield) }
}

// Elements returns the elements of a JSON array as they were sent. For other values it returns
// nothing.
func Elements(array []byte) iter.Seq[[]byte] {
	return func(yield func(value []byte) bool) { eachElement(array, yield) }
}

func eachMember(object []byte, yield func(key, value []byte) bool) {
	i := skipSpace(object, 0)
	if i == len(object) || object[i] != '{' {
		return
	}
	for i++; ; {
		start := skipComma(object, i)
		if start == len(object) || object[start] != '"' {
			return
		}
		end := skipString(object, start)
		colon := skipSpace(object, end)
		if colon == len(object) || object[colon] != ':' {
			return
		}
		from := skipSpace(object, colon+1)
		i = skipValue(object, from)
		key, ok := Text(object[start:end])
		if !ok { // not valid JSON
			key = object[start+1 : end-1]
		}
		if i == from || !yield(key, object[from:i]) {
			return
		}
	}
}

func eachElement(array []byte, yield func(value []byte) bool) {
	i := skipSpace(array, 0)
	if i == len(array) || array[i] != '[' {
		return
	}
	for i++; ; {
		start := skipComma(array, i)
		i = skipValue(array, start)
		if i == start || !yield(array[start:i]) {
			return
		}
	}
}

// Text returns the text of a JSON string; ok is false for other values. It copies only text with
// escapes.
func Text(value []byte) (text []byte, ok bool) {
	last := len(value) - 1
	if last < 1 || value[0] != '"' || value[last] != '"' {
		return nil, false
	}
	if isPlain(value) {
		return value[1:last], true
	}
	var decoded string
	err := json.Unmarshal(value, &decoded)
	return []byte(decoded), err == nil
}

// Append appends the JSON of v to dst. Unlike json.Marshal, it does not escape <, > and &.
func Append(dst []byte, v any) ([]byte, error) {
	text := bytes.NewBuffer(dst)
	enc := json.NewEncoder(text)
	enc.SetEscapeHTML(false)
	err := enc.Encode(v)
	return bytes.TrimSuffix(text.Bytes(), []byte("\n")), err
}

// Quote returns text as a JSON string. Unlike json.Marshal, it does not escape <, > and &.
func Quote(text string) json.RawMessage {
	quoted, _ := Append(nil, text) // cannot fail for a string
	return quoted
}

// PythonType returns the name of the type that a JSON value has in Python, such as "int" or
// "NoneType".
func PythonType(value []byte) string {
	if len(value) == 0 {
		return ""
	}
	switch value[0] {
	case '"':
		return "str"
	case '[':
		return "list"
	case '{':
		return "dict"
	case 't', 'f':
		return "bool"
	case 'n':
		return "NoneType"
	}
	for _, c := range value {
		if c == '.' || c == 'e' || c == 'E' {
			return "float"
		}
	}
	return "int"
}

// PythonLiteral returns a string, a number, true, false or null in Python's notation. quote writes a
// string.
func PythonLiteral(value []byte, quote func(string) string) string {
	switch string(value) {
	case "true":
		return "True"
	case "false":
		return "False"
	case "null":
		return "None"
	}
	var text string
	if json.Unmarshal(value, &text) != nil {
		return string(value) // a number
	}
	return quote(text)
}

// Depth returns how deeply arrays and objects nest: 0 for 5, 1 for [5]. It does not recurse.
func Depth(text []byte) int {
	depth, deepest := 0, 0
	for i := 0; i < len(text); i++ {
		switch text[i] {
		case '"':
			i = skipString(text, i) - 1
		case '[', '{':
			depth++
			deepest = max(deepest, depth)
		case ']', '}':
			depth--
		}
	}
	return deepest
}

// ObjectsWith returns the start and end of each object in text that has a string under key. It does not find
// keys that are written with escapes, and skips objects inside such an object. It reads each byte once,
// however deeply the values are nested.
func ObjectsWith(text []byte, key string) iter.Seq2[int, int] {
	return eachSpan(findObjects(text, []string{key}, true))
}

// ObjectsWithAny is like ObjectsWith for several keys, whatever their values are.
func ObjectsWithAny(text []byte, keys ...string) iter.Seq2[int, int] {
	return eachSpan(findObjects(text, keys, false))
}

type span struct{ start, end int }

func eachSpan(spans []span) iter.Seq2[int, int] {
	return func(yield func(start, end int) bool) {
		for _, s := range spans {
			if !yield(s.start, s.end) {
				return
			}
		}
	}
}

func findObjects(text []byte, keys []string, onlyStrings bool) (found []span) {
	type value struct {
		start  int
		hasKey bool
	}
	var open []value // the arrays and objects around i
	for i := 0; i < len(text); i++ {
		switch text[i] {
		case '"':
			end := skipString(text, i)
			if len(open) > 0 && end-i >= 2 && isOneOf(text[i+1:end-1], keys) {
				if colon := skipSpace(text, end); colon < len(text) && text[colon] == ':' {
					from := skipSpace(text, colon+1)
					open[len(open)-1].hasKey = !onlyStrings || from < len(text) && text[from] == '"'
				}
			}
			i = end - 1
		case '{', '[':
			open = append(open, value{start: i})
		case '}', ']':
			if len(open) == 0 {
				return found // not valid JSON
			}
			last := open[len(open)-1]
			open = open[:len(open)-1]
			if !last.hasKey {
				continue
			}
			for len(found) > 0 && found[len(found)-1].start > last.start {
				found = found[:len(found)-1]
			}
			found = append(found, span{last.start, i + 1})
		}
	}
	return found
}

// isOneOf is slices.Contains without a copy of text.
func isOneOf(text []byte, keys []string) bool {
	for _, k := range keys {
		if string(text) == k {
			return true
		}
	}
	return false
}

// isPlain reports whether a JSON string has neither escapes nor bytes beyond ASCII, which may be
// invalid UTF-8.
func isPlain(s []byte) bool {
	for _, c := range s {
		if c == '\\' || c >= 0x80 {
			return false
		}
	}
	return true
}

func skipSpace(text []byte, i int) int {
	for i < len(text) && (text[i] == ' ' || text[i] == '\n' || text[i] == '\t' || text[i] == '\r') {
		i++
	}
	return i
}

func skipComma(text []byte, i int) int {
	i = skipSpace(text, i)
	if i < len(text) && text[i] == ',' {
		i = skipSpace(text, i+1)
	}
	return i
}

// skipString returns the index after the string that begins at i.
func skipString(text []byte, i int) int {
	for i++; i < len(text); i++ {
		switch text[i] {
		case '"':
			return i + 1
		case '\\':
			i++
		}
	}
	return len(text)
}

// skipValue returns the index after the value that begins at i, or i if none begins there.
func skipValue(text []byte, i int) int {
	if i == len(text) {
		return i
	}
	switch text[i] {
	case '"':
		return skipString(text, i)
	case '{', '[':
		return skipNested(text, i)
	}
	for ; i < len(text); i++ {
		switch text[i] {
		case ',', '}', ']', ' ', '\n', '\t', '\r':
			return i
		}
	}
	return i
}

// skipNested returns the index after the array or object that begins at i. It counts brackets and
// does not check that their kinds match, which makes no difference in valid JSON.
func skipNested(text []byte, i int) int {
	depth := 0
	for i < len(text) {
		switch text[i] {
		case '"':
			i = skipString(text, i)
			continue
		case '{', '[':
			depth++
		case '}', ']':
			depth--
		}
		i++
		if depth == 0 {
			return i
		}
	}
	return i
}

// Replace returns a copy of an object in which each value is the result of change. Everything else
// stays as it is written. For other values than objects, it returns the value.
func Replace(object []byte, change func(key string, value []byte) []byte) []byte {
	if !bytes.HasPrefix(bytes.TrimSpace(object), []byte("{")) {
		return object
	}
	result, done := make([]byte, 0, len(object)), 0
	for key, value := range Members(object) {
		start := cap(object) - cap(value) // the value is a part of the object
		result = append(append(result, object[done:start]...), change(string(key), value)...)
		done = start + len(value)
	}
	return append(result, object[done:]...)
}
