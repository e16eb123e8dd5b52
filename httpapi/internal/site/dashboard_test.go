package site_test

import (
	"io/fs"
	"os"
	"regexp"
	"testing"

	esbuild "github.com/evanw/esbuild/pkg/api"
)

// TestDashboardModules checks without a browser that the dashboard's modules have no syntax errors and
// that all their imports exist. The dashboard has no build step: esbuild is only used for this check.
func TestDashboardModules(t *testing.T) {
	got := esbuild.Build(esbuild.BuildOptions{EntryPoints: []string{"dashboard/main.js"}, Bundle: true, Format: esbuild.FormatESModule, Outdir: t.TempDir()})
	for _, m := range append(got.Errors, got.Warnings...) {
		t.Errorf("%s:%d: %s", m.Location.File, m.Location.Line, m.Text)
	}
	size := 0
	for _, f := range got.OutputFiles {
		size += len(f.Contents)
	}
	if size < 10_000 {
		t.Errorf("the modules have only %d bytes", size)
	}
}

// TestOneJSONParser checks that only lib/json.js uses the browser's parsers, which round large numbers. ESLint cannot
// check that, because the version that we use cannot read most of the modules.
func TestOneJSONParser(t *testing.T) {
	parser := regexp.MustCompile(`.*(\bJSON\s*(\.\s*parse\b|\[)|=\s*JSON\s*;|\.json\s*\(|responseType).*`)
	files, found := os.DirFS("dashboard"), false
	err := fs.WalkDir(files, ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		code, err := fs.ReadFile(files, path)
		if line := parser.Find(code); line != nil && path == "lib/json.js" {
			found = true
		} else if line != nil {
			t.Errorf("%s must use parse of lib/json.js: %s", path, line)
		}
		return err
	})
	if err != nil || !found {
		t.Errorf("did not find the parser in lib/json.js: %v", err)
	}
}
