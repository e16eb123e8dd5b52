package site_test

import (
	"bytes"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// TestOnlyParametersHaveDefaults: no body has one, not even that of a function with a default.
func TestOnlyParametersHaveDefaults(t *testing.T) {
	catalog := apitest.NewCatalog()
	catalog.StoredSpecs = append(catalog.StoredSpecs, &taskpacks.Spec{Name: "zoo.main.feed", Params: []taskpacks.Param{
		{Name: "meals", Type: taskpacks.Type{Kind: taskpacks.KindInt}, Default: []byte("2")},
	}})
	s := apitest.New(func(o *httpapi.Options) { o.Catalog = catalog })
	for _, name := range []string{"/openapi.json", "/swagger.json"} {
		found := 0
		eachObject(anyJSON(t, s.Document(name)), "", func(at string, o map[string]any) {
			if _, ok := o["default"]; !ok {
				return
			}
			if found++; !ofParameter.MatchString(at) {
				t.Errorf("%s has a default at %s", name, at)
			}
		})
		if found == 0 || !bytes.Contains(s.Document(name), []byte("The default is `2`.")) {
			t.Errorf("%s has lost the defaults of its parameters, or does not mention that of meals", name)
		}
	}
}

// TestDefaultsOfParameters: a request with the default of a parameter does the same as one without the parameter.
func TestDefaultsOfParameters(t *testing.T) {
	outcome := func(method, target string) string {
		s := apitest.New()
		s.Tasks.Tasks["x"] = &fsm.Task{CustomId: "x", Args: []byte("{}"), Status: fsm.Status_SUCCESS}
		w := s.Do(method, target, "", "Authorization", s.Accounts.Add(t, "ann", []string{"admin"}, nil), "X-Request-Id", "r")
		return fmt.Sprintf("%d %s with the filter %+v", w.Code, w.Body, s.Tasks.Filter)
	}
	for _, rt := range apitest.New().Routes() {
		for _, p := range rt.Params {
			value := p.Schema.(openapi.Object).Get("default")
			if value == nil {
				continue
			}
			if p.Shared != "" && wire.FieldIndex(p.Name) >= 0 {
				t.Errorf("%s: the option %s has a default, which would replace that of the task type", rt.ID, p.Name)
			}
			target := regexp.MustCompile(`:\w+`).ReplaceAllString(rt.Pattern, "x") + "?"
			if slices.ContainsFunc(rt.Params, func(p openapi.Param) bool { return p.Name == "all" }) {
				target += "type=t&"
			}
			got, want := outcome(rt.Method, fmt.Sprintf("%s%s=%v", target, p.Name, value)), outcome(rt.Method, target)
			if got != want {
				t.Errorf("%s with %s=%v: got %s, want %s", rt.ID, p.Name, value, got, want)
			}
		}
	}
}

// ofParameter matches the place of a parameter or its schema.
var ofParameter = regexp.MustCompile(`/parameters/\w+(/schema)?$`)

// TestObjectsAreOpen: generators read a bare "type": "object" as an object that must be empty.
func TestObjectsAreOpen(t *testing.T) {
	eachObject(anyJSON(t, apitest.New().Document("/openapi.json")), "", func(at string, o map[string]any) {
		if o["type"] == "object" && o["properties"] == nil && o["additionalProperties"] == nil && o["maxProperties"] == nil {
			t.Errorf("%s does not say which properties it allows", at)
		}
	})
}

// TestLinksOfDocument: behind a proxy that adds a path, the document leads to addresses below that path.
func TestLinksOfDocument(t *testing.T) {
	doc := anyJSON(t, apitest.New().Document("/openapi.json")).(map[string]any)
	links := []string{doc["servers"].([]any)[0].(map[string]any)["url"].(string)}
	description := doc["info"].(map[string]any)["description"].(string)
	for _, match := range regexp.MustCompile(`\]\((.*?)\)`).FindAllStringSubmatch(description, -1) {
		links = append(links, match[1])
	}
	base := &url.URL{Scheme: "https", Host: "example.com", Path: "/tools/pytasks/openapi.json"}
	for _, link := range links {
		if got, err := base.Parse(link); err != nil || !strings.HasPrefix(got.Path, "/tools/pytasks/") {
			t.Errorf("%s leads to %s (%v)", link, got, err)
		}
	}
}

// eachObject calls visit for all objects in a JSON value.
func eachObject(v any, at string, visit func(at string, o map[string]any)) {
	switch v := v.(type) {
	case map[string]any:
		visit(at, v)
		for _, name := range slices.Sorted(maps.Keys(v)) {
			eachObject(v[name], at+"/"+name, visit)
		}
	case []any:
		for _, item := range v {
			eachObject(item, at+"/item", visit)
		}
	}
}
