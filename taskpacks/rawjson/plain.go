package rawjson

import (
	"bytes"
	"io"
)

// Plain returns the plain view of a JSON text, in which each tag is replaced by the plain view of its
// value. Everything else stays as it is written. Without tags, it returns text itself.
func Plain(text []byte) []byte {
	if !HasTags(text) {
		return text
	}
	var v plainView
	out, _ := v.convert(make([]byte, 0, len(text)), text, true)
	return out
}

// WithoutOriginals is Plain for the tags of the kind "converted" only. Their value is what a task without exact
// values has returned, and the rest of the tag keeps the original for parameters that declare its type. A text
// with a lossy tag stays as it is.
func WithoutOriginals(text []byte) []byte {
	if _, lossy := findTagWith(text, `"lossy"`); lossy || !HasTags(text) {
		return text
	}
	v := plainView{only: convertedKind}
	out, _ := v.convert(nil, text, true)
	return out
}

// PlainReader is Plain for a text that may be too large for memory.
func PlainReader(r io.Reader) io.Reader {
	return &convertedReader{from: r, convert: new(plainView).convert}
}

// ReaderHasTags is HasTags for a text that may be too large for memory.
func ReaderHasTags(r io.Reader) (bool, error) {
	buf, kept := make([]byte, chunkSize), 0
	for {
		n, err := r.Read(buf[kept:])
		text := buf[:kept+n]
		switch {
		case HasTags(text):
			return true, nil
		case err == io.EOF:
			return false, nil
		case err != nil:
			return false, err
		}
		kept = copy(buf, text[max(0, len(text)-len(quotedTagKey)):])
	}
}

// FindStandIn returns the kind of the first tag in a text whose value is only a stand-in; see Tag.As.
func FindStandIn(text []byte) (kind string, found bool) { return findTagWith(text, `"as"`) }

// FindInexact is FindStandIn, but also finds lossy tags.
func FindInexact(text []byte) (kind string, found bool) { return findTagWith(text, `"as"`, `"lossy"`) }

func findTagWith(text []byte, quotedKeys ...string) (kind string, found bool) {
	if !HasTags(text) {
		return "", false
	}
	v := plainView{wanted: quotedKeys}
	v.convert(nil, text, true)
	return string(v.found), v.found != nil
}

// convertedReader converts a text in chunks.
type convertedReader struct {
	from    io.Reader
	convert func(out, part []byte, last bool) (_ []byte, used int)

	in   bytes.Buffer // read, but not converted yet
	out  []byte       // converted; Read has returned the first sent bytes
	sent int
	err  error // of from
}

const chunkSize = 32 << 10

func (r *convertedReader) Read(b []byte) (int, error) {
	for r.sent == len(r.out) {
		if r.err != nil {
			return 0, r.err
		}
		// Reading as much again as is left keeps the time linear if a tag begins with endless spaces.
		_, r.err = io.CopyN(&r.in, r.from, int64(max(chunkSize, r.in.Len())))
		var used int
		r.out, used = r.convert(r.out[:0], r.in.Bytes(), r.err != nil)
		r.in.Next(used)
		r.sent = 0
	}
	n := copy(b, r.out[r.sent:])
	r.sent += n
	return n, nil
}

// inString follows the strings of a text.
type inString struct {
	inside  bool
	escaped bool // the last byte was a backslash in a string
}

// next reads a byte, and reports whether it continues or ends a string.
func (s *inString) next(c byte) bool {
	if !s.inside {
		s.inside = c == '"'
		return false
	}
	s.inside, s.escaped = s.escaped || c != '"', !s.escaped && c == '\\'
	return true
}

// plainView converts a text in parts. It reads each byte once, and does not recurse.
type plainView struct {
	only string // if set, tags of other kinds stay

	depth    int // of the arrays and objects that are open
	tags     []openTag
	skipping bool // the value of the last tag has ended, and its other members are dropped
	isData   bool // the next value belongs to an escape, so it is not a tag
	text     inString

	// findTagWith converts the whole text at once, and needs no output.
	wanted []string // quoted keys
	found  []byte   // the kind of the first tag that has one of them
}

type openTag struct {
	depth int    // inside the tag
	kind  []byte // valid only while the same part is converted
}

// convert appends the plain view of the next part of the text to out. It uses less than the whole part if that
// ends in what may be the beginning of a tag, unless it is the last part.
func (v *plainView) convert(out, part []byte, last bool) (_ []byte, used int) {
	from := 0 // part[from:i] is still to be copied, unless it is skipped
	flush := func(to int) {
		if !v.skipping && v.wanted == nil {
			out = append(out, part[from:to]...)
		}
		from = to
	}
	for i := 0; i < len(part); i++ {
		c := part[i]
		if v.text.next(c) {
			continue
		}
		switch c {
		case ' ', '\n', '\t', '\r':
			if v.directlyInTag() {
				flush(i)
				from++
			}
			continue
		case '"':
			if v.found == nil && v.skipping && v.directlyInTag() && beginsWithKey(part[i:], v.wanted) {
				v.found = v.tags[len(v.tags)-1].kind
			}
		case '[':
			v.depth++
		case '{':
			kind, n := []byte(nil), 0
			if !v.skipping && !v.isData {
				kind, n = tagHead(part[i:])
			}
			if n < 0 && !last {
				flush(i)
				return out, i
			}
			if v.depth++; n > 0 && v.only != "" && string(kind) != v.only {
				v.isData, i = string(kind) == escapedKind, i+n-1
				continue
			}
			if n > 0 {
				flush(i)
				v.tags = append(v.tags, openTag{v.depth, kind})
				v.isData = string(kind) == escapedKind
				from, i = i+n, i+n-1
				continue
			}
		case ',':
			if v.directlyInTag() {
				flush(i)
				v.skipping = true
			}
		case '}', ']':
			if v.directlyInTag() {
				flush(i)
				from++
				v.tags, v.skipping = v.tags[:len(v.tags)-1], false
			}
			v.depth--
		}
		v.isData = false
	}
	flush(len(part))
	return out, len(part)
}

// directlyInTag reports whether the innermost open value is a tag.
func (v *plainView) directlyInTag() bool {
	return len(v.tags) > 0 && v.tags[len(v.tags)-1].depth == v.depth
}

// beginsWithKey reports whether a text begins with one of the quoted keys and its colon.
func beginsWithKey(text []byte, quoted []string) bool {
	for _, key := range quoted {
		if rest, ok := bytes.CutPrefix(text, []byte(key)); ok {
			return bytes.HasPrefix(rest[skipSpace(rest, 0):], []byte(":"))
		}
	}
	return false
}

// maxReadableDepth limits the recursion of Readable. Deeper values get the plain view.
const maxReadableDepth = 16

// Readable returns a JSON text with tags for people to read. It is the plain view, except that inf, tuples and
// other values with a short text appear as Python writes them, and large values as <preview>.
// So the result may not be JSON.
func Readable(text []byte) []byte {
	if !HasTags(text) {
		return text
	}
	return appendReadable(nil, bytes.TrimSpace(text), maxReadableDepth)
}

func appendReadable(dst, value []byte, depth int) []byte {
	if depth == 0 || !HasTags(value) {
		return append(dst, Plain(value)...)
	}
	opening, closing := "[", "]"
	if t, ok := ReadTag(value); ok {
		switch value = t.Value; {
		case t.Text != "":
			return appendUnquoted(dst, t.Text)
		case t.As != "" && string(value) == "null":
			return appendUnquoted(dst, "<"+t.Kind+">")
		case t.As != "" && previewOf(value) != "":
			return appendUnquoted(dst, "<"+previewOf(value)+">")
		case t.Kind == "tuple" && value[0] == '[':
			opening, closing = "(", ")"
		case !t.IsEscape():
			return appendReadable(dst, value, depth-1)
		}
	}
	n := 0
	switch value[0] {
	case '[':
		dst = append(dst, opening...)
		for element := range Elements(value) {
			dst = appendReadable(AppendComma(dst, n), element, depth-1)
			n++
		}
		if n == 1 && closing == ")" {
			dst = append(dst, ',')
		}
		return append(dst, closing...)
	case '{':
		dst = append(dst, '{')
		for key, member := range Members(value) {
			dst = append(append(AppendComma(dst, n), Quote(string(key))...), ':')
			dst = appendReadable(dst, member, depth-1)
			n++
		}
		return append(dst, '}')
	}
	return append(dst, value...)
}

// previewOf returns the text with which a stand-in describes a large value, or "".
func previewOf(standIn []byte) string {
	for key, member := range Members(standIn) {
		if text, ok := Text(member); ok && string(key) == "preview" {
			return string(text)
		}
	}
	return ""
}

// appendUnquoted appends a text with the escapes of JSON for control characters.
func appendUnquoted(dst []byte, text string) []byte {
	quoted := Quote(text)
	return append(dst, bytes.ReplaceAll(quoted[1:len(quoted)-1], []byte(`\"`), []byte(`"`))...)
}

// AppendComma appends a comma unless the next element is the first one (n is 0).
func AppendComma(dst []byte, n int) []byte {
	if n == 0 {
		return dst
	}
	return append(dst, ',')
}
