"""State that a function depends on, although its code does not name it."""

import unittest

from tools import ProgramTest

HEAD = "from checks import same, same_call\nfrom pytasks import task\n"


class Texts(ProgramTest):
    def test_names_in_texts(self):
        self.write({"config.py": "A = B = C = 1\n", "job.py": HEAD + """
import os, sys, config, pandas as pd
LIMIT = LOW = FAR = BETA = GAMMA = RATE = 1
PASSWORD = os.environ["PASSWORD"]
RULE = "a > @LOW"
def run_fast(): return RATE
@task
def fixed(): return len(pd.DataFrame({"a": range(10)})[["a"]].query("a > @LIMIT"))
@task
def query(text): return int(pd.DataFrame({"a": range(10)}).eval(text).sum())
@task
def look(name): return globals()[name]
@task
def compute(text): return eval(text)
@task
def choose(name): return getattr(sys.modules[__name__], "run_" + name)()
@task
def member(name): return config.__dict__[name]
@task
def late(name):
    import config as inner
    return getattr(inner, name)
if __name__ == "__main__":
    LIMIT, LOW, FAR, BETA, GAMMA, RATE, config.A, config.B = range(2, 10)
    for fn, *args in [
        (fixed,), (query, RULE), (query, "a > @" + "raf"[::-1].upper()), (look, "beta".upper()), (compute, "GAMMA * 2"),
        (choose, "fast"), (member, "A"), (late, "B"),
    ]:
        print(same(fn, *args), same_call(fn, *args))
"""})
        output = self.quiet("job.py", PASSWORD="hunter2hunter2")
        self.assertEqual(output.split(), [str(n) for n in (7, 6, 5, 5, 12, 7, 8, 9) for _ in "ab"])

    def test_key_that_is_no_secret(self):
        self.write({"job.py": HEAD + "import os\ndef key(): return os.environ['SORT_KEY']\nprint(same_call(key))"})
        self.assertEqual(self.quiet("job.py", SORT_KEY="price"), "price")


SCALE = """
import enum, functools
def scale(k):
    def decorate(fn):
        @functools.wraps(fn)
        def wrapper(x): return k * fn(x)
        return wrapper
    return decorate
"""


class Definitions(ProgramTest):
    def test_earlier_values(self):
        self.write({"job.py": HEAD + SCALE + """
S, T, TABLE = 2, int("3"), {"k": 4}
@scale(S)
def plain(x): return x + S
@scale(T)
def computed(x): return x
@scale(TABLE["k"])
def item(x): return x
@functools.lru_cache(S)
def cached(x=T): return x
class Level(enum.Enum):
    LOW = S
class Box:
    size = T
    @scale(T)
    def one(self): return 1
S = T = TABLE["k"] = 10
def work(): return plain(1), computed(1), item(1), cached(), cached.cache_info().maxsize, Level.LOW.value, Box.size
print(same_call(work), same_call(Box().one))
"""})
        self.assertEqual(self.quiet("job.py"), "(22, 3, 4, 3, 2, 2, 3) 3")

    def test_below_the_main_guard(self):
        self.write({"job.py": HEAD + SCALE + """
S = 1
if __name__ == "__main__":
    S = 2
    @scale(S)
    def work(x): return x
    print(same_call(work, 1))
"""})
        self.assertEqual(self.quiet("job.py"), "2")

    def test_unknown_value(self):
        self.write({"job.py": HEAD + SCALE + """
S = int("2")
@functools.lru_cache(S)
def work(): return 1
S = 10
same_call(work)
"""})
        self.assertIn("S has changed since the definition of work read it", self.python("job.py")[1])


class Options(ProgramTest):
    def test_libraries(self):
        self.write({"job.py": HEAD + """
import contextvars, csv, decimal, numpy as np, pandas as pd, pytasks
MODE = contextvars.ContextVar("mode", default=1)
decimal.getcontext().prec = 9
@task
def work(_=None):
    return [str(decimal.Decimal(1) / 3), str(np.array([1 / 3])), np.geterr()["divide"], str(pd.Series([1 / 3])),
            csv.field_size_limit(), MODE.get()]
def change():
    decimal.getcontext().prec = 28
    np.set_printoptions(precision=2)
    np.seterr(divide="raise")
    pd.set_option("display.precision", 3)
    csv.field_size_limit(10**7)
    MODE.set(5)
if __name__ == "__main__":
    first = same(work)
    with np.printoptions(precision=1), pd.option_context("display.precision", 1), decimal.localcontext() as context:
        context.rounding = decimal.ROUND_UP
        assert same(work) != first
    assert same(work) == first
    change()
    assert all(new != old for new, old in zip(same(work), first))
    with pytasks.Executor(1) as pool:
        assert [pool.submit(work).result() for _ in range(3)] == [work()] * 3
    with pytasks.Pool(1) as pool:
        assert list(pool.imap(work, range(3))) == [work()] * 3
"""})
        self.quiet("job.py")

    def test_seed(self):
        self.write({"job.py": HEAD + """
import random, numpy as np
@task
def plain(): return random.random()
@task
def arrays(): return np.random.rand()
@task
def seeded():
    random.seed(1)
    return random.random() + np.random.default_rng(1).random()
if __name__ == "__main__":
    np.random.seed(1)
    random.seed(1)
    plain.remote(), arrays.remote(), same(seeded)
"""})
        warnings = self.python("job.py")[1].splitlines()
        self.assertEqual([line.split()[1:3] for line in warnings], [["plain", "draws"], ["arrays", "draws"]])

    def test_time_zone(self):
        self.write({"job.py": HEAD + """
import datetime
@task
def hour(): return datetime.datetime.fromtimestamp(0).hour
if __name__ == "__main__":
    print(same(hour), same_call(hour))
"""})
        for zone, hours in ("JST-9", "9 9"), ("UTC", "0 0"):
            self.assertEqual(self.quiet("job.py", TZ=zone), hours)


class Modules(ProgramTest):
    def test_registrations(self):
        self.write({"base.py": """
            import functools
            @functools.singledispatch
            def kind(x): return "any"
            class Base: pass
        """, "plugin.py": """
            import base
            @base.kind.register(int)
            def _(x): return "int"
        """, "shapes.py": """
            import base
            class Square(base.Base): pass
        """, "plots.py": "import os\nos.environ['HAS_DISPLAY']\n", "job.py": HEAD + """
import base
@task
def work(x): return [base.kind(x), *(cls.__name__ for cls in base.Base.__subclasses__())]
if __name__ == "__main__":
    same(work, 1), same_call(work, 1)
    import plots, plugin, shapes
    print(*same(work, 1), *same_call(work, 1))
    base.kind.register(str, lambda x: "text")
    print(*same_call(work, ""))
"""})
        self.assertEqual(self.quiet("job.py", HAS_DISPLAY="1"), "int Square int Square\ntext Square")

    def test_imported_by_name(self):
        self.write({"models/line.py": "RATE = 1\ndef run(): return RATE\n", "models/tree.py": "def run(): return 4\n"})
        self.write({"job.py": HEAD + """
import importlib
@task
def work(name): return importlib.import_module("models." + name).run()
if __name__ == "__main__":
    importlib.import_module("models.line").RATE = 2
    print(same(work, "line"), same_call(work, "line"), same(work, "tree"), same_call(work, "tree"))
"""})
        self.assertEqual(self.quiet("job.py"), "2 2 4 4")


if __name__ == "__main__":
    unittest.main()
