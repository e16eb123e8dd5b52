"""Makes as many calls in the named run "study" as the first argument says, and prints their random results.

Saved results belong to this exact text, so never change it. With --leave, it also leaves two graphs in the run "later",
which wait for the label runs=open. They keep the cluster from deleting this script after 30 days."""

import json
import os
import sys
import time

import pytasks

GATE = {"runs": "open"}


@pytasks.task
def draw(n: int) -> str:
    return os.urandom(4).hex()


def sample(n):
    return os.urandom(4).hex()


@pytasks.task
def digits(n: int) -> str:
    return "0123456789" * n


@pytasks.task
def check_digits(parts: list) -> None:
    assert parts == ["0123456789" * 10_000, "0123456789"]


def check_set(value):
    assert value == {0, 1, 2}


def leave():
    """Ends like a killed program, which cancels nothing."""
    with pytasks.run("later"):
        parts = [digits.options(readers=1).submit(10_000), digits.submit(1)]  # the first stays on its node
        check_digits.options(where=GATE).submit(parts)
        pool = pytasks.Executor(2, where=GATE, tags=["later"])
        pool.submit(check_set, pool.submit(set, range(3)))
        while len(list(pytasks.cluster.tasks(tag="later"))) < 2:
            time.sleep(0.05)
        os._exit(0)


def main():
    numbers = range(int(sys.argv[1]))
    with pytasks.run("study"), pytasks.Executor(2) as pool:
        print(json.dumps({"task": list(draw.map(numbers)), "executor": list(pool.map(sample, numbers))}), flush=True)
    if "--leave" in sys.argv:
        leave()


if __name__ == "__main__":
    main()
