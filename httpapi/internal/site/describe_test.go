package site_test

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi2"
	"github.com/santhosh-tekuri/jsonschema/v6"

	"pytasks/httpapi"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/site"
	"pytasks/httpapi/internal/test/apitest"
)

// TestTags checks that each route is in a group of the documentation page.
func TestTags(t *testing.T) {
	for _, rt := range apitest.New().Routes() {
		if site.TagOf(rt.Pattern) == "" {
			t.Errorf("%s is in no group", rt.Pattern)
		}
	}
}

// TestDocumentValid checks the documents with the official schemas of OpenAPI 3.1 and Swagger 2.0
// (in testdata), and with a library that reads them. It also compiles all schemas in them.
func TestDocumentValid(t *testing.T) {
	newer, older := metaSchema(t, "openapi-3.1.json"), metaSchema(t, "swagger-2.0.json")
	for _, anonymous := range []access.Anonymous{access.AnonymousNone, access.AnonymousRead} {
		for _, types := range []bool{true, false} {
			s := apitest.New(func(o *httpapi.Options) { o.Anonymous = anonymous })
			token := ""
			if types {
				token = s.Accounts.Add(t, "ann", nil, nil)
			}
			openAPI := s.Do("GET", "/openapi.json", "", "Authorization", token).Body.Bytes()
			swagger := s.Do("GET", "/swagger.json", "", "Authorization", token).Body.Bytes()
			if err := newer.Validate(anyJSON(t, openAPI)); err != nil {
				t.Errorf("OpenAPI: %v", err)
			}
			if err := older.Validate(anyJSON(t, swagger)); err != nil {
				t.Errorf("Swagger: %v", err)
			}
			doc := apitest.Loaded(openAPI)
			if err := doc.Validate(t.Context()); err != nil {
				t.Errorf("OpenAPI: %v", err)
			}
			if err := json.Unmarshal(swagger, new(openapi2.T)); err != nil {
				t.Errorf("Swagger: %v", err)
			}
			compiler := jsonschema.NewCompiler()
			if err := compiler.AddResource("http://node/openapi.json", anyJSON(t, openAPI)); err != nil {
				t.Fatal(err)
			}
			for name := range doc.Components.Schemas {
				if _, err := compiler.Compile("http://node/openapi.json#/components/schemas/" + name); err != nil {
					t.Errorf("schema %s: %v", name, err)
				}
			}
			for _, text := range [][]byte{openAPI, swagger} {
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
	s := apitest.New()
	for _, name := range []string{"/openapi.json", "/swagger.json"} {
		var doc struct {
			Paths map[string]map[string]struct{ OperationID string }
		}
		w := s.Do("GET", name, "")
		if err := json.Unmarshal(w.Body.Bytes(), &doc); err != nil {
			t.Fatal(err)
		}
		served, ids := map[string]bool{}, map[string]bool{}
		for _, rt := range apitest.New().Routes() {
			served[rt.Method+" "+rest.OpenAPIPath(rt.Pattern)] = true
		}
		for _, spec := range apitest.NewCatalog().StoredSpecs {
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
		apitest.TestedDoc.Mu.Lock()
		before := len(apitest.TestedDoc.Differences)
		apitest.TestedDoc.Mu.Unlock()
		r := httptest.NewRequest(tt.method, tt.target, strings.NewReader(tt.body))
		r.Header.Set("Content-Type", "application/json")
		apitest.Serve(apitest.Checked(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(tt.status)
			io.WriteString(w, tt.answer)
		})), r)
		apitest.TestedDoc.Mu.Lock()
		if len(apitest.TestedDoc.Differences) == before {
			t.Errorf("%s: no difference was found", name)
		}
		apitest.TestedDoc.Differences = apitest.TestedDoc.Differences[:before]
		apitest.TestedDoc.Mu.Unlock()
	}
}
