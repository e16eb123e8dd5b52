"""Prints what a worker does from one call to the next, for @task and for an Executor."""

from __future__ import annotations

import json
import sys
import time
from typing import Callable

import counter
import pytasks
from pytasks._checks.written_files import FINE_TIMESTAMP_SLACK_NS


def read(name: str) -> int:
    if name == "modules":
        return sum(module.partition(".")[0] in counter.OURS for module in sys.modules)
    return int(getattr(sys, "counts")[name])


@pytasks.task
def read_in_task(name: str) -> int:
    return read(name)


def measure(call: Callable[[str], int]) -> dict[str, int]:
    """A call that waits for a CPU also reports its times, and the first ones prepare something. So the least counts."""
    costs = {"modules": call("modules")}
    time.sleep(FINE_TIMESTAMP_SLACK_NS / 1e9)  # for that long after its first call, a worker lists its folder each time
    for name in "functions", "os", "frames":
        totals = [call(name) for _ in range(40)]
        costs[name] = min(after - before for before, after in zip(totals, totals[1:]))
    return costs


if __name__ == "__main__":
    costs = {"@task": measure(read_in_task.remote)}
    with pytasks.Executor() as pool:
        costs["Executor"] = measure(lambda name: pool.submit(read, name).result())
    print(json.dumps(costs))
