package taskpacks

import (
	"bytes"
	"context"
	"encoding"
	"encoding/json"
	"fmt"
	"math/big"
	"reflect"
	"strconv"
	"strings"

	"pytasks/taskpacks/rawjson"
)

// maxTypeDepth limits how deep types can be nested. It also stops at Go types that contain
// themselves.
const maxTypeDepth = 16

// Define makes a func from a Go function. name is the full name, "<pack>.main.<function>". A is a
// struct. Its exported fields are the params, in this order, with the names from their json tags or
// else the names of the fields:
//
//	Go type                                     param
//	intN, uintN                                 int that fits into the Go type
//	big.Int, *big.Int                           int of any size
//	floatN, Float                               float (or int) that fits into the Go type
//	json.Number                                 float or int, exact
//	string, encoding.TextUnmarshaler            str
//	bool                                        bool
//	[]T                                         list[T]; list for []any and []json.RawMessage
//	map[string]T                                dict[str, T]; dict for any and json.RawMessage
//	File                                        File: see OpenFile and SaveFile
//	struct                                      dict; its fields are checked when the func is called
//	*T                                          optional T; nil if the value is null or missing
//	any, json.RawMessage, json.Unmarshaler      any value
//
// The struct tag default:"..." makes a param optional and holds its default as JSON. The tag
// text:"..." replaces the type that callers see.
//
// Define panics if the author made a mistake, so that no program starts with it: A is not a struct,
// a field is embedded or has a type that is not in the table, two params have the same name, or a
// default does not fit its type. The message names the field.
//
// encoding/json writes the result, except that a result of type float64 is written like a Float.
// Use Float for numbers inside a larger result if they may be NaN. If a result cannot be written,
// Call returns a permanent *ResultError. If arguments do not fit, it returns a permanent
// *FaultsError.
func Define[A, R any](name string, fn func(ctx context.Context, in A) (R, error), opts ...Option) Func {
	b, err := bind(name, reflect.TypeFor[A]())
	if err != nil {
		panic("taskpacks.Define: " + name + ": " + err.Error())
	}
	switch kind := reflect.TypeFor[R]().Kind(); kind {
	case reflect.Chan, reflect.Func, reflect.Complex64, reflect.Complex128, reflect.UnsafePointer:
		panic(fmt.Sprintf("taskpacks.Define: %s: a %s cannot be written as JSON; return another type", name, kind))
	}
	b.spec.Returns = known(resultType(reflect.TypeFor[R]()))
	for _, opt := range opts {
		opt(&b.spec)
	}
	f := NewFunc(b.spec, func(ctx context.Context, args json.RawMessage) (json.RawMessage, error) {
		defer showGoroutines(ctx)()
		var in A
		if err := b.decode(args, reflect.ValueOf(&in).Elem()); err != nil {
			return nil, Permanent(err)
		}
		out, err := fn(ctx, in)
		if err != nil {
			return nil, err
		}
		return encode(&out)
	})
	f.Stacks = true
	return f
}

// binding connects the params of a spec to the fields of a struct.
type binding struct {
	spec   Spec
	fields []int // for each param, the index of its field
}

func bind(name string, in reflect.Type) (*binding, error) {
	if in.Kind() != reflect.Struct {
		return nil, fmt.Errorf("the arguments must be a struct, not %s", in)
	}
	b := &binding{spec: Spec{Name: name, Params: []Param{}}}
	seen := make(map[string]bool)
	for i := range in.NumField() {
		field := in.Field(i)
		if field.Anonymous {
			return nil, fmt.Errorf("field %s is embedded: list its fields instead", field.Name)
		}
		tag, tagged := field.Tag.Lookup("json")
		if !field.IsExported() || tag == "-" {
			continue
		}
		param, err := paramOf(field)
		if err != nil {
			return nil, fmt.Errorf("field %s: %w", field.Name, err)
		}
		if tagName, _, _ := strings.Cut(tag, ","); tagged && tagName != "" {
			param.Name = tagName
		}
		if seen[param.Name] {
			return nil, fmt.Errorf("field %s: another field is also named %s; rename one", field.Name, param.Name)
		}
		seen[param.Name] = true
		b.spec.Params = append(b.spec.Params, param)
		b.fields = append(b.fields, i)
	}
	return b, nil
}

func paramOf(field reflect.StructField) (Param, error) {
	t, err := typeOf(field.Type, 0)
	if err != nil {
		return Param{}, err
	}
	t.Text = field.Tag.Get("text")
	p := Param{Name: field.Name, Type: t, Required: t.Kind != KindOptional}
	text, ok := field.Tag.Lookup("default")
	if !ok {
		return p, nil
	}
	if !json.Valid([]byte(text)) {
		return Param{}, fmt.Errorf("the default %s is not JSON; a string needs its own quotes: "+
			"default:\"\\\"text\\\"\"", text)
	}
	p.Default = json.RawMessage(strings.TrimSpace(text))
	p.Required = false
	if t.check(p.Default) != nil || setValue(p.Default, reflect.New(field.Type).Interface()) != nil {
		return Param{}, fmt.Errorf("the default %s does not fit the type %s", text, t)
	}
	return p, nil
}

// typeOf returns the Type of the JSON values that a Go variable of type t can hold.
func typeOf(t reflect.Type, depth int) (Type, error) {
	if depth > maxTypeDepth {
		return Type{}, fmt.Errorf("the type %s is nested too deeply", t)
	}
	switch t {
	case reflect.TypeFor[big.Int](), reflect.TypeFor[*big.Int]():
		return Type{Kind: KindInt}, nil
	case reflect.TypeFor[json.Number]():
		return Type{Kind: KindFloat}, nil
	case reflect.TypeFor[json.RawMessage](), reflect.TypeFor[any]():
		return Type{Kind: KindAny}, nil
	case reflect.TypeFor[File]():
		return Type{Kind: KindFile}, nil
	}
	if t.Kind() == reflect.Pointer {
		of, err := typeOf(t.Elem(), depth+1)
		return Type{Kind: KindOptional, Of: &of}, err
	}
	if p := reflect.PointerTo(t); p.Implements(reflect.TypeFor[json.Unmarshaler]()) {
		return Type{Kind: KindAny}, nil
	} else if p.Implements(reflect.TypeFor[encoding.TextUnmarshaler]()) {
		return Type{Kind: KindStr}, nil
	}

	switch t.Kind() {
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		return Type{Kind: KindInt, Bits: t.Bits()}, nil
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		return Type{Kind: KindInt, Bits: t.Bits(), Unsigned: true}, nil
	case reflect.Float32, reflect.Float64:
		return Type{Kind: KindFloat, Bits: t.Bits()}, nil
	case reflect.String:
		return Type{Kind: KindStr}, nil
	case reflect.Bool:
		return Type{Kind: KindBool}, nil
	case reflect.Struct:
		return Type{Kind: KindDict}, nil
	case reflect.Slice:
		if t.Elem().Kind() == reflect.Uint8 {
			return Type{}, fmt.Errorf("the type %s is not supported: use string or []int", t)
		}
		return container(KindList, t.Elem(), depth)
	case reflect.Map:
		if t.Key().Kind() != reflect.String {
			return Type{}, fmt.Errorf("the type %s is not supported: the keys of JSON objects are strings", t)
		}
		return container(KindDict, t.Elem(), depth)
	}
	return Type{}, fmt.Errorf("the type %s is not supported: see the table in the documentation of Define", t)
}

func container(kind Kind, element reflect.Type, depth int) (Type, error) {
	of, err := typeOf(element, depth+1)
	if err != nil {
		return Type{}, err
	}
	if of.Kind == KindAny {
		return Type{Kind: kind}, nil
	}
	return Type{Kind: kind, Of: &of}, nil
}

// decode sets the fields of in, a zero struct, from args. It decodes each param separately, because
// encoding/json would accept X for x, and would merge a dict that is passed twice.
func (b *binding) decode(args []byte, in reflect.Value) error {
	var inline [inlineParams][]byte
	values, _, ok := match(b.spec.Params, args, inline[:])
	if !ok {
		return b.spec.Check(args)
	}
	for i, field := range b.fields {
		p := &b.spec.Params[i]
		value := []byte(p.Default)
		if values[i] != nil {
			value = values[i]
			if p.Type.check(value) != nil {
				return b.spec.Check(args)
			}
		} else if p.Required {
			return b.spec.Check(args)
		}
		if value == nil {
			continue
		}
		if err := setValue(value, in.Field(field).Addr().Interface()); err != nil {
			// The spec does not describe the fields of a struct, so Check cannot find this error.
			return &FaultsError{Faults: []Fault{p.fault(&mismatch{code: CodeType, got: err.Error()})}}
		}
	}
	return nil
}

// setValue decodes value into *target. value fits the type of *target. Common types take a fast
// path.
func setValue(value []byte, target any) (err error) {
	switch t := target.(type) {
	case *int:
		*t, err = strconv.Atoi(string(value))
		return err
	case *int64:
		*t, err = strconv.ParseInt(string(value), 10, 64)
		return err
	case *float64:
		*t, err = strconv.ParseFloat(string(value), 64)
		return err
	case *bool:
		*t = value[0] == 't'
		return nil
	case *string:
		if text, ok := rawjson.Text(value); ok {
			*t = string(text)
			return nil
		}
	case *json.RawMessage:
		*t = bytes.Clone(value) // the caller may reuse args
		return nil
	case *big.Int:
		return setBig(value, t)
	case **big.Int:
		*t = new(big.Int)
		return setBig(value, *t)
	}
	return decodeNumbers(value, target)
}

// decodeNumbers is json.Unmarshal that keeps all digits.
func decodeNumbers(value []byte, target any) error {
	dec := json.NewDecoder(bytes.NewReader(value))
	dec.UseNumber() // in a field of type any, a float64 would lose digits
	return dec.Decode(target)
}

func setBig(value []byte, target *big.Int) error {
	if n, err := strconv.ParseInt(string(value), 10, 64); err == nil {
		target.SetInt64(n)
		return nil
	}
	if _, ok := target.SetString(string(value), 10); !ok {
		return fmt.Errorf("%.40q is not an integer", value)
	}
	return nil
}
