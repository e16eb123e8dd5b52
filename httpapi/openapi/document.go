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
	"slices"
	"strconv"
	"strings"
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
		{"servers", []any{Object{{"url", "/"}}}},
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
func toSwagger(schema any) any {
	switch v := schema.(type) {
	case []any:
		list := make([]any, len(v))
		for i := range v {
			list[i] = toSwagger(v[i])
		}
		return list
	case Object:
		return objectToSwagger(v)
	}
	return schema
}

func objectToSwagger(schema Object) Object {
	o := Object{}
	for _, m := range schema {
		switch m.Name {
		case "$schema", "const", "examples", "contentEncoding", "contentMediaType":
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
		case "properties": // its members are names of fields, not keywords
			properties := Object{}
			for _, p := range m.Value.(Object) {
				properties = properties.With(p.Name, toSwagger(p.Value))
			}
			o = o.With("properties", properties)
		case "required":
			if list, ok := m.Value.([]any); !ok || len(list) > 0 { // Swagger 2.0 does not allow an empty list
				o = o.With("required", m.Value)
			}
		case "default", "enum":
			o = o.With(m.Name, m.Value)
		default:
			o = o.With(m.Name, toSwagger(m.Value))
		}
	}
	return o
}

func isNull(schema any) bool {
	o, ok := schema.(Object)
	return ok && o.Get("type") == "null"
}
