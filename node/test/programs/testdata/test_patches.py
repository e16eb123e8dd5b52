"""Notebooks that change a class after its definition."""

import json
import textwrap
import unittest

from tools import ProgramTest

SHELL = """
import json, sys
from IPython.core.interactiveshell import InteractiveShell
shell = InteractiveShell.instance()
for cell in json.load(sys.stdin):
    shell.run_cell(cell, store_history=True).raise_error()
"""


class Patches(ProgramTest):
    def cells(self, *cells):
        """Runs cells in IPython, and returns their output and warnings."""
        cells = ["from pytasks import task\nfrom checks import *", *map(textwrap.dedent, cells)]
        return self.python("-c", SHELL, stdin=json.dumps(cells), IPYTHONDIR=self.folder)

    def test_replaced_methods(self):
        _, warnings = self.cells(
            "import dataclasses, functools\nSTEP = 7",
            "def twice(fn): return functools.wraps(fn)(lambda *args: 2 * fn(*args))\ndef shared(self): return 5",
            "class A:\n    def p(self): return 1\nclass B:\n    def p(self): return 1",
            """
            class C:
                def kept(self): return 1
                def replaced(self): return 1
                def wrapped(self): return 3
                def deleted(self): return 1
                @twice
                def decorated(self): return 4
                alias = shared
            @dataclasses.dataclass
            class D(C):
                n: int = 1
            """,
            "def p(self): return STEP\nA.p = p\nB.p = lambda self: STEP + 1",
            "def p(self): return 20\nfor name in 'replaced', 'added': setattr(C, name, p)\ndel C.deleted",
            "C.wrapped = twice(C.wrapped)\nC.size = property(lambda self: 30)\nD.static = staticmethod(p)",
            "def p(): return 40",
            """
            def work():
                d = D()
                return [A().p(), B().p(), d.kept(), d.replaced(), d.added(), d.wrapped(), hasattr(d, "deleted"),
                        d.decorated(), d.alias(), d.size, D.static(0), p()]
            remote = task(work)
            assert same(remote) == same_call(work) == [7, 8, 1, 20, 20, 6, False, 8, 5, 30, 20, 40]
            A.p = lambda self: 50
            assert same(remote)[0] == 50
            """,
        )
        self.assertEqual(warnings, "")

    def test_messages(self):
        output, warnings = self.cells(
            "class M:\n    def p(self): return 1\nmodels = [M()]",
            "@task\ndef old(): return models[0].p()",
            "class M:\n    def p(self): return 2",
            "print(error_of(old.remote))",
            "def more(fn): return lambda self: fn(self) + 1\nfor _ in range(2): M.p = more(M.p)\nmodels = [M()]",
            "assert old.remote() == 4",
            "import functools\nfor _ in range(2): M.q = functools.partialmethod(M.p)",
            "old.remote()",
        )
        self.assertIn("models holds an object of an earlier definition of the class M", output)
        self.assertRegex(warnings, r"^pytasks: M.q was set after the definition of the class.*\n$")


if __name__ == "__main__":
    unittest.main()
