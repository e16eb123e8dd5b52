package executor

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"regexp"
	"slices"
	"strings"
	"sync"

	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

// masked replaces a secret in what a task prints.
const masked = "***"

// mask hides the secrets of an attempt in its output and its errors. The longest secret comes
// first, because it may contain another one.
type mask [][]byte

// newMask returns a mask for the secrets in env, which has the form "KEY=value", and for other
// values. It leaves out values that are so short that other text contains them by chance: hiding
// every 1 would make a log useless.
func newMask(env, values []string) mask {
	var m mask
	add := func(value string) {
		if len(value) >= taskpacks.MinMaskedSecret {
			m = append(m, []byte(value))
		}
	}
	for _, secret := range env {
		_, value, _ := strings.Cut(secret, "=")
		add(value)
	}
	for _, value := range values {
		add(value)
	}
	slices.SortFunc(m, func(a, b []byte) int { return cmp.Or(cmp.Compare(len(b), len(a)), bytes.Compare(a, b)) })
	return slices.CompactFunc(m, bytes.Equal)
}

// hide returns a text without secrets. The text may have been shortened before, so hide also looks
// for parts of secrets where something may be missing: at both ends, and around "...".
func (m mask) hide(text string) string {
	if len(m) == 0 {
		return text
	}
	out, _ := m.replace([]byte(text), true)
	parts := strings.Split(string(out), "...")
	for i, part := range parts {
		// Next to the gap, there may be a line break, a quote, or what is left of a character.
		inner := strings.Trim(part, "\n\"\ufffd")
		parts[i] = strings.Replace(part, inner, m.hideParts(inner), 1)
	}
	return strings.Join(parts, "...")
}

// hideParts hides the end of a secret at the beginning of text, and the beginning of one at its
// end.
func (m mask) hideParts(text string) string {
	longest := 0
	for _, secret := range m {
		for n := min(len(secret), len(text)); n > longest && n >= taskpacks.MinMaskedSecret; n-- {
			if bytes.HasSuffix(secret, []byte(text[:n])) {
				longest = n
			}
		}
	}
	out, _ := m.replace([]byte(text[longest:]), true)
	if longest > 0 {
		return masked + string(out)
	}
	return string(out)
}

// replace returns text without secrets. If more text will follow, rest is the part at the end that
// may be the beginning of a secret. Otherwise, replace hides that part, too, unless it is short:
// the code may have been stopped while it printed a secret.
func (m mask) replace(text []byte, complete bool) (out, rest []byte) {
	if len(m) == 0 {
		return text, nil
	}
	var first [256]bool // the first bytes of the secrets; most bytes of a text are none of them
	for _, secret := range m {
		first[secret[0]] = true
	}
	copied := 0 // how much of text is in out
next:
	for i := 0; i < len(text); i++ {
		if !first[text[i]] {
			continue
		}
		for _, secret := range m {
			switch {
			case bytes.HasPrefix(text[i:], secret):
				out = append(append(out, text[copied:i]...), masked...)
				copied = i + len(secret)
				i = copied - 1
				continue next
			case !bytes.HasPrefix(secret, text[i:]):
			case !complete:
				return append(out, text[copied:i]...), bytes.Clone(text[i:])
			case len(text)-i >= taskpacks.MinMaskedSecret:
				return append(append(out, text[copied:i]...), masked...), nil
			}
		}
	}
	if copied == 0 {
		return text, nil
	}
	return append(out, text[copied:]...), nil
}

// maskedLog hides secrets in what a task prints. A task may print a secret in several parts, so
// maskedLog keeps back what may be the beginning of one.
type maskedLog struct {
	mask mask
	log  io.Writer

	mu   sync.Mutex
	rest []byte // guarded by mu; not written to log yet
}

// Write never fails.
func (l *maskedLog) Write(p []byte) (int, error) {
	l.write(p, false)
	return len(p), nil
}

// end writes what was kept back.
func (l *maskedLog) end() { l.write(nil, true) }

func (l *maskedLog) write(p []byte, complete bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	text := p
	if len(l.rest) > 0 {
		text = append(l.rest, p...)
	}
	text, l.rest = l.mask.replace(text, complete)
	if len(text) > 0 {
		_, _ = l.log.Write(text)
	}
}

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

// hideInException is hideInJSON for a value with tags. If a secret resembles the key of a tag, hiding it would
// turn the tag into an ordinary dict. Then it returns "", and the caller gets only the message.
func (m mask) hideInException(exception json.RawMessage) string {
	hidden := m.hideInJSON(exception)
	if strings.Count(hidden, rawjson.TagKey) != bytes.Count(exception, []byte(rawjson.TagKey)) {
		return ""
	}
	return hidden
}
