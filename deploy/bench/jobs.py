"""Whole jobs, each written the way that is fastest for its system. They run in caller.py.

A job returns the seconds from its first submission to its last result, and checks the results afterwards. Its data is
new each time, so that no system has it already.
"""

from __future__ import annotations

import os
import time
from functools import partial
from importlib import import_module
from typing import Any, Callable

import bench_work
from rows import CPUS, STENCIL_WIDTH


def timed(work: Callable[[], Any], want: Any, same: Callable[[Any, Any], Any] = lambda a, b: a == b) -> float:
    begin = time.perf_counter()
    got = work()
    took = time.perf_counter() - begin
    if not same(got, want):
        raise ValueError(f"got {got!r:.200}, want {want!r:.200}")
    return took


class Jobs:
    """The client is that of Dask, an executor, or for the system task a module with the tasks."""

    def __init__(self, system: str, client: Any) -> None:
        self.system, self.client = system, client

    def map(self, function: str, values: Any) -> list[Any]:
        if self.system == "dask":
            return list(self.client.gather(self.client.map(getattr(bench_work, function), values, pure=False)))
        if self.system == "task":
            return list(getattr(self.client, function).map(values))
        return list(self.client.map(getattr(bench_work, function), values))

    def scheduler(self) -> Any:
        if self.system == "dask":
            return self.client.get
        fallback = partial(import_module("dask.local").get_async, self.client.submit, 2 * CPUS)
        return getattr(import_module("pytasks"), "dask_get", fallback)

    def lacks(self, job: str) -> str:
        """Returns what an earlier client lacks for a job."""
        if job in ("array", "stencil") and not hasattr(import_module("pytasks"), "dask_get"):
            return "dask_get"
        if job == "chain":
            first = self.client.step.submit(0, 0)
            try:
                self.client.step.submit(0, first)
            except (TypeError, ValueError):
                return "futures as arguments"
        return ""

    def arrays(self, count: int, size: int) -> float:
        """Sends arrays of this many bytes there and back. For Dask, the fastest of its ways counts."""
        numpy, client = import_module("numpy"), self.client

        def scattered(values: list[Any], direct: bool) -> Any:
            futures = client.scatter(values, direct=direct, hash=False)
            return client.gather(client.map(bench_work.negate, futures, pure=False), direct=direct)

        ways: list[Callable[[list[Any]], Any]] = [partial(self.map, "negate")]
        if self.system == "dask":  # it copies an argument several times, so that only suits small ones
            ways = [partial(scattered, direct=True), partial(scattered, direct=False), *ways[:size < 1e6]]
        times = []
        for way in ways:
            values = [numpy.random.default_rng().random(size // 8) for _ in range(count)]
            times.append(timed(partial(way, values), [-value for value in values], numpy.array_equal))
        return min(times)

    def maps(self, function: str, count: int, calls: int) -> float:
        """Runs one map after the other."""
        inputs = [range(i * calls, (i + 1) * calls) for i in range(count)]
        return timed(lambda: [self.map(function, xs) for xs in inputs], [[2 * x for x in xs] for xs in inputs])

    def array(self, side: int) -> float:
        x = import_module("dask.array").random.random((side, side), chunks=1000)
        spread = (x + x.T - x.mean(axis=0)).std()
        earlier = self.system != "dask" and self.lacks("array")
        compute = partial(spread.compute, scheduler=self.client if earlier else self.scheduler())
        return timed(compute, spread.compute(scheduler="sync"), lambda got, want: abs(got - want) < 1e-12)

    def chain(self, steps: int, seconds: float) -> float:
        """Each step takes the future of the one before it."""
        if self.system == "dask":
            submit = partial(self.client.submit, bench_work.step, pure=False)
        else:
            submit = self.client.step.submit
        first = want = int.from_bytes(os.urandom(3), "big")
        for _ in range(steps):
            want = bench_work.step(0, want)

        def work() -> Any:
            value: Any = first
            for _ in range(steps):
                value = submit(seconds, value)
            return value.result()

        return timed(work, want)

    def stencil(self, tasks: int, seconds: float) -> float:
        """Each task reads three neighbours in the row before it, or two at an edge."""
        name, columns = f"stencil-{os.urandom(8).hex()}", range(STENCIL_WIDTH)
        graph: dict[Any, Any] = {}
        keys: list[Any] = list(os.urandom(STENCIL_WIDTH))
        want = list(keys)
        for row in range(tasks // STENCIL_WIDTH):
            near = [slice(max(0, column - 1), column + 2) for column in columns]
            graph.update({(name, row, i): (bench_work.step, seconds, *keys[near[i]]) for i in columns})
            keys, want = [(name, row, i) for i in columns], [bench_work.step(0, *want[part]) for part in near]
        get = self.scheduler()
        return timed(lambda: list(get(graph, keys)), want)
