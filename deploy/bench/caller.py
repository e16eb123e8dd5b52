"""Calls Python functions through one system: one thread starts a task for each call, and collects the results.

Usage: caller.py SYSTEM URL. Each line of input asks for a run, and a line of output has its times. This is a process of
its own, so that each pytasks binary gets its own client, and no threads or garbage of another system are around.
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
from functools import partial
from importlib import import_module
from operator import methodcaller
from typing import Any, Callable

import bench_work

CPUS = len(os.sched_getaffinity(0))
FUNCTIONS = {"double": bench_work.double, "burn": bench_work.burn}

Submit = Callable[[int], Any]  # returns a future


def celery_app(url: str) -> Any:
    app = import_module("celery").Celery(broker=url, backend=url)
    for name, function in FUNCTIONS.items():
        app.task(function, name=name)
    return app


def connect(system: str, url: str) -> dict[str, Submit]:
    if system == "pytasks":
        module = import_module("pytasks").Cluster(url).work.main
        return {name: getattr(module, name).submit for name in FUNCTIONS}
    if system == "celery":
        app = celery_app(url)
        return {name: app.tasks[name].delay for name in FUNCTIONS}
    if system == "dask":
        client = import_module("distributed").Client(
            n_workers=CPUS, threads_per_worker=1, host="127.0.0.1", local_directory=os.getcwd(),
            dashboard_address="127.0.0.1:0", worker_dashboard_address="127.0.0.1:0",
            scheduler_kwargs={"dashboard": False})
        # Without pure=False, Dask would remember the results of earlier calls.
        return {name: partial(client.submit, function, pure=False) for name, function in FUNCTIONS.items()}
    pool = ProcessPoolExecutor(CPUS, multiprocessing.get_context("spawn"))
    return {name: partial(pool.submit, function) for name, function in FUNCTIONS.items()}


def run(submit: Submit, result: Callable[[Any], int], tasks: int, one_by_one: bool) -> dict[str, float]:
    results, calls = [], []
    start = time.perf_counter()
    if one_by_one:
        for x in range(tasks):
            begin = time.perf_counter()
            results.append(result(submit(x)))
            calls.append(time.perf_counter() - begin)
    else:
        futures = [submit(x) for x in range(tasks)]
        results = [result(future) for future in futures]
    took = time.perf_counter() - start
    for x, got in enumerate(results):
        if got != 2 * x:
            raise ValueError(f"task {x} returned {got!r}, want {2 * x}")
    return {"seconds": took, "median_call": statistics.median(calls or [0])}


def main(system: str, url: str) -> None:
    if system == "celery-worker":
        celery_app(url).worker_main(["worker", f"--concurrency={CPUS}", "--loglevel=warning", "--without-mingle"])
        return
    submits, result = connect(system, url), methodcaller("get" if system == "celery" else "result")
    for line in sys.stdin:
        function, tasks, one_by_one = json.loads(line)
        timing = run(submits[function], result, tasks, one_by_one)
        # Dask and Celery send messages when futures are deleted. That work must not fall into the next run.
        gc.collect()
        result(submits["double"](0))
        print(json.dumps(timing), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
