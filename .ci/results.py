"""Reads the results of .ci/test from a file, and fails if tests were skipped for a reason that CI does not allow."""

import json
import re
import sys
from collections import defaultdict
from pathlib import Path
from typing import DefaultDict, Dict, List, Tuple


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


if __name__ == "__main__":
    sys.exit(check_skips(Path(sys.argv[1])))
