package openapi

import (
	"fmt"
	"slices"
	"strings"
)

// This file rewrites schemas whose meaning generators of clients would change.

// ForAnswer returns a schema in which objects without properties say that they allow any. JSON Schema
// implies that, but generators make a type that must be empty.
func ForAnswer(schema any) any { return rewrite(schema, openObject) }

// ForRequest is ForAnswer for the body of a request. It also turns defaults into examples. Generated clients send
// a default, or require its field, and sending it is not always the same as leaving it out: a Python
// function computes its defaults on each node, and JSON turns a tuple into a list.
func ForRequest(schema any) any { return rewrite(ForAnswer(schema), describeDefault) }

func openObject(schema Object) Object {
	types, _ := schema.Get("type").([]any)
	isObject := schema.Get("type") == "object" || slices.Contains(types, "object")
	if isObject && schema.Get("properties") == nil && schema.Get("additionalProperties") == nil {
		return schema.With("additionalProperties", true)
	}
	return schema
}

func describeDefault(schema Object) Object {
	i := slices.IndexFunc(schema, func(m Member) bool { return m.Name == "default" })
	if i < 0 {
		return schema
	}
	value := schema[i].Value
	text, _ := marshal(value) // it was parsed from JSON
	description, _ := schema.Get("description").(string)
	description = strings.TrimSpace(fmt.Sprintf("%s The default is `%s`.", description, text))
	schema = slices.DeleteFunc(schema, func(m Member) bool { return m.Name == "default" || m.Name == "description" })
	return schema.With("description", description).With("examples", []any{value})
}

// rewrite returns a copy of a schema, or of a list of them, in which change has replaced each schema.
// It begins with the outermost.
func rewrite(schema any, change func(Object) Object) any {
	switch v := schema.(type) {
	case []any:
		list := make([]any, len(v))
		for i := range v {
			list[i] = rewrite(v[i], change)
		}
		return list
	case Object:
		o := Object{}
		for _, m := range change(slices.Clone(v)) {
			switch m.Name {
			case "items", "additionalProperties", "allOf", "anyOf", "oneOf":
				m.Value = rewrite(m.Value, change)
			case "properties": // its members are names of fields, not keywords
				properties := Object{}
				for _, p := range m.Value.(Object) {
					properties = properties.With(p.Name, rewrite(p.Value, change))
				}
				m.Value = properties
			}
			o = append(o, m)
		}
		return o
	}
	return schema
}
