package taskpacks

import (
	"bytes"
	"fmt"
	"regexp"
	"strconv"
	"time"

	"pytasks/taskpacks/rawjson"
)

// mismatch is why a value does not fit a type.
type mismatch struct {
	code string // CodeType or CodeRange
	at   string // where inside the value: "", "[3]", ".key[0]"
	got  string // the type of the value there
	why  string // for CodeRange, the rest of the sentence "the passed param x ..."
}

// check returns nil if the JSON value v fits t.
func (t *Type) check(v []byte) *mismatch { return t.checkOpen(v, nil) }

// checkOpen is check for a value with parts that are open: see Spec.CheckOpen.
func (t *Type) checkOpen(v []byte, isOpen func([]byte) bool) *mismatch {
	if len(v) == 0 {
		return &mismatch{code: CodeType, got: "nothing"}
	}
	if isOpen != nil && isOpen(v) {
		return nil
	}
	tagged := false
	if v[0] == '{' && t.Kind != KindAny && t.Kind != KindUnion && t.Kind != KindOptional {
		inner, inexact := rawjson.Untag(v)
		switch {
		case inexact != nil && t.Kind == KindNull && string(inner) == "null": // as for the conversion to JSON
			return nil
		case inexact != nil && inexact.As != "":
			return t.checkStandIn(inexact.As)
		case inexact != nil:
			return t.checkStandIn(rawjson.PythonType(rawjson.Plain(inner)))
		case isOpen != nil && isOpen(inner):
			return nil
		}
		v, tagged = inner, len(inner) < len(v) && !rawjson.HasKey(inner, rawjson.TagKey) // not only escaped
	}
	switch t.Kind {
	case KindAny:
		return nil
	case KindInt:
		if isNumber(v) && isWhole(v) {
			return t.checkRange(v)
		}
	case KindFloat:
		if isNumber(v) {
			return t.checkRange(v)
		}
	case KindStr:
		if end := len(v) - 1; v[0] == '"' && end > 0 && v[end] == '"' {
			return nil
		}
	case KindBool:
		if string(v) == "true" || string(v) == "false" {
			return nil
		}
	case KindOptional:
		if inner, _ := rawjson.Untag(v); string(inner) == "null" {
			return nil
		}
		return t.Of.checkOpen(v, isOpen)
	case KindList:
		if v[0] == '[' {
			return t.checkList(v, isOpen)
		}
	case KindDict:
		if v[0] == '{' {
			return t.checkDict(v, isOpen)
		}
	case KindNull:
		if string(v) == "null" {
			return nil
		}
	case KindUnion:
		return t.checkUnion(v, isOpen)
	case KindLiteral:
		for _, value := range t.Values {
			if sameValue(value, v) {
				return nil
			}
		}
	case KindDatetime:
		if isDatetime(v) {
			return nil
		}
	case KindObject:
		if v[0] == '{' {
			return t.checkObject(v, isOpen, tagged)
		}
	case KindFile:
		if f, ok := parseFile(v); ok {
			if _, ok := f.SHA256(); ok {
				return nil
			}
			return &mismatch{code: CodeType, got: "a file that was not uploaded"}
		}
	}
	return &mismatch{code: CodeType, got: classOf(v)}
}

// checkStandIn checks a tagged value of which only the kind is known; see rawjson.Tag.
func (t *Type) checkStandIn(as string) *mismatch {
	fits := as == string(t.Kind) || as == string(KindAny)
	switch t.Kind {
	case KindFloat:
		fits = fits || as == string(KindInt)
	case KindObject:
		fits = fits || as == string(KindDict)
	case KindDatetime:
		fits = fits || as == string(KindStr)
	}
	if fits {
		return nil
	}
	return &mismatch{code: CodeType, got: fmt.Sprintf("<class '%.20s'>", as)}
}

func (t *Type) checkList(v []byte, isOpen func([]byte) bool) *mismatch {
	if t.Of == nil || t.Of.Kind == KindAny {
		return nil
	}
	n := 0
	for element := range rawjson.Elements(v) {
		if m := t.Of.checkOpen(element, isOpen); m != nil {
			m.at = "[" + strconv.Itoa(n) + "]" + m.at
			return m
		}
		n++
	}
	return nil
}

func (t *Type) checkDict(v []byte, isOpen func([]byte) bool) *mismatch {
	if t.Of == nil || t.Of.Kind == KindAny {
		return nil
	}
	for key, value := range rawjson.Members(v) {
		if m := t.Of.checkOpen(value, isOpen); m != nil {
			m.at = "." + string(key) + m.at
			return m
		}
	}
	return nil
}

// checkUnion reports the most specific mismatch. For [1,"a"] and list[int] | None, that is the one
// of "a" with int.
func (t *Type) checkUnion(v []byte, isOpen func([]byte) bool) *mismatch {
	best := mismatch{code: CodeType, got: classOf(v)}
	for i := range t.AnyOf {
		m := t.AnyOf[i].checkOpen(v, isOpen)
		if m == nil {
			return nil
		}
		if best.code == CodeType && best.at == "" {
			best = *m
		}
	}
	return &best
}

// checkObject returns the first mismatch, in the order in which Spec.Check lists faults. A tagged
// object may have more fields, because it may be of a subclass.
func (t *Type) checkObject(v []byte, isOpen func([]byte) bool, tagged bool) *mismatch {
	var inline [inlineParams][]byte
	values, unknown, _ := match(t.Fields, v, inline[:])
	for i := range t.Fields {
		field := &t.Fields[i]
		switch {
		case values[i] != nil:
			if m := field.Type.checkOpen(values[i], isOpen); m != nil {
				m.at = "." + field.Name + m.at
				return m
			}
		case field.Required:
			return &mismatch{code: CodeType, got: "nothing", at: "." + field.Name}
		}
	}
	if unknown != nil && !tagged {
		return &mismatch{code: CodeType, got: "a field that is not declared", at: "." + unknown[0]}
	}
	return nil
}

// checkRange checks that the number v fits in the bits of t.
func (t *Type) checkRange(v []byte) *mismatch {
	var err error
	want := ""
	switch {
	case t.Bits == 0:
		return nil
	case t.Kind == KindFloat:
		want = "a float of %d bits"
		_, err = strconv.ParseFloat(string(v), t.Bits)
	case t.Unsigned:
		want = "%d bits without a sign"
		if string(v) != "-0" { // which ParseUint refuses
			_, err = strconv.ParseUint(string(v), 10, t.Bits)
		}
	default:
		want = "%d bits"
		_, err = strconv.ParseInt(string(v), 10, t.Bits)
	}
	if err == nil {
		return nil
	}
	return &mismatch{code: CodeRange, got: classOf(v), why: fmt.Sprintf("does not fit in "+want, t.Bits)}
}

func isNumber(v []byte) bool { return v[0] == '-' || '0' <= v[0] && v[0] <= '9' }

// isWhole reports whether the number v is written as an integer. 1.0 and 1e2 are not.
func isWhole(v []byte) bool { return rawjson.PythonType(v) == "int" }

// sameValue reports whether two JSON values are equal as Type.Values defines it. Arrays and objects
// are equal only if their bytes are.
func sameValue(a, b []byte) bool {
	if len(a) == 0 || len(b) == 0 || bytes.Equal(a, b) {
		return len(a) == len(b)
	}
	textA, okA := rawjson.Text(a)
	textB, okB := rawjson.Text(b)
	switch {
	case okA || okB:
		return okA && okB && bytes.Equal(textA, textB)
	case !isNumber(a) || !isNumber(b) || isWhole(a) != isWhole(b):
		return false
	case isWhole(a): // 0 is the only integer with two spellings
		return string(a) == "0" && string(b) == "-0" || string(a) == "-0" && string(b) == "0"
	}
	x, errX := strconv.ParseFloat(string(a), 64)
	y, errY := strconv.ParseFloat(string(b), 64)
	return errX == nil && errY == nil && x == y
}

// classOf returns the Python type of v as messages show it: "<class 'int'>".
func classOf(v []byte) string { return "<class '" + rawjson.PythonType(v) + "'>" }

// datetimeText matches a date, or a date and a time, but does not check how many days a month has.
var datetimeText = regexp.MustCompile(`^\d{4}-\d\d-\d\d` +
	`([T ]([01]\d|2[0-3]):[0-5]\d:[0-5]\d(\.\d+)?(Z|[+-]([01]\d|2[0-3]):[0-5]\d)?)?$`)

// isDatetime reports whether the JSON value v is a string with a date, or with a date and a time,
// in the format of RFC 3339: 2024-02-29, 2024-02-29T12:00:00, 2024-02-29 12:00:00.5+01:00 or
// 2024-02-29T12:00:00Z. It refuses what Python's datetime cannot represent: year 0 and leap
// seconds.
func isDatetime(v []byte) bool {
	text, ok := rawjson.Text(v)
	if !ok || !datetimeText.Match(text) {
		return false
	}
	day, err := time.Parse(time.DateOnly, string(text[:len(time.DateOnly)]))
	return err == nil && day.Year() > 0
}
