package scheduler

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestDecisionsDoNoIO checks the packages below internal. They import nothing that logs, counts, reads files or
// uses the network, and they do not read the clock, print or start goroutines.
func TestDecisionsDoNoIO(t *testing.T) {
	pure := []string{
		"cmp", "container/heap", "errors", "iter", "maps", "math", "slices", "strconv", "strings", "sync", "sync/atomic",
		"github.com/google/btree", "google.golang.org/protobuf/proto", "pytasks/scheduler/internal/placement",
		"fmt", "time", "pytasks/fsm", // except for the names below
	}
	impure := regexp.MustCompile(`^(time\.(Now|Since|Until|Sleep|After.*|Tick|New.*|LoadLocation)|` +
		`fmt\.(F?[Pp]rint|F?[Ss]can).*|fsm\.(Open|State|Queue|NewQueue))$`)
	for _, name := range []string{"placement", "schedules", "explanations"} {
		paths, _ := filepath.Glob("internal/" + name + "/*.go")
		paths = slices.DeleteFunc(paths, func(path string) bool { return strings.HasSuffix(path, "_test.go") })
		if len(paths) == 0 {
			t.Errorf("there is no package %s", name)
		}
		for _, path := range paths {
			file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
			if err != nil {
				t.Fatal(err)
			}
			for n := range ast.Preorder(file) {
				switch n := n.(type) {
				case *ast.ImportSpec:
					if n.Name != nil || !slices.Contains(pure, strings.Trim(n.Path.Value, `"`)) {
						t.Errorf("%s imports %s, want only %v under their own names", path, n.Path.Value, pure)
					}
				case *ast.SelectorExpr:
					if x, ok := n.X.(*ast.Ident); ok && impure.MatchString(x.Name+"."+n.Sel.Name) {
						t.Errorf("%s uses %s.%s; let package scheduler do that", path, x.Name, n.Sel.Name)
					}
				case *ast.GoStmt:
					t.Errorf("%s starts a goroutine; let package scheduler do that", path)
				}
			}
		}
	}
}
