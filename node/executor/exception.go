package executor

import (
	"encoding/json"
	"regexp"
)

// jsonString matches a string in JSON.
var jsonString = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)

// hideInJSON returns a JSON value without secrets. It looks into each string, because JSON escapes some
// characters of a secret. If a secret is elsewhere, for example in a number, it returns "".
func (m mask) hideInJSON(value json.RawMessage) string {
	if len(m) == 0 {
		return string(value)
	}
	hidden := jsonString.ReplaceAllFunc(value, func(quoted []byte) []byte {
		var text string
		if json.Unmarshal(quoted, &text) == nil && m.hide(text) == text {
			return quoted
		}
		quoted, _ = json.Marshal(m.hide(text)) // cannot fail for a string
		return quoted
	})
	if m.hide(string(hidden)) != string(hidden) {
		return ""
	}
	return string(hidden)
}
