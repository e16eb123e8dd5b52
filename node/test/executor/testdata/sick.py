"""Calls a function that fails on the node in the first argument."""

import os
import sys
import time

import pytasks


def query(sick, seconds):
    if os.environ["PYTASKS_NODE"] == sick:
        raise ConnectionError("no route to the database")
    time.sleep(seconds)


def failures(count, seconds, **options):
    with pytasks.Executor(**options) as pool:
        calls = [pool.submit(query, sys.argv[1], seconds) for _ in range(count)]
        return sum(call.exception() is not None for call in calls)


if __name__ == "__main__":
    slow, short, twice = failures(120, 0.15), failures(3000, 0.001), failures(30, 0.15, max_attempts=2)
    print("failed:", slow, short, twice)
    assert 0 < slow <= 30 and short <= 90 and twice == 0
