package python

import (
	"strings"
	"testing"

	"pytasks/node/test/libraries"
	"pytasks/node/test/tiers"
	"pytasks/taskpacks"
)

func TestResults(t *testing.T) {
	p := mustOpen(t, "testdata/results")
	results := []struct{ what, want string }{
		{"tuple", `[1,2.0,null,true]`},
		{"keys", `{"1":"b","null":"c","1.5":"d"}`},
		{"float", `[5.0,1e+300,0.1]`},
		{"surrogate", `"\ud800\u00e9"`},
		{"fair", strings.Repeat("[", 400) + "0" + strings.Repeat("]", 400)},
		{"dataclass", `{"x":{"x":1}}`},
		{"enum", `["red",2]`},
		{"time", `["2024-01-02T00:00:00+00:00","2024-01-02","12:30:00"]`},
		{"duration", `60.5`},
		{"text", `["00000000-0000-0000-0000-000000000001","/a","::1"]`},
		{"decimal", `["1.10",null]`},
		{"set", `{"x":[[1,2,3],["a","b"],[null]]}`},
		{"bytes", `["AP8=","eA==",""]`},
		{"collections", `[[1],[0,1],["a"],[1],{"a":1}]`},
		{"nan", `{"a":[1,null,null,{"b":null}],"NaN":"a \"NaN\" \\","-Infinity":""}`},
		{"inf", `null`},
		{"other keys", `{"NaN":1,"3":2,"2024-01-02":3,"red":{"3":null}}`},
		{"numpy", `[3,0.5,null,0.5,[1.5,null]]`},
		{"pandas", `{"series":[3,null],"frame":[{"records":3}],"nat":null}`},
		{"pydantic", `[{"mode":"json","price":1},{"x":[1.5,null]},{"at":"2024-01-02"}]`},
	}
	for _, tt := range results {
		got := run(t.Context(), t, p, "returns", `{"what":"`+tt.what+`"}`, nil)
		if got.err != nil || got.result != tt.want {
			t.Errorf("%s: %s, %v; want %s", tt.what, got.result, got.err, tt.want)
		}
	}
	if got := run(t.Context(), t, p, "returns", `{"what":"big"}`, nil); len(got.result) != 5071 || !strings.HasSuffix(got.result, "0001") {
		t.Errorf("7**6000 = %s, %v", got.result, got.err)
	}

	failures := []struct{ what, want string }{
		{"generator", `result[0] is a generator: use a list`},
		{"function", `result is a function`},
		{"tuplekey", `result has the key (1, 2): use strings or numbers as keys`},
		{"loop", `result["self"][0] contains itself`},
		{"deep", `it has too many levels`},
		{"class", `result.x[0] is a type`},
		{"complex", `result["z"] is a complex: use a list of two floats`},
		{"broken", `result[0] is a Rows, and reading it raised OSError: no line`},
	}
	for _, tt := range failures {
		got := run(t.Context(), t, p, "returns", `{"what":"`+tt.what+`"}`, nil)
		want := "the result cannot be written as JSON: " + tt.want
		if err := got.failure(t); err.Type != "ResultError" || err.Message != want || !taskpacks.IsPermanent(got.err) {
			t.Errorf("%s: permanent %v, %+v; want %s", tt.what, taskpacks.IsPermanent(got.err), err, want)
		}
	}
}

// TestResultsOfModules returns values of the real modules, such as numpy. For each module, it uses
// the first Python that has it.
func TestResultsOfModules(t *testing.T) {
	tiers.LeaveToCI(t)
	needPython(t)
	for module, want := range map[string]string{
		"numpy": `{"scalars":[1,2,0.5,null,true,"x",1.0],"arrays":[[0,1,2],[[1.0],[1.0]],5,[1,null],[1,null]],` +
			`"times":["2024-01-02T03:04:05.123456",["2024-01-02T03:04:05.123456",null],"2024-01-02",1.5],"keys":{"1":[null]}}`,
		"pandas": `{"table":[{"n":1,"x":0.5,"at":"2024-01-02T00:00:00+00:00"},{"n":2,"x":null,"at":null}],"column":[1,2],"index":[0,1],` +
			`"counts":{"1":1,"2":1},"none":[null,null],"span":60.0,"category":["a","b"]}`,
		"pydantic": `{"items":[{"price":"1.10","at":"2024-01-02"}],"link":"http://example.com/"}`,
	} {
		t.Run(module, func(t *testing.T) {
			o := options(t, "testdata/results")
			o.Python = libraries.Python()
			p, err := Open(t.Context(), o)
			if err != nil {
				t.Fatal(err)
			}
			if got := run(t.Context(), t, p, "real", `{"module":"`+module+`"}`, nil); got.err != nil || got.result != want {
				t.Errorf("got %s, %v\nwant %s", got.result, got.err, want)
			}
		})
	}
}

// TestArrayArguments calls tasks whose parameters are arrays of the real numpy.
func TestArrayArguments(t *testing.T) {
	tiers.LeaveToCI(t)
	needPython(t)
	o := options(t, folder(t, "arrays", map[string]string{"main.py": `
from typing import Optional
import numpy as np
from numpy.typing import ArrayLike, NDArray
from pytasks import task

def show(x): return "%s %s" % (getattr(x, "dtype", type(x).__name__), np.shape(x))

@task
def plain(x: np.ndarray): return show(x)

@task
def floats(x: NDArray[np.float32]): return show(x)

@task
def ints(x: NDArray[np.int16]): return show(x)

@task
def some(x: Optional[NDArray] = None): return show(x)

@task
def some_floats(x: Optional[NDArray[np.float32]]): return show(x)

@task
def like(x: Optional[ArrayLike]): return show(x)

@task
def one(x: np.float64): return show(x)
`}))
	o.Python = libraries.Python()
	p, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	for _, tt := range []struct{ task, x, want string }{
		{"plain", `[[1,2],[3,4]]`, "int64 (2, 2)"},
		{"plain", `[1.5,null]`, "float64 (2,)"},
		{"plain", `["a",null]`, "object (2,)"},
		{"floats", `[1,null]`, "float32 (2,)"},
		{"ints", `[]`, "int16 (0,)"},
		{"ints", `[70000]`, "the value of x cannot be used: int16 cannot represent all its values"},
		{"some", `null`, "NoneType ()"},
		{"some", `[1]`, "int64 (1,)"},
		{"some_floats", `[1]`, "float32 (1,)"},
		{"like", `[1]`, "list (1,)"},
		{"one", `2`, "float64 ()"},
	} {
		got := run(t.Context(), t, p, tt.task, `{"x":`+tt.x+`}`, nil)
		if got.err != nil {
			if message := got.failure(t).Message; message != tt.want {
				t.Errorf("%s(%s) failed: %s", tt.task, tt.x, message)
			}
		} else if got.text(t) != tt.want {
			t.Errorf("%s(%s) = %s, want %s", tt.task, tt.x, got.result, tt.want)
		}
	}
}
