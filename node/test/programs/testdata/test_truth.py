"""A call gets the caller's value of a global, whatever has made it. Otherwise its error or a warning names it."""

import unittest

from tools import ProgramTest

HEAD = "import pytasks\nfrom checks import error_of, same, same_call\nfrom pytasks import task\n"
# The worker finds it among the included files, and the caller takes it for an installed library.
LIBRARY = """
import datetime, functools, os, sys
NOW = datetime.datetime.now()
SALT, PEPPER = os.urandom(4).hex(), [os.urandom(4).hex()]
_UNSET = object()
class Pattern:
    def __init__(self): self.limit, self.salt = _UNSET, draw()
    def look(self): return self.limit is _UNSET and self.salt
def draw(): return int.from_bytes(os.urandom(4), "big")
class Slim:
    __slots__ = ["salt"]
    def __init__(self, salt): self.salt = salt
DRAWN, FIXED = Slim(draw()), Slim(1)
STEPS = [0]
def count(): return len(STEPS)
def counter(start): return lambda: start + len(STEPS)
def remember(step): STEPS.append(step)
def compute(text): return eval(text, sys._getframe(1).f_globals)
def noisy(fn):
    noise = draw()
    @functools.wraps(fn)
    def wrapper(*args): return noise + fn(*args)
    return wrapper
"""
NO_CLOUDPICKLE = 'import sys; sys.modules["cloudpickle"] = sys.modules["joblib.externals.cloudpickle"] = None\n'
INCLUDE_ALL = '# /// script\n# [tool.pytasks]\n# include = ["*.txt"]\n# ///\n'
WITH_LIBRARY = """# /// script
# [tool.pytasks]
# include = ["site-packages/*.py"]
# ///
import os, sys
sys.path.append(os.path.join(os.path.dirname(__file__), "site-packages"))
from lab import SALT, draw, noisy
""" + HEAD


class Values(ProgramTest):
    def test_whatever_has_made_them(self):
        self.write({"site-packages/lab.py": LIBRARY, "job.py": WITH_LIBRARY + """
import functools, lab, pathlib, queue, threading, types, numpy as np
class Holder:
    rate = draw()
    def __init__(self): self.lock, self.value = threading.Lock(), draw()
def times(k): return lambda x=draw(): k * x
def setup():
    global LATE
    LATE = draw()
setup()
NUMBER, TABLE = draw(), np.random.default_rng().standard_normal(200_000)
PLACES = {"here": pathlib.Path(__file__).parent, "number": draw()}
holder, scaled, waiting = Holder(), times(draw()), queue.Queue()
waiting.put(draw())
@functools.lru_cache
def seed(): return draw()
formula = eval("lambda: %d" % draw(), {})
ROWS = [draw() for _ in range(5000)]
add, pattern, rates = ROWS.append, lab.Pattern(), types.MappingProxyType({"a": draw()})
@task
def work():
    return [NUMBER, TABLE.sum(), SALT, lab.PEPPER, LATE, PLACES["number"], holder.value, Holder.rate, scaled(),
            waiting.queue[0], ROWS[-1], str(lab.NOW), seed(), formula(), pattern.look(), rates["a"]]
if __name__ == "__main__":
    seed(), same(work), same_call(work)
    lab.PEPPER.append(1)
    holder.value += 1
    add(1)
    same(work), same_call(work)
"""})
        self.quiet("job.py")

    def test_names_that_a_library_looks_up(self):
        self.write({"query.sql": "select sum(x) from saved"})
        self.write({"site-packages/lab.py": LIBRARY, "job.py": WITH_LIBRARY + """
import lab, numpy as np, pandas as pd
A, B, C, D, FAR = draw(), draw(), draw(), draw(), np.random.rand(3)
frame, saved = pd.DataFrame({"x": [draw()]}), pd.DataFrame({"x": [draw()]})
RULE = "B + 1"
def shifted(x): return x + D
@task
def fixed(): return [lab.compute("A * 2"), lab.compute(RULE), lab.compute("shifted(1)")]
@task
def given(text): return lab.compute(text)
@task
def look(name): return float(globals()[name].sum())
def connect():
    import duckdb
    return duckdb.connect()
@task
def query(text): return connect().sql(text).fetchall()[0][0]
if __name__ == "__main__":
    late = {"x": np.arange(3)}
    for fn, *args in [
        (fixed,), (given, "C"), (look, "raf"[::-1].upper()), (query, "select sum(x) from frame"),
        (query, "select sum(x) from late"),
        (query, open("query.sql").read()),
    ]:
        same(fn, *args), same_call(fn, *args)
"""})
        self.quiet("job.py")

    def test_what_the_program_tells_a_library(self):
        program = HEAD + """
import duckdb, random, pandas as pd
frame = pd.DataFrame({"x": [random.random()]})
%s
def work(): return duckdb.sql("select count(*) from t").fetchall()
if __name__ == "__main__":
    %s
    same_call(work)
"""
        fixed = 'duckdb.execute("create table t as select 1 x")'
        for top, main, why in [
            ('duckdb.register("t", frame)', "pass", "a worker may get another value"),
            ('duckdb.sql("create table t as select * from frame")', "pass", "a worker may get another value"),
            (fixed, 'duckdb.query("update t set x = 2")', "the cluster does not get it"),
        ]:
            self.write({"job.py": program % (top, main)})
            self.assertIn(why, self.python("job.py")[1])
        self.write({"job.py": program % (fixed, "pass")})
        self.quiet("job.py")
        self.write({"site-packages/lab.py": LIBRARY, "job.py": WITH_LIBRARY + """
import lab
def work(): return lab.count()
if __name__ == "__main__":
    lab.remember(1)
    pytasks.Pool(1).apply(work)
"""})
        self.assertIn("changes a setting with lab.remember", self.python("job.py")[1])

    def test_native_object_that_a_text_names(self):
        self.write({"job.py": HEAD + """
import duckdb, random
con = duckdb.connect()
con.execute("create table t as select %f x" % random.random())
def work(name): return globals()[name].sql("select x from t").fetchall()
if __name__ == "__main__":
    pytasks.Pool(1).apply(work, ["con"])
"""})
        self.assertIn("a worker has made its own con", self.python("job.py")[1])

    def test_words_that_name_no_variable(self):
        self.write({"site-packages/lab.py": LIBRARY, "job.py": WITH_LIBRARY + """
import logging, time
start = time.time()
def work(row): return draw() + row["start"]
if __name__ == "__main__":
    logging.info("start"), str("the start of the run")
    with pytasks.Pool(1, run=os.path.basename(os.getcwd())) as pool:
        pool.apply(work, [{"start": 1}])
"""})
        self.python("job.py")
        self.assertIn("reused 1 result", self.python("job.py")[1])

    def test_variables_of_a_library_that_are_no_data(self):
        self.write({"site-packages/lab.py": LIBRARY, "job.py": WITH_LIBRARY + """
import lab, polars as pl
from lab import DRAWN, FIXED
from polars import col
@task
def steady(): return [FIXED.salt, lab.FIXED.salt, pl.DataFrame({"a": [1]}).select(col("a") + pl.col("a")).item()]
@task
def imported(): return DRAWN.salt
def named(): return lab.DRAWN.salt
@task
def advised(salt): return salt
alias = lab.STEPS
def extend():
    alias.append(1)
    return lab.count()
if __name__ == "__main__":
    if sys.argv[1] == "steady":
        same(steady), same_call(steady), same(imported), same_call(advised, DRAWN.salt), same_call(extend)
    else:
        pytasks.Pool(1).apply(globals()[sys.argv[1]])
"""})
        self.quiet("job.py", "steady")
        for way in "imported", "named":
            self.assertIn("DRAWN differs on a worker, and it belongs to an installed", self.python("job.py", way)[1])

    def test_results_of_cached_functions(self):
        self.write({"site-packages/lab.py": LIBRARY, "job.py": WITH_LIBRARY + """
import functools, sqlite3
def logged(fn):
    @functools.wraps(fn)
    def wrapper(*args): return fn(*args)
    return wrapper
@functools.lru_cache(maxsize=None)
def table(size): return [draw() for _ in range(size)]
@functools.lru_cache(maxsize=8, typed=True)
def noise(a, b=2, *, c=3): return {"noise": draw()}
@functools.lru_cache
@logged
def wrapped(name): return draw()
@functools.lru_cache
def square(x, power=2): return x ** power
@functools.lru_cache
def database(name): return sqlite3.connect(name)
table(1), square(2)
@task
def work():
    one = database(":memory:").execute("select 1").fetchone()[0]
    return [table(1), table(3), noise(1), noise(1.0), noise(1, c=4), noise(a=None), wrapped("a"), square(3), one]
@task
def fresh(): return [square(5), square(2, power=3), len(table(7)), list(noise(9))]
if __name__ == "__main__":
    work(), same(work), same_call(work), same(fresh), same_call(fresh)
    table.cache_clear(), noise.cache_clear()
    work(), same(work), same_call(work)
"""})
        self.quiet("job.py")

    def test_results_of_cached_methods(self):
        self.write({"site-packages/lab.py": LIBRARY, "job.py": WITH_LIBRARY + """
import functools
class Source:
    @functools.lru_cache(maxsize=None)
    def noise(self, scale=1): return [draw(), scale]
    @property
    @functools.lru_cache
    def level(self): return draw()
class Slim:
    __slots__ = ["inner"]
    @functools.lru_cache
    def noise(self): return draw()
class Own:
    def __init__(self): self.noise = functools.lru_cache(self.make)
    def make(self): return draw()
@functools.lru_cache
def listed(): return draw()
slim, own, STEPS = Slim(), Own(), [listed]
slim.inner = Source()
@task
def shapes(): return [one.level, slim.noise(), slim.inner.noise(), own.noise(), STEPS[0]()]
@functools.lru_cache
def distance(a, b): return draw()
one, GROUPS = Source(), {"all": [Source(), Source()]}
@task
def work(): return [one.noise(), one.noise(scale=2), [part.noise() for part in GROUPS["all"]], distance(one, one)]
def hidden(source=functools.partial(Source.noise, Source())): return source()
if __name__ == "__main__":
    alias = one
    Source().noise(), work(), same(work), same_call(work), shapes(), same(shapes), same_call(shapes)
    with pytasks.Executor(1) as pool:
        assert pool.submit(work).result() == work()
        one.name = "changed"  # the worker gets another copy, but the same cache
        assert pool.submit(work).result() == work() == work.remote()
        GROUPS["all"].reverse()
        assert pool.submit(work).result() == work() == work.remote()
        if sys.argv[1:]:
            hidden(), pool.submit(hidden).result()
"""})
        self.quiet("job.py")
        self.assertRegex(self.python("job.py", "hidden")[1], r"^pytasks: workers do not get all that Source.noise has")

    def test_variables_of_an_object_that_only_its_copy_shows(self):
        self.write({"job.py": HEAD + """
import collections
FACTOR = 1
class Step:
    def apply(self): return FACTOR
STEPS = collections.deque([Step()])
@task
def work(): return STEPS[0].apply()
if __name__ == "__main__":
    for FACTOR in 2, 3:
        same(work), same_call(work)
"""})
        self.quiet("job.py")

    def test_objects_of_a_library(self):
        self.write({"site-packages/lab.py": LIBRARY + """
class Settings:
    def __init__(self): self.seed, self.names = draw(), ["a"]
SETTINGS = Settings()
""", "job.py": WITH_LIBRARY + """
import lab
@task
def work(): return lab.SETTINGS.seed
if __name__ == "__main__":
    same(work), same_call(work)
"""})
        self.quiet("job.py")

    def test_functions(self):
        self.write({"site-packages/lab.py": LIBRARY, "steps.py": """
            def define():
                global late
                def late(): return 5
        """, "job.py": WITH_LIBRARY + """
import steps
IS_CALLER = os.path.exists("only_here")
def one(): return 1
def two(): return 2
chosen, short = [one, two][IS_CALLER], [lambda: 1 + 1, lambda: 1 - 1][IS_CALLER]
if IS_CALLER:
    def either(): return "caller"
else:
    def either(): return "worker"
@noisy
def wrapped(): return 0
class Model:
    @noisy
    def noise(self): return 0
    def rank(self): return 1
def define():
    global inner
    def inner(): return 4
@task
def work(): return [chosen(), short(), either(), wrapped(), inner(), steps.late(), Model().noise(), Model().rank()]
@task
@noisy
def own(): return 0
if __name__ == "__main__":
    define(), steps.define()
    Model.rank = lambda self: 2
    assert same(work) == same_call(work)
    print(*same(work)[:3], same(own) == same_call(own), same_call(inner), same_call(steps.late))
""", "only_here": ""})
        self.assertEqual(self.quiet("job.py"), "2 0 caller True 4 5")

    def test_decorator_that_wraps_only_on_one_side(self):
        source = """
import functools, os
def maybe(fn): return functools.wraps(fn)(lambda: -fn()) if os.path.exists("wrap") != IS_OFF else fn
@maybe
def one(): return 1
def two(): return 2
two = maybe(two)
@task
def work(): return [one(), two()]
@task
@maybe
def own(): return 4
def plain(): return 3
plain, other = task(plain), 0
if __name__ == "__main__":
    print(*same(work), *same_call(work), same_call(one), same(own), plain.submit().info()["args"])
"""
        for is_off, want in (True, "1 2 1 2 1 4 {}"), (False, "-1 -2 -1 -2 -1 -4 {}"):
            self.write({"job.py": HEAD + "IS_OFF = %s" % is_off + source, "wrap": ""})
            self.assertEqual(self.quiet("job.py"), want)

    def test_without_cloudpickle(self):
        self.write({"site-packages/lab.py": LIBRARY, "job.py": WITH_LIBRARY + """
import lab
""" + NO_CLOUDPICKLE + """
def times(k): return lambda: k
STEPS, scaled = {"one": lambda: 1}, times(draw())
@noisy
def wrapped(): return 0
def equal(): return STEPS["one"]() + scaled()
if __name__ == "__main__":
    lab.STEPS = [1, 2]
    same_call(lambda: (equal(), wrapped()))
    print(same_call(lab.counter(10)))
"""})
        self.assertEqual(self.quiet("job.py"), "12")

    def test_statements_after_the_main_guard_have_not_run(self):
        self.write({"job.py": HEAD + """
SIZE = 1
def work(): return SIZE
if __name__ == "__main__":
    print(same_call(work))
SIZE = 2
def work(): return -SIZE
if __name__ == "__main__":
    print(same_call(work))
"""})
        self.assertEqual(self.quiet("job.py"), "1\n-2")

    def test_equal_objects_stay_connected(self):
        self.write({"job.py": HEAD + """
import json
params = json.loads('{"k": 1}')
model = [params]
def change(): model[0]["k"] += 1
@task
def work():
    change()
    return params["k"]
if __name__ == "__main__":
    print(work.remote())
"""})
        self.assertEqual(self.python("job.py")[0], "2")

    def test_pool_in_a_variable(self):
        self.write({"job.py": HEAD + """
import functools
toolbox = {"map": map, "scale": 2}
def work(n): return toolbox["scale"] * n
if __name__ == "__main__":
    with pytasks.Pool(1) as pool:
        toolbox.update(map=functools.partial(pool.map), scale=3)
        print(toolbox["map"](work, [1, 2]))
"""})
        self.assertEqual(self.quiet("job.py"), "[3, 6]")


class Unsendable(ProgramTest):
    def test_only_a_difference_fails(self):
        self.write({"job.py": HEAD + """
import concurrent.futures, logging, random, sqlite3, threading
def database(value):
    db = sqlite3.connect(":memory:")
    db.execute("create table t as select ? x", [value])
    return db
fixed, drawn, filled = database(1), database(random.random()), database(1)
numbers, counted = (n for n in [random.random()]), (n for n in range(3))
lock, log, threads = threading.Lock(), logging.getLogger("job"), concurrent.futures.ThreadPoolExecutor(1)
@task
def work(name):
    if name == "numbers":
        return next(numbers)
    with lock:
        db = fixed if name == "fixed" else drawn if name == "drawn" else filled
        return [db.execute("select sum(x) from t").fetchone()[0], bool([log, threads, counted])]
if __name__ == "__main__":
    filled.execute("insert into t values (2)")
    for call in same, same_call:
        call(work, "fixed")
        for name in "drawn", "filled", "numbers":
            assert name + " differs on a worker, and it cannot be sent" in error_of(call, work, name), name
"""})
        self.quiet("job.py")

    def test_options_and_clients_that_the_program_changes(self):
        self.write({"one.txt": "", "job.py": INCLUDE_ALL + HEAD + """
import argparse, http.client, sys
flags, source = argparse.Namespace(scale=2, out=sys.stdout), open("one.txt")
def line():
    made = http.client.HTTPConnection("localhost")
    made.lock = __import__("threading").Lock()
    return made
client = line()
@task
def work(): return [flags.scale, client.port]
def read(): return source.read()
if __name__ == "__main__":
    flags.scale, client.port, source = 7, 81, open("job.py")
    same(work), same_call(work), same_call(read)
"""})
        self.quiet("job.py")

    def test_value_that_the_first_call_creates(self):
        self.write({"job.py": HEAD + """
import random
fixed = drawn = None
def create(value): return (n for n in [value])
@task
def work():
    global fixed, drawn
    fixed, drawn = fixed or create(1), drawn or create(random.random())
if __name__ == "__main__":
    work(), work.remote()
"""})
        self.assertRegex(self.python("job.py")[1], "^pytasks: drawn differs on a worker[^\n]* used its own\n$")

    def test_a_caught_error_is_told(self):
        self.write({"job.py": HEAD + """
import random
numbers = (n for n in [random.random()])
@task
def work():
    try:
        return next(iter(numbers))
    except Exception:
        return 0
if __name__ == "__main__":
    work.remote()
"""})
        self.assertRegex(self.python("job.py")[1], "^pytasks: numbers differs on a worker[^\n]*\n$")

    def test_native_object(self):
        self.write({"job.py": HEAD + """
import os, zlib
plain, primed = zlib.compressobj(9), zlib.compressobj(zdict=os.urandom(9))
def work(): return bool(plain and primed)
if __name__ == "__main__":
    same_call(work)
"""})
        self.assertRegex(self.python("job.py")[1], "^pytasks: a worker has made its own primed, whose [^\n]*\n$")

    def test_objects_for_sharing(self):
        self.write({"job.py": HEAD + """
import multiprocessing as mp, types
hits, state, lock = mp.Value("i", 0), types.SimpleNamespace(done=mp.Event()), mp.Lock()
@task
def count(): hits.value += 1
@task
def finish(): state.done.set()
@task
def guarded():
    with lock:
        return 1
if __name__ == "__main__":
    assert "hits has a Synchronized of multiprocessing" in error_of(same, count)
    assert "state has a Event of multiprocessing" in error_of(same, finish)
    same(guarded)
    with pytasks.Executor() as pool:
        assert [pool.submit(fn).result() for fn in (count, finish, guarded)] == [None, None, 1]
    assert hits.value == 1 and state.done.is_set()
"""})
        self.assertIn("each worker has made its own lock", self.python("job.py")[1])

    def test_a_secret_from_a_file_stays(self):
        self.write({"job.py": HEAD + """
import requests_like
session = requests_like.Session("".join(["hunter2", "hunter2"]))
@task
def work(): return len(session.headers["password"])
if __name__ == "__main__":
    future = work.submit()
    print(future.result(), future.info()["args"])
""", "requests_like.py": """
            import threading
            class Session:
                def __init__(self, text): self.lock, self.headers = threading.Lock(), {"password": text}
        """})
        output = self.quiet("job.py")
        self.assertRegex(output, "^14 .*'expected'")
        self.assertNotRegex(output, "hunter|'value'")


class Imports(ProgramTest):
    def test_helper_imports_the_script(self):
        self.write({"trials.py": "from job import *\ndef trial(): return SCALE\n", "job.py": HEAD + """
from trials import *
SCALE = 3
def work(): return trial(), SCALE
if __name__ == "__main__":
    SCALE = 4
    print(same_call(work))
"""})
        self.assertEqual(self.quiet("job.py"), "(3, 4)")

    def test_library_as_the_main_module(self):
        self.write({"site-packages/tool.py": HEAD + "SCALE = 3\ndef work(): return SCALE\nprint(same_call(work))"})
        self.assertEqual(self.quiet("-m", "tool", paths=["site-packages"]), "3")

    def test_main_module_of_a_library_has_one_set_of_variables(self):
        self.write({"site-packages/tool/__main__.py": NO_CLOUDPICKLE + """
import dataclasses, pytasks
__version__, SCALE, OFFSET = "1.2", 3, 0
@dataclasses.dataclass
class Point:
    x: int
def start(offset):
    global OFFSET
    OFFSET = offset
def work(point): return Point(point.x * SCALE + OFFSET), __version__, __package__
if __name__ == "__main__":
    SCALE = int(sys.argv[1])
    with pytasks.Executor(1, initializer=start, initargs=[100], run="library-main") as pool:
        point, *names = pool.submit(work, Point(2)).result()
        print(type(point) is Point, point.x, *names, pool.submit(lambda: SCALE + OFFSET).result())
"""})
        for scale, want in ("4", "True 108 1.2 tool 104"), ("5", "True 110 1.2 tool 105"):
            self.assertEqual(self.quiet("-m", "tool", scale, paths=["site-packages"]), want)

    def test_typed_program_without_cloudpickle(self):
        self.assertEqual(self.quiet("-c", NO_CLOUDPICKLE + HEAD + """
import dataclasses
__version__, SCALE = 2, 3
@dataclasses.dataclass
class Point:
    x: int
    def scaled(self): return Point(self.x * SCALE * __version__)
def work(point): return isinstance(point, Point) and point.scaled()
print(same_call(work, Point(1)))
"""), "Point(x=6)")

    def test_inner_function_with_a_global_name(self):
        maker = "def make(k):\n    global f\n    def f(): return k * SCALE\n"
        self.write({"other.py": "SCALE = 1\n" + maker, "job.py": NO_CLOUDPICKLE + HEAD + maker + """
import other
if __name__ == "__main__":
    SCALE, other.SCALE = 2, 3
    make(5), other.make(7)
    print(*same_call(lambda: (f(), other.f())))
"""})
        self.assertEqual(self.quiet("job.py"), "10 21")

    def test_module_reads_a_file_that_stays(self):
        self.write({"names.txt": "a b", "settings.py": """
            import subprocess
            with open("names.txt") as file:
                NAMES = file.read().split()
            COUNT = int(subprocess.check_output("wc -w < names.txt", shell=True, stderr=subprocess.DEVNULL))
            def first(name=open("names.txt").read()): return name
        """, "job.py": HEAD + """
import settings
def work(): return settings.NAMES, settings.COUNT, settings.first()
print(same_call(work))
"""})
        self.assertEqual(self.quiet("job.py"), "(['a', 'b'], 2, 'a b')")


if __name__ == "__main__":
    unittest.main()
