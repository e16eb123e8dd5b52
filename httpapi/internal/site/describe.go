package site

import (
	_ "embed"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync"

	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// This file turns the table of routes into the OpenAPI document. The schemas of bodies and answers
// come from the types in package wire.

//go:embed docs/description.md
var introduction string

// describer writes the OpenAPI document when it is first requested, and again after the task types
// have changed.
type describer struct {
	mu      sync.Mutex
	written map[documentKind]*file
	version uint64 // of the catalog when the documents with task types were written
}

// documentKind is one of the four versions of the document.
type documentKind struct {
	types   bool // with an operation for each task type
	swagger bool // as Swagger 2.0 instead of OpenAPI 3.1
}

// openAPI is GET /openapi.json.
func (a *siteAPI) openAPI(c *rest.Call) (any, error) { return a.sendDocument(c, false) }

// swagger is GET /swagger.json.
func (a *siteAPI) swagger(c *rest.Call) (any, error) { return a.sendDocument(c, true) }

// sendDocument answers with the document. It includes the task types if the caller may use GET
// /tasks.
func (a *siteAPI) sendDocument(c *rest.Call, swagger bool) (any, error) {
	f, err := a.describer.document(c.Server, a.catalog, documentKind{types: c.Authorize(rest.TokenOrSubmit) == nil,
		swagger: swagger})
	if err != nil {
		return nil, err
	}
	c.Header().Add("Vary", "Authorization")
	return sendFile(c, f)
}

// document returns a document, and writes it first if necessary.
func (d *describer) document(s *rest.Server, catalog admit.Catalog, kind documentKind) (*file, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	// Read the version before the specs. If they change in between, the next request writes the
	// document again.
	version := catalog.Version()
	if version != d.version {
		delete(d.written, documentKind{types: true})
		delete(d.written, documentKind{types: true, swagger: true})
		d.version = version
	}
	if f := d.written[kind]; f != nil {
		return f, nil
	}
	text, err := writeDocument(s, catalog, kind)
	if err != nil {
		return nil, fmt.Errorf("write the OpenAPI document: %w", err)
	}
	f := newFile(text, rest.TypeJSON)
	if d.written == nil {
		d.written = map[documentKind]*file{}
	}
	d.written[kind] = f
	return f, nil
}

func writeDocument(s *rest.Server, catalog admit.Catalog, kind documentKind) ([]byte, error) {
	info := openapi.Info{Title: "pytasks API", Version: s.Version, Description: introduction}
	for _, g := range groups {
		info.Tags = append(info.Tags, openapi.Tag{Name: g.tag})
	}
	schemas := &openapi.Schemas{}
	var ops []openapi.Operation
	var run openapi.Operation
	for i := range s.Routes {
		op := operation(&s.Routes[i], schemas, s.Anonymous.Principal())
		if ops = append(ops, op); s.Routes[i].Pattern == tasks.RunPattern {
			run = op
		}
	}
	schemas.Of(wire.AuditLine{}) // GET /audit mentions it, but no operation refers to it
	if kind.types {
		ids := map[string]bool{}
		for _, spec := range catalog.Specs() {
			if spec.IsPattern() { // it has no path of its own
				continue
			}
			op, err := typeOperation(run, spec, ids)
			if err != nil {
				return nil, err
			}
			ops = append(ops, op)
			// Specs are sorted by name, so the task types of a pack are next to each other.
			if last := info.Tags[len(info.Tags)-1]; last.Name != op.Tag {
				info.Tags = append(info.Tags, openapi.Tag{Name: op.Tag})
			}
		}
	}
	if kind.swagger {
		return openapi.Swagger(info, ops, schemas)
	}
	return openapi.Document(info, ops, schemas)
}

// typeOperation returns the operation that runs tasks of one type. It is based on run, the
// operation POST /run/:type. taken has the ids of other operations.
func typeOperation(run openapi.Operation, spec *taskpacks.Spec, taken map[string]bool) (openapi.Operation, error) {
	op := run
	schema, err := openapi.Parse(spec.Schema())
	if err != nil {
		return op, fmt.Errorf("schema of %s: %w", spec.Name, err)
	}
	body := openapi.Object{}
	for _, m := range schema.(openapi.Object) {
		if m.Name != "$schema" && m.Name != "description" { // the document and the operation have their own
			body = body.With(m.Name, m.Value)
		}
	}
	op.Path = "/run/" + url.PathEscape(spec.Name)
	op.ID = operationID(spec.Name, taken)
	op.Tag = "Run tasks of " + taskpacks.PackOf(spec.Name)
	summary, _, more := strings.Cut(strings.TrimSpace(spec.Doc), "\n")
	op.Summary, op.Doc = summary, ""
	if summary == "" {
		op.Summary = "Submit a task of the type " + spec.Name
	}
	if more {
		op.Doc = spec.Doc
	}
	op.Params = op.Params[1:] // without the type
	op.Body = &openapi.Body{Contents: jsonContent(openapi.ForRequest(body))}
	if spec.Returns != nil {
		result, err := openapi.Parse(spec.Returns.Schema())
		if err != nil {
			return op, fmt.Errorf("schema of the result of %s: %w", spec.Name, err)
		}
		op.Answers = withResult(op.Answers, openapi.ForAnswer(result))
	}
	if spec.RunsCode {
		op.Anonymous = false
		op.Doc = strings.TrimPrefix(op.Doc+"\n\nThis task runs code that you send: you need the scope packs:write.", "\n\n")
	}
	if spec.Protected {
		op.Anonymous = false
		op.Doc = strings.TrimPrefix(op.Doc+"\n\nThis task is protected: your token must allow it.", "\n\n")
	}
	return op, nil
}

// withResult returns the answers of the operation POST /run/:type for a task type whose results have
// this schema. They are a union on the status, so that a compiler knows the result's type after a check of it.
func withResult(answers []openapi.Answer, result any) []openapi.Answer {
	succeeded := openapi.Object{
		{Name: "properties", Value: openapi.Object{
			{Name: "status", Value: openapi.MustParse(`{"type":"string","const":"SUCCESS"}`)}, {Name: "result", Value: result},
		}},
		{Name: "required", Value: []any{"status", "result"}},
	}
	other := openapi.MustParse(`{"properties":{
		"status":{"type":"string","enum":["SCHEDULED","PENDING","STARTED","RETRY","FAILURE","REVOKED"]},
		"result":{"type":"object","maxProperties":0,"description":"The task has not succeeded."}},"required":["status"]}`)
	answers = slices.Clone(answers)
	for i := range answers {
		if a := &answers[i]; a.Status == http.StatusOK || a.Status == http.StatusAccepted {
			a.Name = "" // the answer is not the same as that of other operations
			a.Content = jsonContent(openapi.Object{
				{Name: "allOf", Value: []any{a.Content[0].Schema}}, {Name: "oneOf", Value: []any{succeeded, other}},
			})
		}
	}
	return answers
}

// operationID returns the name that generated clients use for a task type, such as
// run_test_main_add.
func operationID(taskType string, taken map[string]bool) string {
	id := "run_" + strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' {
			return r
		}
		return '_'
	}, taskType)
	for taken[id] {
		id += "_"
	}
	taken[id] = true
	return id
}

// operation describes a route. anonymous is what callers may do without a token.
func operation(rt *rest.Route, schemas *openapi.Schemas, anonymous *auth.Principal) openapi.Operation {
	op := openapi.Operation{
		Method: rt.Method, Path: rest.OpenAPIPath(rt.Pattern), ID: rt.ID, Tag: tagOf(rt.Pattern),
		Summary: rt.Summary, Doc: rt.Doc,
		Bearer: rt.Needs != rest.Public, Anonymous: rt.Needs.Allows(anonymous),
		Basic: rt.Method == http.MethodPost && rt.Pattern == "/token" || rest.AcceptsPassword(rt.Needs),
	}
	if rt.CatchUp {
		op.Doc = strings.TrimSpace(op.Doc + " The answer includes every change that any node has confirmed. " +
			"A node that cannot reach a majority of the cluster answers with the data it has " +
			"and the header `" + wire.StaleHeader + ": true`.")
	}
	if slices.Contains(auth.Scopes(), string(rt.Needs)) {
		op.Scopes = []string{string(rt.Needs)}
	}
	for _, part := range strings.Split(rt.Pattern, "/") {
		if name := strings.TrimLeft(part, ":*"); name != part {
			op.Params = append(op.Params, openapi.Param{Name: name, In: openapi.InPath, Schema: rest.StringSchema})
		}
	}
	op.Params = append(op.Params, rt.Params...)
	if media, isMedia := rt.Body.(rest.MediaType); isMedia {
		op.Body = &openapi.Body{Contents: []openapi.Content{{Type: string(media)}}}
	} else if rt.Body != nil {
		op.Body = &openapi.Body{
			Contents: jsonContent(schemas.OfRequest(rt.Body)), Optional: op.Basic || rt.OptionalBody,
		}
		for _, t := range rt.OtherBodies {
			op.Body.Contents = append(op.Body.Contents, openapi.Content{Type: t})
		}
	}
	op.Answers = append(answers(rt, schemas), rt.OtherAnswers...)
	for _, status := range []int{400, 401, 403, 404, 409, 410, 413, 422, 429, 500, 503} {
		documented := slices.ContainsFunc(rt.OtherAnswers, func(a openapi.Answer) bool { return a.Status == status })
		if a, ok := errorAnswer(rt, status, schemas); ok && !documented {
			op.Answers = append(op.Answers, a)
		}
	}
	return op
}

// answers describes the successful answers of a route.
func answers(rt *rest.Route, schemas *openapi.Schemas) []openapi.Answer {
	ok := openapi.Answer{Status: http.StatusOK, Doc: "Success."}
	if media, isMedia := rt.Answer.(rest.MediaType); isMedia {
		ok.Content = []openapi.Content{{Type: string(media)}}
		if media == rest.HTML || media == rest.PlainText {
			ok.Content[0].Schema = rest.StringSchema
		}
	} else {
		schema := schemas.Of(rt.Answer)
		if ref, named := schema.(openapi.Object).Get("$ref").(string); named {
			ok.Name = "OK." + path.Base(ref)
		}
		ok.Content = jsonContent(schema)
	}
	if rt.Streams {
		ok.Content = append(ok.Content, openapi.Content{Type: rest.TypeEvents[0]}, openapi.Content{Type: string(
			rest.JSONLines)})
	}
	if rt.OrLines {
		ok.Name, ok.Content = "", append(ok.Content, openapi.Content{Type: string(rest.JSONLines)})
	}
	if !rt.Or202 {
		return []openapi.Answer{ok}
	}
	later := openapi.Answer{
		Status: http.StatusAccepted, Doc: "The task is not finished yet. Ask again later.", Content: ok.Content,
		Name: strings.Replace(ok.Name, "OK", "Accepted", 1),
	}
	return []openapi.Answer{ok, later}
}

// errorAnswer describes the errors of a route that have a certain status. ok is false if there are
// none.
func errorAnswer(rt *rest.Route, status int, schemas *openapi.Schemas) (a openapi.Answer, ok bool) {
	var list []string
	retry := false
	for _, code := range rt.AllErrors() {
		if a, _ := wire.LookupError(code); a.Status == status {
			list = append(list, code)
			retry = retry || a.Retry
		}
	}
	if list == nil {
		return a, false
	}
	text := http.StatusText(status)
	a = openapi.Answer{
		Status: status, Doc: text + ": `" + strings.Join(list, "`, `") + "`",
		Content: jsonContent(schemas.Of(wire.Error{})),
		// Answers of the same name are shared between operations, so the name contains everything
		// that differs.
		Name: strings.ReplaceAll(text, " ", "") + "." + strings.ReplaceAll(strings.Join(list, "."), "_*", ""),
	}
	if retry {
		a.Headers = append(a.Headers,
			openapi.Header{Name: "Retry-After", Doc: "How many seconds to wait before trying again."})
	}
	if status == http.StatusUnauthorized {
		a.Headers = append(a.Headers, openapi.Header{Name: "WWW-Authenticate", Doc: "How to authenticate."})
	}
	return a, true
}

func jsonContent(schema any) []openapi.Content {
	return []openapi.Content{{Type: "application/json", Schema: schema}}
}

// groups are the groups of operations on the documentation page, each with the first parts of its paths.
var groups = []struct {
	tag   string
	paths []string
}{
	{"Tasks", []string{"task", "tasks", "run", "files", "folders", "uploads", "limits", "mailboxes"}},
	{"Runs", []string{"runs", "usage"}},
	{"Workflows", []string{"workflows"}},
	{"Schedules", []string{"schedules"}},
	{"Events", []string{"events", "webhooks"}},
	{"Packs", []string{"packs", "env", "environments"}},
	{"Ledgers", []string{"ledgers"}},
	{"Users and tokens", []string{"whoami", "token", "protected", ".well-known", "keys", "apikeys", "users", "audit"}},
	{"Cluster", []string{"cluster", "nodes", "snapshot", "stats", "authority", "invitations"}},
	{"Health", []string{"ping", "livez", "readyz", "metrics"}},
	{"Python client", []string{"simple"}},
	{"Documentation", []string{"", "docs", "openapi.json", "swagger.json", "ui"}},
}

func tagOf(pattern string) string {
	first, _, _ := strings.Cut(pattern[1:], "/")
	for _, g := range groups {
		if slices.Contains(g.paths, first) {
			return g.tag
		}
	}
	return ""
}
