package manual

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"
	"testing"

	"pytasks/httpapi/wire"
	"pytasks/node/test/harness"
)

const errorsIntro = `# Errors

Every error of the [REST API](../guide/rest.md) is a JSON object with a ~message~ for people, a ~code~ for programs, and
a ~request_id~, which is also in the header ~X-Request-Id~. Codes do not change. If trying again may help, the answer
has the header ~Retry-After~.

A task that fails is not an error of the API: see [how tasks run](../guide/running.md#failures). The command line has
[exit codes](commands.md), and Python has [exceptions](python.md#exceptions).
`

// TestGeneratedErrors writes docs/reference/errors.md.
func TestGeneratedErrors(t *testing.T) {
	page := backquotes(errorsIntro) + Head("status", "code", "try again", "meaning")
	for _, e := range wire.ErrorCodes {
		page += Row(strconv.Itoa(e.Status), code(e.Code), map[bool]string{true: "yes"}[e.Retry], e.Meaning)
	}
	CheckGenerated(t, "errors.md", "httpapi/wire", page)
}

// openAPI is the part of the OpenAPI document that the page shows.
type openAPI struct {
	Tags       []struct{ Name string }
	Paths      map[string]map[string]operation
	Components struct {
		Parameters map[string]parameter
		Responses  map[string]content
		Schemas    map[string]schema
	}
}

type operation struct {
	Tags                 []string
	Summary, Description string
	Parameters           []parameter
	RequestBody          content
	Responses            map[string]content
	Security             []map[string][]string
}

type parameter struct {
	Ref                   string `json:"$ref"`
	Name, In, Description string
	Schema                schema
}

// content is the body of a request, or a response.
type content struct {
	Ref         string `json:"$ref"`
	Description string
	Content     map[string]struct{ Schema schema }
}

type schema struct {
	Ref                       string `json:"$ref"`
	Type                      any    // a name, or a list of names
	Description               string
	Enum                      []any
	Default, Minimum, Maximum json.RawMessage
	Items                     *schema
	OneOf, AnyOf              []schema
	Properties                map[string]schema
	Required                  []string
}

const routesIntro = `# REST routes

Every node serves all routes. [Using the REST API](../guide/rest.md) explains how they fit together, and ~/docs~ on any
node shows the same as this page, with a route for each task type.

*Access* names the [scope](../operate/access.md) that a token needs. A route for *any user* checks the object instead:
for example, users see their own tasks. Each route lists its [errors](errors.md), apart from the common ones:
%s.
`

// commonErrors are not repeated for each route.
var commonErrors = []string{"`bad_request`", "`token_*`", "`forbidden`", "`too_many_requests`", "`internal`",
	"`no_keys`", "`no_leader`", "`timeout`"}

// TestGeneratedRoutes writes docs/reference/rest.md.
func TestGeneratedRoutes(t *testing.T) {
	var doc openAPI
	node := harness.StartDev(t, harness.Program(t))
	must(t, json.Unmarshal(node.Request(http.StatusOK, http.MethodGet, "/openapi.json", "").Body, &doc))
	page := fmt.Sprintf(backquotes(routesIntro), strings.Join(commonErrors, ", "))
	for _, tag := range doc.Tags {
		if strings.HasPrefix(tag.Name, "Run tasks of ") {
			continue
		}
		contents, routes := Head("route", "what it does"), ""
		for _, url := range slices.Sorted(maps.Keys(doc.Paths)) {
			for _, method := range slices.Sorted(maps.Keys(doc.Paths[url])) {
				if op := doc.Paths[url][method]; slices.Contains(op.Tags, tag.Name) {
					title := strings.ToUpper(method) + " " + url
					contents += Row(fmt.Sprintf("[`%s`](#%s)", title, anchorOf(title)), op.Summary)
					routes += "\n### " + title + "\n\n" + doc.route(op)
				}
			}
		}
		page += "\n## " + tag.Name + "\n" + contents + routes
	}
	page += "\n## Objects\n\nThe fields of the JSON objects. Those in bold are required in requests, and always present " +
		"in answers.\n"
	for _, name := range slices.Sorted(maps.Keys(doc.Components.Schemas)) {
		page += "\n### " + name + " object\n" + Head("field", "type", "meaning") +
			doc.Components.Schemas[name].fields("")
	}
	CheckGenerated(t, "rest.md", "the OpenAPI document", page)
}

func (doc *openAPI) route(op operation) string {
	text := strings.TrimSpace(op.Summary+".\n\n"+op.Description) + "\n\n- Access: " + op.access() + "\n"
	if body := op.RequestBody.types(); body != "" {
		text += "- Body: " + body + "\n"
	}
	var codes []string
	for _, status := range slices.Sorted(maps.Keys(op.Responses)) {
		response := op.Responses[status]
		if response.Ref != "" {
			response = doc.Components.Responses[path.Base(response.Ref)]
		}
		if status < "400" {
			text += "- Answer " + status + ": " + cmp.Or(response.types(), response.Description) + "\n"
			continue
		}
		for _, name := range inlineCode.FindAllString(response.Description, -1) {
			if !slices.Contains(commonErrors, name) {
				codes = append(codes, name)
			}
		}
	}
	if len(codes) > 0 {
		text += "- Errors: " + strings.Join(codes, ", ") + "\n"
	}
	rows := ""
	for _, p := range op.Parameters {
		if p.Ref != "" {
			p = doc.Components.Parameters[path.Base(p.Ref)]
		}
		if p.In == "header" {
			rows += Row("header "+code(p.Name), p.Schema.kind(), p.Description)
		} else if p.In == "query" || p.Description != "" {
			rows += Row(code(p.Name), p.Schema.kind(), p.Description)
		}
	}
	if rows != "" {
		text += Head("parameter", "type", "meaning") + rows
	}
	if fields := op.RequestBody.Content["application/json"].Schema.fields(""); fields != "" {
		text += Head("field of the body", "type", "meaning") + fields
	}
	return text
}

// access says who may call the route.
func (op operation) access() string {
	who := "anyone"
	for _, way := range op.Security {
		if scopes, ok := way["bearer"]; ok && len(scopes) == 0 {
			who = "any user"
		} else if ok {
			who = code(strings.Join(scopes, "`, `"))
		} else if len(way) == 0 && who != "anyone" {
			who += ", or no token if `--anonymous` allows it"
		}
	}
	return who
}

// types lists the forms that a body can have.
func (c content) types() string {
	var forms []string
	for _, mediaType := range slices.Sorted(maps.Keys(c.Content)) {
		if mediaType == "application/json" {
			forms = append(forms, c.Content[mediaType].Schema.kind())
		} else {
			forms = append(forms, code(mediaType))
		}
	}
	return strings.Join(forms, ", or ")
}

// kind describes the values of a schema in a few words.
func (s schema) kind() string {
	var kinds []string
	for _, value := range s.Enum {
		kinds = append(kinds, code(fmt.Sprint(value)))
	}
	for _, other := range slices.Concat(s.OneOf, s.AnyOf) {
		kinds = append(kinds, other.kind())
	}
	text := strings.Join(kinds, " or ")
	switch name := path.Base(s.Ref); {
	case s.Ref != "":
		text = fmt.Sprintf("[%s](#%s)", name, anchorOf(name+" object"))
	case s.Items != nil:
		text = "list of " + s.Items.kind()
	case text == "" && s.Type == nil:
		text = "any JSON"
	case text == "":
		text = strings.ReplaceAll(strings.Trim(fmt.Sprint(s.Type), "[]"), " ", " or ")
	}
	if s.Minimum != nil && s.Maximum != nil {
		text += fmt.Sprintf(", %s to %s", s.Minimum, s.Maximum)
	}
	if s.Default != nil && string(s.Default) != "false" {
		text += ", default " + code(string(s.Default))
	}
	return text
}

// fields returns a row for each field of an object, and of the objects in it that have no name.
func (s schema) fields(prefix string) (rows string) {
	for _, name := range slices.Sorted(maps.Keys(s.Properties)) {
		field, shown := s.Properties[name], code(prefix+name)
		if slices.Contains(s.Required, name) {
			shown = "**" + shown + "**"
		}
		rows += Row(shown, field.kind(), field.Description) + field.fields(prefix+name+".")
	}
	return rows
}
