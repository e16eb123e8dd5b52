package httpapi

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/getkin/kin-openapi/openapi2"
	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
	"github.com/julienschmidt/httprouter"
	"github.com/santhosh-tekuri/jsonschema/v6"

	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
)

// TestMain fails if a request or an answer in any test of this package did not match the OpenAPI
// document. The handler that compares them (see checked) cannot fail the test that it serves, so it
// collects the differences.
func TestMain(m *testing.M) {
	code := m.Run()
	if differences := testedDoc.differences; len(differences) > 0 {
		fmt.Printf("FAIL: %d answers or requests do not match the OpenAPI document:\n%s\n", len(differences), strings.Join(differences, "\n"))
		code = max(code, 1)
	}
	os.Exit(code)
}

// testedDoc is the OpenAPI document that all tests are compared with.
var testedDoc struct {
	once     sync.Once
	answers  *openapi3.T        // for answers, which may have only documented fields
	requests *openapi3.T        // for requests, which may have other fields
	router   *httprouter.Router // finds the route of a request
	found    *route             // the last one that router found; guarded by mu

	mu          sync.Mutex
	checked     int // number of answers
	differences []string
}

func loadDocument() {
	a := newTestDescriber(AnonymousRead)
	d, err := a.document(documentKind{types: true})
	if err != nil {
		panic(err)
	}
	open, err := openapi.Parse(d.plain)
	if err != nil {
		panic(err)
	}
	closed, err := json.Marshal(closed(open))
	if err != nil {
		panic(err)
	}
	testedDoc.answers, testedDoc.requests = loaded(closed), loaded(d.plain)
	openapi3filter.RegisterBodyDecoder("text/html", openapi3filter.PlainBodyDecoder)
	testedDoc.router = httprouter.New()
	for _, rt := range a.routes {
		testedDoc.router.Handle(rt.method, rt.pattern, func(http.ResponseWriter, *http.Request, httprouter.Params) { testedDoc.found = &rt })
	}
}

func loaded(text []byte) *openapi3.T {
	doc, err := openapi3.NewLoader().LoadFromData(text)
	if err != nil {
		panic(err)
	}
	return doc
}

// closed returns a copy of a document that allows only documented fields in objects.
func closed(v any) any {
	switch v := v.(type) {
	case openapi.Object:
		var o openapi.Object
		for _, m := range v {
			o = o.With(m.Name, closed(m.Value))
		}
		// Without a type, the schema only adds details to another one.
		if _, ok := v.Get("properties").(openapi.Object); ok && v.Get("additionalProperties") == nil && v.Get("type") != nil {
			o = o.With("unevaluatedProperties", false)
		}
		return o
	case []any:
		for i := range v {
			v[i] = closed(v[i])
		}
	}
	return v
}

// newTestDescriber returns the describer of an API with the test catalog.
func newTestDescriber(anonymous Anonymous) *describer {
	a := &api{Options: Options{Catalog: newCatalog(), Version: "1.2.3"}, anonymous: anonymous.principal()}
	return newDescriber(a)
}

// maxChecked is the largest body that is compared, in bytes.
const maxChecked = 1 << 20

// checked compares every successful request and every answer of next with the OpenAPI document.
func checked(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		seen := &watched{ResponseWriter: w, status: 200}
		var body bytes.Buffer
		if r.Body != nil {
			r.Body = struct {
				io.Reader
				io.Closer
			}{io.TeeReader(r.Body, &body), r.Body}
		}
		next.ServeHTTP(seen, r) // if this panics, there is no answer to check
		if body.Len() <= maxChecked && seen.body.Len() <= maxChecked {
			testedDoc.once.Do(loadDocument)
			testedDoc.mu.Lock()
			defer testedDoc.mu.Unlock()
			check(r, body.Bytes(), seen)
		}
	})
}

// watched records an answer.
type watched struct {
	http.ResponseWriter
	status  int
	body    bytes.Buffer
	started bool
}

func (w *watched) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *watched) WriteHeader(status int) {
	if !w.started {
		w.status, w.started = status, true
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *watched) Write(b []byte) (int, error) {
	w.started = true
	if w.body.Len() <= maxChecked {
		w.body.Write(b)
	}
	return w.ResponseWriter.Write(b)
}

func report(r *http.Request, format string, args ...any) {
	testedDoc.differences = append(testedDoc.differences, r.Method+" "+r.URL.String()+": "+fmt.Sprintf(format, args...))
}

// check records differences from the document. It ignores unknown paths and methods, which the
// document does not describe.
func check(r *http.Request, body []byte, w *watched) {
	handle, params, _ := testedDoc.router.Lookup(r.Method, r.URL.Path)
	if handle == nil {
		return
	}
	testedDoc.checked++
	handle(nil, nil, params)
	if w.status >= 400 {
		var refusal struct{ Code string }
		json.Unmarshal(w.body.Bytes(), &refusal)
		code := refusal.Code
		a, _ := wire.LookupError(code)
		if strings.HasPrefix(code, "token_") {
			code = wire.CodeToken
		}
		if code != "" && (!slices.Contains(testedDoc.found.allErrors(), code) || a.Status != w.status) {
			report(r, "the answer has the status %d and the code %s, which %s does not list", w.status, code, testedDoc.found.id)
		}
	}
	plain := w.body.Bytes()
	if w.Header().Get("Content-Encoding") == "gzip" {
		plain, _ = unzip(plain)
	}
	path := openAPIPath(testedDoc.found.pattern)
	if typed := r.URL.Path; testedDoc.answers.Paths.Value(typed) != nil {
		path = typed // the operation of one task type
	}
	input := requestOf(testedDoc.answers, path, r, body, params)
	err := openapi3filter.ValidateResponse(r.Context(), &openapi3filter.ResponseValidationInput{
		RequestValidationInput: input, Status: w.status, Header: w.Header(), Body: io.NopCloser(bytes.NewReader(plain)), Options: input.Options,
	})
	if err != nil {
		report(r, "%d %.400s\n    %v", w.status, plain, err)
	}
	if w.status >= 300 || !plainJSON(r, body) {
		return
	}
	if err := openapi3filter.ValidateRequest(r.Context(), requestOf(testedDoc.requests, path, r, body, params)); err != nil {
		report(r, "was accepted with the body %.400q\n    %v", body, err)
	}
}

// requestOf prepares a request for validation against a path of a document.
func requestOf(doc *openapi3.T, path string, r *http.Request, body []byte, params httprouter.Params) *openapi3filter.RequestValidationInput {
	r = r.Clone(r.Context())
	r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	q := r.URL.Query()
	if status := q.Get("status"); status != "" {
		q.Set("status", strings.ToUpper(status)) // the API accepts any case, but the document has only upper case
	}
	item := doc.Paths.Value(path)
	input := &openapi3filter.RequestValidationInput{
		Request: r, QueryParams: q, PathParams: map[string]string{},
		Route: &routers.Route{Spec: doc, Path: path, PathItem: item, Method: r.Method, Operation: item.GetOperation(r.Method)},
		Options: &openapi3filter.Options{
			IncludeResponseStatus: true, RejectWhenRequestBodyNotSpecified: true, SkipSettingDefaults: true,
			AuthenticationFunc: openapi3filter.NoopAuthenticationFunc,
		},
	}
	for _, p := range params {
		input.PathParams[p.Key] = p.Value
	}
	return input
}

// plainJSON reports whether a body is empty or in the form that the document describes. The API
// also accepts other forms, as the Python implementation does.
func plainJSON(r *http.Request, body []byte) bool {
	var v any // fails for numbers that are too large for a float, which the API accepts but the validator does not
	return len(body) == 0 || r.Header.Get("Content-Type") == "application/json" && json.Unmarshal(body, &v) == nil &&
		!bytes.Contains(body, []byte(`"priority":null`)) // means the same as leaving it out, but the document does not mention it
}

// TestTags checks that each route is in a group of the documentation page.
func TestTags(t *testing.T) {
	for _, rt := range newTestDescriber(AnonymousRead).routes {
		if tag := tagOf(rt.pattern); !slices.ContainsFunc(tags, func(other openapi.Tag) bool { return other.Name == tag }) {
			t.Errorf("%s has the tag %q", rt.pattern, tag)
		}
	}
}

// TestDocumentValid checks the documents with the official schemas of OpenAPI 3.1 and Swagger 2.0
// (in testdata), and with a library that reads them. It also compiles all schemas in them.
func TestDocumentValid(t *testing.T) {
	newer, older := metaSchema(t, "openapi-3.1.json"), metaSchema(t, "swagger-2.0.json")
	for _, anonymous := range []Anonymous{AnonymousNone, AnonymousRead} {
		for _, types := range []bool{true, false} {
			d := newTestDescriber(anonymous)
			openAPI, err := d.document(documentKind{types: types})
			if err != nil {
				t.Fatal(err)
			}
			swagger, err := d.document(documentKind{types: types, swagger: true})
			if err != nil {
				t.Fatal(err)
			}
			if err := newer.Validate(anyJSON(t, openAPI.plain)); err != nil {
				t.Errorf("OpenAPI: %v", err)
			}
			if err := older.Validate(anyJSON(t, swagger.plain)); err != nil {
				t.Errorf("Swagger: %v", err)
			}
			doc := loaded(openAPI.plain)
			if err := doc.Validate(t.Context()); err != nil {
				t.Errorf("OpenAPI: %v", err)
			}
			if err := json.Unmarshal(swagger.plain, new(openapi2.T)); err != nil {
				t.Errorf("Swagger: %v", err)
			}
			compiler := jsonschema.NewCompiler()
			if err := compiler.AddResource("http://node/openapi.json", anyJSON(t, openAPI.plain)); err != nil {
				t.Fatal(err)
			}
			for name := range doc.Components.Schemas {
				if _, err := compiler.Compile("http://node/openapi.json#/components/schemas/" + name); err != nil {
					t.Errorf("schema %s: %v", name, err)
				}
			}
			for _, text := range [][]byte{openAPI.plain, swagger.plain} {
				danglingRefs(t, anyJSON(t, text), anyJSON(t, text))
			}
		}
	}
}

// metaSchema returns a schema from testdata.
func metaSchema(t *testing.T, name string) *jsonschema.Schema {
	t.Helper()
	text, err := os.ReadFile("testdata/" + name)
	if err != nil {
		t.Fatal(err)
	}
	compiler := jsonschema.NewCompiler()
	if err := compiler.AddResource(name, anyJSON(t, text)); err != nil {
		t.Fatal(err)
	}
	schema, err := compiler.Compile(name)
	if err != nil {
		t.Fatal(err)
	}
	return schema
}

func anyJSON(t *testing.T, text []byte) any {
	t.Helper()
	v, err := jsonschema.UnmarshalJSON(bytes.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// danglingRefs reports references in a document that have no target.
func danglingRefs(t *testing.T, doc, v any) {
	t.Helper()
	switch v := v.(type) {
	case map[string]any:
		if ref, ok := v["$ref"].(string); ok {
			at := doc
			for _, name := range strings.Split(strings.TrimPrefix(ref, "#/"), "/") {
				inside, _ := at.(map[string]any)
				at = inside[name]
			}
			if at == nil {
				t.Errorf("the reference %s has no target", ref)
			}
		}
		for _, inside := range v {
			danglingRefs(t, doc, inside)
		}
	case []any:
		for _, inside := range v {
			danglingRefs(t, doc, inside)
		}
	}
}

// TestEveryRouteDescribed: the documents contain exactly the routes that the API serves.
func TestEveryRouteDescribed(t *testing.T) {
	s := newSetup()
	for _, name := range []string{"/openapi.json", "/swagger.json"} {
		var doc struct {
			Paths map[string]map[string]struct{ OperationID string }
		}
		w := s.do("GET", name, "")
		if err := json.Unmarshal(w.Body.Bytes(), &doc); err != nil {
			t.Fatal(err)
		}
		served, ids := map[string]bool{}, map[string]bool{}
		for _, rt := range (&api{}).routes() {
			served[rt.method+" "+openAPIPath(rt.pattern)] = true
		}
		for _, spec := range newCatalog().specs {
			served["POST /run/"+spec.Name] = true
		}
		for path, item := range doc.Paths {
			for method, op := range item {
				key := strings.ToUpper(method) + " " + path
				if !served[key] {
					t.Errorf("%s describes %s, which is not served", name, key)
				}
				if op.OperationID == "" || ids[op.OperationID] {
					t.Errorf("%s: the id of %s is missing or not unique: %q", name, key, op.OperationID)
				}
				delete(served, key)
				ids[op.OperationID] = true
			}
		}
		for key := range served {
			t.Errorf("%s does not describe %s", name, key)
		}
	}
}

// TestChecked: checked finds requests and answers that do not match the document.
func TestChecked(t *testing.T) {
	for name, tt := range map[string]struct {
		method, target, body, answer string
		status                       int
	}{
		"status":       {"GET", "/ping", "", `{"status":"online"}`, 418},
		"member":       {"GET", "/ping", "", `{"status":"online","more":1}`, 200},
		"missing":      {"GET", "/ping", "", `{}`, 200},
		"class":        {"GET", "/task/a", "", `{"id":"a","type":"t","status":"DONE"}`, 200},
		"code":         {"GET", "/ping", "", `{"message":"m","code":"not_found","request_id":"r"}`, 500},
		"request":      {"POST", "/task", `{"type":7,"args":{}}`, `{"id":"a","type":"t","status":"PENDING"}`, 200},
		"typed run":    {"POST", "/run/test.main.add", `{"x":"1","y":2}`, `{"id":"a","type":"t","status":"PENDING"}`, 200},
		"typed run 2":  {"POST", "/run/test.main.add", `{"x":1}`, `{"id":"a","type":"t","status":"PENDING"}`, 200},
		"typed result": {"POST", "/run/test.main.hypot", `{"x":3,"y":4}`, `{"id":"a","type":"t","status":"SUCCESS","result":"5"}`, 200},
		"query":        {"GET", "/task?limit=many", "", `{"items":[]}`, 200},
		"content type": {"GET", "/livez", "", `{}`, 200},
	} {
		testedDoc.mu.Lock()
		before := len(testedDoc.differences)
		testedDoc.mu.Unlock()
		r := httptest.NewRequest(tt.method, tt.target, strings.NewReader(tt.body))
		r.Header.Set("Content-Type", "application/json")
		serve(checked(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(tt.status)
			io.WriteString(w, tt.answer)
		})), r)
		testedDoc.mu.Lock()
		if len(testedDoc.differences) == before {
			t.Errorf("%s: no difference was found", name)
		}
		testedDoc.differences = testedDoc.differences[:before]
		testedDoc.mu.Unlock()
	}
}
