"""The ordinary mistakes of a new user end in a few lines."""

import os
import subprocess
import sys
import unittest

from tools import ProgramTest

GUARD = "if __name__ == '__main__':\n    "
TASK = "import pytasks, threading\n@pytasks.task\ndef work(x): return 1 / x\n"
POOL = "with pytasks.Pool(1) as pool: pool.map(work, [%s])"


class Mistakes(ProgramTest):
    def fails(self, source, message, *options, **variables):
        self.write({"job.py": source, "site-packages/only_here.py": ""})
        done = subprocess.run(
            [sys.executable, *options, "job.py"], cwd=self.folder, env={**os.environ, **variables},
            capture_output=True, text=True, timeout=120,
        )
        self.assertIn(message, done.stderr)
        return done.stderr

    def short(self, source, message, tracebacks=1, **variables):
        text = self.fails(source, message, **variables)
        self.assertNotIn("pytasks/_", text)
        self.assertIn('job.py", line', text)
        self.assertEqual(text.count(message), tracebacks, text)
        self.assertLessEqual(len([line for line in text.splitlines() if line.strip(" ^~")]), 8 * tracebacks, text)

    def test_task(self):
        self.short(TASK + "work.remote(1)", "put such calls below")
        self.short(TASK + GUARD + "work.remote()", "missing a required argument")
        self.short(TASK + GUARD + "work.remote(1)", "This token is invalid. ", PYTASKS_TOKEN="wrong")

    def test_loop_of_lost_calls(self):
        loop = "futures = [work.submit(n) for n in range(30)]\npytasks.cluster._queue.submitter.flush()\ndel futures"
        text = self.fails(TASK + loop, "tasks were not submitted")
        self.assertLessEqual(text.count("put such calls below"), 2, text)

    def test_pool(self):
        self.short(TASK + GUARD + POOL % "threading.Lock()", "cannot pickle")
        self.short(TASK + GUARD + POOL.replace("map", "starmap") % "()", "missing 1 required")
        self.short(TASK + GUARD + POOL % "bytes(2 << 20)", "This token is invalid. ", PYTASKS_TOKEN="wrong")
        missing = "import sys\nsys.path.append('site-packages')\nimport only_here\n"
        missing += TASK.replace("/ x", "/ only_here.N")
        self.short(missing + GUARD + POOL % 1, "'only_here'\n", tracebacks=2)
        version = missing.replace("only_here.N", "getattr(only_here, '__version__', 1)")
        self.fails(version + GUARD + POOL % 1, 'use environment="local"')
        loop = "import joblib; pytasks.joblib_backend(); joblib.Parallel()([joblib.delayed(work)(1)])"
        self.short(missing + GUARD + loop, "'only_here'\n", tracebacks=2)
        self.assertNotIn("parallel.py", self.fails(TASK + GUARD + loop.replace("(1)", "(0)"), "line 3, in work"))

    def test_what_stays(self):
        self.assertIn("line 3, in work", self.fails(TASK + GUARD + POOL % 0, "ZeroDivisionError"))
        self.assertIn("pytasks/_", self.fails(TASK + GUARD + "work.remote()", "missing a required", "-X", "dev"))


if __name__ == "__main__":
    unittest.main()
