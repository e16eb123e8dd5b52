package taskpacks

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"time"
)

func manifestWith(options string) string {
	return `{"name": "p", "kind": "command", "tasks": {"f": {"argv": ["true"],` + "\r\n" + options + `}}}`
}

func TestManifestSpellings(t *testing.T) {
	m := &Manifest{}
	text := "\ufeff" + manifestWith(`"timeout": 90, "expires": "P1D", "deadline": "1w", "memory": "1G", "cpu": "500m", "protected": "yes"`)
	if err := m.read([]byte(text)); err != nil {
		t.Fatal(err)
	}
	specs, err := m.Specs()
	if err != nil {
		t.Fatal(err)
	}
	if s := specs[0]; s.Timeout != 90*time.Second || s.Expires != 24*time.Hour || s.Deadline != 168*time.Hour ||
		s.Resources.Memory != 1<<30 || s.Resources.CPU != 0.5 || !s.Protected {
		t.Errorf("got %+v, want 90 s, a day, a week, 1 GiB, half a CPU and protected", s)
	}
}

func TestManifestCache(t *testing.T) {
	const refused = -2
	for value, want := range map[string]time.Duration{
		`true`: AnyAge, `"yes"`: AnyAge, `false`: 0, `0`: 0, `null`: 0, `90`: 90 * time.Second, `"7d"`: 168 * time.Hour,
		`"soon"`: refused, `-5`: refused,
	} {
		m := &Manifest{}
		if err := m.read([]byte(manifestWith(`"cache": ` + value))); err != nil {
			t.Fatalf("%s: %v", value, err)
		}
		if specs, err := m.Specs(); (err != nil) != (want == refused) || err == nil && specs[0].Cache != want {
			t.Errorf("%s: got %+v, %v, want %v", value, specs, err, want)
		}
	}
}

func TestCheckInstall(t *testing.T) {
	for _, tt := range []struct{ text, level2, level3 string }{ // a part of the error
		{text: manifestWith(`"timeout": "1h0m", "memory": " 1.5 gb", "cpu": 2, "protected": false`)},
		{text: "\ufeff{}", level2: "older nodes"},
		{text: "\ufeff", level2: "older nodes"},
		{text: manifestWith(`"timeout": "1d"`), level2: "older nodes"},
		{text: manifestWith(`"cache": "24h"`), level2: "do not know the option cache"},
		{text: manifestWith(`"memory": 1e9`), level2: "older nodes"},
		{text: manifestWith("\"doc\": \"K\xf6ln\""), level2: "line 2: the text is not valid UTF-8", level3: "UTF-8"},
	} {
		m := &Manifest{}
		if err := m.read([]byte(tt.text)); err != nil {
			t.Fatalf("%q: %v", tt.text, err)
		}
		for hasLevel3, want := range map[bool]string{false: tt.level2, true: tt.level3} {
			if err := m.CheckInstall(hasLevel3); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
				t.Errorf("%q, level 3 %v: got %v, want %q", tt.text, hasLevel3, err, want)
			}
		}
	}
}

// FuzzNormalManifest checks that rewriting keeps a manifest valid, keeps its lines, and is final.
func FuzzNormalManifest(f *testing.F) {
	f.Add([]byte(manifestWith(`"timeout": 90, "memory": "1G", "cpu": "500m", "protected": 1`)))
	f.Fuzz(func(t *testing.T, text []byte) {
		if !json.Valid(text) {
			return
		}
		got := normalManifest(text)
		if !json.Valid(got) || lineOf(got, 1<<30) != lineOf(text, 1<<30) || !bytes.Equal(normalManifest(got), got) {
			t.Errorf("%q: got %q", text, got)
		}
	})
}
