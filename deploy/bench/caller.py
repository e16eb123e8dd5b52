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

import bench_work
from jobs import Jobs, check_doubles
from rows import CPUS

SHARED_CALLS = 200


def connect(system: str, url: str) -> Any:
    """Returns an executor, a class of peers.py, or something that has the tasks as attributes."""
    if system == "pool":
        return ProcessPoolExecutor(CPUS, multiprocessing.get_context("spawn"))
    if system in ("ray", "hq"):
        return getattr(import_module("peers"), "Ray" if system == "ray" else "HyperQueue")()
    if system in ("dask", "scatter"):
        client = import_module("distributed").Client
        return client(url) if url else client(
            n_workers=CPUS, threads_per_worker=1, host="127.0.0.1", local_directory=os.getcwd(),
            dashboard_address="127.0.0.1:0", worker_dashboard_address="127.0.0.1:0",
            scheduler_kwargs={"dashboard": False})
    if system == "pack":
        return import_module("pytasks").Cluster(url).work.main
    os.environ["PYTASKS_ADDR"] = url
    options = {"where": json.loads(os.environ["BENCH_WHERE"])} if "BENCH_WHERE" in os.environ else {}
    return import_module("pytasks").Executor(**options) if system == "executor" else import_module("main")


class Calls(Jobs):
    """Adds the loads of single calls and of single values to the jobs."""

    def address(self) -> str:
        return str(self.client.scheduler.address)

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

    def prepare(self, kind: str, count: int) -> None:
        """Makes a new value. This and check are requests of their own, so that only the calls are measured."""
        random = import_module("numpy").random.default_rng()
        self.value: Any = range(count) if kind == "tiny" else random.random(count)
        if kind == "frame":
            columns = {column: random.random(count) for column in "abc"}
            columns.update({column: random.integers(1 << 62, size=count) for column in "de"})
            self.value = import_module("pandas").DataFrame(columns)

    def send(self, kind: str) -> float:
        """Returns the seconds that the calls with this value take."""
        begin, client, value, starts = time.perf_counter(), self.client, self.value, range(SHARED_CALLS)
        if self.system == "scatter":
            value = client.scatter(value, broadcast=kind == "shared")
        if kind == "tiny":
            self.result: Any = list(client.map(bench_work.double, value))
        elif self.system == "task" and kind == "shared":
            self.result = list(client.sample.map(starts, array=value))
        elif self.system == "task":
            self.result = client.negate.remote(value)
        elif kind == "shared":
            gather = client.gather if self.system == "scatter" else list
            self.result = gather(client.map(bench_work.sample, starts, [value] * SHARED_CALLS))
        else:
            self.result = client.submit(bench_work.negate, value).result()
        return time.perf_counter() - begin

    def check(self, kind: str) -> bool:
        value, result = vars(self).pop("value"), vars(self).pop("result")
        if kind == "tiny":
            return bool(result == [2 * x for x in value])
        if kind == "shared":
            return bool(result == [bench_work.sample(start, value) for start in range(SHARED_CALLS)])
        return bool(result.equals(-value) if kind == "frame" else (result == -value).all())


if __name__ == "__main__":
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # some systems print
    calls = Calls(sys.argv[1], connect(*sys.argv[1:]))
    for line in sys.stdin:
        method, *args = json.loads(line)
        print(json.dumps(getattr(calls, method)(*args)), file=answers, flush=True)
