"""Runs the tests of the Python client and the runner on each Python from 3.8 on.

    ends    runs a selection of the tests on the oldest and the newest release, and calls between the two
    quick   runs that selection on the releases between them
    all     runs all tests of the client and the runner on each

Versions such as 3.8 3.14 after the command select some of them. tools.py installs those that the machine lacks.
"""

import os
import re
import shlex
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import List, Optional

import tools
from tools import Python

OLDEST, NEWEST = 8, 15  # versions are given by their minor number
ROOT = tools.CI.parent
RUNNER, CLIENT = str(ROOT / "taskpacks/python"), str(ROOT / "taskpacks/python/client")
GO_TEST = ["go", "test", "-vet", "off", "-count", "1", "-timeout", "20m"]
UNITTEST = ["env", "PYTHONPATH=%s:%s/tests" % (CLIENT, CLIENT), "python3", "-B", "-m", "unittest"]
COMPILE = ["python3", "-m", "compileall", "-q", CLIENT + "/pytasks"]  # or each program of the tests would do it

# The tests whose subject differs most between versions: annotations, syntax trees and exceptions.
QUICK = [
    COMPILE,
    [*GO_TEST, RUNNER, "-run", "^Test(Annotations|Arguments|Signatures)"],
    [*UNITTEST, "test_annotations", "test_code", "test_exceptions", "test_scripts"],
]
ALL = [[*GO_TEST, RUNNER, CLIENT]]
# A program with the Python in PYTASKS_TEST_CALLER calls a node that has the python3 on the PATH.
MIXED = [*GO_TEST, "./node/test/packs", "./node/test/executor", "-run", "^TestCallerWithAnotherPython$"]


def passes(python: Python, command: List[str], caller: Optional[Python] = None) -> bool:
    """Runs tests with a Python as the python3 on the PATH. It prints their output only if they fail."""
    folder = tools.CACHE / "path" / python.version
    folder.mkdir(parents=True, exist_ok=True)
    new = folder / ("%d-%d" % (os.getpid(), threading.get_ident()))
    new.write_text('#!/bin/sh\nexec %s "$@"\n' % shlex.quote(python.path))  # venv would take a link for the real one
    new.chmod(0o755)
    new.replace(folder / "python3")
    environment = {**os.environ, "PATH": os.pathsep.join([str(folder), *os.get_exec_path()])}
    if caller:
        environment["PYTASKS_TEST_CALLER"] = caller.path
    done = subprocess.run(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    output = done.stdout.decode(errors="replace")
    passed = done.returncode == 0 and "no tests to run" not in output
    if not passed:
        print("=== Python %s: %s\n%s" % (python.version, " ".join(command), output))
    return passed


def run(title: str, python: Python, commands: List[List[str]], caller: Optional[Python] = None) -> bool:
    """Runs tests and prints a line about them."""
    began = time.monotonic()
    passed = all([passes(python, command, caller) for command in commands])
    print("%-42s %s (%.0f s)" % (title, "ok" if passed else "FAIL", time.monotonic() - began), flush=True)
    return passed


def main(arguments: List[str]) -> int:
    command, *versions = arguments or [""]
    minors = {"ends": [OLDEST, NEWEST], "quick": range(OLDEST + 1, NEWEST), "all": range(OLDEST, NEWEST + 1)}
    if command not in minors or not all(re.fullmatch(r"3\.\d+", version) for version in versions):
        sys.exit(__doc__)
    pythons = [tools.python(minor) for minor in sorted({int(version[2:]) for version in versions}) or minors[command]]

    with ThreadPoolExecutor(1 if command == "all" else 2) as pool:  # the selection keeps only one CPU busy
        runs = [pool.submit(run, "Python " + one.version, one, ALL if command == "all" else QUICK) for one in pythons]
        if command != "quick" and len(pythons) > 1:
            for caller, node in (pythons[0], pythons[-1]), (pythons[-1], pythons[0]):
                title = "Python %s calls a node with %s" % (caller.version, node.version)
                runs.append(pool.submit(run, title, node, [MIXED], caller))
    return 0 if all(done.result() for done in runs) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
