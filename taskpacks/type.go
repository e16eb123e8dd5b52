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

// maxTypeText limits the text that ParseType accepts, in bytes.
const maxTypeText = 4 << 10

// knownTypes is the advice at the end of ParseType's errors.
const knownTypes = "use int, float, str, bool, list, dict, datetime, File, Any, None, list[T], dict[str, T], Optional[T], " +
	"Union[A, B], A | B or Literal[1, 'a']"

// ParseType parses a type in the format of a Python annotation: int, float, str, bool, list, dict,
// datetime, File, Any, None, list[T], dict[str, T], Optional[T], Union[A, B], A | B and Literal[1, 'a',
// True]. Names may start with "typing.". As in Python, Optional[T] and T | None are the same type,
// nested unions are flattened, and duplicate members are removed.
//
// ParseType can read what Type.String returns, with two exceptions: "<class 'int'>", which is not
// an annotation, and Bits, which Python does not have. Errors give the position and what is allowed
// there. A type may have up to 4 KiB of text and 16 levels.
func ParseType(text string) (Type, error) {
	if len(text) > maxTypeText {
		return Type{}, fmt.Errorf("type %.20q...: it has %d bytes, but the limit is %d", text, len(text), maxTypeText)
	}
	p := &typeParser{text: text}
	t, err := p.union(0)
	if err == nil && !p.atEnd() {
		err = p.errorf("the type ends before %s", p.found())
	}
	if err != nil {
		return Type{}, fmt.Errorf("type %q: %w", text, err)
	}
	return t, nil
}

// typeParser is a recursive-descent parser with one method for each grammar rule.
type typeParser struct {
	text string
	pos  int
}

// union parses A | B | C, or a single type.
func (p *typeParser) union(depth int) (Type, error) { return p.members('|', p.single, depth) }

// members parses types with a separator between them, and returns their union.
func (p *typeParser) members(separator byte, parse func(depth int) (Type, error), depth int) (Type, error) {
	var members []Type
	for {
		t, err := parse(depth)
		if err != nil {
			return Type{}, err
		}
		members = append(members, t)
		if !p.take(separator) {
			return unionOf(members), nil
		}
	}
}

// single parses a name and the brackets after it.
func (p *typeParser) single(depth int) (Type, error) {
	if depth > maxTypeDepth {
		return Type{}, p.errorf("the type has more than %d levels", maxTypeDepth)
	}
	name, at := p.name()
	open := p.take('[')
	switch kind := nameKinds[name]; {
	case name == "":
		return Type{}, p.errorf("expected a type, not %s: %s", p.found(), knownTypes)
	case kind == "":
		p.pos = at
		return Type{}, p.errorf("unknown type %s: %s", name, knownTypes)
	case kind == KindOptional, kind == KindUnion, kind == KindLiteral:
		if !open {
			return Type{}, p.errorf("%s needs brackets: %s", name, knownTypes)
		}
		return p.inside(kind, depth)
	case !open:
		return Type{Kind: kind}, nil
	case kind == KindList, kind == KindDict:
		return p.inside(kind, depth)
	default:
		return Type{}, p.errorf("%s cannot have brackets: %s", name, knownTypes)
	}
}

// nameKinds maps the name at the start of a type, without "typing.", to its kind.
var nameKinds = map[string]Kind{
	"int": KindInt, "float": KindFloat, "str": KindStr, "bool": KindBool, "list": KindList, "dict": KindDict,
	"List": KindList, "Dict": KindDict, "any": KindAny, "Any": KindAny, "None": KindNull,
	"datetime": KindDatetime, "datetime.datetime": KindDatetime, "File": KindFile, "pytasks.File": KindFile,
	"Optional": KindOptional, "Union": KindUnion, "Literal": KindLiteral,
}

// inside parses what is in the brackets after a type of this kind, and the closing bracket.
func (p *typeParser) inside(kind Kind, depth int) (t Type, err error) {
	switch kind {
	case KindLiteral:
		t, err = p.literal()
	case KindUnion:
		t, err = p.members(',', p.union, depth+1)
	case KindDict:
		if key, at := p.name(); key != "str" || !p.take(',') {
			p.pos = at
			return Type{}, p.errorf("the keys of JSON objects are strings: use dict[str, T]")
		}
		fallthrough
	default:
		var of Type
		of, err = p.union(depth + 1)
		t = Type{Kind: kind, Of: &of}
		if kind == KindOptional {
			t = unionOf([]Type{of, {Kind: KindNull}})
		}
	}
	if err == nil && !p.take(']') {
		err = p.errorf("expected ], not %s", p.found())
	}
	return t, err
}

// literal parses the values in Literal[1, 'a'].
func (p *typeParser) literal() (Type, error) {
	t := Type{Kind: KindLiteral}
	for {
		value, err := p.value()
		if err != nil {
			return Type{}, err
		}
		t.Values = append(t.Values, value)
		if !p.take(',') {
			return t, nil
		}
	}
}

// value parses one value of a literal, in Python's or JSON's format.
func (p *typeParser) value() (json.RawMessage, error) {
	p.space()
	rest := p.text[p.pos:]
	if rest != "" && (rest[0] == '\'' || rest[0] == '"') {
		return p.quoted(rest[0])
	}
	end := strings.IndexAny(rest, ",] ")
	if end < 0 {
		end = len(rest)
	}
	value := rest[:end]
	switch value {
	case "True", "False":
		value = strings.ToLower(value)
	case "None":
		value = "null"
	}
	if !json.Valid([]byte(value)) || value[0] == '{' || value[0] == '[' {
		return nil, p.errorf("expected a number, a text in quotes, True, False or None in Literal[...], not %s", p.found())
	}
	p.pos += end
	return json.RawMessage(value), nil
}

// quoted parses a text in single or double quotes.
func (p *typeParser) quoted(quote byte) (json.RawMessage, error) {
	rest := p.text[p.pos+1:]
	var text strings.Builder
	for rest != "" && rest[0] != quote {
		if len(rest) > 1 && rest[0] == '\\' && (rest[1] == '"' || rest[1] == '\'') {
			text.WriteByte(rest[1])
			rest = rest[2:]
			continue
		}
		char, _, tail, err := strconv.UnquoteChar(rest, 0)
		if err != nil {
			return nil, p.errorf("unknown escape in this text: use \\\\, \\n, \\t, \\xNN or \\uNNNN")
		}
		text.WriteRune(char)
		rest = tail
	}
	if rest == "" {
		return nil, p.errorf("this text has no %c at its end", quote)
	}
	p.pos = len(p.text) - len(rest) + 1
	return rawjson.Quote(text.String()), nil
}

// name parses a dotted name and returns it with its position. The name is "" if there is none.
func (p *typeParser) name() (name string, at int) {
	p.space()
	at = p.pos
	for p.pos < len(p.text) {
		c := p.text[p.pos]
		if c != '_' && c != '.' && (c < '0' || c > '9') && (c|0x20 < 'a' || c|0x20 > 'z') {
			break
		}
		p.pos++
	}
	return strings.TrimPrefix(p.text[at:p.pos], "typing."), at
}

// take reads c and returns true if c comes next.
func (p *typeParser) take(c byte) bool {
	p.space()
	if p.pos == len(p.text) || p.text[p.pos] != c {
		return false
	}
	p.pos++
	return true
}

func (p *typeParser) space() {
	for p.pos < len(p.text) && strings.IndexByte(" \t\r\n", p.text[p.pos]) >= 0 {
		p.pos++
	}
}

func (p *typeParser) atEnd() bool {
	p.space()
	return p.pos == len(p.text)
}

// found describes what comes next, for an error.
func (p *typeParser) found() string {
	if p.atEnd() {
		return "the end"
	}
	return fmt.Sprintf("%.20q", p.text[p.pos:])
}

// errorf adds the parser's position to an error, counted in bytes from 1.
func (p *typeParser) errorf(format string, args ...any) error {
	p.space()
	return fmt.Errorf("at position %d: "+format, append([]any{p.pos + 1}, args...)...)
}

// unionOf returns the type that accepts everything that any of the members accepts.
func unionOf(members []Type) Type {
	var flat []Type
	seen := make(map[string]bool)
	add := func(t Type) {
		if text := t.inner(); !seen[text] {
			seen[text] = true
			flat = append(flat, t)
		}
	}
	for _, t := range members {
		switch t.Kind {
		case KindUnion:
			for _, inner := range t.AnyOf {
				add(inner)
			}
		case KindOptional:
			add(*t.Of)
			add(Type{Kind: KindNull})
		default:
			add(t)
		}
	}
	switch {
	case len(flat) == 1:
		return flat[0]
	case len(flat) == 2 && flat[1].Kind == KindNull:
		return Type{Kind: KindOptional, Of: &flat[0]}
	case len(flat) == 2 && flat[0].Kind == KindNull:
		return Type{Kind: KindOptional, Of: &flat[1]}
	}
	return Type{Kind: KindUnion, AnyOf: flat}
}
