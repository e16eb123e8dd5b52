package taskpacks

import (
	"os"
	"path/filepath"
	"testing"
)

func TestManifestOfNPM(t *testing.T) {
	for text, want := range map[string]string{ // the name, the version and the kind; "" for an error
		`{"name": "@shop/web", "version": "1.0.0", "author": {"name": "A"}}`:            "folder 1.0.0 python",
		`{"name": "shop-web", "private": true, "license": {}, "tasks": {"a": "b"}}`:     "folder 0 python",
		`{"name": "web", "version": "2", "scripts": {}}`:                                "web 2 python",
		`{"name": "a-b", "bin": "a", "kind": "command", "tasks": {"a": {"argv": []}}}`:  "folder 0 command",
		`{"name": "a-b", "bin": "a", "kind": "command", "tasks": {"a": {"argvs": []}}}`: "",
		`{"name": "shop-web", "version": "1"}`:                                          "",
	} {
		dir, got := t.TempDir(), ""
		if err := os.WriteFile(filepath.Join(dir, ManifestFile), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		m, err := ReadManifest(dir, "", "folder")
		if err == nil {
			got = m.Name + " " + m.Version + " " + m.Kind
		}
		if got != want {
			t.Errorf("%s: got %q, %v, want %q", text, got, err, want)
		}
	}
}
