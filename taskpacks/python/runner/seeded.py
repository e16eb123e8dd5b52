"""Starts the runner for a script. Its workers need a fixed hash seed, which python -I ignores: see interpreter.go.

    python -s -u -B seeded.py runner.VERSION.pyc ARGUMENT...

The runner then finds the same sys.path, sys.argv and environment as with -I."""

import marshal
import os
import sys

RESTORE = "_PYTASKS_RESTORE_"  # begins the variables that hold the real values of others; "" means not set
HEADER = 16  # bytes of a .pyc file

if not getattr(sys.flags, "safe_path", False):  # before Python 3.11
    del sys.path[0]
for key in [key for key in os.environ if key.startswith(RESTORE)]:
    os.environ[key[len(RESTORE):]] = os.environ.pop(key)
    if not os.environ[key[len(RESTORE):]]:
        del os.environ[key[len(RESTORE):]]
del sys.argv[0]
__file__ = sys.argv[0]  # multiprocessing runs this file in the processes that it spawns
with open(__file__, "rb") as file:
    runner = marshal.loads(file.read()[HEADER:])
exec(runner)
