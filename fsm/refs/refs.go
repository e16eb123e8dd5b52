// Package refs reads the references in the steps of a workflow:
//
//	{"$from": "orders", "path": "/0/id"}   the result of the step orders, or a part of it
//	{"$from": "orders", "error": true}     why it has failed, as text; "" if it has not
//	{"$item": "/id"}                       the item, or a part of it, in a step that runs once for each
//
// They may be anywhere in the args of a step. Each is replaced with the value exactly as it was
// sent, so that large numbers keep all their digits. A path is a JSON pointer.
//
// The node that receives a workflow checks the references, the leader replaces items, and the node
// that runs a task replaces results.
//
// The args of a task with inputs have the same references, with a position in place of a name: {"$from": 0}.
package refs

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"

	"pytasks/taskpacks/rawjson"
	"pytasks/taskpacks/typo"
)

const (
	fromKey = "$from"
	itemKey = "$item"
	pathKey = "path"
	errKey  = "error"
)

// Ref is one reference.
type Ref struct {
	Step string // name of the step whose result it stands for; "" for the item
	Path string // JSON pointer; "" for the whole value
	// Error means that it stands for the text of the step's error instead.
	Error bool
}

// IsItem reports whether r stands for the item of a part.
func (r Ref) IsItem() bool { return r.Step == "" }

// Template is a JSON text with references.
type Template struct {
	// Tagged means that the items for FillItem and FillArgs may have tags.
	Tagged bool

	text []byte
	refs []placedRef // in the order of the text
}

type placedRef struct {
	Ref
	start, end int // its position in the text
}

// Parse finds the references in a valid JSON text. Its errors are for the user who wrote the text.
func Parse(text []byte) (*Template, error) {
	t := &Template{text: text}
	if !bytes.Contains(text, []byte(`"$`)) {
		return t, nil
	}
	for start, end := range rawjson.ObjectsWithAny(text, fromKey, itemKey) {
		r, err := parseRef(text[start:end])
		if err != nil {
			return nil, err
		}
		t.refs = append(t.refs, placedRef{r, start, end})
	}
	return t, nil
}

// IsRef reports whether a JSON value is a reference. It does not check its path.
func IsRef(value []byte) bool {
	if !bytes.HasPrefix(value, []byte("{")) || !bytes.Contains(value, []byte(`"$`)) {
		return false
	}
	_, isFrom := member(value, fromKey)
	_, isItem := member(value, itemKey)
	return isFrom || isItem
}

// ParseEach reads the "each" of a step: a list, or a reference to one.
func ParseEach(text []byte) (*Template, error) {
	text = bytes.TrimSpace(text)
	t, err := Parse(text)
	list, _ := rawjson.Untag(text)
	switch {
	case err != nil:
		return nil, err
	case t.HasItem():
		return nil, errors.New(`"$item" works only in "args"`)
	case len(list) > 0 && list[0] == '[', t.IsWhole():
		return t, nil
	}
	return nil, fmt.Errorf(
		`"each" must be a list, or a reference to one such as {"$from": "orders"}, not %s`, describe(text))
}

func parseRef(object []byte) (r Ref, err error) {
	for key, value := range rawjson.Members(object) {
		text, isText := rawjson.Text(value)
		switch string(key) {
		case fromKey:
			if r.Step = string(text); r.Step == "" {
				return r, fmt.Errorf(`"$from" must be the name of a step, not %s`, describe(value))
			}
		case itemKey:
			if !isText {
				return r, fmt.Errorf(
					`"$item" must be a path such as "/id", or "" for the whole item, not %s`, describe(value))
			}
			r.Path, err = string(text), checkPath(string(text))
		case pathKey:
			if !isText {
				return r, fmt.Errorf(`"path" must be a text such as "/0/id", not %s`, describe(value))
			}
			r.Path, err = string(text), checkPath(string(text))
		case errKey:
			if r.Error = string(value) == "true"; !r.Error {
				return r, fmt.Errorf(`"error" must be true, not %s`, describe(value))
			}
		default:
			hint := typo.Hint(string(clip(key)), []string{pathKey, errKey})
			return r, fmt.Errorf("unknown key %q in a reference%s", clip(key), hint)
		}
		if err != nil {
			return r, err
		}
	}
	_, isItem := member(object, itemKey)
	_, hasPath := member(object, pathKey)
	switch {
	case isItem && r.Step != "":
		return r, errors.New(`a reference has either "$from" or "$item", not both`)
	case isItem && hasPath:
		return r, errors.New(`"$item" takes no "path"; write {"$item": "/id"}`)
	case r.Error && (isItem || hasPath):
		return r, errors.New(`"error" needs "$from", and cannot have a "path"`)
	}
	return r, nil
}

// member returns the value of a key in a JSON object.
func member(object []byte, key string) (value []byte, ok bool) {
	for k, v := range rawjson.Members(object) {
		if string(k) == key {
			value, ok = v, true
		}
	}
	return value, ok
}

// describe returns a JSON value for an error message, or its type if it is long, a list or a dict.
func describe(value []byte) string {
	if len(value) <= 20 && (len(value) == 0 || value[0] != '{' && value[0] != '[') {
		return string(value)
	}
	return "a " + rawjson.PythonType(value)
}

// clip shortens a user's text for an error message.
func clip(text []byte) []byte { return text[:min(len(text), 40)] }

// Len returns the number of references in t.
func (t *Template) Len() int { return len(t.refs) }

// Steps returns the names of the steps that t refers to, each once.
func (t *Template) Steps() (names []string) {
	for _, r := range t.refs {
		if !r.IsItem() && !slices.Contains(names, r.Step) {
			names = append(names, r.Step)
		}
	}
	return names
}

// HasItem reports whether t refers to the item.
func (t *Template) HasItem() bool {
	return slices.ContainsFunc(t.refs, func(r placedRef) bool { return r.IsItem() })
}

// Fill appends the text to dst. For each reference, it calls appendValue, which must append the
// value of the reference. Fill does not look for references in these values.
func (t *Template) Fill(dst []byte, appendValue func(dst []byte, r Ref) ([]byte, error)) ([]byte, error) {
	copied := 0
	for _, r := range t.refs {
		var err error
		if dst, err = appendValue(append(dst, t.text[copied:r.start]...), r.Ref); err != nil {
			return nil, err
		}
		copied = r.end
	}
	return append(dst, t.text[copied:]...), nil
}

// ErrTooLarge means that a text would have more bytes than the caller can take.
var ErrTooLarge = errors.New("the arguments are too large")

// FillItem returns the text with the item in place of all references to it. References to steps
// stay. A short text can refer to a large item a thousand times, so FillItem returns ErrTooLarge if
// the result would have more than limit bytes.
func (t *Template) FillItem(item []byte, limit int) ([]byte, error) {
	if len(t.text) > limit {
		return nil, ErrTooLarge
	}
	out := make([]byte, 0, len(t.text)+len(item))
	copied := 0
	for _, r := range t.refs {
		if !r.IsItem() {
			continue
		}
		value, err := FindIn(item, r.Path, t.Tagged)
		if err != nil {
			return nil, fmt.Errorf("the item has no %q: %w", r.Path, err)
		}
		value = AsData(value)
		if len(out)+len(value)+len(t.text)-copied > limit {
			return nil, ErrTooLarge
		}
		out = append(append(out, t.text[copied:r.start]...), value...)
		copied = r.end
	}
	return append(out, t.text[copied:]...), nil
}

// FillArgs is FillItem for the arguments of a task, which must be a dict.
func (t *Template) FillArgs(item []byte, limit int) ([]byte, error) {
	args, err := t.FillItem(item, limit)
	if err == nil && t.IsWhole() && t.HasItem() {
		args, err = AsArgs(args, t.Tagged)
	}
	if typ := rawjson.PythonType(args); err == nil && typ != "dict" {
		return nil, fmt.Errorf("the item must be a dict with the arguments, but is of type %s", typ)
	}
	return args, err
}

// AsData returns a value in which Parse finds no references, even if it has keys such as "$from".
// It escapes the dollar signs of these keys, which makes no difference to other readers.
func AsData(value []byte) []byte {
	for _, key := range []string{fromKey, itemKey} {
		if quoted := []byte(`"` + key + `"`); bytes.Contains(value, quoted) {
			value = bytes.ReplaceAll(value, quoted, []byte(`"\u0024`+key[1:]+`"`))
		}
	}
	return value
}

// UnknownStep returns the error for a reference to a step that does not exist. steps has the names of
// those that do.
func UnknownStep(name string, steps []string) error {
	hint := typo.Hint(name, steps)
	if hint == "" && len(steps) > 0 && len(steps) <= 10 {
		hint = "; the steps are " + strings.Join(steps, ", ")
	}
	return fmt.Errorf("there is no step %q%s", clip([]byte(name)), hint)
}
