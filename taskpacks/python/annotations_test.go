package python

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"testing"
)

// minorVersion returns 11 if the python3 on the PATH is 3.11.
func minorVersion(t *testing.T) int {
	needPython(t)
	out, err := exec.Command(python3(), "-I", "-c", "import sys; print(sys.version_info[1], end='')").Output()
	if err != nil {
		t.Fatal(err)
	}
	minor, err := strconv.Atoi(string(out))
	if err != nil {
		t.Fatal(err)
	}
	return minor
}

const annotationsShapes = `
from __future__ import annotations
from dataclasses import dataclass
from decimal import Decimal as Money

@dataclass
class Far:
    x: float

@dataclass
class Base:
    far: Far

@dataclass
class Priced:
    price: Money
`

const annotationsPrelude = `
import decimal, functools
from dataclasses import dataclass
from typing import *
from pytasks import task
from .shapes import Base, Priced

if TYPE_CHECKING:
    from . import shapes
    from .shapes import Far as Hidden
    from not_installed import Missing
    from decimal import Context, Decimal
    Hiddens = List[Hidden]

T = TypeVar("T")

@dataclass
class P:
    x: float

def logged(fn):
    @functools.wraps(fn)
    def wrapper(*args, **kwargs):
        return fn(*args, **kwargs)
    return wrapper
`

// annotationCase is a task with one parameter. It returns the repr of its argument.
type annotationCase struct {
	since      int    // the first minor version of Python that can run it
	define     string // code before the task
	annotation string
	arg        string
	want       string // or the start of an ArgumentError's message, after "!"
	warning    string // a part of the warning for the pack's author
}

// lateCases need annotations that are evaluated late: with the import from __future__, or in Python 3.14.
var lateCases = []annotationCase{
	{annotation: "list[P]", arg: `[{"x":1}]`, want: "[P(x=1.0)]"},
	{annotation: "dict[str, P | None] | None", arg: `{"a":{"x":1},"b":null}`, want: "{'a': P(x=1.0), 'b': None}"},
	{annotation: "Literal['a'] | tuple[P, ...]", arg: `[{"x":1}]`, want: "(P(x=1.0),)"},
	{annotation: "Hidden", arg: `{"x":1}`, want: "Far(x=1.0)"},
	{annotation: "shapes.Far | None", arg: `{"x":1}`, want: "Far(x=1.0)"},
	{annotation: "Hiddens", arg: `[{"x":1}]`, want: "[Far(x=1.0)]"},
	{annotation: "Missing", arg: `{"x":1}`, want: "{'x': 1}", warning: "No module named 'not_installed'"},
	{annotation: "Missing[P]", arg: `{"x":1}`, want: "{'x': 1}", warning: "No module named 'not_installed'"},
	{annotation: "Decimal", arg: `"1"`, want: "Decimal('1')"},
	{annotation: "Context", arg: `"1"`, want: "'1'", warning: "JSON has no value for the type Context"},
	{annotation: "tuple[P, Nowhere]", arg: `[{"x":1},2]`, want: "(P(x=1.0), 2)", warning: "'Nowhere' is not defined"},
	{
		define:     "@dataclass\nclass D:\n    a: list[Hidden]\n    b: Missing\n    c: Later\n@dataclass\nclass Later:\n    p: P",
		annotation: "D", arg: `{"a":[{"x":1}],"b":2,"c":{"p":{"x":3}}}`,
		want: "D(a=[Far(x=1.0)], b=2, c=Later(p=P(x=3.0)))", warning: "not_installed",
	},
	{
		define:     "class R(TypedDict):\n    a: Hidden\n    b: Missing\n    c: P | None\nclass S(R):\n    d: list[S]",
		annotation: "S", arg: `{"a":{"x":1},"b":2,"c":{"x":3},"d":[]}`,
		want: "{'a': Far(x=1.0), 'b': 2, 'c': P(x=3.0), 'd': []}", warning: "not_installed",
	},
	{
		define:     "class N(NamedTuple):\n    a: Hidden\n    next: N | None = None",
		annotation: "N", arg: `[{"x":1},[{"x":2}]]`, want: "N(a=Far(x=1.0), next=N(a=Far(x=2.0), next=None))",
	},
	{
		since: 11, define: "class O(TypedDict):\n    a: NotRequired[Hidden]\n    b: Hidden",
		annotation: "O", arg: `{"b":{"x":1}}`, want: "{'b': Far(x=1.0)}",
	},
}

// plainCases work with any way to evaluate annotations.
var plainCases = []annotationCase{
	{annotation: "List['Hidden']", arg: `[{"x":1}]`, want: "[Far(x=1.0)]"},
	// A type without a form in JSON stops a pack only if plain evaluation finds it. Installed packs must still open.
	{annotation: "Tuple['decimal.Context', 'Hidden']", arg: `["1",{"x":1}]`, want: "('1', Far(x=1.0))", warning: "Context"},
	{annotation: "Dict['decimal.Decimal', P]", arg: `{"1":{"x":1}}`, want: "{Decimal('1'): P(x=1.0)}"},
	{define: "K = TypeVar('K', int, str)", annotation: "Dict[K, int]", arg: `{"a":1}`, want: "{'a': 1}"},
	{annotation: "'Dict[str]'", arg: `{"a":1}`, want: "{'a': 1}", warning: "cannot be read"},
	{define: "class Cost(TypedDict):\n    a: 'decimal.Context'\n    b: 'Hidden'", annotation: "Cost",
		arg: `{"a":"1","b":{"x":1}}`, want: "{'a': '1', 'b': Far(x=1.0)}", warning: "Context"},
	{define: "@dataclass\nclass Item(Priced):\n    b: 'Hidden'", annotation: "Item",
		arg: `{"price":"1","b":{"x":1}}`, want: "Item(price=Decimal('1'), b=Far(x=1.0))"},

	{annotation: "List", arg: `[{"x":1}]`, want: "[{'x': 1}]"},
	{annotation: "List[P] = None", arg: `null`, want: "None"},
	{define: "@dataclass\nclass Sub(Base):\n    p: P", annotation: "Sub", arg: `{"far":{"x":1},"p":{"x":2}}`,
		want: "Sub(far=Far(x=1.0), p=P(x=2.0))"},
	{define: "Tree = Union[P, List['Tree']]", annotation: "Tree", arg: `[[[{"x":1}]]]`, want: "[[[P(x=1.0)]]]"},
	{define: "@dataclass\nclass Box(Generic[T]):\n    item: T\n    more: List['Box[T]']",
		annotation: "Box[P]", arg: `{"item":{"x":1},"more":[{"item":{"x":2},"more":[]}]}`,
		want: "Box(item=P(x=1.0), more=[Box(item=P(x=2.0), more=[])])"},
	{define: "class PBox(Box[P]): pass", annotation: "PBox", arg: `{"item":{"x":1},"more":[]}`,
		want: "PBox(item=P(x=1.0), more=[])"},
	{define: "Either = TypeVar('Either', P, str)", annotation: "Either", arg: `{"x":1}`, want: "P(x=1.0)"},
	{define: "class Pair(NamedTuple):\n    p: P\n    n: int = 1", annotation: "Pair", arg: `[{"x":1}]`,
		want: "Pair(p=P(x=1.0), n=1)"},
	{annotation: "Pair", arg: `[]`, want: "!Pair needs a list with p, n"},
	{annotation: "Pair", arg: `[{"x":1},"2"]`, want: "!'2' does not fit Pair.n"},
	{since: 9, annotation: "Optional[Annotated[P, 'why']]", arg: `{"x":1}`, want: "P(x=1.0)"},

	{since: 12, define: "type Json = int | str | None | list[Json] | dict[str, Json]",
		annotation: "Json", arg: `{"a":[1,{"b":null}]}`, want: "{'a': [1, {'b': None}]}"},
	{since: 12, annotation: "Json", arg: `[[1.5]]`, want: "!1.5 does not fit the type Json"},
	{since: 12, define: "type L[X] = list[X]", annotation: "L[P]", arg: `[{"x":1}]`, want: "[P(x=1.0)]"},
	{since: 12, annotation: "L[L[P]]", arg: `[[{"x":1}]]`, want: "[[P(x=1.0)]]"},
	{since: 12, annotation: "L", arg: `[{"x":1}]`, want: "[{'x': 1}]"},
	{since: 12, define: "type Flip[A, B] = tuple[B, L[A]]", annotation: "Flip[P, float]", arg: `[1,[{"x":2}]]`,
		want: "(1.0, [P(x=2.0)])"},
	{since: 12, define: "type Nest[X] = X | list[Nest[X]]", annotation: "Nest[P]", arg: `[{"x":1},[[[{"x":2}]]]]`,
		want: "[P(x=1.0), [[[P(x=2.0)]]]]"},
	{since: 12, define: "type Dir = dict[str, Dir | P | None]", annotation: "Dir", arg: `{"a":{"b":{"x":1},"c":null}}`,
		want: "{'a': {'b': P(x=1.0), 'c': None}}"},
	{since: 12, define: "type Even = list[Odd]\ntype Odd = P | dict[str, Even]", annotation: "Even",
		arg: `[{"k":[{"x":1}]}]`, want: "[{'k': [P(x=1.0)]}]"},
	{since: 12, define: "type Row[*Ts] = tuple[int, *Ts]", annotation: "Row[P, float]", arg: `[1,{"x":2},3]`,
		want: "(1, P(x=2.0), 3.0)"},
	{since: 12, define: "type Shy = list[Hidden]", annotation: "Shy", arg: `[{"x":1}]`, want: "[Far(x=1.0)]"},
	{since: 12, define: "type Lost = list[Missing]", annotation: "Lost", arg: `[1]`, want: "[1]", warning: "not_installed"},
	{since: 12, define: "class Page[X](TypedDict):\n    rows: L[X]\nclass Points(Page[P]): pass", annotation: "Points",
		arg: `{"rows":[{"x":1}]}`, want: "{'rows': [P(x=1.0)]}"},
	{since: 12, define: "class Two[X](NamedTuple):\n    a: X", annotation: "Two[P]", arg: `[{"x":1}]`, want: "Two(a=P(x=1.0))"},
	{since: 13, define: "type Usual[X = P] = list[X]", annotation: "Usual", arg: `[{"x":1}]`, want: "[P(x=1.0)]"},
}

// TestAnnotations checks that a task gets the types that its annotations name, or that its author gets a
// warning. `make test-pythons` repeats it with each version of Python.
func TestAnnotations(t *testing.T) {
	t.Parallel()
	minor := minorVersion(t)
	all := append(lateCases[:len(lateCases):len(lateCases)], plainCases...)
	t.Run("future", func(t *testing.T) { checkAnnotations(t, minor, "from __future__ import annotations", all) })
	t.Run("default", func(t *testing.T) {
		if minor < 14 {
			all = plainCases
		}
		checkAnnotations(t, minor, "", all)
	})
}

func checkAnnotations(t *testing.T, minor int, first string, cases []annotationCase) {
	main := first + annotationsPrelude
	for i, c := range cases {
		if c.since <= minor {
			returns, _, _ := strings.Cut(c.annotation, " = ")
			main += fmt.Sprintf("%s\n@task\n@logged\ndef f%d(v: %s) -> %s: return repr(v)\n", c.define, i, c.annotation, returns)
		}
	}
	p := mustOpen(t, folder(t, "hints", map[string]string{"main.py": main, "shapes.py": annotationsShapes}))
	for _, f := range p.Funcs {
		if spec, err := json.Marshal(f.Spec); err != nil || strings.Contains(string(spec), " at 0x") {
			t.Errorf("the description differs in each process: %s, %v", spec, err)
		}
	}
	for i, c := range cases {
		if c.since > minor {
			continue
		}
		name, warning := fmt.Sprint("f", i), ""
		for _, text := range p.Warnings {
			if strings.Contains(text, "hints.main."+name+":") {
				warning = text
			}
		}
		if !strings.Contains(warning, c.warning) || (warning == "") != (c.warning == "") {
			t.Errorf("%s: got the warning %q, want %q", c.annotation, warning, c.warning)
		}
		got := run(t.Context(), t, p, name, `{"v":`+c.arg+`}`, nil)
		if message, fails := strings.CutPrefix(c.want, "!"); fails {
			if got.err == nil || !strings.Contains(got.err.Error(), "cannot be used: "+message) {
				t.Errorf("%s with %s: got %s, %v; want the error %s", c.annotation, c.arg, got.result, got.err, message)
			}
		} else if got.err != nil || got.text(t) != c.want {
			t.Errorf("%s with %s: got %s, %v; want %s", c.annotation, c.arg, got.result, got.err, c.want)
		}
	}
}

// A file that works with the author's Python may not work with the node's.
func TestAnnotationsOfNewerPython(t *testing.T) {
	t.Parallel()
	minor := minorVersion(t)
	for code, since := range map[string]int{
		"def f(\n  v: list[int]): pass": 9,
		"def f(v: int | None): pass":    10,
		"class C:\n  next: C":           14,
	} {
		main := "from pytasks import task\n@task\ndef g(): pass\n" + code
		_, err := Open(t.Context(), options(t, folder(t, "newer", map[string]string{"main.py": main})))
		want := fmt.Sprintf(`Python 3.%d, which evaluates annotations at once: begin the file with "from __future__`, minor)
		if minor >= since && err != nil || minor < since && !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q: got %v; before Python 3.%d, want %s", code, err, since, want)
		}
	}
	_, err := Open(t.Context(), options(t, folder(t, "typo", map[string]string{"main.py": "x: int = typo"})))
	if err == nil || strings.Contains(err.Error(), "annotations") {
		t.Errorf("got %v, want a plain NameError", err)
	}
}

func TestAnnotationsWithoutEnd(t *testing.T) {
	_, err := Open(t.Context(), options(t, folder(t, "endless", map[string]string{"main.py": `
from dataclasses import dataclass
from typing import Generic, List, Optional, TypeVar
from pytasks import task

T = TypeVar("T")

@dataclass
class Grow(Generic[T]):
    next: "Optional[Grow[List[T]]]"

@task
def f(v: Grow[int]): pass
`})))
	if want := "the type Grow contains itself more than 8 times"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %s", err, want)
	}
}
