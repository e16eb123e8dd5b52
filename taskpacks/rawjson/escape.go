package rawjson

import (
	"bytes"
	"io"
)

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
