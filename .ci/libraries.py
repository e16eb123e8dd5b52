"""Repeats the tests that use libraries with other releases than those of .ci/libraries.lock.

    newest   with the newest releases in the package index
    old      with those of this machine's Debian, and with calls between them and the locked ones

The nodes and programs of these tests use the Python in PYTASKS_TEST_PYTHON, and with PYTASKS_TEST_CALLER, the programs
use that one.
"""

import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path
from typing import Dict, List, Set

import tools

ROOT = tools.CI.parent
DEBIAN = "/usr/bin/python3"

# The tests of each package; none stands for all.
Tests = Dict[str, List[str]]
OLD_ADAPTERS: Tests = {"node/test/celery": [], "node/test/celerycore": []}
OLD_SCIENCE: Tests = {
    "node/test/pools": ["TestJoblib"],
    "node/test/values": ["TestEverydayValues", "TestThreeNodes"],
    "taskpacks/python/client": ["TestExactLibraries", "TestExactResultsOfSciPy"],
}
MIXED: Tests = {"node/test/values": ["TestEverydayValues"]}
COUNTS = r"\d+ (values are right|estimators|equal)"  # the lines of tests that are worth printing


def passes(title: str, tests: Tests, **variables: str) -> bool:
    print("=== " + title, flush=True)
    began, file = time.monotonic(), ROOT / ("build/test-%s.json" % re.sub(r"\W+", "-", title))
    names = [name for selected in tests.values() for name in selected]
    variables.update(RESULTS=str(file), PACKAGES=" ".join("./" + package for package in tests), SLOW_TESTS="1")
    command = [".ci/test", "-short", "-timeout", "40m", "-run", "^(%s)$" % "|".join(names) if names else "."]
    passed = subprocess.call(command, cwd=ROOT, env={**os.environ, **variables}) == 0

    events = [json.loads(line) for line in file.read_text(encoding="utf-8").splitlines()]
    for event in events:
        if re.search(COUNTS, event.get("Output", "")):
            print(event["Output"].strip())
    finished = {event.get("Test") for event in events if event["Action"] in ("pass", "fail")}
    missing = [name for name in names if name not in finished]
    if missing:
        print("not run:", ", ".join(missing))
    passed = passed and not missing
    print("%s: %s (%.0f s)" % (title, "ok" if passed else "FAIL", time.monotonic() - began), flush=True)
    return passed


def users_of_libraries() -> Tests:
    found = subprocess.check_output(["git", "grep", "-lF", "libraries.Python()", "*.go"], cwd=ROOT, text=True)
    return {os.path.dirname(file): [] for file in found.splitlines()}


def pins(lock: Path) -> Set[str]:
    return set(re.findall(r"(?m)^\S+==\S+", lock.read_text(encoding="utf-8")))


def newest() -> bool:
    lock = tools.CACHE / "newest.lock"
    tools.lock_newest(lock)
    newer = sorted(pins(lock) - pins(tools.LOCK))
    if not newer:
        print(".ci/libraries.lock has the newest release of each library, so the other steps test them.")
        return True
    print("newer than .ci/libraries.lock:", *newer)
    return passes("newest libraries", users_of_libraries(), PYTASKS_TEST_PYTHON=str(tools.environment("newest", lock)))


def old() -> bool:
    locked = str(tools.environment("libraries", tools.LOCK))
    return all([
        passes("old adapters", OLD_ADAPTERS, PYTASKS_TEST_PYTHON=DEBIAN),
        passes("old science", OLD_SCIENCE, PYTASKS_TEST_PYTHON=DEBIAN),
        passes("old caller, new node", MIXED, PYTASKS_TEST_CALLER=DEBIAN, PYTASKS_TEST_PYTHON=locked),
        passes("new caller, old node", MIXED, PYTASKS_TEST_CALLER=locked, PYTASKS_TEST_PYTHON=DEBIAN),
    ])


if __name__ == "__main__":
    if sys.argv[1:] not in (["newest"], ["old"]):
        sys.exit(__doc__)
    sys.exit(not (newest() if sys.argv[1] == "newest" else old()))
