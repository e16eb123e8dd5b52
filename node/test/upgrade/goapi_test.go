package upgrade

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

// apidiff is run as a tool, so that it is no dependency of the module.
const apidiff = "golang.org/x/exp/cmd/apidiff@v0.0.0-20261211212107-2c960c75c82f"

// harmless matches the lines of apidiff that break no program.
var harmless = regexp.MustCompile(`^(` + strings.Join([]string{
	`Ignoring internal package `,
	`- (package pytasks|\.)/node/test[/:]`, // tools of our own tests
	`- \./fsm\.MaxLevel: value changed `,   // rises with each release
}, "|") + `)`)

// TestGoAPI checks that Go programs which use the exported names of a release still compile.
func TestGoAPI(t *testing.T) {
	export := func(t *testing.T, dir string) string {
		file := filepath.Join(t.TempDir(), "api")
		output(t, dir, "go", "run", apidiff, "-m", "-w", file, "pytasks")
		return file
	}
	today := export(t, harness.Repository(t))
	forEach(t, stableReleases(), func(t *testing.T, r release) {
		report := output(t, "", "go", "run", apidiff, "-m", "-incompatible", export(t, r.source(t)), today)
		for line := range strings.Lines(report) {
			if !harmless.MatchString(line) {
				t.Error(strings.TrimSpace(line))
			}
		}
	})
}

var goProgram = regexp.MustCompile("(?s)```go\n(package main\n.*?)```")

// TestGoPrograms builds the Go programs in the documents of each release with today's packages, in a
// module of their own.
func TestGoPrograms(t *testing.T) {
	forEach(t, releases, func(t *testing.T, r release) {
		found := 0
		for page, text := range r.documents(t) {
			for _, program := range goProgram.FindAllStringSubmatch(text, -1) {
				found++
				t.Log("building the program in", page)
				harness.RunScript(t, harness.Program(t), "cat >main.go <<'END OF FILE'\n"+program[1]+"END OF FILE\n"+
					"go mod init mynode; go work init . '"+harness.Repository(t)+"'; go build -ldflags=-s; ./mynode version")
			}
		}
		if found == 0 {
			t.Error("found no Go program in the documents")
		}
	})
}

// documents returns the text of the release's Markdown files, by their paths.
func (r release) documents(t *testing.T) map[string]string {
	t.Helper()
	source, pages := os.DirFS(r.source(t)), map[string]string{}
	must(t, fs.WalkDir(source, ".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".md" {
			return err
		}
		text, err := fs.ReadFile(source, path)
		pages[path] = string(text)
		return err
	}))
	return pages
}
