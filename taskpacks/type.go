package taskpacks

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"pytasks/taskpacks/rawjson"
)

// Kind is the outermost part of a Type. Nodes send it to each other as this text.
type Kind string

// The kinds of JSON values that a param can accept.
const (
	KindInt      Kind = "int"      // a number without a decimal point or exponent
	KindFloat    Kind = "float"    // any number
	KindStr      Kind = "str"      // a string
	KindBool     Kind = "bool"     // true or false
	KindList     Kind = "list"     // an array; its elements fit Of, if set
	KindDict     Kind = "dict"     // an object; its values fit Of, if set
	KindOptional Kind = "optional" // whatever fits Of, or null
	KindAny      Kind = "any"      // any value, including null
	KindNull     Kind = "null"     // null
	KindUnion    Kind = "union"    // whatever fits one of AnyOf
	KindLiteral  Kind = "literal"  // one of Values
	KindDatetime Kind = "datetime" // a string in the format of RFC 3339; the time and the offset are optional
	KindObject   Kind = "object"   // an object with these Fields
	KindFile     Kind = "file"     // an object with the form of a File
)

// Type describes the values that a param accepts.
type Type struct {
	Kind Kind `json:"kind"`

	// Of is the type of a list's elements, of a dict's values, or of an optional value. For lists
	// and dicts, nil means that the elements are not checked.
	Of *Type `json:"of,omitempty"`

	// AnyOf are the members of a union, in the order in which they are tried.
	AnyOf []Type `json:"any_of,omitempty"`

	// Values are the JSON values of a literal: strings, numbers, true, false and null. 1 and 1.0
	// are two values, because their types differ. But 1.0, 1.00 and 10e-1 are the same value, and
	// so are "a" and "\u0061".
	Values []json.RawMessage `json:"values,omitempty"`

	// Fields are the fields of an object. It may not have any others.
	Fields []Param `json:"fields,omitempty"`

	// Bits limits an int or a float to what Go's type with this many bits can hold. 0 means no
	// limit.
	Bits int `json:"bits,omitempty"`

	// Unsigned makes an int with Bits unsigned.
	Unsigned bool `json:"unsigned,omitempty"`

	// Text, if set, replaces the type that callers see. It does not affect which values fit.
	Text string `json:"text,omitempty"`
}

// String returns the type as a Python annotation: "<class 'int'>", "list[int]",
// "typing.Optional[int]", "int | float".
func (t Type) String() string {
	if t.Text != "" {
		return t.Text
	}
	switch t.Kind {
	case KindAny, KindNull, KindUnion, KindLiteral, KindFile:
		return t.inner()
	}
	if t.Of == nil {
		return "<class '" + t.inner() + "'>"
	}
	return t.inner()
}

// inner returns the text of the type inside another type, where Python omits "<class '...'>".
func (t Type) inner() string {
	switch t.Kind {
	case KindAny:
		return "typing.Any"
	case KindNull:
		return "None"
	case KindDatetime:
		return "datetime.datetime"
	case KindFile:
		return "pytasks.File"
	case KindUnion:
		return joinTexts(t.AnyOf, " | ", Type.inner)
	case KindLiteral:
		return "typing.Literal[" + joinTexts(t.Values, ", ", literalText) + "]"
	case KindObject:
		if t.Text != "" {
			return strings.TrimSuffix(strings.TrimPrefix(t.Text, "<class '"), "'>")
		}
		return string(KindDict)
	}
	switch {
	case t.Of == nil:
		return string(t.Kind)
	case t.Kind == KindOptional:
		return "typing.Optional[" + t.Of.inner() + "]"
	case t.Kind == KindDict:
		return "dict[str, " + t.Of.inner() + "]"
	}
	return string(t.Kind) + "[" + t.Of.inner() + "]"
}

func joinTexts[T any](items []T, separator string, text func(T) string) string {
	texts := make([]string, len(items))
	for i, item := range items {
		texts[i] = text(item)
	}
	return strings.Join(texts, separator)
}

// literalText returns a JSON value as Python's repr writes it.
func literalText(value json.RawMessage) string {
	return rawjson.PythonLiteral(value, func(text string) string {
		quoted := strconv.Quote(text)
		return "'" + strings.NewReplacer(`\"`, `"`, `'`, `\'`).Replace(quoted[1:len(quoted)-1]) + "'"
	})
}

// Validate returns the first problem of a spec, with the name of the param or secret. Call it
// before Check or Schema for each spec that comes from a pack's process, because its code may send
// anything.
func (s *Spec) Validate() error {
	err := cmp.Or(validateParams("param", s.Params, 0), checkSecrets(s.Secrets), s.Resources.Validate(), s.validateService())
	if err == nil && s.IsPattern() && (s.Schedule != nil || len(s.Schedules) > 0) {
		err = errors.New("a name that ends in .* cannot have a schedule")
	}
	if err == nil && s.Returns != nil {
		if err = s.Returns.validate(0); err != nil {
			err = fmt.Errorf("its result: %w", err)
		}
	}
	if err != nil {
		return fmt.Errorf("func %s: %w", s.Name, err)
	}
	return nil
}

// validateParams checks the params of a func or the fields of an object. what is "param" or
// "field".
func validateParams(what string, params []Param, depth int) error {
	seen := make(map[string]bool, len(params))
	for i := range params {
		p := &params[i]
		if p.Name == "" || seen[p.Name] {
			return fmt.Errorf("%s %q: its name is empty or used twice; give each %s its own name", what, p.Name, what)
		}
		seen[p.Name] = true
		err := p.Type.validate(depth)
		if err == nil && p.Default != nil && !json.Valid(p.Default) {
			err = fmt.Errorf("the default %.40q is not JSON", p.Default)
		}
		if err != nil {
			return fmt.Errorf("%s %s: %w", what, p.Name, err)
		}
	}
	return nil
}

func (t *Type) validate(depth int) error {
	if depth > maxTypeDepth {
		return fmt.Errorf("the type has more than %d levels", maxTypeDepth)
	}
	switch t.Kind {
	case KindInt, KindFloat:
		return t.validateBits()
	case KindStr, KindBool, KindAny, KindNull, KindDatetime, KindFile:
		return nil
	case KindOptional:
		if t.Of == nil {
			return errors.New("an optional type needs the type of its value")
		}
	case KindList, KindDict:
	case KindUnion:
		for i := range t.AnyOf {
			if err := t.AnyOf[i].validate(depth + 1); err != nil {
				return err
			}
		}
		return nil
	case KindLiteral:
		for _, value := range t.Values {
			if !json.Valid(value) || value[0] == '{' || value[0] == '[' {
				return fmt.Errorf("the literal value %.40q is not a JSON string, number, true, false or null", value)
			}
		}
		return nil
	case KindObject:
		return validateParams("field", t.Fields, depth+1)
	default:
		return fmt.Errorf("unknown type %.40q", t.Kind)
	}
	if t.Of == nil {
		return nil
	}
	return t.Of.validate(depth + 1)
}

func (t *Type) validateBits() error {
	if t.Bits < 0 || t.Bits > 64 || t.Kind == KindFloat && t.Bits%32 != 0 {
		return fmt.Errorf("there is no %s with %d bits", t.Kind, t.Bits)
	}
	return nil
}
