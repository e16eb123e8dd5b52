package harness

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/taskpacks/archive"
)

// WriteFolder writes files into a new folder with a name, and returns its path. files is pairs of names and
// contents.
func WriteFolder(t *testing.T, name string, files ...string) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), name)
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	for i := 0; i < len(files); i += 2 {
		if err := os.WriteFile(filepath.Join(dir, files[i]), []byte(files[i+1]), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// ArchiveOf returns the body of POST /packs for files, which are as for WriteFolder. Its type is application/gzip.
func ArchiveOf(t *testing.T, files ...string) string {
	t.Helper()
	var body strings.Builder
	if err := archive.Pack(&body, WriteFolder(t, "pack", files...)); err != nil {
		t.Fatal(err)
	}
	return body.String()
}
