"""Runs the tests of the Python client and the runner on each Python from 3.8 on.

    list       prints the Pythons
    ends       runs a selection of the tests on the oldest and the newest release, and calls between the two
    quick      also runs that selection on the others
    all        runs all tests of the client and the runner on each
    libraries  runs tests with the newest Celery, Django, pandas and other libraries that Debian has: see libraries.py

Versions such as 3.8 3.14 after the command select some of them. The Pythons are those on the PATH, those of pyenv and
uv, and the other versions that Debian has: see debian_pythons.py. The end of the output says what ran and what did not.
"""

import os
import re
import shlex
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Dict, Iterator, List, NamedTuple, Optional, Sequence

import debian_pythons
import libraries

OLDEST = 8  # versions are given by their minor number
ROOT = Path(__file__).resolve().parent.parent
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "pytasks-pythons"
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


class Python(NamedTuple):
    minor: int
    version: str  # such as 3.14.1 or 3.15.0a2
    path: str

    @property
    def is_released(self) -> bool:
        return not re.search("[a-z]", self.version)


def probe(program: Path) -> Optional[Python]:
    """Returns None if a program is no CPython 3. It may be a shim of pyenv for a version that is not selected."""
    code = "import platform, sys; print(sys.implementation.name, platform.python_version(), sys.executable)"
    try:
        output = subprocess.run([str(program), "-I", "-c", code], capture_output=True, text=True, timeout=60).stdout
    except (OSError, subprocess.TimeoutExpired):
        return None
    match = re.fullmatch(r"cpython (3\.(\d+)\S*) (.+)\n", output)
    return Python(int(match[2]), match[1], match[3]) if match else None


def installed() -> Iterator[Path]:
    """Yields the programs that may be Pythons. The PATH comes last, because shims are slow."""
    data = Path(os.environ.get("XDG_DATA_HOME") or Path.home() / ".local/share")
    pyenv = Path(os.environ.get("PYENV_ROOT") or Path.home() / ".pyenv") / "versions"
    uv = Path(os.environ.get("UV_PYTHON_INSTALL_DIR") or data / "uv/python")
    for folder in [*sorted(pyenv.glob("*/bin")), *sorted(uv.glob("*/bin")), *map(Path, os.get_exec_path())]:
        yield from sorted(folder.glob("python3.*"))


def add(found: Dict[int, Python], programs: Sequence[Path]) -> None:
    """Adds the versions that are still missing."""
    for program in programs:
        name = re.fullmatch(r"python3\.(\d+)", program.name)
        if name and int(name[1]) >= OLDEST and int(name[1]) not in found:
            python = probe(program)
            if python:
                found[python.minor] = python


def passes(python: Python, command: List[str], caller: Optional[Python] = None) -> bool:
    """Runs tests with a Python as the python3 on the PATH. It prints their output only if they fail."""
    folder = CACHE / "path" / python.version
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
    """Runs tests and prints a line about them. Failures on a Python that is not released yet do not count."""
    began = time.monotonic()
    passed = all([passes(python, command, caller) for command in commands])
    counts = python.is_released and (caller is None or caller.is_released)
    outcome = "ok" if passed else "FAIL" if counts else "failed, but this Python is not released yet"
    print("%-42s %s (%.0f s)" % (title, outcome, time.monotonic() - began), flush=True)
    return passed or not counts


def main(arguments: List[str]) -> int:
    if arguments == ["libraries"]:
        return libraries.run(CACHE)
    command, *versions = arguments or [""]
    if command not in ("list", "ends", "quick", "all") or not all(re.fullmatch(r"3\.\d+", v) for v in versions):
        sys.exit(__doc__)
    found: Dict[int, Python] = {}
    add(found, list(installed()))
    programs, problems = debian_pythons.get(CACHE, lambda minor: minor >= OLDEST and minor not in found)
    add(found, programs)
    wanted = sorted({int(version[2:]) for version in versions}) or range(OLDEST, max(found, default=OLDEST) + 1)
    pythons = [found[minor] for minor in wanted if minor in found]
    released = [python for python in pythons if python.is_released]
    if command == "ends":
        pythons = released[:1] + released[1:][-1:]

    runs = []
    with ThreadPoolExecutor(1 if command == "all" else 2) as pool:  # the selection keeps only one CPU busy
        for python in pythons:
            if command == "list":
                print(python.version, python.path)
            else:
                runs.append(pool.submit(run, "Python " + python.version, python, ALL if command == "all" else QUICK))
        if command != "list" and len(released) > 1:
            for caller, node in (released[0], released[-1]), (released[-1], released[0]):
                title = "Python %s calls a node with %s" % (caller.version, node.version)
                runs.append(pool.submit(run, title, node, [MIXED], caller))
    results = [done.result() for done in runs]

    for minor in wanted:
        if minor not in found:
            print("not run: Python 3.%d, which this machine lacks; pyenv or uv can install it" % minor)
    for problem in problems:
        print("not run:", problem)
    return 0 if pythons and all(results) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
