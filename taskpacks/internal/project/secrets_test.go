package project

import (
	"slices"
	"testing"

	"pytasks/taskpacks/archive"
)

func TestOnlyItsNameReleasesASecret(t *testing.T) {
	for patterns, want := range map[string][]string{
		"!*\n":                       nil,
		"!*/\n!*.json\n!.*\n":        nil,
		"!.env\n!*\n":                {".env"},
		"!*\n!*.env\n!/token.json\n": {".env", "prod.env", "token.json"},
		"!node_modules/\n!*.js\n":    {"node_modules/a.js"},
	} {
		r := mustPack(t, files{
			gitignoreFile: "token.json\n", archive.IgnoreFile: patterns, "shop/a.py": "",
			".env": "", "prod.env": "", "token.json": "", "node_modules/a.js": "",
		}.write(t), Options{})
		got := slices.DeleteFunc(r.paths, func(p string) bool { return p == gitignoreFile || p == archive.IgnoreFile || p == "shop/a.py" })
		if !slices.Equal(got, want) {
			t.Errorf("%q: got %q, want %q", patterns, got, want)
		}
	}
}
