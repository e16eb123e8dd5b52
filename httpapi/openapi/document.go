// Package openapi writes the description of an HTTP API as OpenAPI 3.1 and as Swagger 2.0.
//
// The caller passes the operations. The package derives schemas from the Go structs that handlers
// read and write, so that the description matches the code. Swagger 2.0 cannot express every
// schema, so its version leaves out some rules: it may accept invalid values, but never refuses
// valid ones.
//
// github.com/getkin/kin-openapi would sort paths and properties by name. This package keeps them in
// order, because the documentation page shows them that way.
package openapi

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/invopop/jsonschema"
)

// Info describes the whole API.
type Info struct {
	Title       string
	Version     string
	Description string // CommonMark
	Tags        []Tag  // the groups of operations, in order of appearance
}

// Tag is a group of operations.
type Tag struct{ Name, Doc string }

// Operation is one method of one path.
type Operation struct {
	Method  string // "GET"
	Path    string // "/task/{id}"
	ID      string // the name of the function in generated clients
	Tag     string
	Summary string // one line
	Doc     string // more details, in CommonMark; may be empty

	Params  []Param
	Body    *Body // nil means that there is none
	Answers []Answer

	Bearer    bool     // accepts a token
	Basic     bool     // accepts HTTP Basic
	Anonymous bool     // works without either
	Scopes    []string // the token must have them
}

// Values of Param.In.
const (
	InPath   = "path"
	InQuery  = "query"
	InHeader = "header"
)

// Param is a parameter of an operation.
type Param struct {
	Name   string
	In     string // InPath, InQuery or InHeader
	Doc    string
	Schema any
	Many   bool   // the parameter can occur several times; Schema describes one value
	Shared string // parameters with the same Shared are written once; empty means written in place
}

// Body is the body of a request.
type Body struct {
	Contents []Content
	Optional bool
}

// Content is a body in one content type.
type Content struct {
	Type   string // "application/json"
	Schema any    // nil means bytes
}

// Answer is one possible answer of an operation.
type Answer struct {
	Status  int
	Doc     string
	Content []Content // in different types; none means that there is no body
	Headers []Header
	Name    string // answers with the same Name are written once; empty means written in place
}

// Header is a header of an answer.
type Header struct{ Name, Doc string }

// The names of the security schemes.
const (
	bearer = "bearer"
	basic  = "basic"
)

// Document returns the description as OpenAPI 3.1.
func Document(info Info, ops []Operation, schemas *Schemas) ([]byte, error) {
	var shared components
	paths := writePaths(ops, func(op *Operation) Object { return writeOperation(op, &shared) })
	return marshal(Object{
		{"openapi", "3.1.0"},
		{"info", writeInfo(info)},
		{"servers", []any{Object{{"url", "."}}}}, // the folder of the document, because a proxy may add a path
		{"tags", writeTags(info)},
		{"paths", paths},
		{"components", Object{
			{"schemas", schemas.named},
			{"parameters", shared.params},
			{"responses", shared.answers},
			{"securitySchemes", Object{
				{bearer, Object{
					{"type", "http"}, {"scheme", "bearer"}, {"bearerFormat", "JWT"},
					{"description", "A token from POST /token."},
				}},
				{basic, Object{
					{"type", "http"}, {"scheme", "basic"}, {"description", "The name and the password of a user."},
				}},
			}},
		}},
	})
}

// components are the parameters and answers that several operations refer to.
type components struct{ params, answers Object }

// paramsOf writes the parameters of an operation. path is where the shared ones are in the document.
func (c *components) paramsOf(op *Operation, path string, write func(*Param) Object) (params []any) {
	for _, p := range op.Params {
		params = append(params, refer(&c.params, path, p.Shared, func() any { return write(&p) }))
	}
	return params
}

// answersOf is paramsOf for the answers, by their status.
func (c *components) answersOf(op *Operation, path string, write func(Answer) Object) (answers Object) {
	for _, a := range op.Answers {
		answers = answers.With(strconv.Itoa(a.Status), refer(&c.answers, path, a.Name, func() any { return write(a) }))
	}
	return answers
}

// refer returns a reference to a component and writes it if it does not exist yet. Without a name,
// it returns the component itself.
func refer(components *Object, path, name string, write func() any) any {
	if name == "" {
		return write()
	}
	if components.Get(name) == nil {
		*components = components.With(name, write())
	}
	return Object{{"$ref", path + name}}
}

// writePaths groups operations by path. The paths keep the order in which they first occur.
func writePaths(ops []Operation, write func(*Operation) Object) Object {
	paths, index := Object{}, map[string]int{}
	for i := range ops {
		op := &ops[i]
		n, known := index[op.Path]
		if !known {
			n = len(paths)
			index[op.Path], paths = n, paths.With(op.Path, Object{})
		}
		paths[n].Value = paths[n].Value.(Object).With(strings.ToLower(op.Method), write(op))
	}
	return paths
}

func writeInfo(info Info) Object {
	return Object{{"title", info.Title}, {"version", info.Version}, {"description", info.Description}}
}

func writeTags(info Info) []any {
	list := []any{}
	for _, t := range info.Tags {
		list = append(list, Object{{"name", t.Name}}.withText("description", t.Doc))
	}
	return list
}

// writeHead returns the fields that an operation has in both formats.
func writeHead(op *Operation) Object {
	o := Object{{"tags", []string{op.Tag}}, {"summary", op.Summary}}.withText("description", op.Doc)
	return o.With("operationId", op.ID)
}

func writeOperation(op *Operation, shared *components) Object {
	o := writeHead(op)
	if params := shared.paramsOf(op, "#/components/parameters/", writeParam); len(params) > 0 {
		o = o.With("parameters", params)
	}
	if op.Body != nil {
		o = o.With("requestBody", Object{{"required", !op.Body.Optional}, {"content", writeContents(op.Body.Contents)}})
	}
	answers := shared.answersOf(op, "#/components/responses/", writeAnswer)
	return o.With("responses", answers).With("security", writeSecurity(op, op.Scopes))
}

func writeParam(p *Param) Object {
	o := Object{{"name", p.Name}, {"in", p.In}}
	if p.In == InPath {
		o = o.With("required", true)
	}
	schema := p.Schema
	if p.Many {
		schema = Object{{"type", "array"}, {"items", schema}}
	}
	return o.withText("description", p.Doc).With("schema", schema)
}

func writeAnswer(a Answer) Object {
	o := Object{{"description", a.Doc}}
	if len(a.Headers) > 0 {
		headers := Object{}
		for _, h := range a.Headers {
			headers = headers.With(h.Name, Object{{"description", h.Doc}, {"schema", Object{{"type", "string"}}}})
		}
		o = o.With("headers", headers)
	}
	if len(a.Content) > 0 {
		o = o.With("content", writeContents(a.Content))
	}
	return o
}

func writeContents(list []Content) Object {
	o := Object{}
	for _, c := range list {
		media := Object{}
		if c.Schema != nil {
			media = media.With("schema", c.Schema)
		}
		o = o.With(c.Type, media)
	}
	return o
}

// writeSecurity lists the ways to authenticate. A caller needs one of them; an empty object stands
// for no authentication.
func writeSecurity(op *Operation, scopes []string) []any {
	list := []any{}
	if op.Bearer {
		list = append(list, Object{{bearer, append([]string{}, scopes...)}})
	}
	if op.Basic {
		list = append(list, Object{{basic, []string{}}})
	}
	if op.Anonymous && len(list) > 0 {
		list = append(list, Object{})
	}
	return list
}

// Swagger returns the description as Swagger 2.0.
func Swagger(info Info, ops []Operation, schemas *Schemas) ([]byte, error) {
	definitions := Object{}
	for _, m := range schemas.named {
		definitions = definitions.With(m.Name, toSwagger(m.Value))
	}
	var shared components
	paths := writePaths(ops, func(op *Operation) Object { return swaggerOperation(op, &shared) })
	return marshal(Object{
		{"swagger", "2.0"},
		{"info", writeInfo(info)},
		{"basePath", "/"},
		{"tags", writeTags(info)},
		{"paths", paths},
		{"definitions", definitions},
		{"parameters", shared.params},
		{"responses", shared.answers},
		{"securityDefinitions", Object{
			{bearer, Object{
				{"type", "apiKey"}, {"in", "header"}, {"name", "Authorization"},
				{"description", "The word Bearer, a space, and a token from POST /token."},
			}},
			{basic, Object{{"type", "basic"}}},
		}},
	})
}

func swaggerOperation(op *Operation, shared *components) Object {
	o := writeHead(op)
	params := shared.paramsOf(op, "#/parameters/", swaggerParam)
	if op.Body != nil {
		schema := any(Object{}) // Swagger 2.0 has one schema for all content types
		if len(op.Body.Contents) == 1 {
			schema = toSwagger(op.Body.Contents[0].Schema)
			if schema == nil { // any bytes
				schema = Object{{"type", "string"}, {"format", "binary"}}
			}
		}
		params = append(params, Object{
			{"name", "body"}, {"in", "body"}, {"required", !op.Body.Optional}, {"schema", schema},
		})
		o = o.With("consumes", contentTypes(op.Body.Contents))
	}
	if len(params) > 0 {
		o = o.With("parameters", params)
	}
	answers, produces := shared.answersOf(op, "#/responses/", swaggerAnswer), []string{}
	for _, a := range op.Answers {
		for _, t := range contentTypes(a.Content) {
			if !slices.Contains(produces, t) {
				produces = append(produces, t)
			}
		}
	}
	return o.With("produces", produces).With("responses", answers).With("security", writeSecurity(op, nil))
}

func swaggerParam(p *Param) Object {
	o := Object{{"name", p.Name}, {"in", p.In}, {"required", p.In == InPath}}.withText("description", p.Doc)
	schema := toSwagger(p.Schema).(Object)
	if schema.Get("type") == nil { // Swagger 2.0 requires exactly one type
		schema = Object{{"type", "string"}}
	}
	if p.Many {
		return o.With("type", "array").With("items", schema).With("collectionFormat", "multi")
	}
	return append(o, schema...)
}

func swaggerAnswer(a Answer) Object {
	o := Object{{"description", a.Doc}}
	if len(a.Content) > 0 {
		schema := any(Object{{"type", "file"}})
		if a.Content[0].Schema != nil {
			schema = toSwagger(a.Content[0].Schema)
		}
		o = o.With("schema", schema)
	}
	if len(a.Headers) > 0 {
		headers := Object{}
		for _, h := range a.Headers {
			headers = headers.With(h.Name, Object{{"type", "string"}, {"description", h.Doc}})
		}
		o = o.With("headers", headers)
	}
	return o
}

func contentTypes(list []Content) []string {
	names := []string{}
	for _, c := range list {
		names = append(names, c.Type)
	}
	return names
}

// toSwagger converts a JSON Schema to Swagger 2.0, and leaves out what Swagger 2.0 cannot express.
func toSwagger(schema any) any { return rewrite(schema, objectToSwagger) }

func objectToSwagger(schema Object) Object {
	o := Object{}
	for _, m := range schema {
		switch m.Name {
		case "$schema", "const", "oneOf", "examples", "contentEncoding", "contentMediaType":
		case "$ref":
			o = o.With("$ref", strings.Replace(m.Value.(string), schemaPath, "#/definitions/", 1))
		case "type":
			list, isList := m.Value.([]any)
			switch {
			case !isList && m.Value != "null":
				o = o.With("type", m.Value)
			case len(list) == 2 && list[1] == "null":
				o = o.With("type", list[0]).With("x-nullable", true)
			}
		case "anyOf":
			list := m.Value.([]any)
			if len(list) == 2 && isNull(list[1]) {
				o = append(o, objectToSwagger(list[0].(Object))...).With("x-nullable", true)
			}
		case "required":
			if list, ok := m.Value.([]any); !ok || len(list) > 0 { // Swagger 2.0 does not allow an empty list
				o = o.With("required", m.Value)
			}
		default:
			o = append(o, m)
		}
	}
	return o
}

func isNull(schema any) bool {
	o, ok := schema.(Object)
	return ok && o.Get("type") == "null"
}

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
	return toObject(s.expand(t, request), request)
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
		schema := toObject(s.expand(t, request), request)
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
func toObject(schema *jsonschema.Schema, request bool) any {
	text, err := json.Marshal(schema)
	if err != nil {
		panic(err) // it consists of JSON values
	}
	if request {
		return ForRequest(MustParse(string(text)))
	}
	return ForAnswer(MustParse(string(text)))
}
