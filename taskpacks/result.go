package taskpacks

import (
	"bytes"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/big"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"pytasks/taskpacks/rawjson"
)

// Float is a float64 that stays a float in JSON. It writes 5 as 5.0, while encoding/json writes 5,
// which readers mistake for an integer. It writes NaN and infinity as null, while encoding/json
// refuses the whole result.
type Float float64

// MarshalJSON returns the text from AppendFloat. It never fails.
func (f Float) MarshalJSON() ([]byte, error) { return AppendFloat(nil, float64(f)), nil }

// AppendFloat appends f to dst in Python's format: the fewest digits that read back as f, always
// with a decimal point or an exponent. NaN and infinity become null, because JSON cannot represent
// them.
func AppendFloat(dst []byte, f float64) []byte { return appendFloat(dst, f, 64) }

func appendFloat(dst []byte, f float64, bits int) []byte {
	if math.IsNaN(f) || math.IsInf(f, 0) {
		return append(dst, "null"...)
	}
	if abs := math.Abs(f); abs != 0 && (abs < 1e-4 || abs >= 1e16) {
		return strconv.AppendFloat(dst, f, 'e', -1, bits)
	}
	start := len(dst)
	dst = strconv.AppendFloat(dst, f, 'f', -1, bits)
	if bytes.IndexByte(dst[start:], '.') < 0 {
		dst = append(dst, ".0"...)
	}
	return dst
}

// encode writes *out as JSON. Common types take a fast path.
func encode[R any](out *R) (json.RawMessage, error) {
	text, err := encodePlain(any(*out))
	if text == nil && err == nil { // not a common type
		text, err = encodeAny(out)
	}
	if err != nil {
		return nil, Permanent(&ResultError{err})
	}
	return text, nil
}

// encodePlain writes common types. For all others it returns nil, nil.
func encodePlain(out any) ([]byte, error) {
	switch v := out.(type) {
	case nil:
		return []byte("null"), nil
	case int:
		return strconv.AppendInt(nil, int64(v), 10), nil
	case int64:
		return strconv.AppendInt(nil, v, 10), nil
	case bool:
		return strconv.AppendBool(nil, v), nil
	case float32:
		return appendFloat(nil, float64(v), 32), nil
	case float64:
		return AppendFloat(nil, v), nil
	case Float:
		return AppendFloat(nil, float64(v)), nil
	case *big.Int:
		if v == nil {
			return []byte("null"), nil
		}
		return v.Append(nil, 10), nil
	case json.RawMessage:
		switch {
		case len(v) == 0:
			return []byte("null"), nil
		case !json.Valid(v):
			return nil, errors.New("the json.RawMessage is not valid JSON")
		}
		return v, nil
	}
	return nil, nil
}

// encodeAny takes a pointer, so that encoding/json finds methods with pointer receivers, such as
// those of big.Int.
func encodeAny(out any) ([]byte, error) {
	text, err := rawjson.Append(nil, out)
	if unsupported, ok := errors.AsType[*json.UnsupportedValueError](err); ok && unsupported.Value.CanFloat() {
		err = fmt.Errorf("a float in it is %s; use the type taskpacks.Float, which writes null", unsupported.Str)
	}
	return text, err
}

// Returns sets the type of the result that callers see, in the format of ParseType. Define finds it
// out on its own, but cannot know what a json.RawMessage contains. Like Define, it panics if the
// author made a mistake.
func Returns(text string) Option {
	t, err := ParseType(text)
	if err != nil {
		panic("taskpacks.Returns: " + err.Error())
	}
	return func(s *Spec) { s.Returns = known(t) }
}

// known returns the type of a result for a Spec. It is nil if any value fits, or if the type has too
// many levels for a Spec.
func known(t Type) *Type {
	if t.Kind == KindAny || t.validate(0) != nil {
		return nil
	}
	return &t
}

// resultType returns the type of the JSON that encode writes for a Go value of type t. outer are the
// structs that contain the value. A type that contains itself has no end, so the inner one counts as
// a dict.
func resultType(t reflect.Type, outer ...reflect.Type) Type {
	switch t {
	case reflect.TypeFor[big.Int](), reflect.TypeFor[*big.Int]():
		return Type{Kind: KindInt}
	case reflect.TypeFor[json.Number](), reflect.TypeFor[Float]():
		return Type{Kind: KindFloat}
	case reflect.TypeFor[time.Time]():
		return Type{Kind: KindDatetime}
	}
	if t.Kind() == reflect.Pointer {
		of := resultType(t.Elem(), outer...)
		return Type{Kind: KindOptional, Of: &of}
	}
	if p := reflect.PointerTo(t); p.Implements(reflect.TypeFor[json.Marshaler]()) {
		return Type{Kind: KindAny}
	} else if p.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
		return Type{Kind: KindStr}
	}

	switch t.Kind() {
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64,
		reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		return Type{Kind: KindInt}
	case reflect.Float32, reflect.Float64:
		return Type{Kind: KindFloat}
	case reflect.String:
		return Type{Kind: KindStr}
	case reflect.Bool:
		return Type{Kind: KindBool}
	case reflect.Slice, reflect.Array:
		if t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Uint8 {
			return Type{Kind: KindStr} // in base64
		}
		return resultContainer(KindList, t.Elem(), outer)
	case reflect.Map:
		return resultContainer(KindDict, t.Elem(), outer)
	case reflect.Struct:
		return resultObject(t, outer)
	}
	return Type{Kind: KindAny}
}

func resultContainer(kind Kind, element reflect.Type, outer []reflect.Type) Type {
	return Type{Kind: kind, Of: known(resultType(element, outer...))}
}

func resultObject(t reflect.Type, outer []reflect.Type) Type {
	if slices.Contains(outer, t) || len(outer) == maxTypeDepth {
		return Type{Kind: KindDict}
	}
	outer = append(slices.Clone(outer), t)
	object := Type{Kind: KindObject, Fields: []Param{}}
	for i := range t.NumField() {
		field := t.Field(i)
		name, options, _ := strings.Cut(field.Tag.Get("json"), ",")
		switch {
		case field.Anonymous && name == "":
			return Type{Kind: KindDict} // encoding/json mixes its fields with the others
		case !field.IsExported() || name == "-" && options == "":
			continue
		case name == "":
			name = field.Name
		}
		p := Param{Name: name, Type: resultType(field.Type, outer...)}
		p.Required = !strings.Contains(options, "omitempty") && !strings.Contains(options, "omitzero")
		if strings.Contains(options, "string") {
			p.Type = Type{Kind: KindStr}
		}
		object.Fields = append(object.Fields, p)
	}
	return object
}
