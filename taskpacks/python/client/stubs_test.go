package client

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/tiers"
	"pytasks/taskpacks"
)

// specsOf decodes specs from the JSON that nodes send each other.
func specsOf(t *testing.T, text string) (specs []*taskpacks.Spec) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), &specs); err != nil {
		t.Fatal(err)
	}
	return specs
}

// stubsOf returns the stubs without the part that is always the same.
func stubsOf(t *testing.T, specs []*taskpacks.Spec) string {
	t.Helper()
	text := Stubs(specs)
	static := strings.TrimSuffix(string(Files()[stubsFile]), noTasks)
	own, ok := strings.CutPrefix(string(text), static)
	if !ok || len(static) == len(Files()[stubsFile]) {
		t.Errorf("%s does not end with %q, or the stubs do not begin with it", stubsFile, noTasks)
	}
	return own
}

func TestStubs(t *testing.T) {
	got := stubsOf(t, specsOf(t, `[
		{"name": "shapes.main.area", "doc": "The \"area\".", "returns": {"kind": "float"}, "params": [
			{"name": "width", "type": {"kind": "float"}, "required": true}, {"name": "height", "type": {"kind": "float"}, "default": 1.0}]},
		{"name": "shapes.plain", "params": []}]`))
	want := `class Task_shapes_main_area(Remote[float]):
    "The \"area\"."
    def remote(self, width: float, height: float = 1.0) -> float:
        "The \"area\"."
    def submit(self, width: Union[float, Later], height: Union[float, Later] = 1.0) -> Future[float]:
        "The \"area\"."

class Pack_shapes_main:
    area: Task_shapes_main_area

class Task_shapes_plain(Remote[Any]):
    def remote(self) -> Any: ...
    def submit(self) -> Future[Any]: ...

class Pack_shapes:
    main: Pack_shapes_main
    plain: Task_shapes_plain

class Tasks:
    shapes: Pack_shapes
`
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	if got := stubsOf(t, nil); got != "class Tasks:\n    ...\n" {
		t.Errorf("without tasks: %s", got)
	}
}

func TestStubsOfPythonTypes(t *testing.T) {
	got := stubsOf(t, specsOf(t, `[
		{"name": "p.f", "exact": true, "returns": {"kind": "list", "text": "typing.Tuple[int, int]"}, "params": [
			{"name": "price", "type": {"kind": "str", "text": "<class 'decimal.Decimal'>"}, "default": "1"},
			{"name": "rest", "type": {"kind": "list", "of": {"kind": "int"}}, "variadic": "args"},
			{"name": "last", "type": {"kind": "list", "text": "typing.List[typing.Any]"}, "required": true},
			{"name": "others", "type": {"kind": "dict"}, "variadic": "kwargs"}]},
		{"name": "p.g", "exact": true, "returns": {"kind": "float"}, "params": []}]`))
	for _, want := range []string{
		`def remote(self, price: Union[str, Any] = "1", *rest: int, last: Iterable[Any], **others: Any) -> Any: ...`,
		`def remote(self) -> float: ...`,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("got\n%s\nwant the line\n%s", got, want)
		}
	}
}

const (
	oddNames = `{"name": "a.b_c", "params": []}, {"name": "a.import.f", "params": []}, {"name": "a.x", "params": []}, {"name": "a.x.y", "params": []},
		{"name": "a_b.c", "params": [{"name": "x-y", "type": {"kind": "int"}}]}, {"name": "größe.f", "params": [{"name": "__x", "type": {"kind": "int"}}]}`
	oddDefaults = `{"name": "p.f", "params": [{"name": "a", "type": {"kind": "int"}, "default": true}, {"name": "b", "type": {"kind": "int"}, "default": [1]},
		{"name": "c", "type": {"kind": "int"}}, {"name": "d", "type": {"kind": "int"}, "default": "\u00e9\n"}, {"name": "e", "type": {"kind": "int"}, "required": true}]}`
	oddRecord = `{"kind": "object", "fields": [{"name": "x-y", "type": {"kind": "list", "of": {"kind": "object"}}}]}`
	oddTypes  = `{"name": "q.f", "doc": "\\ \u0007 \u2028 '''\n\"\"\"", "params": [{"name": "a", "type": ` + oddRecord + `}], "returns": ` + oddRecord + `}`
)

// TestStubsParse: the stubs are valid Python, even with unusual names, defaults and types.
func TestStubsParse(t *testing.T) {
	python, err := exec.LookPath("python3")
	if err != nil {
		t.Skip("no python3 on the PATH")
	}
	text := Stubs(specsOf(t, "["+oddNames+","+oddDefaults+","+oddTypes+"]"))
	cmd := exec.Command(python, "-c", "import ast, sys; ast.parse(sys.stdin.buffer.read())")
	cmd.Stdin = bytes.NewReader(text)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v: %s\n%s", err, out, text)
	}
}

// TestMypy checks that mypy knows the types of tasks, and finds mistakes in their use.
func TestMypy(t *testing.T) {
	tiers.LeaveToCI(t)
	if _, err := exec.LookPath("mypy"); err != nil {
		t.Skip("no mypy on the PATH")
	}
	files := Files()
	files[stubsFile] = Stubs(specsOf(t, `[{"name": "shapes.main.area", "returns": {"kind": "float"}, "params": [
		{"name": "width", "type": {"kind": "float"}, "required": true}, {"name": "height", "type": {"kind": "float"}, "default": 1.0}]}]`))
	files["sim.py"] = []byte(`from typing import Iterator
from pytasks import cluster, item, task, workflow

area = cluster.shapes.main.area
reveal_type(area.remote(3))
reveal_type(area.submit(3, height=2).result())
for result in area.options(timeout="5m").map([1, 2]):
    reveal_type(result)
reveal_type(cluster.later.main.f.remote(1))
area.remote("3")
cluster.shapes.main.aera

@task(cpu=2)
def simulate(seed: int, steps: int = 1000) -> str: return ""
@task
async def wait(seconds: float) -> int: return 1
@task
def count(to: int) -> Iterator[int]: yield 1

reveal_type(simulate(1))
reveal_type(simulate.remote(1))
reveal_type(wait.submit(1).result())
reveal_type(count.remote(to=3))
simulate.remote()
simulate.options(gqu=1)

with workflow("night") as night:
    runs = simulate.map(area.submit(1), steps=item["steps"])
    last = simulate.options(when=runs, on_failure="continue").submit(runs[0]["seed"], steps=2)
    area.submit(last, height=runs)
    simulate.submit(last, steps=last)
    simulate.submit(seed=last)
    simulate.submit("1")
reveal_type(last.result())
reveal_type(runs.result())
reveal_type(night.wait())
`)
	dir := t.TempDir()
	for path, text := range files {
		path = filepath.Join(dir, path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, text, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.Command("mypy", "--python-version", "3.8", "--cache-dir", os.DevNull, "sim.py")
	cmd.Dir = dir
	out, _ := cmd.CombinedOutput() // it fails because of the mistakes in sim.py
	var got []string
	for line := range strings.Lines(string(out)) {
		text, ok := strings.CutPrefix(line, "sim.py:")
		if ok && (strings.Contains(text, "error: ") || strings.Contains(text, "Revealed")) {
			got = append(got, strings.NewReplacer("builtins.", "", "note: Revealed type is ", "").Replace(strings.TrimSpace(text)))
		}
		if strings.Contains(line, ".pyi:") && strings.Contains(line, "error:") {
			t.Errorf("the stubs have an error: %s", line)
		}
	}
	for i, want := range []string{
		`5: "float"`, `6: "float"`, `8: "float"`, `9: "Any"`, `10: error: Argument 1 to "remote"`, `11: error: "Pack_shapes_main" has no attribute "aera"`,
		`20: "str"`, `21: "str"`, `22: "int"`, `23: "list[int]"`, `24: error: Missing positional argument "seed"`, `25: error: Unexpected keyword argument "gqu"`,
		`33: error: No overload variant`, `34: "str"`, `35: "list[str]"`, `36: "str"`,
	} {
		if i >= len(got) || !strings.HasPrefix(got[i], want) {
			t.Fatalf("line %d does not begin with %s:\n%s", i+1, want, out)
		}
	}
}

// TestStubsNames: tasks whose names are not valid in Python are left out, and no two classes have the
// same name.
func TestStubsNames(t *testing.T) {
	got := stubsOf(t, specsOf(t, "["+oddNames+"]"))
	for _, want := range []string{
		"class Task_a_b_c(", "class Task_a_b_c_(", "    c: Task_a_b_c_\n", "    x: Pack_a_x\n", "    größe: Pack_größe\n", "def remote(self, **args: Any) -> Any",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("want %q in\n%s", want, got)
		}
	}
	if strings.Contains(got, "import") || strings.Contains(got, "Task_a_x(") {
		t.Errorf("got\n%s", got)
	}
}

func TestStubsTypes(t *testing.T) {
	for kind, want := range map[string][2]string{ // as an argument and as a result
		`{"kind": "int"}`:                              {"int", "int"},
		`{"kind": "any"}`:                              {"Any", "Any"},
		`{"kind": "null"}`:                             {"None", "None"},
		`{"kind": "datetime"}`:                         {"Union[str, datetime.date]", "str"},
		`{"kind": "list"}`:                             {"Iterable[Any]", "List[Any]"},
		`{"kind": "dict", "of": {"kind": "str"}}`:      {"Mapping[str, str]", "Dict[str, str]"},
		`{"kind": "optional", "of": {"kind": "bool"}}`: {"Optional[bool]", "Optional[bool]"},
		`{"kind": "union", "any_of": [{"kind": "int"}, {"kind": "list"}]}`: {"Union[int, Iterable[Any]]", "Union[int, List[Any]]"},
		`{"kind": "literal", "values": ["e'\"", 1, true, null]}`:           {`Literal["e'\"", 1, True, None]`, `Literal["e'\"", 1, True, None]`},
		`{"kind": "literal", "values": [1.5]}`:                             {"Any", "Any"},
		`{"kind": "literal"}`:                                              {"Any", "Any"},
		oddRecord:                                                          {"Union[Args_p_f_a, Any]", "Result_p_f"},
	} {
		got := stubsOf(t, specsOf(t, `[{"name": "p.f", "returns": `+kind+`, "params": [{"name": "a", "required": true, "type": `+kind+`}]}]`))
		if line := "def remote(self, a: " + want[0] + ") -> " + want[1] + ": ...\n"; !strings.Contains(got, line) {
			t.Errorf("want %q in\n%s", line, got)
		}
	}
}

// TestStubsDefaults: in Python, a parameter without a default can follow one with a default only if
// callers must name it.
func TestStubsDefaults(t *testing.T) {
	got := stubsOf(t, specsOf(t, "["+oddDefaults+"]"))
	if want := `(self, *, a: int = True, b: int = ..., c: int = ..., d: int = "é\n", e: int)`; !strings.Contains(got, want) {
		t.Errorf("want %q in\n%s", want, got)
	}
}
