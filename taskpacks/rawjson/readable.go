package rawjson

import "bytes"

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
			dst = appendReadable(appendComma(dst, n), element, depth-1)
			n++
		}
		if n == 1 && closing == ")" {
			dst = append(dst, ',')
		}
		return append(dst, closing...)
	case '{':
		dst = append(dst, '{')
		for key, member := range Members(value) {
			dst = append(append(appendComma(dst, n), Quote(string(key))...), ':')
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

// appendComma appends a comma unless the next element is the first one (n is 0).
func appendComma(dst []byte, n int) []byte {
	if n == 0 {
		return dst
	}
	return append(dst, ',')
}
