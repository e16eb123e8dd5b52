"""Programs whose main module is a Jupyter kernel or pytest."""

import os
import textwrap
import unittest

import nbclient
import nbformat
from tools import ProgramTest


class Notebooks(ProgramTest):
    def notebook(self, *cells):
        """Runs cells in a kernel, and returns what they print."""
        cells = ["import pytasks\nfrom pytasks import task\nfrom checks import *", *cells]
        book = nbformat.v4.new_notebook()
        book.cells = [nbformat.v4.new_code_cell(textwrap.dedent(cell).strip()) for cell in cells]
        client = nbclient.NotebookClient(book, timeout=120, resources={"metadata": {"path": self.folder}})
        client.execute(env={**os.environ, "IPYTHONDIR": os.path.join(self.folder, ".ipython")})
        return "".join(output.get("text", "") for cell in book.cells for output in cell.outputs)

    def test_executor(self):
        self.write({"beside.py": "SIZE = 1\ndef size(): return SIZE\n"})
        output = self.notebook(
            "import numpy as np, beside\nWEIGHTS = np.arange(200_000.0)\nbeside.SIZE = 2",
            "%env SPEED=high\ndef work(): return 1\n!true",
            "same_call(work)",
            "def work(n=WEIGHTS): return float(n.sum() + WEIGHTS[1]) + beside.size()\nsame_call(work)",
            "%%time\ndef timed(): return work() + 1",
            "WEIGHTS[1] = 9\nsame_call(timed)",
            "class Shape:\n    sides = 3\n    def count(self): return 'old'",
            "class Shape:\n    sides = 4\n    def count(self): return self.sides\nclass Square(Shape): pass",
            "Shape.sides = 5\nassert same_call(Square().count) == 5\nassert same_call(lambda: Square.sides) == 5",
            "class Shape: pass\nprint(error_of(same_call, Square().count))",
            "def fail():\n    1 / 0\nprint(error_of(same_call, fail))",
            "def magic():\n    %pwd\nprint(error_of(same_call, magic))",
        )
        self.assertIn("Square is based on an earlier definition of Shape", output)
        self.assertIn('File "Cell In[12]", line 2, in fail\n    1 / 0', output)
        self.assertIn("magic uses a magic or a shell command", output)

    def test_tasks(self):
        output = self.notebook(
            "from random import random\nfrom numpy import sqrt, arange\nfrom scipy.stats import norm",
            "BEST, input, RATE = float('inf'), range(3), 2\nDATA = arange(100_000)\nclass Config: rate = 1",
            """
            @task
            def work(n=RATE):
                return [random() < 1, float(sqrt(4)), float(norm.cdf(0)), min(1, BEST), str(input), Config.rate, n,
                        RATE, int(DATA.sum())]
            """,
            "Config.rate, RATE = 50, 3\nsame(work)",
            "from math import cos as sqrt\nDATA[0] = 7\nsame(work)",
            "@task(cache=True, version=1)\ndef sweep(): return STEPS",
            "before = len(scripts())\nfor STEPS in range(20): same(sweep)\nassert len(scripts()) == before + 1",
            "STEPS = 100\nsame(sweep)",
            "import threading\nlock = threading.Lock()\n@task\ndef locked(): return lock.locked()\nsame(locked)",
            "held = (n for n in [1])\n@task\ndef other(): return next(held)\nprint(error_of(other.remote))",
            "API_TOKEN = 'abc' + '123456789'\n@task\ndef login(): return len(API_TOKEN)\nsame(login)",
            "assert not any(b'abc123' in text for files in scripts() for text in files.values())",
        )
        self.assertIn("other uses the variable held, a generator of this session", output)
        self.assertRegex(output, "API_TOKEN looks like a secret.*secrets=")

    def test_state(self):
        output = self.notebook(
            "import functools, pandas as pd\ndef scale(k): return lambda fn: functools.wraps(fn)(lambda: k * fn())",
            "S, T = 2, int('3')\n@scale(S)\ndef a(): return 1\n@scale(T)\ndef b(): return 1",
            "S = T = 7\ndef scale(k): return None",
            "@functools.singledispatch\ndef kind(x): return 0\n@kind.register(int)\ndef _(x): return 1",
            "def work(): return [a(), b(), kind(1), len(pd.DataFrame({'n': range(10)}).query('n > @S'))]",
            "remote = task(work, timeout=60)\nassert same(remote) == same_call(work) == [2, 3, 1, 2]",
        )
        self.assertEqual(output, "")

    def test_code_has_a_source_file(self):
        self.notebook(
            "import inspect, os\nclass Point: pass",
            "def fast(x):\n    return x",
            """
            def look():
                with open(fast.__code__.co_filename) as file:  # numba's cache needs the file
                    line = file.readlines()[fast.__code__.co_firstlineno - 1]
                return line, inspect.getsource(fast), inspect.getsource(Point)
            """,
            "want = 'def fast(x):\\n', inspect.getsource(fast), 'class Point: pass\\n'",
            "with pytasks.Executor(1) as pool: assert pool.submit(look).result() == want",
            "assert task(look, exact=True).remote() == want",
        )

    def test_settings_of_libraries(self):
        output = self.notebook(
            "import matplotlib.pyplot as plt\nplt.rc('lines', linewidth=7)",
            "def look(): return plt.rcParams['lines.linewidth']\nwork = task(look)",
            "assert same(work) == same_call(look) == 7",
            "plt.rcdefaults()\nassert same(work) == same_call(look) == 1.5",
        )
        self.assertNotIn("pytasks:", output)

    def test_lost_setting_of_a_library(self):
        for call in "work.remote()", "pytasks.Executor(1).submit(look).result()":
            output = self.notebook(
                "import socket\ndef look(): return socket.getdefaulttimeout()\nwork = task(look)", call,
                "socket.setdefaulttimeout(99)", call,
            )
            self.assertEqual(output.count("changes a setting with socket.setdefaulttimeout"), 1, output)

    def test_edited_module(self):
        self.write({"beside.py": "def one(): return 1\n"})
        output = self.notebook(
            "import sys\nsys.dont_write_bytecode = True\nimport beside\nsame_call(beside.one)",
            "print('edit', file=sys.stderr)\nwith open('beside.py', 'w') as file: file.write('def one(): return 2')",
            "with pytasks.Executor(1) as pool: pool.submit(beside.one).result()",
        )
        self.assertRegex(output, "^edit\npytasks: beside.py has changed since")


class Pytest(ProgramTest):
    def test_modes(self):
        self.write({"config.py": "LEVEL = 1\n", "tests/test_shop.py": """
            import checks, config, pytest
            from pytasks import task
            def level():
                assert config.LEVEL > 0
                return config.LEVEL
            @task
            def work(): return level()
            @pytest.mark.parametrize("value", [2, 3])
            def test_level(monkeypatch, value):
                monkeypatch.setattr(config, "LEVEL", value)
                assert checks.same_call(level) == checks.same(work) == value
        """})
        for mode in "prepend", "importlib":
            self.assertIn("2 passed", self.python("-m", "pytest", "-q", "--import-mode", mode, "tests")[0])


if __name__ == "__main__":
    unittest.main()
