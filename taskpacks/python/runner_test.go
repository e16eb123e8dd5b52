package python

import (
	"encoding/json"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pytasks/node/test/tiers"
	"pytasks/taskpacks/python/runner"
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

// TestOldestPython checks that the runner, new packs and the examples in the docs work with the
// oldest Python that the docs promise.
func TestOldestPython(t *testing.T) {
	tiers.LeaveToCI(t)
	needPython(t)
	sources := map[string]string{}
	err := filepath.WalkDir("../..", func(path string, d fs.DirEntry, err error) error {
		// These hold other people's code, and other programs may remove folders there at any time.
		if err == nil && d.IsDir() && slices.Contains([]string{".git", ".venv", "env", "build"}, d.Name()) {
			return fs.SkipDir
		}
		if err == nil && d.IsDir() && d.Name() == "optiongen" { // the files that come from its templates are checked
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

// A pack may have modules with the names of the runner's modules. The processes that its tasks start
// with multiprocessing find these modules and the runner, and see the same program as the task.
func TestRunnerKeepsOutOfTheWay(t *testing.T) {
	names := []string{"runner"}
	entries, err := runner.Source.ReadDir(".")
	must(t, err)
	for _, e := range entries {
		if name := strings.TrimSuffix(e.Name(), ".py"); name[0] != '_' {
			names = append(names, name)
		}
	}
	files := map[string]string{"main.py": "import " + strings.Join(names, ", ") + `
import multiprocessing, os, pickle, sys
from typing import List
from pytasks import task

def look():
    main = sys.modules["__main__"].__file__
    return [[m.mine for m in (` + strings.Join(names, ", ") + `)], main == sys.argv[0], os.path.dirname(main) in sys.path]

@task
def f(methods: List[str]):
    found = [look()]
    for method in methods:
        with multiprocessing.get_context(method).Pool(1) as pool:
            found.append(pool.apply(look))
    return found

@task
def unwritable():
    try:
        yield object()
    except Exception as err:
        raise pickle.loads(pickle.dumps(err)) from None
`}
	for _, name := range names {
		files[name+".py"] = "mine = 1\n"
	}
	p := newOpener(t).pack(t, files)
	one := "[[1" + strings.Repeat(",1", len(names)-1) + "],true,false]"
	want := "[" + one + strings.Repeat(","+one, 3) + "]"
	if got := answer(t, p, "f", `{"methods":["fork","spawn","forkserver"]}`); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	got := run(t.Context(), t, p, "unwritable", `{}`, nil).failure(t)
	if got.Type != "ResultError" || !strings.Contains(got.Traceback, "\nResultError: ") {
		t.Errorf("got %s with the traceback\n%s\nwant ResultError without a module", got.Type, got.Traceback)
	}
}
