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
def fixed(): return len(pd.DataFrame({"a": range(10)}).query("a > @LIMIT"))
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


if __name__ == "__main__":
    unittest.main()
