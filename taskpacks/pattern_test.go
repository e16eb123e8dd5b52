package taskpacks

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestFind(t *testing.T) {
	byName := map[string]string{"p.call.*": "calls", "p.call.a.*": "a", "p.call.own": "own"}
	for taskType, want := range map[string]string{
		"p.call.f": "calls", "p.call.Model.fit": "calls", "p.call.<lambda>": "calls", "p.call.größe": "calls",
		"p.call.own": "own", "p.call.a.b": "a",
		"p.call.": "", "p.call": "", "p.caller.f": "", "p.call.*": "", "p.call.a b": "", "p.call.a/b": "",
		"p.call.a\n": "", "p.call.\xff": "", "p.call." + strings.Repeat("f", 249): "", "": "",
	} {
		if got, ok := Find(byName, taskType); got != want || ok != (want != "") {
			t.Errorf("Find(%q) = %q, %v; want %q", taskType, got, ok, want)
		}
	}
}

func TestCheckTagged(t *testing.T) {
	const (
		tuple = `{"$pytasks":"tuple","value":[1,2]}`
		inf   = `{"$pytasks":"float","value":null,"as":"float"}`
		large = `{"$pytasks":"ndarray","value":{"preview":"large"},"as":"list"}`
	)
	for _, tt := range []struct {
		typ, value string
		fits       bool
	}{
		{"list[int]", tuple, true}, {"list[str]", tuple, false}, {"dict", tuple, false},
		{"list[int]", `{"$pytasks":"converted","value":` + tuple + `}`, true},
		{"float", inf, true}, {"int", inf, false}, {"str | float", inf, true}, {"list[float]", `[1,` + inf + `]`, true},
		{"str | None", inf, true}, // it was sent as null before there were tags
		{"list[int]", large, true}, {"dict", large, false}, {"list | None", large, true}, {"str | int", large, false},
		{"list[float]", `{"$pytasks":"ndarray","value":[null],"lossy":true}`, true},
		{"float", `{"$pytasks":"int","value":null,"as":"int"}`, true},
		{"bool", `{"$pytasks":"x","value":null,"as":"any"}`, true},
		{"dict", `{"$pytasks":"escaped","value":` + tuple + `}`, true},
		{"list", `{"$pytasks":"escaped","value":` + tuple + `}`, false},
	} {
		typ, err := ParseType(tt.typ)
		if err != nil {
			t.Fatal(err)
		}
		s := Spec{Params: []Param{{Name: "x", Type: typ}}}
		if err := s.CheckTagged(json.RawMessage(`{"x":`+tt.value+`}`), nil); (err == nil) != tt.fits {
			t.Errorf("%s as %s: got %v, want it to fit: %v", tt.value, tt.typ, err, tt.fits)
		}
	}
	s := Spec{Params: []Param{{Name: "x", Type: Type{Kind: KindDict}}}}
	if err := s.Check(json.RawMessage(`{"x":` + tuple + `}`)); err != nil {
		t.Errorf("in plain JSON, a dict that looks like a tag is refused: %v", err)
	}
}

func TestVariadicParams(t *testing.T) {
	number := &Type{Kind: KindInt}
	s := Spec{Params: []Param{
		{Name: "kw", Type: Type{Kind: KindDict, Of: number}, Variadic: VariadicKwargs},
		{Name: "name", Type: Type{Kind: KindStr}, Required: true},
		{Name: "rest", Type: Type{Kind: KindList, Of: number}, Variadic: VariadicArgs},
	}}
	for args, wrong := range map[string]string{
		`{"name":"a"}`: "", `{"name":"a","rest":[1],"x":1,"kw":2}`: "", `{"x":1}`: "name",
		`{"name":"a","x":"1"}`: "x", `{"name":"a","kw":{}}`: "kw", `{"name":"a","rest":1}`: "rest",
		`{"name":"a","$settings":1}`: "$settings", `{"$pytasks":1,"name":"a"}`: "$pytasks",
	} {
		got := ""
		if err := s.Check(json.RawMessage(args)); err != nil {
			got = err.(*FaultsError).Faults[0].Param
		}
		if got != wrong {
			t.Errorf("%s: got a fault for %q, want %q", args, got, wrong)
		}
	}
	const want = `"properties":{"name":{"type":"string"},"rest":{"type":"array","items":{"type":"integer"},"x-variadic":true}},` +
		`"required":["name"],"additionalProperties":{"type":"integer"}}`
	if got := string(s.Schema()); !strings.HasSuffix(got, want) {
		t.Errorf("got the schema %s, want it to end in %s", got, want)
	}
}

func TestManifestCalls(t *testing.T) {
	for text, want := range map[string]bool{
		`{"script":"a.py","calls":true}`:               true,
		`{"kind":"command","calls":true}`:              true,
		`{"script":"a.py","calls":true,"version":"1"}`: false, // it would become the current release
		`{"calls":true}`:                               false,
		`{"script":"a.py","calls":["other program"]}`:  false,
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, ManifestFile), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		m, err := ReadManifest(dir, "", "p")
		if err != nil || m.Calls != want || want && !IsScript(m.Version+"+") {
			t.Errorf("%s: got %+v, %v; want Calls: %v", text, m, err, want)
		}
	}
}
