package node

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestNoGlob checks that the program does not call filepath.Glob, which takes the whole path as a pattern. It finds
// nothing in a folder such as data[1], and the files of other folders for data*.
func TestNoGlob(t *testing.T) {
	// These functions match only constant patterns below /dev and /etc, and those in the settings of ssh.
	allowed := []string{
		"taskpacks/sandbox.devices", "taskpacks/sandbox.deviceGroups", "taskpacks/sandbox.findPrivate",
		"taskpacks/sandbox.findIncluded",
	}
	files := 0
	err := filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && (d.Name() == "build" || d.Name() == "testdata" || path != ".." && d.Name()[0] == '.') {
			return fs.SkipDir
		}
		folder := strings.TrimPrefix(filepath.ToSlash(filepath.Dir(path)), "../")
		if err != nil || filepath.Ext(path) != ".go" || strings.HasSuffix(path, "_test.go") || inTest("pytasks/"+folder) {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		files++
		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				return !slices.Contains(allowed, folder+"."+n.Name.Name)
			case *ast.SelectorExpr:
				if from, ok := n.X.(*ast.Ident); ok && from.Name == "filepath" && n.Sel.Name == "Glob" {
					t.Errorf("%s calls filepath.Glob; use os.ReadDir, or fs.Glob with os.DirFS", path)
				}
			}
			return true
		})
		return nil
	})
	if err != nil || files == 0 {
		t.Fatalf("read %d files: %v", files, err)
	}
}
