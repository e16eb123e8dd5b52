package python

import (
	"strings"
	"testing"
)

const decorated = `
import functools
from pytasks import task

def doubled(fn):
    @functools.wraps(fn)
    def wrapper(*args, **kwargs): return 2 * fn(*args, **kwargs)
    return wrapper

def bare(fn): return lambda a, b=5: 2 * fn(a, b)
def only_names(fn): return lambda **kwargs: 2 * fn(**kwargs)
def too_few(fn): return lambda: 0
def replaces(fn): return lambda x: "replaced"
def remotely(fn): return lambda x: fn.remote(x)

def awaits(fn):
    async def wrapper(x): return 2 * await fn(x)
    return wrapper

class Doubler:
    def __init__(self, fn): self.fn = fn
    def __call__(self, *args): return 2 * self.fn(*args)

table = []
def registers(fn):
    table.append(fn)
    return fn

@doubled
@doubled
@task
def twice(x: int): return x

@bare
@task
def other_names(x: int, y: int = 1): return x + y

@only_names
@task
def by_name(x: int): return x

@Doubler
@task
def instance(x: int, y: int = 1): return x + y

@functools.lru_cache(maxsize=None)
@task
def cached(x: int):
    table.append(x)
    return table.count(x)

@awaits
@task
async def awaited(x: int): return x

@replaces
@task
def replaced(x: int): return x

@task
def assigned(x: int): return x
assigned = doubled(assigned)

def remembers(fn):
    seen = {}
    @functools.wraps(fn)
    def wrapper(*args, **kwargs):
        if args not in seen: seen[args] = fn(*args, **kwargs)
        return seen[args]
    return wrapper

def reads_name(fn):
    @functools.wraps(fn)
    def wrapper(extra=0, *args, **kwargs): return extra + kwargs["x"] + fn(*args, **kwargs)
    return wrapper

@task
@doubled
@remembers
def remembered(x: int, y: int = 0): return x + y

@task
@reads_name
def read_by_name(x: int): return x

@registers
@task
def registered(x: int): return x

@task
@doubled
def below(x: int): return x

again = task(name="again")(doubled(below))

@task
def redefined(x: int): return x
def redefined(x): return "another function"

for n in 1, 2:
    @task(name="loop%d" % n)
    def loop(x: int, n: int = n): return n

@too_few
@task
def misfit(x: int): return x

@remotely
@task
def sent(x: int): return x

def define():
    @doubled
    @task
    def inner(x: int): return x
define()

@task
@functools.partial(lambda fn: functools.wraps(fn)(lambda **kwargs: "".join(kwargs)))
def order(a: int, b: int, c: int): pass
`

func TestDecoratorAboveTask(t *testing.T) {
	p := newOpener(t).pack(t, map[string]string{"main.py": decorated})
	const x = `{"x":3}`
	for _, tt := range []struct{ task, args, want string }{
		{"twice", x, "12"}, {"other_names", x, "16"}, {"other_names", `{"y":1,"x":3}`, "8"}, {"by_name", x, "6"},
		{"instance", `{"x":3,"y":2}`, "10"}, {"cached", x, "1"}, {"cached", x, "1"}, {"awaited", x, "6"},
		{"replaced", x, `"replaced"`}, {"assigned", x, "6"}, {"registered", x, "3"}, {"below", x, "6"}, {"again", x, "12"},
		{"redefined", x, "3"}, {"loop1", x, "1"}, {"loop2", x, "2"}, {"sent", x, "3"},
		{"misfit", x, "error: the decorator of misfit does not take its arguments"},
		{"remembered", x, "6"}, {"remembered", `{"x":4}`, "8"}, {"remembered", `{"x":4,"y":1}`, "10"},
		{"read_by_name", x, "6"},
		{"order", `{"c":1,"a":1,"b":1}`, `"abc"`},
	} {
		if got := answer(t, p, tt.task, tt.args); got != tt.want && (tt.task != "misfit" || !strings.HasPrefix(got, tt.want)) {
			t.Errorf("%s(%s) = %s, want %s", tt.task, tt.args, got, tt.want)
		}
	}
	if len(p.Warnings) != 2 || !strings.HasPrefix(p.Warnings[0], "task p.main.sent runs without the decorator") ||
		!strings.HasPrefix(p.Warnings[1], "task p.main.inner runs without the decorator") {
		t.Errorf("the warnings are %q, want one for sent and one for inner", p.Warnings)
	}
}
