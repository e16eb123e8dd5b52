"""Whole jobs, each written the way that is fastest for its system. They run in caller.py.

A job returns the seconds from its first submission to its last result, and checks the results afterwards. Its data is
new each time, so that no system has it already.
"""

from __future__ import annotations

import itertools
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


def check_doubles(results: list[int], count: int) -> None:
    for x, got in itertools.zip_longest(range(count), results):
        if x is None or got != 2 * x:
            raise ValueError(f"task {x} of {count} returned {got!r}")


class Jobs:
    """The client is what caller.connect returns for the system."""

    def __init__(self, system: str, client: Any) -> None:
        self.system, self.client = system, client

    def submitter(self, function: str) -> Any:
        """Returns what starts one call, and gives a future for gather."""
        if self.system in ("celery", "pack", "task"):
            return getattr(getattr(self.client, function), "delay" if self.system == "celery" else "submit")
        if self.system in ("ray", "hq"):
            return self.client.submitter(getattr(bench_work, function))
        options = {"pure": False} if self.system == "dask" else {}  # or Dask remembers the results of earlier calls
        return partial(self.client.submit, getattr(bench_work, function), **options)

    def gather(self, futures: list[Any]) -> list[Any]:
        if self.system in ("dask", "ray", "hq"):
            return list(self.client.gather(futures))
        return [future.get() if self.system == "celery" else future.result() for future in futures]

    def map(self, function: str, values: Any) -> list[Any]:
        if self.system == "dask":
            return list(self.client.gather(self.client.map(getattr(bench_work, function), values, pure=False)))
        if self.system == "task":
            return list(getattr(self.client, function).map(values))
        return list(self.client.map(getattr(bench_work, function), values))

    def scheduler(self) -> Any:
        return self.client.get if self.system == "dask" else import_module("pytasks").dask_get

    def submits(self, count: int) -> float:
        submit = self.submitter("double")
        return timed(lambda: self.gather([submit(x) for x in range(count)]), [2 * x for x in range(count)])

    def memory(self, count: int) -> float:
        """Submits calls of a second each, and returns the peak RSS of this process in MB. Only the first few finish."""
        submit = self.submitter("wait")
        futures = [submit(x) for x in range(count)]
        check_doubles(self.gather(futures[:2 * CPUS]), 2 * CPUS)
        while True:  # a thread of the client may still be working on the calls
            before = time.process_time()
            time.sleep(1)
            if time.process_time() - before < 0.2:
                break
        for x, future in enumerate(futures if self.system != "ray" else ()):  # Ray's futures cannot say
            if future.done() and future.result() != 2 * x:
                raise ValueError(f"task {x} of {count} returned {future.result()!r}")
        with open("/proc/self/status") as status:
            return int(status.read().split("VmHWM:")[1].split()[0]) * 1024 / 1e6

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

    def results(self, count: int) -> float:
        """Gets arrays of 8 MB. The sums make this program read every byte, even if a system only maps them."""
        submit, first = self.submitter("make"), int.from_bytes(os.urandom(3), "big")
        gather: Any = partial(self.client.gather, direct=True) if self.system == "dask" else self.gather
        starts = range(first, first + count)
        want = [bench_work.make(start).sum() for start in starts]
        return timed(lambda: [array.sum() for array in gather([submit(start) for start in starts])], want)

    def shared(self, calls: int, size: int) -> float:
        """Gives one array of this many bytes to all calls. Each of them sums a different part."""
        array, client = import_module("numpy").random.default_rng().integers(1 << 63, size=size // 8), self.client

        def work() -> list[Any]:
            if self.system == "executor":
                return list(client.map(bench_work.part, [array] * calls, range(calls), [calls] * calls))
            stored = client.ray.put(array) if self.system == "ray" else client.scatter(
                array, broadcast=True, direct=True, hash=False)
            submit = self.submitter("part")
            return self.gather([submit(stored, i, calls) for i in range(calls)])

        return timed(work, [bench_work.part(array, i, calls) for i in range(calls)])

    def embed(self, files: int, texts: int, starts: int = 1) -> float:
        """Starts a new program. For one start, it returns the time until its end, and otherwise until the first result
        of the last start."""
        embedding = import_module("embedding")  # with an import statement, the model would go along with all jobs
        embedding.write_project(files, texts)
        for _ in range(starts):
            first, whole = embedding.run(self.system, self.client.cluster.address if self.system == "ray" else "")
            embedding.check(texts)
        return float(whole if starts == 1 else first)

    def maps(self, function: str, count: int, calls: int) -> float:
        """Runs one map after the other."""
        inputs = [range(i * calls, (i + 1) * calls) for i in range(count)]
        return timed(lambda: [self.map(function, xs) for xs in inputs], [[2 * x for x in xs] for xs in inputs])

    def emcee(self, steps: int) -> float:
        def sample(function: Callable[[Any], float], pool: Any) -> Any:
            random = import_module("numpy").random
            random.seed(1)
            sampler = import_module("emcee").EnsembleSampler(32, 3, function, pool=pool)
            return sampler.run_mcmc(random.rand(32, 3), steps).coords.tolist()

        return timed(partial(sample, bench_work.likelihood, self.client), sample(bench_work.gauss, None))

    def sleepers(self, slots: int, seconds: float, each: int, measure: str) -> float:
        """Gives each slot so many sleeping calls. Returns seconds for each call: those of this program's CPU, also with
        a folder, or else those in which a slot is idle."""
        os.makedirs("project/out", exist_ok=True)
        os.chdir("project")
        names = [f"out/{number}" if measure == "folder" else "" for number in range(slots * each)]
        with import_module("pytasks").Executor(**{"folder": "."} if measure == "folder" else {}) as pool:
            pause = 4.0
            while len(set(pool.map(bench_work.sleep, [pause] * slots, [""] * slots, chunksize=1))) < slots:
                pause *= 2
            cpu, begin = time.process_time(), time.perf_counter()
            count = len(list(pool.map(bench_work.sleep, [seconds] * len(names), names)))
            cpu, took = time.process_time() - cpu, time.perf_counter() - begin
        if count != len(names) or len(os.listdir("out")) != count * (measure == "folder"):
            raise ValueError("results or files are missing")
        return took / each - seconds if measure == "idle" else cpu / count

    def array(self, side: int) -> float:
        x = import_module("dask.array").random.random((side, side), chunks=1000)
        spread = (x + x.T - x.mean(axis=0)).std()
        compute = partial(spread.compute, scheduler=self.scheduler())
        return timed(compute, spread.compute(scheduler="sync"), lambda got, want: abs(got - want) < 1e-12)

    def chain(self, steps: int, seconds: float) -> float:
        """Each step takes the future of the one before it."""
        submit = self.submitter("step")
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
