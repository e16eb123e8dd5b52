"""Answers questions about a run of .ci/test, whose results are in FILE.

    check-skips FILE   fails if tests were skipped for a reason that CI does not allow, and lists them
    rest FILE          prints a pattern for "go test -run": the tests that -short has skipped, or may have shortened
"""

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import DefaultDict, Dict, List, Set, Tuple

# rapid tries fewer cases with -short.
SHORTENED = r"testing\.Short\(\)|\"pgregory\.net/rapid\""


def skipped_tests(results: Path) -> Dict[Tuple[str, str], str]:
    """Returns the last message of each skipped test, by package and name."""
    output: DefaultDict[Tuple[str, str], List[str]] = defaultdict(list)
    skipped = {}
    with results.open(encoding="utf-8") as lines:
        for event in map(json.loads, lines):
            if "Test" not in event:
                continue
            test = event["Package"], event["Test"]
            if event["Action"] == "output" and not event["Output"].lstrip().startswith(("=== ", "--- ")):
                if re.match(r" +\S+\.go:\d+: ", event["Output"]):  # a new message begins
                    output[test].clear()
                output[test].append(event["Output"])
            elif event["Action"] == "skip":
                skipped[test] = "".join(output[test]).strip()
    return skipped


def check_skips(results: Path) -> int:
    lines = Path(".ci/allowed-skips.txt").read_text(encoding="utf-8").splitlines()
    allowed = re.compile("|".join(line for line in lines if line and not line.startswith("#")))
    refused = {test: message for test, message in skipped_tests(results).items() if not allowed.search(message)}
    for (package, name), message in refused.items():
        print("FAIL %s %s was skipped: %s" % (package, name, message))
    if refused:
        print("CI must run these tests. Add what they need to .ci/install; see also .ci/allowed-skips.txt.")
    return 1 if refused else 0


def shortened_tests() -> Set[str]:
    """Returns the tests in files that ask for -short. If a helper asks, that is all tests of its package."""
    names: Set[str] = set()
    files = subprocess.check_output(["git", "ls-files", "--cached", "--others", "--exclude-standard", "*_test.go"])
    for path in filter(Path.exists, map(Path, files.decode().splitlines())):
        text = path.read_text(encoding="utf-8")
        if not re.search(SHORTENED, text):
            continue
        if any(shortens_others(function) for function in text.split("\nfunc ")[1:]):
            text = "".join(other.read_text(encoding="utf-8") for other in path.parent.glob("*_test.go"))
        names.update(re.findall(r"^func (Test\w*)\(", text, re.MULTILINE))
    return names


def shortens_others(function: str) -> bool:
    """Reports whether a function is a helper that does less with -short. Skips show up in the results anyway."""
    shortens = re.search(r"testing\.Short\(\)(?! \{\s+t\.Skip)|rapid\.Check\(", function)
    return bool(shortens) and not function.startswith(("Test", "Benchmark", "Fuzz"))


def print_rest(results: Path) -> int:
    names = shortened_tests() | {name.split("/")[0] for _, name in skipped_tests(results)}
    print("^(%s)$" % "|".join(sorted(names)))
    return 0


if __name__ == "__main__":
    question, file = sys.argv[1:]
    if not Path(file).exists():
        sys.exit("There are no results yet. Run make test first.")
    sys.exit({"check-skips": check_skips, "rest": print_rest}[question](Path(file)))
