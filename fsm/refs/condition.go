package refs

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/big"
	"slices"
	"strconv"
	"strings"

	"pytasks/taskpacks/rawjson"
)

// When says how the steps before a step must have ended for the step to run.
type When int

// The values of When. Skipped steps have not failed.
const (
	OnSuccess When = iota // none has failed
	OnFailure             // at least one has failed
	Always                // in any way
)

// Condition is the "if" of a step.
type Condition struct {
	When When
	// Value refers to a value that must be true, or equal to another one. It is nil if the
	// condition has none.
	Value  *Template
	equals []byte // the other value, JSON; nil if the value must be true
}

// ParseCondition reads the "if" of a step. Without one, text is empty.
func ParseCondition(text []byte) (*Condition, error) {
	switch string(text) {
	case "", "null":
		return &Condition{}, nil
	case `"failure"`:
		return &Condition{When: OnFailure}, nil
	case `"always"`:
		return &Condition{When: Always}, nil
	}
	_, isRef := member(text, fromKey)
	if !isRef {
		return nil, fmt.Errorf(
			`"if" must be "failure", "always" or a reference such as {"$from": "orders"}, not %s`, describe(text))
	}
	equals, _ := member(text, "equals")
	object := []byte("{") // without equals
	for key, value := range rawjson.Members(text) {
		if string(key) != "equals" {
			object = append(append(append(object, rawjson.Quote(string(key))...), ':'), value...)
			object = append(object, ',')
		}
	}
	value, err := Parse(append(bytes.TrimSuffix(object, []byte(",")), '}'))
	if err == nil && bytes.Contains(equals, []byte(`"$`)) {
		if t, parseErr := Parse(equals); parseErr != nil || len(t.refs) > 0 {
			err = errors.New(`"equals" must be a plain value, without references`)
		}
	}
	if err != nil {
		return nil, err
	}
	return &Condition{Value: value, equals: equals}, nil
}

// Steps returns the names of the steps that c refers to.
func (c *Condition) Steps() []string {
	if c.Value == nil {
		return nil
	}
	return c.Value.Steps()
}

// Holds reports whether a value meets the condition: it is true as in Python, or equal to the value
// in the condition. If the reference leads nowhere, value is nil, which is the same as null.
func (c *Condition) Holds(value []byte) bool {
	if value = bytes.TrimSpace(value); len(value) == 0 {
		value = []byte("null")
	}
	if c.equals == nil {
		return isTrue(value)
	}
	var a, b any
	if decode(value, &a) != nil || decode(c.equals, &b) != nil {
		return false
	}
	return equal(a, b)
}

// HoldsLarge is Holds for a value that is too large to read. Such a value is true, because it is
// not empty, and it does not equal anything that people write into a condition.
func (c *Condition) HoldsLarge() bool { return c.equals == nil }

// isTrue reports whether Python's bool() is true for a JSON value.
func isTrue(value []byte) bool {
	switch value[0] {
	case 'n', 'f':
		return false
	case 't':
		return true
	case '"':
		return len(value) > 2
	case '[', '{':
		return len(bytes.TrimSpace(value[1:len(value)-1])) > 0
	}
	f, _ := strconv.ParseFloat(string(value), 64) // the error means that it is too large for a float
	return f != 0
}

func decode(text []byte, v *any) error {
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	return d.Decode(v)
}

// equal compares two decoded values as Python does, where 1 == 1.0 == True.
func equal(a, b any) bool {
	switch a := a.(type) {
	case map[string]any:
		b, ok := b.(map[string]any)
		return ok && maps.EqualFunc(a, b, equal)
	case []any:
		b, ok := b.([]any)
		return ok && slices.EqualFunc(a, b, equal)
	}
	x, xIsNumber := number(a)
	y, yIsNumber := number(b)
	if xIsNumber && yIsNumber {
		return x == y || equalNumbers(x, y)
	}
	switch b.(type) {
	case map[string]any, []any:
		return false
	}
	return xIsNumber == yIsNumber && a == b
}

// number returns the digits of a number. As in Python, true is 1 and false is 0.
func number(v any) (digits string, ok bool) {
	switch v := v.(type) {
	case json.Number:
		return string(v), true
	case bool:
		if v {
			return "1", true
		}
		return "0", true
	}
	return "", false
}

// equalNumbers compares two numbers that are written differently. It does not round integers. Other
// numbers have 64 bits, as in Python.
func equalNumbers(x, y string) bool {
	isInt := func(s string) bool { return !strings.ContainsAny(s, ".eE") }
	if isInt(x) && isInt(y) { // only 0 and -0 are the same number
		return strings.TrimPrefix(x, "-") == "0" && strings.TrimPrefix(y, "-") == "0"
	}
	if isInt(y) {
		x, y = y, x
	}
	f, err := strconv.ParseFloat(y, 64)
	if err != nil || len(x) > 400 { // infinite, or larger than any float
		return false
	}
	if !isInt(x) {
		g, err := strconv.ParseFloat(x, 64)
		return err == nil && f == g
	}
	i, _ := new(big.Int).SetString(x, 10)
	return new(big.Float).SetInt(i).Cmp(big.NewFloat(f)) == 0
}
