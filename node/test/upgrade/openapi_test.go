package upgrade

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

// TestOpenAPI checks that a client which was generated from a release's OpenAPI document can use
// this program: it can send the same requests, and finds what it expects in the responses.
func TestOpenAPI(t *testing.T) {
	today := openAPIOf(t, harness.Program(t))
	forEach(t, stableReleases(), func(t *testing.T, r release) {
		released := openAPIOf(t, r.program(t))
		if paths := len(released.object("paths")); paths < 50 {
			t.Fatalf("the released document has only %d paths", paths)
		}
		for _, line := range (apiDiff{released, today}).breaks() {
			t.Error(line)
		}
	})
}

func openAPIOf(t *testing.T, program string) (doc object) {
	t.Helper()
	p := harness.StartDev(t, program)
	must(t, json.Unmarshal(p.Request(http.StatusOK, http.MethodGet, "/openapi.json", "").Body, &doc))
	return doc
}

// object is a JSON object in an OpenAPI document. Its methods return nil for what is missing.
type object map[string]any

func asObject(value any) object           { o, _ := value.(map[string]any); return o }
func (o object) object(key string) object { return asObject(o[key]) }
func (o object) keys() []string           { return slices.Sorted(maps.Keys(o)) }

// list returns a value that may be a list or a single item as a list.
func (o object) list(key string) []any {
	if list, ok := o[key].([]any); ok || o[key] == nil {
		return list
	}
	return []any{o[key]}
}

func (o object) has(key string, item any) bool {
	return slices.ContainsFunc(o.list(key), func(x any) bool { return reflect.DeepEqual(x, item) })
}

// resolve returns what a value of the document o stands for, without $ref and allOf.
func (o object) resolve(value any) object {
	own := asObject(value)
	parts := slices.Clone(own.list("allOf"))
	if ref, ok := own["$ref"].(string); ok {
		target := o
		for _, key := range strings.Split(ref, "/")[1:] {
			target = target.object(key)
		}
		parts = append(parts, map[string]any(target))
	}
	merged := object{}
	for _, part := range parts {
		maps.Copy(merged, o.resolve(part))
	}
	maps.Copy(merged, own)
	delete(merged, "$ref")
	delete(merged, "allOf")
	return merged
}

// choices returns the alternatives of a schema of the document o. Each has at most one type.
func (o object) choices(value any) (choices []object) {
	schema := o.resolve(value)
	for _, choice := range slices.Concat(schema.list("anyOf"), schema.list("oneOf")) {
		for _, one := range o.choices(choice) {
			choices = append(choices, narrowed(schema, one))
		}
	}
	if choices != nil {
		return choices
	}
	for _, kind := range schema.list("type") {
		choice := maps.Clone(schema)
		choice["type"] = kind
		choices = append(choices, choice)
	}
	if choices == nil {
		return []object{schema}
	}
	return choices
}

// narrowed returns one alternative of an object's schema, together with what all alternatives have in common.
func narrowed(common, one object) object {
	if common["properties"] == nil {
		return one
	}
	properties := maps.Clone(common.object("properties"))
	maps.Copy(properties, one.object("properties"))
	return object{
		"type": common["type"], "properties": map[string]any(properties),
		"required": slices.Concat(common.list("required"), one.list("required")),
	}
}

// apiDiff compares two OpenAPI documents. Its methods return a line for each change that can break
// a client.
type apiDiff struct{ old, new object }

func (d apiDiff) breaks() (lines []string) {
	for _, path := range d.old.object("paths").keys() {
		old, new := d.old.object("paths").object(path), d.new.object("paths").object(path)
		for _, method := range old.keys() {
			at := strings.ToUpper(method) + " " + path
			if new[method] == nil {
				lines = append(lines, at+": removed")
			} else {
				lines = append(lines, d.operation(at, old.object(method), new.object(method))...)
			}
		}
	}
	for _, name := range d.old.object("components").object("schemas").keys() {
		if d.new.object("components").object("schemas")[name] == nil { // generators name classes after them
			lines = append(lines, "schema "+name+": removed")
		}
	}
	return lines
}

func (d apiDiff) operation(at string, old, new object) (lines []string) {
	if old["operationId"] != new["operationId"] {
		lines = append(lines, fmt.Sprintf("%s: operationId %v became %v", at, old["operationId"], new["operationId"]))
	}
	for _, way := range old.list("security") {
		if new["security"] != nil && !new.has("security", way) {
			lines = append(lines, fmt.Sprintf("%s: security %v removed", at, way))
		}
	}
	if old["security"] == nil && new["security"] != nil && !new.has("security", map[string]any{}) {
		lines = append(lines, at+": became protected")
	}
	lines = append(lines, d.schema(at+" parameters", parameters(d.old, old), parameters(d.new, new), true)...)

	oldBody, newBody := d.old.resolve(old["requestBody"]), d.new.resolve(new["requestBody"])
	if newBody["required"] == true && oldBody["required"] != true {
		lines = append(lines, at+" body: became required")
	}
	lines = append(lines, d.content(at+" body", oldBody, newBody, true)...)
	for _, status := range old.object("responses").keys() {
		if new.object("responses")[status] != nil {
			lines = append(lines, d.content(at+" "+status, d.old.resolve(old.object("responses")[status]),
				d.new.resolve(new.object("responses")[status]), false)...)
		} else if status < "400" { // it is no break if an error stops happening
			lines = append(lines, at+" "+status+": removed")
		}
	}
	return lines
}

// parameters returns the parameters of an operation as the schema of one object.
func parameters(doc, operation object) map[string]any {
	properties, required := map[string]any{}, []any{}
	for _, value := range operation.list("parameters") {
		p := doc.resolve(value)
		name := fmt.Sprint(p["in"], ":", p["name"])
		if properties[name] = p["schema"]; p["required"] == true {
			required = append(required, name)
		}
	}
	return map[string]any{"properties": properties, "required": required}
}

func (d apiDiff) content(at string, old, new object, sent bool) (lines []string) {
	old, new = old.object("content"), new.object("content")
	for _, kind := range old.keys() {
		if new[kind] == nil {
			lines = append(lines, at+": "+kind+" removed")
		} else {
			lines = append(lines, d.schema(at, old.object(kind)["schema"], new.object(kind)["schema"], sent)...)
		}
	}
	return lines
}

// schema compares the schemas of a value that clients send, or else receive. Each alternative that
// the writer of the value may choose must fit one that its reader knows.
func (d apiDiff) schema(at string, old, new any, sent bool) (lines []string) {
	if old == nil && new == nil {
		return nil
	}
	written, known := d.old.choices(old), d.new.choices(new)
	if !sent {
		written, known = known, written
	}
	for _, w := range written {
		closest := []string{fmt.Sprintf("%s: type %v is refused", at, w["type"])}
		if !sent {
			closest = []string{fmt.Sprintf("%s: type %v is new", at, w["type"])}
		}
		for _, k := range known {
			if k["type"] != nil && k["type"] != w["type"] && (k["type"] != "number" || w["type"] != "integer") {
				continue
			}
			if sent {
				closest = d.choice(at, w, k, sent)
			} else {
				closest = d.choice(at, k, w, sent)
			}
			if closest == nil {
				break
			}
		}
		lines = append(lines, closest...)
	}
	return lines
}

// choice compares two alternatives whose types fit.
func (d apiDiff) choice(at string, old, new object, sent bool) (lines []string) {
	for _, value := range old.list("enum") {
		if new["enum"] != nil && !new.has("enum", value) {
			lines = append(lines, fmt.Sprintf("%s: value %v removed", at, value))
		}
	}
	for _, name := range old.object("properties").keys() {
		if is := new.object("properties")[name]; is == nil {
			lines = append(lines, at+"."+name+": removed")
		} else {
			lines = append(lines, d.schema(at+"."+name, old.object("properties")[name], is, sent)...)
		}
	}
	for _, key := range []string{"items", "additionalProperties"} {
		if old.object(key) != nil {
			lines = append(lines, d.schema(at+"[]", old[key], new[key], sent)...)
		}
	}
	if sent {
		return append(lines, stricter(at, old, new)...)
	}
	for _, name := range old.list("required") {
		if !new.has("required", name) {
			lines = append(lines, fmt.Sprintf("%s.%v: became optional", at, name))
		}
	}
	return lines
}

// stricter finds the rules of a schema that refuse or change a request which was valid before.
func stricter(at string, old, new object) (lines []string) {
	for _, name := range new.list("required") {
		if !old.has("required", name) {
			lines = append(lines, fmt.Sprintf("%s.%v: became required", at, name))
		}
	}
	for _, key := range new.keys() {
		was, _ := old[key].(float64)
		is, _ := new[key].(float64)
		var changed bool
		switch rule := strings.ToLower(strings.TrimPrefix(key, "exclusive")); {
		case strings.HasPrefix(rule, "min"):
			changed = old[key] == nil || is > was
		case strings.HasPrefix(rule, "max"):
			changed = old[key] == nil || is < was
		case rule == "enum":
			changed = old[key] == nil
		case rule == "pattern", rule == "default" && old[key] != nil, new[key] == false && rule == "additionalproperties":
			changed = !reflect.DeepEqual(old[key], new[key])
		}
		if changed {
			lines = append(lines, fmt.Sprintf("%s: %s %v became %v", at, key, old[key], new[key]))
		}
	}
	return lines
}

// TestAPIDiff checks which edits of a small document count as breaks.
func TestAPIDiff(t *testing.T) {
	const doc = `{"paths":{"/a":{"post":{"operationId":"a",
		"parameters":[{"in":"query","name":"wait","schema":{"type":"integer","maximum":60}}],
		"requestBody":{"content":{"application/json":{"schema":{"required":[],"properties":{"mode":{"enum":["x","y"]}}}}}},
		"responses":{"200":{"content":{"application/json":{"schema":{"$ref":"#/components/schemas/A"}}}}}}}},
		"components":{"schemas":{"A":{"required":["id"],"properties":{"id":{"type":"string"}}}}}}`
	for _, c := range []struct{ from, to, want string }{
		{`"post"`, `"put"`, "POST /a: removed"},
		{`"wait"`, `"pause"`, "POST /a parameters.query:wait: removed"},
		{`60`, `30`, "POST /a parameters.query:wait: maximum 60 became 30"},
		{`60`, `90`, ""},
		{`"integer"`, `"string"`, "POST /a parameters.query:wait: type integer is refused"},
		{`"integer"`, `["string","number"]`, ""},
		{`["x","y"]`, `["x"]`, "POST /a body.mode: value y removed"},
		{`["x","y"]`, `["x","y","z"]`, ""},
		{`"required":[]`, `"required":["mode"]`, "POST /a body.mode: became required"},
		{`"200"`, `"201"`, "POST /a 200: removed"},
		{`["id"]`, `[]`, "POST /a 200.id: became optional"},
		{`{"type":"string"}`, `{"anyOf":[{"type":"string"},{"type":"null"}]}`, "POST /a 200.id: type null is new"},
		{`{"id":`, `{"more":{},"id":`, ""},
		{`{"id":`, `{"key":`, "POST /a 200.id: removed"},
	} {
		var d apiDiff
		must(t, json.Unmarshal([]byte(doc), &d.old))
		must(t, json.Unmarshal([]byte(strings.Replace(doc, c.from, c.to, 1)), &d.new))
		if got := strings.Join(d.breaks(), "\n"); got != c.want {
			t.Errorf("with %s instead of %s: got %q, want %q", c.to, c.from, got, c.want)
		}
	}
}
