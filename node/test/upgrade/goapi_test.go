package upgrade

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

// harmless matches the changes after which programs still compile.
var harmless = regexp.MustCompile(`^pytasks/(` + strings.Join([]string{
	`fsm\.MaxLevel: value changed`, // rises with each release
}, "|") + `)`)

// TestGoAPI checks that Go programs which use the exported names of a release still compile.
func TestGoAPI(t *testing.T) {
	t.Parallel()
	today := loadGoAPI(t, harness.Repository(t))
	forEach(t, withAllChecks(stableReleases()), func(t *testing.T, r release) {
		r.program(t) // or this test and another would compile the same packages at once
		for _, change := range breakingChanges(loadGoAPI(t, r.source(t), r.compileFlags(t)...), today) {
			if !harmless.MatchString(change) {
				t.Error(change)
			}
		}
	})
}

var goProgram = regexp.MustCompile("(?s)```go\n(package main\n.*?)```")

// TestGoPrograms compiles the Go programs in the documents of each release with today's packages, in a module of their
// own. Linking takes much longer, so it links and runs only one node.
func TestGoPrograms(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	dir, seen, node := t.TempDir(), map[string]bool{}, ""
	for _, r := range releases {
		found := 0
		for page, text := range r.documents(t) {
			for i, program := range goProgram.FindAllStringSubmatch(text, -1) {
				found++
				if seen[program[1]] {
					continue
				}
				seen[program[1]] = true
				folder := fmt.Sprintf("./%s/%s/%d", r.commit, page, i+1) // the compiler's errors name it
				must(t, os.MkdirAll(filepath.Join(dir, folder), 0o755))
				must(t, os.WriteFile(filepath.Join(dir, folder, "main.go"), []byte(program[1]), 0o644))
				if strings.Contains(program[1], "node.Main(") { // the others are clients, which need a cluster
					node = folder
				}
			}
		}
		if found == 0 {
			t.Errorf("found no Go program in the documents of %s", r.commit)
		}
	}
	output(t, dir, "go", "mod", "init", "programs")
	output(t, dir, "go", "work", "init", ".", harness.Repository(t))
	runGo(t, dir, "list", "-export", "./...")
	runGo(t, dir, "run", node, "version")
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
