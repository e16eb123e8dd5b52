package fsm

import (
	"go/build"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestImportOrder checks which packages of fsm the packages below it import: see doc.go. None may import fsm itself,
// so none can reach State, and no subject may import another one.
func TestImportOrder(t *testing.T) {
	mayImport := map[string][]string{
		"store":               {},
		"internal/record":     {"internal/ready"},
		"internal/record/gen": {},
		"internal/ready":      {},
		"internal/tables":     {"internal/record", "store"},
		"internal/subject":    {"internal/record"},
		"internal/runs":       {"internal/record", "internal/tables", "internal/subject", "store"},
		"internal/subject/*":  {"internal/record", "internal/tables", "internal/subject", "store"},
	}
	check := func(dir string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() || dir == "internal" {
			return err
		}
		allowed, known := mayImport[dir]
		if !known {
			allowed, known = mayImport[path.Dir(dir)+"/*"]
		}
		if !known {
			t.Errorf("%s is not in the import order", dir)
		}
		p, err := build.ImportDir(dir, 0)
		for _, imported := range p.Imports {
			if to, ok := strings.CutPrefix(imported, "pytasks/fsm"); ok && !slices.Contains(allowed, strings.TrimPrefix(to, "/")) {
				t.Errorf("%s imports %s, want only %v", dir, imported, allowed)
			}
		}
		return err
	}
	for _, root := range []string{"internal", "store"} {
		if err := filepath.WalkDir(root, check); err != nil {
			t.Fatal(err)
		}
	}
}
