package python

import (
	"encoding/json"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// oldest is a Python program. It reads sources by name, and prints what does not work in Python
// 3.8: newer syntax, and annotations such as list[int] and int | None, which fail only when they
// are evaluated.
const oldest = `
import ast, json, sys

GENERIC = {"dict", "frozenset", "list", "set", "tuple", "type"}

for name, text in json.load(sys.stdin).items():
    try:
        nodes = list(ast.walk(ast.parse(text, feature_version=(3, 8))))
    except SyntaxError as err:
        print("%s: %s" % (name, err))
        continue
    if any(isinstance(node, ast.ImportFrom) and node.module == "__future__" for node in nodes):
        continue  # "import annotations": they are not evaluated
    hints = [getattr(node, field, None) for node in nodes for field in ("annotation", "returns")]
    for part in (part for hint in hints if hint for part in ast.walk(hint)):
        generic = isinstance(part, ast.Subscript) and getattr(part.value, "id", "") in GENERIC
        if generic or isinstance(part, ast.BinOp):
            print("%s: line %d: use typing.List, Optional, Union, ..." % (name, part.lineno))
`

var (
	pythonFile  = regexp.MustCompile(`\.py(\.tmpl)?$`)
	pythonBlock = regexp.MustCompile("(?ms)^```python\n(.*?)^```$")
)

// TestOldestPython checks that runner.py, new packs and the examples in the docs work with the
// oldest Python that the docs promise.
func TestOldestPython(t *testing.T) {
	needPython(t)
	sources := map[string]string{}
	err := filepath.WalkDir("../..", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && d.Name() == ".git" { // git may remove folders there at any time
			return fs.SkipDir
		}
		if err != nil || d.IsDir() || !pythonFile.MatchString(path) && filepath.Ext(path) != ".md" {
			return err
		}
		text, err := os.ReadFile(path)
		if pythonFile.MatchString(path) {
			sources[path] = string(text)
		}
		for _, block := range pythonBlock.FindAllStringSubmatch(string(text), -1) {
			sources[path+": "+block[1][:min(40, len(block[1]))]] = block[1]
		}
		return err
	})
	if err != nil || len(sources) < 10 {
		t.Fatalf("%d sources, %v", len(sources), err)
	}
	text, err := json.Marshal(sources)
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("python3", "-I", "-c", oldest)
	cmd.Stdin = strings.NewReader(string(text))
	if out, err := cmd.CombinedOutput(); err != nil || len(out) > 0 {
		t.Errorf("%v\n%s", err, out)
	}
}
