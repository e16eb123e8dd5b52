package openapi

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"

	"pytasks/taskpacks/rawjson"
)

// Object is a JSON object that keeps its members in order.
type Object []Member

// Member is one member of an Object. encoding/json must be able to write its value.
type Member struct {
	Name  string
	Value any
}

// With returns the object with another member at the end.
func (o Object) With(name string, value any) Object { return append(o, Member{name, value}) }

// withText is With for texts. It leaves out empty ones.
func (o Object) withText(name, text string) Object {
	if text == "" {
		return o
	}
	return o.With(name, text)
}

// Get returns the value of a member, or nil if there is none.
func (o Object) Get(name string) any {
	for _, m := range o {
		if m.Name == name {
			return m.Value
		}
	}
	return nil
}

// MarshalJSON writes the members in order.
func (o Object) MarshalJSON() ([]byte, error) { return marshal(o) }

// marshal is json.Marshal without escapes for HTML.
func marshal(v any) ([]byte, error) { return appendValue(nil, v) }

// appendValue writes objects and lists itself. encoding/json would copy the output of MarshalJSON
// again at every level.
func appendValue(b []byte, v any) (_ []byte, err error) {
	switch v := v.(type) {
	case Object:
		b = append(b, '{')
		for i, m := range v {
			if i > 0 {
				b = append(b, ',')
			}
			if b, err = appendValue(b, m.Name); err != nil {
				return nil, err
			}
			if b, err = appendValue(append(b, ':'), m.Value); err != nil {
				return nil, fmt.Errorf("%s: %w", m.Name, err)
			}
		}
		return append(b, '}'), nil
	case []any:
		b = append(b, '[')
		for i := range v {
			if i > 0 {
				b = append(b, ',')
			}
			if b, err = appendValue(b, v[i]); err != nil {
				return nil, err
			}
		}
		return append(b, ']'), nil
	case string:
		if isPlain(v) {
			return append(append(append(b, '"'), v...), '"'), nil
		}
	}
	return rawjson.Append(b, v)
}

// isPlain reports whether a string needs no escapes in JSON. Most do not, and encoding/json is
// slower.
func isPlain(s string) bool {
	for i := range len(s) {
		if c := s[i]; c < ' ' || c >= 0x7F || c == '"' || c == '\\' {
			return false
		}
	}
	return true
}

// Parse reads a JSON text. Objects become Object, arrays []any, and numbers json.Number.
func Parse(text []byte) (any, error) {
	d := json.NewDecoder(bytes.NewReader(text))
	var value json.RawMessage
	if err := d.Decode(&value); err != nil {
		return nil, err
	}
	if _, err := d.Token(); err != io.EOF {
		return nil, fmt.Errorf("more than one JSON value")
	}
	return parseValue(value), nil
}

// parseValue is Parse for a valid text without white space around it.
func parseValue(text []byte) any {
	switch text[0] {
	case '{':
		object := Object{}
		for name, value := range rawjson.Members(text) {
			object = object.With(string(name), parseValue(value))
		}
		return object
	case '[':
		list := []any{}
		for value := range rawjson.Elements(text) {
			list = append(list, parseValue(value))
		}
		return list
	case '"':
		plain, _ := rawjson.Text(text)
		return string(plain)
	case 't', 'f':
		return text[0] == 't'
	case 'n':
		return nil
	}
	return json.Number(text)
}

// MustParse is Parse for constants. It panics if text is not valid JSON.
func MustParse(text string) any {
	v, err := Parse([]byte(text))
	if err != nil {
		panic(fmt.Sprintf("schema %s: %v", text, err))
	}
	return v
}
