"""Calls Python functions through one system, from one thread, and checks the results.

Usage: caller.py SYSTEM URL. Each line of input names a method of Calls, and a line of output has its result. This is a
process of its own, so that each pytasks binary gets its own client, and nothing of another system is around.
"""

from __future__ import annotations

import gc
import json
import multiprocessing
import os
import statistics
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from importlib import import_module
from typing import Any

from jobs import Jobs, check_doubles
from rows import CPUS


def connect(system: str, url: str) -> Any:
    """Returns an executor, a class of peers.py, or something that has the tasks as attributes."""
    if system == "pool":
        return ProcessPoolExecutor(CPUS, multiprocessing.get_context("spawn"))
    if system in ("ray", "hq"):
        return getattr(import_module("peers"), "Ray" if system == "ray" else "HyperQueue")()
    if system == "dask":
        return import_module("distributed").Client(url)
    if system == "pack":
        return import_module("pytasks").Cluster(url).work.main
    os.environ["PYTASKS_ADDR"] = url
    options = {"where": json.loads(os.environ["BENCH_WHERE"])} if "BENCH_WHERE" in os.environ else {}
    return import_module("pytasks").Executor(**options) if system == "executor" else import_module("main")


class Calls(Jobs):
    """Adds loads of any number of calls to the jobs."""

    def run(self, function: str, tasks: int, pause: float | None = None) -> list[float]:
        """Returns the seconds in all, and for a call. With a pause, even of 0, each call waits for its result."""
        submit = self.submitter(function)
        results: list[int] = []
        calls = []
        start = time.perf_counter()
        if pause is None:
            results = self.gather([submit(x) for x in range(tasks)])
        else:
            for x in range(tasks):
                if pause:
                    time.sleep(pause)
                begin = time.perf_counter()
                results += self.gather([submit(x)])
                calls.append(time.perf_counter() - begin)
        took = time.perf_counter() - start
        check_doubles(results, tasks)
        return [took, statistics.median(calls or [0])]

    def settle(self) -> None:
        """Dask and Celery send messages when futures are deleted. That work must not fall into the next run."""
        gc.collect()
        self.run("double", 1)


if __name__ == "__main__":
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # some systems print
    calls = Calls(sys.argv[1], connect(*sys.argv[1:]))
    for line in sys.stdin:
        method, *args = json.loads(line)
        print(json.dumps(getattr(calls, method)(*args)), file=answers, flush=True)
