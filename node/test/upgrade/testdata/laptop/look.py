"""look.py RUN WORD... makes a call for each word, in a worker of its own, and prints their random results.

A word is a path to look at, a path to write after a +, or "units" to use that package."""

import os
import sys

import pytasks


def look(path: str) -> str:
    if path.startswith("+"):
        with open(path[1:], "w") as file:
            file.write("new\n")
    return "%s-%s" % (os.path.exists(path), os.urandom(8).hex())


def use_package(_: str) -> str:
    import units

    return "%s-%s" % (units.INCHES, os.urandom(8).hex())


if __name__ == "__main__":
    for word in sys.argv[2:]:
        where = "local" if word == "units" else "nodes"
        with pytasks.Executor(2, folder=".", run=sys.argv[1], max_tasks_per_child=1, environment=where) as pool:
            print(pool.submit(use_package if word == "units" else look, word).result())
