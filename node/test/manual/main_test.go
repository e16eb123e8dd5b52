package manual

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// read returns the text of a file, by its path in the repository.
func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(harness.Repository(t), path))
	must(t, err)
	return string(text)
}

// files returns the paths of the repository's files whose names end with one of the suffixes.
func files(t *testing.T, suffixes ...string) (paths []string) {
	t.Helper()
	must(t, fs.WalkDir(os.DirFS(harness.Repository(t)), ".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains([]string{".git", "build", "env", ".venv", ".mypy_cache"}, path):
			return fs.SkipDir
		case !entry.IsDir() && slices.ContainsFunc(suffixes, func(s string) bool { return strings.HasSuffix(path, s) }):
			paths = append(paths, path)
		}
		return nil
	}))
	return paths
}

// pages returns the paths of the manual's hand-written pages.
func pages(t *testing.T) []string {
	t.Helper()
	return slices.DeleteFunc(files(t, ".md"), func(path string) bool {
		inManual := path == "README.md" || strings.HasPrefix(path, "docs/")
		return !inManual || strings.HasPrefix(read(t, path), "<!-- Code generated ")
	})
}
