"""What the workers of a local pool inherit from the process of the program."""

import unittest

from tools import ProgramTest

START = """
import os, sys
import pytasks

def look(name="OMP_NUM_THREADS"):
    mask = os.umask(0)
    os.umask(mask)
    return "%03o" % mask, os.environ.get(name)

def initialize():
    os.umask(0o007)
    os.environ["OMP_NUM_THREADS"] = "7"

if __name__ == "__main__":
    os.umask(0o027)
"""


class Inherited(ProgramTest):
    def test_umask_and_threads(self):
        self.write({"job.py": START + """
    os.environ["OMP_NUM_THREADS"] = "3"
    with pytasks.Executor(1) as pool:
        print(*pool.submit(look).result(), pool.submit(look, "MKL_NUM_THREADS").result()[1])
    with pytasks.Pool(1, initialize) as pool:
        print(*pool.apply(look), *pool.apply(look))
    pool = pytasks.Pool(1)  # a local one starts its processes here
    os.umask(0o022)
    del os.environ["OMP_NUM_THREADS"]
    with pool:
        print(*pool.apply(look))
"""})
        # A variable from the shell describes this machine.
        self.assertEqual(self.quiet("job.py", MKL_NUM_THREADS="64"), "027 3 1\n007 7 007 7\n027 3")

    def test_joblib(self):
        self.write({"job.py": START + """
    import joblib
    with pytasks.joblib_backend():
        os.environ["NUMBA_NUM_THREADS"] = "3"
        print(*joblib.Parallel(2)([joblib.delayed(look)("NUMBA_NUM_THREADS")])[0])
        os.umask(0o002)
        del os.environ["NUMBA_NUM_THREADS"]
        print(*joblib.Parallel(2)([joblib.delayed(look)("NUMBA_NUM_THREADS")])[0])
"""})
        self.assertEqual(self.quiet("job.py"), "027 3\n002 1")

    def test_library_has_read_the_variable(self):
        self.write({"job.py": "import numpy" + START + """
    for threads in "1", "3":
        os.environ["OMP_NUM_THREADS"] = threads
        with pytasks.Executor(1) as pool:
            pool.submit(look).result(), pool.submit(look).result()
"""})
        warnings = self.python("job.py", OMP_NUM_THREADS="2")[1]
        self.assertEqual(warnings.count("RuntimeWarning: "), 1, warnings)
        self.assertIn("imported numpy with OMP_NUM_THREADS=1, before it got this program's value 3", warnings)


if __name__ == "__main__":
    unittest.main()
