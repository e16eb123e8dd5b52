package deploy

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/manual"
)

func TestMain(m *testing.M) { harness.Main(m) }

const deployPage = "docs/operate/deploy.md"

// readPage returns the text of a page, by its path in the repository.
func readPage(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(harness.Repository(t), path))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// commandsOf returns the commands that a section of a page leaves to the running test.
func commandsOf(t *testing.T, path, heading string) (commands []string) {
	t.Helper()
	_, text, ok := strings.Cut(readPage(t, path), "\n## "+heading+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	blocks, err := manual.Parse("## " + heading + "\n" + text)
	if !ok || err != nil {
		t.Fatalf("%s has no valid section %q: %v", path, heading, err)
	}
	test, _, _ := strings.Cut(t.Name(), "/")
	for _, b := range blocks {
		if b.RunBy == test {
			commands = append(commands, b.Commands()...)
		}
	}
	return commands
}
