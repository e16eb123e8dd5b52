"""Prints the Go packages of a group. Each package is in exactly one.

    base       make test: all outside node/test, and node/test/smoke
    costs      make test-costs: node/test/costs
    clusters   make test-clusters: the rest of node/test
"""

import subprocess
import sys

SMOKE = "node/test/smoke"


def group_of(folder: str) -> str:
    if folder == SMOKE or not folder.startswith("node/test/"):
        return "base"
    return "costs" if folder == "node/test/costs" else "clusters"


if __name__ == "__main__":
    paths = subprocess.check_output(["go", "list", "./..."], text=True).split()
    members = [path for path in paths if [group_of(path.partition("/")[2])] == sys.argv[1:]]
    if not members:
        sys.exit(__doc__)
    print(*members, sep="\n")
