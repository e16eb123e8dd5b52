"""Tests which edits change the code of which tasks."""

import importlib
import os
import sys
import tempfile
import unittest

from pytasks._source.digests import MAX_SOURCE, digests

PACK = {
    "main.py": '''
"""Charges orders."""
import functools
import json
import math as m
import random
from math import ceil, floor

from pytasks import task

import shop.rates
import tables
from helpers import LIMIT, Order, helper as h
from helpers import *

try:
    import zlib
except ImportError:
    zlib = None
if zlib:
    ROUND = 1
else:
    ROUND = 2
READERS = {}
PRICES = [2.5]
SIZE = 10 * ROUND


def timed(fn):
    @functools.wraps(fn)
    def wrapper(*args):
        return fn(*args)
    return wrapper


def reader(name):
    def add(fn):
        READERS[name] = fn
        return fn
    return add


@reader("csv")
def read_csv(): return 1


@functools.singledispatch
def show(value): return 2


@show.register(int)
def _(value): return 3


def unused(): return 4


def make(zone):
    def inner(): return zone
    return inner


class Base:
    kinds = []

    def __init_subclass__(cls): cls.kinds.append(cls)


class Child(Base):
    def area(self): return 5


@task(timeout=60)
def plain(x: int) -> int:
    """Returns x."""
    unused = x  # hides the function
    return [ceil for ceil in [unused]][0]


@task
def uses_helper(): return h(1)


@task
@timed
def decorated(): return 6


@task
def limited(x=LIMIT): return x


@task
def typed(order: "Order"): return order.price


@task
def reads(kind: str): return READERS[kind]()


@task
def shows(x: int): return show(x)


@task
def sizes(): return SIZE


@task
def module(): return tables.first(), m.pi


@task
def opens(name: str): return open(name).read()


@task
def counts(): return len(PRICES)


@task
def in_package(): return shop.rates.RATE + starred()


@task
def lazy():
    from later import work
    return work()


@task
def kinds(): return Base.kinds


@task
def calls(): return plain.remote(1)


east = task(name="east")(make("east"))
''',
    "helpers.py": '''
import dataclasses
from deep import START
LIMIT = 7
def helper(x): return second(x)
def second(x): return START + x
def starred(): return 8
@dataclasses.dataclass
class Order:
    price: float
''',
    "deep.py": "START = 9\n",
    "tables.py": "def first(): return 10\ndef other(): return 11\n",
    "later.py": "from deep import START\ndef work(): return START\ndef rest(): return 13\n",
    "shop/__init__.py": "",
    "shop/rates.py": "RATE = 14\nrate = 15\n",
    "data/rates.csv": "1,2\n",
    "data/README.md": "The rates.",
    "requirements.txt": "numpy\n",
    "package.json": '{"version": "1"}',
    "README.md": "A shop.",
    "test_main.py": "import main\n",
}
ALL = "all"
EDITS = [  # a file, a text in it, what replaces it, and the tasks whose code changes
    ("main.py", "return 4", "return 40", ""),
    ("main.py", "return [ceil", "# a comment\n\n    return [ceil", ""),
    ("main.py", '"""Returns x."""', '"""Returns the number."""', ""),
    ("main.py", "Charges orders", "Charges many orders", ""),
    ("main.py", "def unused", "def another(a: list = (1, -2), b: m.e = LIMIT): pass\ndef unused", ""),
    ("main.py", "def unused", "@task(cache=True)\ndef another(): return eval('1')\ndef unused", ""),
    ("main.py", "def unused", "OTHER = {'a': [60 * 60]}\ndef unused", ""),
    ("main.py", "def unused", "if __name__ == '__main__':\n    print(globals())\ndef unused", ""),
    ("main.py", "timeout=60", "timeout=61, max_attempts=2", "calls"),
    ("main.py", "timeout=60", "timeout=60, secrets=['KEY']", "plain calls"),
    ("main.py", "return [ceil", "return 1 + [ceil", "plain calls"),
    ("main.py", "(x: int) -> int", "(x: float) -> int", "plain calls"),
    ("main.py", "return len(PRICES)", "return -len(PRICES)", "counts"),
    ("main.py", "[2.5]", "[3.5]", "counts"),
    ("helpers.py", "return second(x)", "return second(-x)", ALL),  # it is imported under another name
    ("helpers.py", "LIMIT = 7", "LIMIT = 70", "limited"),
    ("helpers.py", "return 8", "return 80", "in_package"),
    ("tables.py", "return 10", "return 100", "module"),
    ("tables.py", "return 11", "return 110", ""),
    ("shop/rates.py", "RATE = 14", "RATE = 140", "in_package"),
    ("shop/rates.py", "rate = 15", "rate = 150", ""),
    ("later.py", "def rest", "# a comment\ndef rest", ""),
    ("requirements.txt", "numpy", "# for speed\nnumpy  # fast", ""),
    ("README.md", "shop", "large shop", ""),
    ("test_main.py", "main", "main, sys", ""),
    ("package.json", '"1"', '"2"', ""),

    # Whatever runs during the import counts for all tasks.
    ("main.py", "def unused", "def another(a=timed(len)): pass\ndef unused", ALL),
    ("main.py", "def unused", "def another(a: READERS['csv']): pass\ndef unused", ALL),
    ("main.py", "timeout=60", "timeout=len('a')", ALL),
    ("main.py", "ceil, floor", "ceil, floor, sqrt", ALL),
    ("main.py", "import shop.rates\nimport tables", "import tables\nimport shop.rates", ALL),
    ("main.py", "return fn(*args)", "return 2 * fn(*args)", ALL),
    ("main.py", "return 1\n", "return 10\n", ALL),
    ("main.py", "return 3\n", "return 30\n", ALL),
    ("main.py", "return 5\n", "return 50\n", ALL),
    ("main.py", "ROUND = 1", "ROUND = 3", ALL),
    ("main.py", 'make("east")', 'make("west")', ALL),
    ("main.py", "READERS = {}", "READERS = {}\nrandom.seed(1)", ALL),
    ("helpers.py", "price: float", "price: float = 0", ALL),
    # So does a module that has not been imported yet, because any statement in it may fail.
    ("later.py", "return 13", "return 130", ALL),
    ("data/rates.csv", "1,2", "1,3", ALL),
    ("data/README.md", "rates", "prices", ALL),
    ("requirements.txt", "numpy", "numpy==2", ALL),
]


def codes(files):
    """Returns the digests of the tasks in main.py."""
    before = set(sys.modules)
    with tempfile.TemporaryDirectory() as folder:
        for path, text in files.items():
            os.makedirs(os.path.dirname(os.path.join(folder, path)), exist_ok=True)
            with open(os.path.join(folder, path), "w") as file:
                file.write(text)
        sys.path.insert(0, folder)
        importlib.invalidate_caches()
        try:
            main = importlib.import_module("main")
            return digests({name: fn for name, fn in vars(main).items() if hasattr(fn, "remote")}, folder)
        finally:
            sys.path.remove(folder)
            for name in set(sys.modules) - before:
                del sys.modules[name]


class CodeTest(unittest.TestCase):
    maxDiff = None

    def test_edits(self):
        first = codes(PACK)
        self.assertEqual(codes(PACK), first)
        self.assertEqual(len(first), 16)
        for path, old, new, want in EDITS:
            with self.subTest(path=path, old=old, new=new):
                self.assertIn(old, PACK[path])
                edited = codes({**PACK, path: PACK[path].replace(old, new)})
                got = {name for name in first if edited[name] != first[name]}
                self.assertEqual(got, set(first) if want == ALL else set(want.split()))

    def test_everywhere_the_same(self):
        """The digest does not depend on the version of Python, the process or the folder."""
        text = (
            "from pytasks import task\n@task\ndef f(x: 'int' = 1, *, y=2.5):\n    for a, *b in [(1, 2)]: pass\n"
            "    return f'{x!r:>{y}} {x}' 'a' u'\\xe4\\u1234', b'c', {1, 2}, {'d': 1j}, x[1:2, ::3], x[-1], lambda z: (yield), ..., None\n"
        )
        self.assertEqual(codes({"main.py": text}), {"f": "91330c5c1f5d2e18"})

    def test_unknown(self):
        """If a function may use anything in the pack, it has no digest, and the node takes the release."""
        for line in (
            "return eval('a')", "return globals()['a']", "import importlib; return importlib.import_module('a')",
            "return sys.modules['a']", "return Exception.__subclasses__()", "import old",
            "import subprocess; subprocess.run('a')", "return __file__", "return getattr(f, sys.version)",
            "return getattr(f, '__code__')", "return '{0.__globals__}'.format(f)", "s = sys; return s.modules",
            "import os; return os.sys.path", "import os; return os.system('a')", "from inspect import stack as s; s()",
            "import traceback; return traceback.format_exc()", "return f().tb_lineno", "return vars(f)",
        ):
            text = "import sys\nfrom pytasks import task\n@task\ndef f(): %s\n@task\ndef g(): return sys.platform\n" % line
            self.assertEqual(list(codes({"main.py": text, "old.py": "print 1"})), ["g"], line)

    def test_library(self):
        """A library that we do not know may find any function or docstring, but it does not depend on comments."""
        text = "import pickle\nfrom pytasks import task\n@task\ndef f(x): return pickle.loads(x)\n@task\ndef g(): pass\n"
        first = codes({"main.py": text})
        for change, want in (
            ({"main.py": text + "# a comment"}, ["f", "g"]), ({"main.py": text + "def h(): pass"}, ["g"]),
            ({"main.py": "'A text.'\n" + text}, ["g"]), ({"README.md": ""}, ["g"]), ({"test_a.py": ""}, ["g"]),
        ):
            second = codes({"main.py": text, **change})
            self.assertEqual([name for name in first if first[name] == second[name]], want, change)

    def test_module_as_value(self):
        """Code that gets a module can use any name in it."""
        for line, module in ("import shop.rates", "shop.rates"), ("import shop.rates as r", "r"):
            main = "%s\nfrom pytasks import task\n@task\ndef f(text): return text.format(%s)\n" % (line, module)
            first, second = (codes({"main.py": main, "shop/rates.py": "RATE = %d" % rate}) for rate in (1, 2))
            self.assertNotEqual(first, second, line)

    def test_included(self):
        """A task can open the files that its script includes, whatever their names are."""
        for path in "README.md", "test_a.py", "plugin.py", "requirements.txt":
            files = {"main.py": "from pytasks import task\n@task\ndef f(name): return open(name).read()\n", path: "# a"}
            self.assertEqual(codes(files), codes({**files, path: "# b"}), path)
            files["package.json"] = '{"include": ["%s"]}' % path
            self.assertNotEqual(codes(files), codes({**files, path: "# b"}), path)

    def test_large(self):
        text = "from pytasks import task\n@task\ndef f(): pass\n#"
        self.assertEqual(list(codes({"main.py": text.ljust(MAX_SOURCE)})), ["f"])
        self.assertEqual(codes({"main.py": text.ljust(MAX_SOURCE + 1)}), {})

    def test_documentation(self):
        """Documentation counts if code can read it."""
        texts = "from pytasks import task\n@task\ndef f():\n    'a'\n    return %s\n@task\ndef g(): 'b'\n"
        for read, want in ("1", ["f", "g"]), ("f.__doc__", ["g"]):
            first, second = codes({"main.py": texts % read}), codes({"main.py": (texts % read).replace("'a'", "'c'")})
            self.assertEqual([name for name in first if first[name] == second[name]], want)


if __name__ == "__main__":
    unittest.main()
