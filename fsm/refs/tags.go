package refs

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"

	"pytasks/taskpacks/rawjson"
)

// This file lets references look through tags; see package rawjson. Workflows from before cluster level 3 have
// plain JSON instead.

// OpaqueError means that a workflow needs to look into a value whose readable JSON does not show it exactly.
type OpaqueError struct{ kind string }

func (e *OpaqueError) Error() string {
	return fmt.Sprintf("a workflow cannot look into this %s, because JSON does not represent it exactly, or it is "+
		"stored as a file; pass it on whole, or let the step return a plain value", clip([]byte(e.kind)))
}

// open returns a value without the tags around it, if it has tags at all.
func open(value []byte, tagged bool) ([]byte, error) {
	value = bytes.TrimSpace(value)
	if !tagged {
		return value, nil
	}
	inner, inexact := rawjson.Untag(value)
	if inexact != nil {
		return nil, &OpaqueError{inexact.Kind}
	}
	return inner, nil
}

// heritage is what the parts of a value inherit from a tag around it that has the member "parts". That member describes
// all parts at once, which is much shorter than a tag for each.
type heritage struct {
	kind  string // in quotes
	parts []byte // nil if there is nothing to inherit
	depth int    // how many levels the value is below the one that parts describes
}

// openParts is open, but also returns what the parts of the value inherit.
func openParts(value []byte, tagged bool) (inner []byte, h heritage, err error) {
	inner, err = open(value, tagged)
	if err != nil || !tagged {
		return inner, h, err
	}
	value = bytes.TrimSpace(value)
	if len(inner) == len(value) || !bytes.Contains(value, []byte(`"parts"`)) {
		return inner, h, nil
	}
	for len(value) > len(inner) {
		var next, parts, kind []byte
		depth := 0
		for key, member := range rawjson.Members(value) {
			switch string(key) {
			case rawjson.TagKey:
				kind = member
			case "value":
				if next == nil {
					next = member
				}
			case "parts":
				parts = member
			case "depth":
				depth, _ = Index(string(member))
			}
		}
		if parts != nil && len(parts) <= maxHeritage {
			h = heritage{string(kind), parts, depth}
		}
		value = next
	}
	return inner, h, nil
}

// maxHeritage is the most bytes that each part of a value inherits.
const maxHeritage = 256

// below returns the heritage of the parts of a part.
func (h heritage) below() heritage { return heritage{h.kind, h.parts, h.depth + 1} }

// around returns a value with its heritage.
func (h heritage) around(value []byte) []byte {
	if h.parts == nil {
		return value
	}
	return fmt.Appendf(nil, `{%q:%s,"value":%s,"parts":%s,"depth":%d}`, rawjson.TagKey, h.kind, value, h.parts, h.depth)
}

// FindIn is Find for a value that may have tags. The part that it returns keeps its own, and those that it inherits.
func FindIn(value []byte, path string, tagged bool) ([]byte, error) {
	value = bytes.TrimSpace(value)
	var inherited heritage
	for {
		key, rest, ok := SplitPath(path)
		if !ok {
			return inherited.around(value), nil
		}
		inner, h, err := openParts(value, tagged)
		if err != nil {
			return nil, err
		}
		if h.parts != nil {
			inherited = h
		}
		inherited = inherited.below()
		if value, err = child(inner, key); err != nil {
			return nil, err
		}
		path = rest
	}
}

// ItemsIn is Items for a list that may have tags.
func ItemsIn(list []byte, limit int, tagged bool) ([][]byte, error) {
	list, h, err := openParts(list, tagged)
	if err != nil {
		return nil, err
	}
	items, err := Items(list, limit)
	for i, item := range items {
		items[i] = h.below().around(item)
	}
	return items, err
}

// IsWhole reports whether the text is nothing but one reference.
func (t *Template) IsWhole() bool {
	return len(t.refs) == 1 && t.refs[0].end-t.refs[0].start == len(bytes.TrimSpace(t.text))
}

// AsArgs returns the arguments of a task for which a single reference stood.
func AsArgs(value []byte, tagged bool) ([]byte, error) {
	args, h, err := openParts(value, tagged)
	if err == nil && rawjson.HasKey(args, rawjson.SettingsKey) { // nobody has checked the permission for it
		err = fmt.Errorf("the arguments cannot get %q from an item or a result", rawjson.SettingsKey)
	}
	if err != nil || h.parts == nil || rawjson.PythonType(args) != "dict" {
		return args, err
	}
	members := [][]byte{}
	for key, member := range rawjson.Members(args) {
		name, _ := json.Marshal(string(key)) // a string always has JSON
		members = append(members, slices.Concat(name, []byte(":"), h.below().around(member)))
	}
	return slices.Concat([]byte("{"), bytes.Join(members, []byte(",")), []byte("}")), nil
}

// HoldsIn is Holds for a value that may have tags. The error is an *OpaqueError.
func (c *Condition) HoldsIn(value []byte, tagged bool) (bool, error) {
	if !tagged {
		return c.Holds(value), nil
	}
	if c.equals != nil {
		return c.equalsTagged(value)
	}
	for {
		t, ok := rawjson.ReadTag(value)
		switch {
		case !ok:
			return c.Holds(value), nil
		case t.Truth != nil:
			return string(t.Truth) == "true", nil
		case t.As != "" || t.Lossy:
			return false, &OpaqueError{t.Kind}
		case t.IsEscape():
			return true, nil
		}
		value = t.Value
	}
}

func (c *Condition) equalsTagged(value []byte) (bool, error) {
	kind, inOther := rawjson.FindInexact(c.equals)
	if inOther {
		return false, &OpaqueError{kind}
	}
	if _, inexact := rawjson.Untag(value); inexact != nil && inexact.As == "float" && string(inexact.Value) == "null" {
		return false, nil // inf and nan equal nothing that JSON has
	}
	if kind, found := rawjson.FindInexact(value); found {
		return false, &OpaqueError{kind}
	}
	return (&Condition{equals: rawjson.Plain(c.equals)}).Holds(rawjson.Plain(value)), nil
}
