"""The client calls tasks whose annotations name what does not exist when the program runs."""

import ast
import linecache
import sys
import unittest
from pathlib import Path

from with_node import TestWithNode

from pytasks import _adapter
from pytasks._program import hooks, pickling, script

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
        *definitions, _makes_it_a_task = script.script_of_cells(scope["f"], (None, {})).source.decode().splitlines()
        self.assertEqual(definitions, cell.splitlines())


class NoEvaluation(unittest.TestCase):
    def test_functions_with_missing_names(self):
        scope = {}
        exec(FUTURE + "def f(call: Missing) -> sys.missing: yield", scope)
        self.assertEqual(_adapter.describe_call(scope["f"])["required"], ["call"])
        hooks.check(scope["f"], "around_task", 1, "the call")
        sent = pickling.state_of(scope["f"])[0]["__annotations__"]
        self.assertEqual(sent, {"call": "Missing", "return": "sys.missing"})

    def test_only_one_module_reads_annotations(self):
        """Each of these evaluates annotations on Python 3.14. Use pytasks._base.signature instead."""
        functions = {"signature", "getfullargspec", "getcallargs", "get_annotations", "get_type_hints"}
        modules = {"inspect", "typing", "annotationlib"}

        def evaluates(node):
            if isinstance(node, ast.ImportFrom):
                return node.module in modules and any(alias.name in functions for alias in node.names)
            if isinstance(node, ast.Call) and getattr(node.func, "id", "") in ("getattr", "hasattr"):
                return getattr(node.args[1], "value", "") == "__annotations__"
            return isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Load) and (
                node.attr in ("__annotations__", "from_callable")
                or node.attr in functions and getattr(node.value, "id", "") in modules
            )

        top = Path(__file__).resolve().parents[2]
        files = [*top.glob("client/pytasks/**/*.py"), *top.glob("runner/**/*.py")]
        words = [word.encode() for word in (*functions, "__annotations__", "from_callable")]
        files = [file for file in files if any(map(file.read_bytes().__contains__, words))]  # parsing is slow
        found = {file.name for file in files if any(map(evaluates, ast.walk(ast.parse(file.read_bytes()))))}
        self.assertEqual(found, {"signature.py"})


if __name__ == "__main__":
    unittest.main()
