"""The functions of an Executor see what they would see in a forked process."""

import unittest

from tools import ProgramTest

DEFINITIONS = """
from __future__ import annotations
import sys
import argparse, collections, dataclasses, decimal, enum, functools, logging, os.path, threading, typing
from math import *
import checks, config, pytasks
parser = argparse.ArgumentParser()
parser.add_argument("steps", type=int)
flags = parser.parse_args()
with open("numbers.txt") as file:
    NUMBERS = [int(line) for line in file]
lock, log, NOTHING = threading.Lock(), logging.getLogger("x"), object()
Point = collections.namedtuple("Point", "x y")
T = typing.TypeVar("T")
class Colour(enum.Enum):
    RED = 1
@dataclasses.dataclass
class Base(typing.Generic[T]):
    size: int = flags.steps
    tags: list[str] = dataclasses.field(default_factory=list)
    rate = 1
    def area(self): return Child().size * self.rate
    @staticmethod
    def half(n=flags.steps): return n / 2
class Child(Base):
    pass
def twice(fn):
    def wrapper(*args): return 2 * fn(*args)
    return wrapper
@twice
def doubled(n): return n + flags.steps
@functools.lru_cache(maxsize=None)
def cached(n): return sqrt(n) + config.LEVEL
square = lambda n: n * n
def work(marker=NOTHING):
    with lock:
        log.debug("here")
        return (flags.steps, NUMBERS, Point(1, 2), doubled(1), square(3), marker is NOTHING, LATE, config.NAMES,
                os.path.basename("a/b"), str(decimal.Decimal(1) / 3), os.environ["SPEED"], sys.argv[1:], numbers.pi)
if flags.steps > 5:
    import math as numbers
else:
    import cmath as numbers
def fail():
    raise KeyError("here")
""".lstrip()

CALLS = """
Base.rate, config.LEVEL, LATE = 3, 4, {1: b"late"}
config.NAMES.append("new")
decimal.getcontext().prec = 5
def local(): return Colour.RED
for call in (work,), (cached, 4), (Base().area,), (Base.half,), (Child, 2), (local,), (config.level,):
    checks.same_call(*call)
print(checks.error_of(checks.same_call, fail))
"""


class Scripts(ProgramTest):
    def check(self, source):
        self.write({
            "job.py": source, "numbers.txt": "1\n2\n",
            "config.py": "LEVEL = 1\nNAMES = []\ndef level(): return LEVEL\n",
        })
        traceback = self.quiet("job.py", "7", SPEED="high")
        line = source.split("\n").index('    raise KeyError("here")') + 1
        self.assertIn('File "job.py", line %d, in fail\n    raise KeyError("here")' % line, traceback)

    def test_with_a_guard(self):
        self.check(DEFINITIONS + 'if __name__ == "__main__":' + CALLS.replace("\n", "\n    "))

    def test_without_a_guard(self):
        self.check(DEFINITIONS + CALLS)

    def test_top_level_does_not_run(self):
        self.write({"top.py": """
            import builtins, checks, pytasks
            builtins.has_run = "hunter2"
            def work(): return hasattr(builtins, "has_run")
            with pytasks.Executor() as pool:
                print(pool.submit(work).result())
            assert not any(b"hunter" in files["top.py"] for files in checks.scripts())
            if __name__ == "__main__":
                pass
        """})
        self.assertEqual(self.quiet("top.py"), "False")

    def test_module(self):
        self.write({
            "app/__init__.py": "", "app/parts.py": "class Part(int): pass\n",
            "app/run.py": """
                import checks
                from .parts import Part
                class Own(Part): pass
                def work(n): return Own(n)
                if __name__ == "__main__":
                    print(type(checks.same_call(work, 1)) is Own)
            """,
        })
        self.assertEqual(self.quiet("-m", "app.run"), "True")

    def test_no_source(self):
        program = (
            "import checks, math, pytasks\nchecks.same_call(math.sqrt, 4)\n"
            "exec('def work(): pass')\nprint(checks.error_of(pytasks.task(work).remote))"
        )
        for output in self.quiet("-c", program), self.quiet("-", stdin=program):
            self.assertRegex(output, "the source of work is not available.*python -c")

    def test_libraries_are_not_sent(self):
        self.write({"library.py": """
            import checks, statistics
            checks.same_call(statistics.mean, [1, 2])
            print([sorted(files) for files in checks.scripts()])
        """})
        self.assertEqual(self.quiet("library.py"), "[['library.py', 'package.json']]")

    def test_failed_statement(self):
        """A function that needs what the import cannot make says so. The others run."""
        self.write({"only_here.txt": "", "partly.py": """
            import checks, socket
            class Model:
                def __init__(self): self.line, self.is_loaded = socket.socket(), False
                def load(self): self.is_loaded = bool(open("only_here.txt"))
            model = Model()
            model.load()
            def needs(): return model.is_loaded
            def other(): return 1
            if __name__ == "__main__":
                checks.same_call(other)
                print(checks.error_of(checks.same_call, needs))
        """})
        self.assertRegex(self.quiet("partly.py"), "no value for model, because line 6 of partly.py failed .*only_here")

    def test_what_stays_the_workers_own(self):
        self.write({"own.py": """
            import itertools, os, random, sqlite3, tempfile, pytasks
            from pytasks._executor.program import program_of
            HERE, CPUS = os.path.dirname(os.path.abspath(__file__)), os.cpu_count()
            NEW, MADE = tempfile.mktemp(), tempfile.NamedTemporaryFile(delete=False).name
            database, generator, models = sqlite3.connect(":memory:"), random.Random(1), {}
            random.seed(1)
            def work(_):
                models.setdefault("model", object())
                assert os.path.exists(HERE + "/own.py") and CPUS
                assert os.path.exists(MADE) and os.path.isdir(os.path.dirname(NEW))
                return database.execute("select 1").fetchone(), generator.random(), random.random()
            if __name__ == "__main__":
                with pytasks.Executor(1) as pool:
                    results = [pool.submit(work, n).result() for n in range(5)]
                assert len({own for _, own, _ in results}) > 1, results
                assert random.random() not in {shared for _, _, shared in results}
                print(sorted(program_of([work]).state["__main__"]))
                os.remove(MADE)
        """})
        self.assertEqual(self.python("own.py")[0], "['database', 'generator', 'models']")

    def test_class_in_a_library(self):
        self.write({
            "made.py": """
                import checks, creator
                def main():
                    creator.create("Gene", list)
                    checks.same_call(work, creator.Gene([1]))
                def work(gene): return gene
                if __name__ == "__main__":
                    main()
            """,
            "creator.py": "def create(name, base): globals()[name] = type(name, (base,), {})\n",
        })
        self.quiet("made.py")

    def test_encodings(self):
        source = "import checks\n\x0c\ndef work(): return 'ä'; 1\n%schecks.same_call(work)\n"
        for guard in "", "if __name__ == '__main__':\n\t":
            text = source % guard
            for content in (
                text.replace("\n", "\r\n").encode("utf-8-sig"), ("# coding: latin-1\n" + text).encode("latin-1"),
            ):
                with self.subTest(content):
                    self.write({"saved.py": content})
                    self.quiet("saved.py")


if __name__ == "__main__":
    unittest.main()
