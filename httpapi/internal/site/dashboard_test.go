package site_test

import (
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
