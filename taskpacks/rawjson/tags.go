package rawjson

import (
	"bytes"
	"io"
)

// This file reads and escapes tags. A tag stands for a value that JSON lacks:
//
//	{"$pytasks": "tuple", "value": [1, 2]}
//	{"$pytasks": "float", "value": null, "as": "float", "text": "inf"}
//
// Its first key is "$pytasks", with the kind, and its second key is "value", with readable JSON that may
// contain more tags. Only Python knows what the kinds mean. One exception is "escaped", whose value is an
// object that looks like a tag, but is data. For the other one, see WithoutOriginals.

const (
	// TagKey is the first key of a tag.
	TagKey = "$pytasks"
	// SettingsKey is the argument that sets the global variables of a script. It needs a permission of its own,
	// so it must never come from the result of another task.
	SettingsKey = "$settings"
	// MaxGrowth is how many times larger than its plain view a text may be, where a limit applies to that view.
	// A list of pairs of digits grows by 6.
	MaxGrowth = 8

	quotedTagKey  = `"` + TagKey + `"`
	escapedKind   = "escaped"
	convertedKind = "converted"
	escapeHead    = `{"$pytasks":"escaped","value":`
	maxKind       = 64 // bytes
	maxLayers     = 16 // tags directly around one value; each costs a pass over the value
)

// Tag is a tag in a JSON text. Its fields are parts of that text.
type Tag struct {
	Kind  string
	Value []byte
	// As is set if Value is only a stand-in, such as null or a preview. It is the kind of JSON value that
	// the stand-in replaces: float, int, str, list, dict or any.
	As string
	// Lossy means that Value has the right shape, but that its parts are not the parts of the exact value.
	Lossy bool
	// Truth is true or false if Python's bool() of the exact value is known, or nil.
	Truth []byte
	// Text is how Python writes the value, if that is short.
	Text string
}

// IsEscape reports whether Value is an object that is data, even if it looks like a tag.
func (t *Tag) IsEscape() bool { return t.Kind == escapedKind }

// HasTags reports whether a JSON text may contain a tag. It is fast.
func HasTags(text []byte) bool {
	return bytes.Contains(text, []byte(quotedTagKey[1:])) // without the first quote, which JSON is full of
}

// ReadTag reads a JSON value as a tag. ok is false if it is something else.
func ReadTag(value []byte) (t Tag, ok bool) {
	value = value[skipSpace(value, 0):]
	kind, n := tagHead(value)
	if n <= 0 {
		return t, false
	}
	t.Kind = string(kind)
	for key, member := range Members(value) {
		switch string(key) {
		case "value":
			if t.Value == nil {
				t.Value = member
			}
		case "as":
			text, _ := Text(member)
			t.As = string(text)
		case "lossy":
			t.Lossy = string(member) == "true"
		case "truth":
			t.Truth = member
		case "text":
			text, _ := Text(member)
			t.Text = string(text)
		}
	}
	return t, t.Value != nil
}

// Untag removes the tags around a value, but not those inside it. It stops at a stand-in or a lossy
// tag, and returns that as inexact. If the result looks like a tag, it is data.
func Untag(value []byte) (inner []byte, inexact *Tag) {
	for layer := 1; ; layer++ {
		t, ok := ReadTag(value)
		t.Lossy = t.Lossy || layer == maxLayers
		switch {
		case !ok:
			return value, nil
		case t.As != "" || t.Lossy:
			found := t // so that only this case allocates
			return t.Value, &found
		case t.IsEscape():
			return t.Value, nil
		}
		value = t.Value
	}
}

// tagHead reads the beginning of a tag, up to the colon after "value". n is its length, 0 if text does not
// begin with a tag, and -1 if text is too short to tell.
func tagHead(text []byte) (kind []byte, n int) {
	for _, token := range [...]string{"{", quotedTagKey, ":", "", ",", `"value"`, ":"} {
		if n > 0 {
			n = skipSpace(text, n)
		}
		rest := text[n:]
		switch {
		case len(rest) == 0:
			return nil, -1
		case token != "":
			if common := min(len(rest), len(token)); string(rest[:common]) != token[:common] {
				return nil, 0
			} else if common < len(token) {
				return nil, -1
			}
			n += len(token)
		default:
			var size int
			if kind, size = readKind(rest); size <= 0 {
				return nil, size
			}
			n += size
		}
	}
	return kind, n
}

// readKind reads the kind of a tag, in quotes. n is as for tagHead.
func readKind(text []byte) (kind []byte, n int) {
	if text[0] != '"' {
		return nil, 0
	}
	for i := 1; i < len(text); i++ {
		switch c := text[i]; {
		case c == '"':
			return text[1:i], i + 1
		case c == '\\' || i > maxKind:
			return nil, 0
		}
	}
	return nil, -1
}

// HasKey reports whether a JSON object has a key, in any spelling.
func HasKey(object []byte, key string) bool {
	for name := range Members(object) {
		if string(name) == key {
			return true
		}
	}
	return false
}

// Escape returns a text with tags that stands for a plain JSON text: it wraps each object that Python would
// mistake for a tag. Without such objects, it returns text itself.
func Escape(text []byte) []byte { return escaper{}.all(text) }

// EscapeMembers is Escape for the values in an object. It does not wrap the object itself.
func EscapeMembers(object []byte) []byte { return escaper{minDepth: 1}.all(object) }

// EscapeReader is Escape for a text that may be too large for memory.
func EscapeReader(r io.Reader) io.Reader {
	return &convertedReader{from: r, convert: new(escaper).convert}
}

// MayNeedEscape is false if neither Escape nor Plain changes a text. It is fast.
func MayNeedEscape(text []byte) bool {
	return bytes.IndexByte(text, '$') >= 0 || bytes.Contains(text, []byte(`\u0024`))
}

// escaper converts a text in parts.
type escaper struct {
	minDepth int   // it wraps only objects inside that many others
	depth    int   // of the objects that are open
	wrapped  []int // the depths of the open objects that it wraps
	text     inString
}

func (e escaper) all(text []byte) []byte {
	if !MayNeedEscape(text) {
		return text
	}
	if out, _ := e.convert(nil, text, true); len(out) > len(text) {
		return out
	}
	return text
}

// convert is like plainView.convert.
func (e *escaper) convert(out, part []byte, last bool) (_ []byte, used int) {
	from := 0 // part[from:i] is still to be copied
	for i, c := range part {
		switch {
		case e.text.next(c):
		case c == '{':
			isTagKey, known := beginsWithTagKey(part[i+1:])
			if !known && !last {
				return append(out, part[from:i]...), i
			}
			if isTagKey && e.depth >= e.minDepth {
				out, from = append(append(out, part[from:i]...), escapeHead...), i
				e.wrapped = append(e.wrapped, e.depth)
			}
			e.depth++
		case c == '}':
			e.depth--
			if n := len(e.wrapped) - 1; n >= 0 && e.wrapped[n] == e.depth {
				out, from = append(append(out, part[from:i]...), '}'), i
				e.wrapped = e.wrapped[:n]
			}
		}
	}
	return append(out, part[from:]...), len(part)
}

// maxSpelledKey is the length of TagKey with quotes if all its characters are written as \uXXXX.
const maxSpelledKey = 6*len(TagKey) + 2

// beginsWithTagKey reports whether the members of an object begin with TagKey, in any spelling. known is false if
// more text could change the answer.
func beginsWithTagKey(members []byte) (is, known bool) {
	members = members[skipSpace(members, 0):]
	known = len(members) >= maxSpelledKey
	members = members[:min(len(members), maxSpelledKey)]
	if !bytes.HasPrefix(members, []byte(`"$`)) && !bytes.HasPrefix(members, []byte(`"\u0024`)) {
		return false, known
	}
	key, _ := Text(members[:skipString(members, 0)])
	return string(key) == TagKey, known
}
