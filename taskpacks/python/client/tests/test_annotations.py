"""The client calls tasks whose annotations name what does not exist when the program runs."""

import linecache
import sys
import unittest

from with_node import TestWithNode

from pytasks import _script

# Python 3.14 needs no import for that.
FUTURE = "from __future__ import annotations\n" if sys.version_info < (3, 14) else ""

PROGRAM = FUTURE + """
import functools, sys, pytasks

def logged(fn):
    @functools.wraps(fn)
    def wrapper(*args, **kwargs):
        return fn(*args, **kwargs)
    return wrapper

@pytasks.task(name="x.main.add")
@logged
def add(x: Missing, y: float = 1) -> Missing[int].inner: pass

print(add.remote(1), list(add.map([2], ordered=True)), file=sys.stderr)
try:
    add.remote(1, float("nan"))
except ValueError as err:
    print(err, file=sys.stderr)
"""


class Annotations(TestWithNode):
    def test_missing_names(self):
        output = self.run_program("exec(%r)" % PROGRAM)
        self.assertRegex(output, r"^2 \[3\]\ny is nan")

    def test_types_of_a_notebook(self):
        """The script of a cell has the types that its annotations name."""
        alias = "type Points[X] = list[X | Point]" if sys.version_info >= (3, 12) else "class Points: first: Point"
        cell = "class Point: pass\n%s\ndef f(points: Points): pass\n" % alias
        scope = {"__name__": "__main__"}
        linecache.cache["<cell>"] = len(cell), None, cell.splitlines(True), "<cell>"
        self.addCleanup(linecache.cache.pop, "<cell>")
        exec(compile(cell, "<cell>", "exec"), scope)
        *definitions, _makes_it_a_task = _script.script_of_cells(scope["f"], (None, {})).source.decode().splitlines()
        self.assertEqual(definitions, cell.splitlines())


if __name__ == "__main__":
    unittest.main()
