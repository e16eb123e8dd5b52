package openapi

import (
	"slices"
	"strings"
)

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
