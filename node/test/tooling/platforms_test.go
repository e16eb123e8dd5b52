package tooling

import (
	"bytes"
	"cmp"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestOtherPlatforms runs Go's type checker on the program, for the platforms that .ci/run does not compile. That
// finds the compiler's errors in a fraction of its time. make cross compiles and links them.
func TestOtherPlatforms(t *testing.T) {
	for _, platform := range []string{"linux/arm64", "darwin/amd64"} {
		t.Run(platform, func(t *testing.T) {
			system, cpu, _ := strings.Cut(platform, "/")
			cmd := exec.Command("go", "list", "-deps", "-json=ImportPath,Dir,GoFiles,ImportMap,Standard", "pytasks")
			cmd.Env, cmd.Stderr = append(cmd.Environ(), "GOOS="+system, "GOARCH="+cpu, "CGO_ENABLED=0"), t.Output()
			out, err := cmd.Output()
			must(t, err)
			positions, checked := token.NewFileSet(), map[string]*types.Package{"unsafe": types.Unsafe}
			for list := json.NewDecoder(bytes.NewReader(out)); list.More(); { // a package comes after its imports
				p := &listedPackage{checked: checked}
				must(t, list.Decode(p))
				if checked[p.ImportPath] == nil {
					config := types.Config{Importer: p, Sizes: types.SizesFor("gc", cpu), IgnoreFuncBodies: p.Standard}
					checked[p.ImportPath], err = config.Check(p.ImportPath, positions, p.parse(t, positions), nil)
					must(t, err)
				}
			}
			if checked["pytasks/node"] == nil {
				t.Errorf("checked %d packages, want pytasks/node among them", len(checked))
			}
		})
	}
}

// listedPackage is what go list says about a package.
type listedPackage struct {
	ImportPath, Dir string
	GoFiles         []string
	ImportMap       map[string]string
	Standard        bool

	checked map[string]*types.Package // by import path
}

func (p *listedPackage) Import(path string) (*types.Package, error) {
	return p.checked[cmp.Or(p.ImportMap[path], path)], nil
}

func (p *listedPackage) parse(t *testing.T, positions *token.FileSet) (files []*ast.File) {
	t.Helper()
	for _, name := range p.GoFiles {
		file, err := parser.ParseFile(positions, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
		must(t, err)
		files = append(files, file)
	}
	return files
}
