"""Runs tests with the newest libraries that Debian has, and between them and those of this machine's Debian.

The nodes and programs of these tests use the Python in PYTASKS_TEST_PYTHON, and with PYTASKS_TEST_CALLER, the programs
use that one. With CI=true, it fails if it cannot get the libraries, or if a test does not run.
"""

import json
import os
import re
import subprocess
import time
from pathlib import Path
from typing import Dict, List

import debian_pythons
import results

ROOT = Path(__file__).resolve().parent.parent
STABLE = "/usr/bin/python3"
IS_CI = os.environ.get("CI") == "true"
PACKAGES = "attr celery cloudpickle django joblib matplotlib msgpack numpy pandas psycopg2 pyarrow pydantic pytest"
PACKAGES += " scipy sentry-sdk sklearn tz dask xarray"
EXTRAS = "numba"  # it often lags behind NumPy and Python
MODULES = "numpy pandas pyarrow scipy pydantic joblib sklearn matplotlib celery django dask xarray".split()

# The tests of each package; none stands for all.
Tests = Dict[str, List[str]]
ADAPTERS: Tests = {"node/test/" + name: [] for name in ("celery", "celerycore", "djangotasks")}
SCIENCE: Tests = {
    "node/test/executor": ["TestExecutor", "TestDask"],
    "node/test/pools": ["TestEstimators", "TestJoblib"],
    "node/test/values": ["TestEverydayValues", "TestThreeNodes"],
    "taskpacks/python/client": ["TestExactLibraries", "TestExactResultsOfSciPy"],
}
MIXED: Tests = {"node/test/values": ["TestEverydayValues"]}
COUNTS = r"\d+ (values are right|estimators|equal)"  # the lines of tests that are worth printing


def print_versions(python: str, modules: List[str]) -> bool:
    """Returns False if a module cannot be imported. Tests would take that for a library that is not installed."""
    code = "import sys; print('Python %d.%d:' % sys.version_info[:2], ', '.join("
    code += "name + ' ' + __import__(name).__version__ for name in sys.argv[1:]))"
    return subprocess.call([python, "-I", "-c", code, *modules]) == 0


def passes(title: str, tests: Tests, **variables: str) -> bool:
    print("=== " + title, flush=True)
    began, file = time.monotonic(), ROOT / ("build/test-%s.json" % re.sub(r"\W+", "-", title))
    names = [name for selected in tests.values() for name in selected]
    variables.update(RESULTS=str(file), PACKAGES=" ".join("./" + package for package in tests))
    command = [".ci/test", "-count", "1", "-timeout", "20m", "-run", "^(%s)$" % "|".join(names) if names else "."]
    passed = subprocess.call(command, cwd=ROOT, env={"EXACT_ROUNDS": "300", **os.environ, **variables}) == 0

    events = [json.loads(line) for line in file.read_text(encoding="utf-8").splitlines()]
    for event in events:
        if re.search(COUNTS, event.get("Output", "")):
            print(event["Output"].strip())
    finished = {event.get("Test") for event in events if event["Action"] in ("pass", "fail")}
    missing = [name for name in names if name not in finished]
    # Other runs may skip what they leave to this one.
    missing += [name for (_, name), why in results.skipped_tests(file).items() if "pythons.py libraries" in why]
    if missing:
        print("not run:", ", ".join(missing))
    passed = passed and not (missing and IS_CI)
    print("%s: %s (%.0f s)" % (title, "ok" if passed else "FAIL", time.monotonic() - began), flush=True)
    return passed


def run(cache: Path) -> int:
    packages, extras = (["python3-" + name for name in names.split()] for names in (PACKAGES, EXTRAS))
    try:
        newest = str(debian_pythons.with_libraries(cache, packages, extras))
    except debian_pythons.Unavailable as err:
        print("not run: the tests with the newest libraries:", err)
        return int(IS_CI)
    if not print_versions(newest, MODULES):
        return 1
    outcomes = [
        passes("newest adapters", ADAPTERS, PYTASKS_TEST_PYTHON=newest),
        passes("newest science", SCIENCE, PYTASKS_TEST_PYTHON=newest),
    ]
    if print_versions(STABLE, ["numpy", "pandas", "scipy"]):
        for title, caller, node in ("old caller, new node", STABLE, newest), ("new caller, old node", newest, STABLE):
            outcomes.append(passes(title, MIXED, PYTASKS_TEST_CALLER=caller, PYTASKS_TEST_PYTHON=node))
    else:
        print("not run: the tests between old and new libraries; run .ci/install")
        outcomes.append(not IS_CI)
    return 0 if all(outcomes) else 1
