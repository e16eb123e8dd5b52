"""What is compared: the systems, the loads and the goals."""

from __future__ import annotations

import os
from typing import Any, NamedTuple

RELEASE = "c8220ab4"
COMMITS = {"release": RELEASE, "0.3.0": "8f963944"}  # of the earlier binaries
ROUND_TRIP = 0.05  # seconds to a far client or worker
WORKER_CPUS = 4  # of the only worker in rows with that delay
CPUS = len(os.sched_getaffinity(0))
STENCIL_WIDTH = 2 * CPUS

NAMES = {
    "pytasks": "pytasks",
    "other": "the binary of --other",
    "release": f"release {RELEASE}",
    "0.3.0": "release 0.3.0",
    "task": "pytasks, through @task",
    "nats": "NATS JetStream",
    "pool": "ProcessPoolExecutor",
    "celery": "Celery, Redis not synced",
    "dask": "Dask",
    "ray": "Ray, three raylets",
    "hq": "HyperQueue",
}
PEERS = ("nats", "pool", "celery", "dask", "ray", "hq")  # the systems that are not pytasks
PYTHON_PEERS = ("pool", "celery", "dask", "ray")


class Row(NamedTuple):
    title: str
    nodes: int  # of pytasks
    warm_up: int  # the least number of tasks in a run
    function: str = ""  # in bench_work.py; without one, clients and tasks are written in Go
    latency: bool = False  # each call waits for its result, and the value is a time instead of a rate
    clients: int = 1
    batch: int = 1
    pause: float = 0  # seconds before each call, in which the node ends its idle worker
    through: str = "pack"  # how the caller uses pytasks: pack, task or executor
    against: tuple[str, ...] = ()  # the systems beside pytasks and its last release, if they are not the usual ones
    job: tuple[Any, ...] = ()  # a method in jobs.py and its arguments; the value is its time
    rehearsal: tuple[Any, ...] = ()  # smaller arguments, to warm up; none if the job is a program that starts anew
    far: str = ""  # "client" or "worker" is ROUND_TRIP away from the rest
    cores: int = 0  # that the job can use; with this, the value is the shortest task that keeps half of them busy
    cpus: int = 0  # of each node, if the calls sleep
    cold: bool = False  # the time begins before the first server starts
    waiting: int = 0  # with this, the value is the memory of a program that has so many unfinished calls

    @property
    def unit(self) -> str:
        return "MB" if self.waiting else "ms" if self.latency else "tasks/s"

    @property
    def systems(self) -> tuple[str, ...]:
        usual = () if self.pause or self.cpus else PYTHON_PEERS if self.function else ("nats",)
        return ("pytasks", "other", "release", *(self.against or usual))


def job(title: str, through: str, call: tuple[Any, ...], rehearsal: tuple[Any, ...], **more: Any) -> Row:
    more.setdefault("against", ("dask",))
    return Row(title, 3, 0, "double", latency=True, through=through, job=call, rehearsal=rehearsal, **more)


def sleepers(title: str, *args: object) -> Row:
    return job(title + ", 258 slots", "executor", ("sleepers", 3 * 86, *args), (), against=(), cpus=86)


ROWS = {
    "single": Row("single tasks, 64 clients, three nodes", 3, 1000, clients=64),
    "batch": Row("batches of 100, 16 clients, three nodes", 3, 4800, clients=16, batch=100, against=("0.3.0", "nats")),
    "noop": Row("Python no-ops from one thread, three nodes", 3, 200, "double", against=("0.3.0", *PYTHON_PEERS)),
    "cpu": Row("Python tasks of 5 ms, three nodes", 3, 80, "burn", against=(*PYTHON_PEERS, "hq")),
    "call": Row("one Python call, one node", 1, 30, "double", latency=True),
    "start": Row("a Python worker's start and first call", 1, 10, "first", latency=True, pause=0.1),
    "noop1": Row("Python no-ops from one thread, one node", 1, 200, "double"),
    "cpu1": Row("Python tasks of 5 ms, one node", 1, 80, "burn"),
    "call3": Row("one Python call, three nodes", 3, 30, "double", latency=True),
    "executor": Row(
        "one call through an Executor, three nodes", 3, 30, "double", True, through="executor",
        against=("task", "ray", "hq")),
    "submit": job(
        "10,000 calls of Executor.submit, three nodes", "executor", ("submits", 10_000), (500,), against=("ray",)),
    "first": job(
        "from nothing to the first result, three nodes", "executor", (), (), against=("dask", "ray", "hq"), cold=True),
    "memory": job(
        "a program with 100,000 waiting calls", "executor", (), (), against=("pool", "ray"), waiting=100_000),
    "arrays": job(
        "100 arrays of 100 kB, client 50 ms away", "task", ("arrays", 100, 100_000), (12, 100_000), far="client"),
    "large": job(
        "80 MB there and back, worker 50 ms away", "task", ("arrays", 1, 80_000_000), (4, 2_000_000), far="worker"),
    "arrays_pool": job(
        "100 arrays of 100 kB, Executor, client 50 ms away", "executor", ("arrays", 100, 100_000), (12, 100_000),
        far="client"),
    "large_pool": job(
        "80 MB there and back, Executor, worker 50 ms away", "executor", ("arrays", 1, 80_000_000), (4, 2_000_000),
        far="worker"),
    "results": job("100 results of 8 MB, three nodes", "executor", ("results", 100), (12,), against=("dask", "ray")),
    "shared": job(
        "one array of 100 MB for 50 calls, three nodes", "executor", ("shared", 50, 100_000_000), (10, 12_000_000),
        against=("dask", "ray")),
    "naps": job("160 tasks of 30 ms, worker 50 ms away", "task", ("maps", "nap", 1, 160), ("nap", 1, 24), far="worker"),
    "array": job("dask.array of 128 MB, three nodes", "executor", ("array", 4000), (3000,)),
    "maps": job(
        "50 maps of 20 calls of 1 ms, three nodes", "executor", ("maps", "brief", 50, 20), ("brief", 10, 20),
        against=("pool", "dask")),
    "emcee": job(
        "100 steps of emcee, 32 walkers, 2 ms, three nodes", "executor", ("emcee", 100), (10,), against=("pool",)),
    "feed": sleepers("the program's CPU for a call of 0.1 s in a map", 0.1, 200, "cpu"),
    "feed_folder": sleepers("the same with a folder and one output", 0.1, 40, "folder"),
    "busy": sleepers("a slot's idle time for a call of 1 s in a map", 1, 30, "idle"),
    "embed": job(
        "a program embeds 64 files of 32 texts, three nodes", "executor", ("embed", 64, 32), (),
        against=("pool", "ray")),
    "again": job(
        "the first result of its second start, for files of 4 texts", "executor", ("embed", 16, 4, 2), (),
        against=("pool",)),
    "chain": job("shortest efficient task, chain of 1,000", "task", ("chain", 1000), (50, 0.001), cores=1),
    "stencil": job(
        "shortest efficient task, stencil", "executor", ("stencil", 100 * STENCIL_WIDTH), (10 * STENCIL_WIDTH, 0.005),
        cores=CPUS),
}

# The median of pytasks divided by that of a system: at least this for a rate, and otherwise at most this.
GOALS = {
    "single": {"nats": 2.0},
    "batch": {"0.3.0": 1.6},
    "noop": {"pool": 1.0, "0.3.0": 1.0},
    "cpu": {"pool": 0.95},
    "call": {"celery": 0.6},
    "executor": {"task": 1.0, "ray": 0.6},
    "submit": {"ray": 0.2},
    "first": {"dask": 1.2},
    "memory": {"pool": 1.0},
    "arrays": {"dask": 1.0},
    "large": {"dask": 1.2},
    "arrays_pool": {"dask": 1.0},
    "large_pool": {"dask": 1.2},
    "results": {"dask": 1.25},
    "shared": {"dask": 1.0},
    "naps": {"dask": 0.6},
    "array": {"dask": 1.25},
    "maps": {"pool": 1.2},
    "emcee": {"pool": 1.25},
    "embed": {"pool": 1.1, "ray": 1.0},
    "chain": {"dask": 0.5},
    "stencil": {"dask": 0.5},
}
# The median of pytasks is at most this, in the unit of its row.
LIMITS = {"again": 1000, "feed": 0.05, "feed_folder": 0.7, "busy": 52}
DEFAULT_ROWS = [*GOALS, *LIMITS, "start"]
