package apitest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
	"github.com/julienschmidt/httprouter"

	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/site"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
)

// Main is TestMain. It fails if a request or an answer in any test did not match the OpenAPI
// document. The handler that compares them (see checked) cannot fail the test that it serves, so it
// collects the differences.
func Main(m *testing.M) {
	code := m.Run()
	if differences := TestedDoc.Differences; len(differences) > 0 {
		fmt.Printf("FAIL: %d answers or requests do not match the OpenAPI document:\n%s\n", len(differences), strings.Join(differences, "\n"))
		code = max(code, 1)
	}
	os.Exit(code)
}

// TestedDoc is the OpenAPI document that all tests are compared with.
var TestedDoc struct {
	once     sync.Once
	answers  *openapi3.T        // for answers, which may have only documented fields
	requests *openapi3.T        // for requests, which may have other fields
	router   *httprouter.Router // finds the route of a request
	found    *rest.Route        // the last one that router found; guarded by mu

	Mu          sync.Mutex
	checked     int // number of answers
	Differences []string
}

func loadDocument() {
	a := New()
	text := a.Document("/openapi.json")
	open, err := openapi.Parse(text)
	if err != nil {
		panic(err)
	}
	closed, err := json.Marshal(closed(open))
	if err != nil {
		panic(err)
	}
	TestedDoc.answers, TestedDoc.requests = Loaded(closed), Loaded(text)
	openapi3filter.RegisterBodyDecoder("text/html", openapi3filter.PlainBodyDecoder)
	TestedDoc.router = httprouter.New()
	for _, rt := range a.Routes() {
		TestedDoc.router.Handle(rt.Method, rt.Pattern, func(http.ResponseWriter, *http.Request, httprouter.Params) { TestedDoc.found = &rt })
	}
}

func Loaded(text []byte) *openapi3.T {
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

// maxChecked is the largest body that is compared, in bytes.
const maxChecked = 1 << 20

// Checked compares every successful request and every answer of next with the OpenAPI document.
func Checked(next http.Handler) http.Handler {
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
			TestedDoc.once.Do(loadDocument)
			TestedDoc.Mu.Lock()
			defer TestedDoc.Mu.Unlock()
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
	TestedDoc.Differences = append(TestedDoc.Differences, r.Method+" "+r.URL.String()+": "+fmt.Sprintf(format, args...))
}

// check records differences from the document. It ignores unknown paths and methods, which the
// document does not describe.
func check(r *http.Request, body []byte, w *watched) {
	handle, params, _ := TestedDoc.router.Lookup(r.Method, r.URL.Path)
	if handle == nil {
		return
	}
	TestedDoc.checked++
	handle(nil, nil, params)
	if w.status >= 400 {
		var refusal struct{ Code string }
		json.Unmarshal(w.body.Bytes(), &refusal)
		code := refusal.Code
		a, _ := wire.LookupError(code)
		if strings.HasPrefix(code, "token_") {
			code = wire.CodeToken
		}
		if code != "" && (!slices.Contains(TestedDoc.found.AllErrors(), code) || a.Status != w.status) {
			report(r, "the answer has the status %d and the code %s, which %s does not list", w.status, code, TestedDoc.found.ID)
		}
	}
	plain := w.body.Bytes()
	if w.Header().Get("Content-Encoding") == "gzip" {
		plain, _ = site.Unzip(plain)
	}
	path := rest.OpenAPIPath(TestedDoc.found.Pattern)
	if typed := r.URL.Path; TestedDoc.answers.Paths.Value(typed) != nil {
		path = typed // the operation of one task type
	}
	input := requestOf(TestedDoc.answers, path, r, body, params)
	err := openapi3filter.ValidateResponse(r.Context(), &openapi3filter.ResponseValidationInput{
		RequestValidationInput: input, Status: w.status, Header: w.Header(), Body: io.NopCloser(bytes.NewReader(plain)), Options: input.Options,
	})
	if err != nil {
		report(r, "%d %.400s\n    %v", w.status, plain, err)
	}
	if w.status >= 300 || !plainJSON(r, body) {
		return
	}
	if err := openapi3filter.ValidateRequest(r.Context(), requestOf(TestedDoc.requests, path, r, body, params)); err != nil {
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
