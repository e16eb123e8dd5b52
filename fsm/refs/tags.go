package refs

import (
	"bytes"
	"fmt"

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

// FindIn is Find for a value that may have tags. The part that it returns keeps its own.
func FindIn(value []byte, path string, tagged bool) ([]byte, error) {
	value = bytes.TrimSpace(value)
	for {
		key, rest, ok := SplitPath(path)
		if !ok {
			return value, nil
		}
		inner, err := open(value, tagged)
		if err != nil {
			return nil, err
		}
		if value, err = child(inner, key); err != nil {
			return nil, err
		}
		path = rest
	}
}

// ItemsIn is Items for a list that may have tags.
func ItemsIn(list []byte, limit int, tagged bool) ([][]byte, error) {
	list, err := open(list, tagged)
	if err != nil {
		return nil, err
	}
	return Items(list, limit)
}

// IsWhole reports whether the text is nothing but one reference.
func (t *Template) IsWhole() bool {
	return len(t.refs) == 1 && t.refs[0].end-t.refs[0].start == len(bytes.TrimSpace(t.text))
}

// AsArgs returns the arguments of a task for which a single reference stood.
func AsArgs(value []byte, tagged bool) ([]byte, error) {
	args, err := open(value, tagged)
	if err == nil && rawjson.HasKey(args, rawjson.SettingsKey) { // nobody has checked the permission for it
		err = fmt.Errorf("the arguments cannot get %q from an item or a result", rawjson.SettingsKey)
	}
	return args, err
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
