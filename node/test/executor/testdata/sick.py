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


def short_query(sick):
    query(sick, 0.001)


def failures_in_chunks():
    """The node falls sick when short calls already share their tasks."""
    with pytasks.Executor() as pool:
        for sick in "", sys.argv[1]:
            calls = [pool.submit(short_query, sick) for _ in range(3000)]
            failed = sum(call.exception() is not None for call in calls)
    return failed


if __name__ == "__main__":
    slow, twice, short = failures(120, 0.15), failures(30, 0.15, max_attempts=2), failures_in_chunks()
    print("failed:", slow, twice, short)
    assert 0 < slow <= 30 and twice == 0 and short <= 90
