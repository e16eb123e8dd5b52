package openapi

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"time"
	"unicode"
)

// Schemer is a type that writes its own JSON Schema.
type Schemer interface{ JSONSchema() string }

// Schemas derives JSON Schemas from Go types. It writes each named struct once and refers to it
// elsewhere.
//
// Struct tags add details: doc is a description, enum lists the possible values, separated by
// commas, and required:"true" marks fields that a request must have. Answers always have the fields
// without omitempty or omitzero. The tag jsonschema sets a type or a format, or hides the field.
//
// A struct can have two methods. SchemaName() string returns its name in the document.
// JSONProperties() string returns a JSON object with the schemas of some properties, which replace
// those of its fields.
type Schemas struct {
	named Object
	types map[string]reflect.Type // by name
}

// schemaPath is where the named schemas are in an OpenAPI document.
const schemaPath = "#/components/schemas/"

var (
	timeType    = reflect.TypeFor[time.Time]()
	rawType     = reflect.TypeFor[json.RawMessage]()
	schemerType = reflect.TypeFor[Schemer]()
)

// Of returns the schema of an answer with the type of v.
func (s *Schemas) Of(v any) any { return s.schema(reflect.TypeOf(v), false) }

// OfRequest returns the schema of a request body with the type of v.
func (s *Schemas) OfRequest(v any) any { return s.schema(reflect.TypeOf(v), true) }

func (s *Schemas) schema(t reflect.Type, request bool) any {
	switch {
	case t == timeType:
		return Object{{"type", "string"}, {"format", "date-time"}}
	case t == rawType:
		return Object{}
	case t.Implements(schemerType):
		return MustParse(reflect.Zero(t).Interface().(Schemer).JSONSchema())
	}
	switch t.Kind() {
	case reflect.Pointer:
		return s.schema(t.Elem(), request)
	case reflect.Interface:
		return Object{}
	case reflect.String:
		return Object{{"type", "string"}}
	case reflect.Bool:
		return Object{{"type", "boolean"}}
	case reflect.Float32, reflect.Float64:
		return Object{{"type", "number"}}
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		return Object{{"type", "integer"}}
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		return Object{{"type", "integer"}, {"minimum", 0}}
	case reflect.Slice:
		return Object{{"type", "array"}, {"items", s.schema(t.Elem(), request)}}
	case reflect.Map:
		return Object{{"type", "object"}, {"additionalProperties", s.schema(t.Elem(), request)}}
	case reflect.Struct:
		if t.Name() == "" {
			return s.object(t, request)
		}
		return s.refer(t, request)
	}
	panic(fmt.Sprintf("no JSON Schema for %s", t))
}

// refer returns a reference to the schema of a named struct, and writes the schema if it does not
// exist yet.
func (s *Schemas) refer(t reflect.Type, request bool) any {
	name := schemaName(t)
	switch known := s.types[name]; {
	case known == nil:
		if s.types == nil {
			s.types = map[string]reflect.Type{}
		}
		s.types[name] = t
		i := len(s.named)
		s.named = s.named.With(name, nil) // keeps t before the structs that it contains
		s.named[i].Value = s.object(t, request)
	case known != t:
		panic(fmt.Sprintf("%s and %s would both be called %s", known, t, name))
	}
	return Object{{"$ref", schemaPath + name}}
}

// schemaName returns the name of a struct in the document: userView and UserView become User.
func schemaName(t reflect.Type) string {
	if named, ok := reflect.Zero(t).Interface().(interface{ SchemaName() string }); ok {
		return named.SchemaName()
	}
	name := []rune(strings.TrimSuffix(strings.TrimSuffix(t.Name(), "View"), "Shape"))
	name[0] = unicode.ToUpper(name[0])
	return string(name)
}

func (s *Schemas) object(t reflect.Type, request bool) any {
	properties, required := s.fields(t, request)
	if custom, ok := reflect.Zero(t).Interface().(interface{ JSONProperties() string }); ok {
		for _, m := range MustParse(custom.JSONProperties()).(Object) {
			properties = properties.set(m.Name, m.Value)
		}
	}
	o := Object{{"type", "object"}, {"properties", properties}}
	if len(required) > 0 {
		o = o.With("required", required)
	}
	return o
}

// fields returns the properties of a struct, including those of embedded structs, and the names of
// the required ones.
func (s *Schemas) fields(t reflect.Type, request bool) (properties Object, required []string) {
	properties = Object{}
	for i := range t.NumField() {
		f := t.Field(i)
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		if f.Anonymous && name == "" {
			p, r := s.fields(f.Type, request)
			properties, required = append(properties, p...), append(required, r...)
			continue
		}
		if name == "-" || f.Tag.Get("jsonschema") == "-" || !f.IsExported() {
			continue
		}
		optional := strings.Contains(options, "omit")
		schema := s.schema(f.Type, request)
		if f.Type.Kind() == reflect.Pointer && !optional && !request {
			schema = Object{{"anyOf", []any{schema, Object{{"type", "null"}}}}}
		}
		properties = properties.With(name, addTags(schema, f.Tag))
		if request && f.Tag.Get("required") == "true" || !request && !optional {
			required = append(required, name)
		}
	}
	return properties, required
}

// addTags adds the details in struct tags to a schema.
func addTags(schema any, tag reflect.StructTag) any {
	o := append(Object{}, schema.(Object)...)
	if keyword, value, ok := strings.Cut(tag.Get("jsonschema"), "="); ok {
		o = o.set(keyword, value)
	}
	if values := tag.Get("enum"); values != "" {
		o = o.With("enum", strings.Split(values, ","))
	}
	return o.withText("description", tag.Get("doc"))
}
