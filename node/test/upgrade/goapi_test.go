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

// harmless matches the changes after which programs still compile.
var harmless = regexp.MustCompile(`^pytasks/(` + strings.Join([]string{
	`fsm\.MaxLevel: value changed`, // rises with each release
}, "|") + `)`)

// TestGoAPI checks that Go programs which use the exported names of a release still compile.
func TestGoAPI(t *testing.T) {
	today := loadGoAPI(t, harness.Repository(t))
	forEach(t, stableReleases(), func(t *testing.T, r release) {
		for _, change := range breakingChanges(loadGoAPI(t, r.source(t)), today) {
			if !harmless.MatchString(change) {
				t.Error(change)
			}
		}
	})
}

var goProgram = regexp.MustCompile("(?s)```go\n(package main\n.*?)```")

// TestGoPrograms builds the Go programs in the documents of each release with today's packages, in a
// module of their own.
func TestGoPrograms(t *testing.T) {
	harness.SkipIfShort(t)
	built := map[string]bool{}
	forEach(t, releases, func(t *testing.T, r release) {
		found := 0
		for page, text := range r.documents(t) {
			for _, program := range goProgram.FindAllStringSubmatch(text, -1) {
				found++
				if built[program[1]] {
					continue
				}
				built[program[1]] = true
				t.Log("building the program in", page)
				run := ""
				if strings.Contains(program[1], "node.Main(") { // the others are clients, which need a cluster
					run = "; ./mynode version"
				}
				harness.RunScript(t, harness.Program(t), "cat >main.go <<'END OF FILE'\n"+program[1]+"END OF FILE\n"+
					"go mod init mynode; go work init . '"+harness.Repository(t)+"'; go build -ldflags=-s"+run)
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
