package openapi

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/invopop/jsonschema"
)

// Schemer is a type that writes its own JSON Schema.
type Schemer interface{ JSONSchema() string }

// Schemas derives JSON Schemas from Go types with github.com/invopop/jsonschema. It writes each
// named struct once and refers to it elsewhere.
//
// Besides the library's tag jsonschema, fields can have these: doc is a description, enum lists the
// possible values, separated by commas, and required:"true" marks fields that a request must have.
// Answers always have the fields without omitempty, omitzero or optional:"true".
//
// A struct can have two methods. SchemaName() string returns its name in the document.
// JSONProperties() string returns a JSON object with the schemas of some properties, which replace
// those of its fields. They return text, so that the types need not import the library.
type Schemas struct {
	named Object
	types map[string]reflect.Type // by name
}

// schemaPath is where the named schemas are in an OpenAPI document.
const schemaPath = "#/components/schemas/"

// Of returns the schema of an answer with the type of v.
func (s *Schemas) Of(v any) any { return s.of(reflect.TypeOf(v), false) }

// OfRequest returns the schema of a request body with the type of v.
func (s *Schemas) OfRequest(v any) any { return s.of(reflect.TypeOf(v), true) }

func (s *Schemas) of(t reflect.Type, request bool) any {
	if ref := s.refer(t, request); ref != "" {
		return Object{{"$ref", ref}}
	}
	return toObject(s.expand(t, request))
}

// refer returns the path of the schema of a named struct, and writes the schema if it does not exist
// yet. It returns "" for types whose schemas are written in place.
func (s *Schemas) refer(t reflect.Type, request bool) string {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if !hasProperties(t) || t.Name() == "" {
		return ""
	}
	name := schemaName(t)
	switch known := s.types[name]; {
	case known == nil:
		if s.types == nil {
			s.types = map[string]reflect.Type{}
		}
		s.types[name] = t
		i := len(s.named)
		s.named = s.named.With(name, nil) // keeps t before the structs that it contains
		schema := toObject(s.expand(t, request))
		s.named[i].Value = schema
	case known != t:
		panic(fmt.Sprintf("%s and %s would both be called %s", known, t, name))
	}
	return schemaPath + name
}

// hasProperties reports whether t is a struct whose schema comes from its fields.
func hasProperties(t reflect.Type) bool {
	return t.Kind() == reflect.Struct && t != reflect.TypeFor[time.Time]() && !t.Implements(reflect.TypeFor[Schemer]())
}

// schemaName returns the name of a struct in the document: userView and UserView become User.
func schemaName(t reflect.Type) string {
	if named, ok := reflect.Zero(t).Interface().(interface{ SchemaName() string }); ok {
		return named.SchemaName()
	}
	name := strings.TrimSuffix(strings.TrimSuffix(t.Name(), "View"), "Shape")
	return strings.ToUpper(name[:1]) + name[1:]
}

// expand returns the schema of t itself, with references to the named structs in it.
func (s *Schemas) expand(t reflect.Type, request bool) *jsonschema.Schema {
	r := jsonschema.Reflector{
		Anonymous: true, DoNotReference: true, AllowAdditionalProperties: true, RequiredFromJSONSchemaTags: request,
		Lookup: func(inner reflect.Type) jsonschema.ID { return jsonschema.ID(s.refer(inner, request)) },
		Mapper: func(inner reflect.Type) *jsonschema.Schema {
			switch kind := inner.Kind(); {
			case kind == reflect.Interface || inner == reflect.TypeFor[json.RawMessage]():
				return literal(Object{}) // the library would write true, which Swagger 2.0 does not allow
			case inner.Implements(reflect.TypeFor[Schemer]()):
				return literal(MustParse(reflect.Zero(inner).Interface().(Schemer).JSONSchema()))
			case kind >= reflect.Uint && kind <= reflect.Uint64:
				return &jsonschema.Schema{Type: "integer", Minimum: "0"}
			case hasProperties(inner) && inner != t: // a struct without a name
				return s.expand(inner, request)
			}
			return nil
		},
	}
	schema := r.ReflectFromType(t)
	schema.Version, schema.ID = "", ""
	if hasProperties(t) {
		addDetails(schema, t, request)
	}
	return schema
}

// addDetails adds what our own tags and JSONProperties say to the schema of a struct.
func addDetails(schema *jsonschema.Schema, t reflect.Type, request bool) {
	for _, f := range reflect.VisibleFields(t) {
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		p, ok := schema.Properties.Get(name)
		if !ok {
			continue
		}
		if f.Tag.Get("optional") == "true" {
			schema.Required = slices.DeleteFunc(schema.Required, func(other string) bool { return other == name })
		} else if f.Type.Kind() == reflect.Pointer && !strings.Contains(options, "omit") && !request {
			p = &jsonschema.Schema{AnyOf: []*jsonschema.Schema{p, {Type: "null"}}}
			schema.Properties.Set(name, p)
		}
		for _, value := range strings.FieldsFunc(f.Tag.Get("enum"), func(r rune) bool { return r == ',' }) {
			p.Enum = append(p.Enum, value)
		}
		p.Description = f.Tag.Get("doc")
		if request && f.Tag.Get("required") == "true" {
			schema.Required = append(schema.Required, name)
		}
	}
	if custom, ok := reflect.Zero(t).Interface().(interface{ JSONProperties() string }); ok {
		for _, m := range MustParse(custom.JSONProperties()).(Object) {
			schema.Properties.Set(m.Name, literal(m.Value))
		}
	}
}

// literal returns a schema with exactly the keywords of an Object. The library's own fields cannot
// hold all of them, such as a list of types.
func literal(object any) *jsonschema.Schema {
	schema := &jsonschema.Schema{Extras: map[string]any{}}
	for _, m := range object.(Object) {
		schema.Extras[m.Name] = m.Value
	}
	return schema
}

// toObject returns a schema in the form that the rest of the document has.
func toObject(schema *jsonschema.Schema) any {
	text, err := json.Marshal(schema)
	if err != nil {
		panic(err) // it consists of JSON values
	}
	return MustParse(string(text))
}
