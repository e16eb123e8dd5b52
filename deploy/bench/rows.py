"""What is compared: the systems, the loads and the goals."""

from __future__ import annotations

from typing import Dict, List, NamedTuple

RELEASE = "8f963944"

NAMES = {
    "pytasks": "pytasks",
    "other": "the binary of --other",
    "release": f"release {RELEASE}",
    "nats": "NATS JetStream",
    "pool": "ProcessPoolExecutor",
    "celery": "Celery, Redis not synced",
    "dask": "Dask",
}


class Row(NamedTuple):
    title: str
    nodes: int  # of pytasks
    warm_up: int  # the least number of tasks in a run
    function: str = ""  # in bench_work.py; without one, clients and tasks are written in Go
    latency: bool = False  # each call waits for its result, and the value is a time instead of a rate
    clients: int = 1
    batch: int = 1

    @property
    def peers(self) -> tuple[str, ...]:
        return ("pool", "celery", "dask") if self.function else ("nats",)

    @property
    def systems(self) -> tuple[str, ...]:
        return ("pytasks", "other", "release", *self.peers)


ROWS = {
    "single": Row("single tasks, 64 clients, three nodes", 3, 1000, clients=64),
    "batch": Row("batches of 100, 16 clients, three nodes", 3, 4800, clients=16, batch=100),
    "noop": Row("Python no-ops from one thread, three nodes", 3, 200, "double"),
    "cpu": Row("Python tasks of 5 ms, three nodes", 3, 80, "burn"),
    "call": Row("one Python call, one node", 1, 30, "double", latency=True),
    "noop1": Row("Python no-ops from one thread, one node", 1, 200, "double"),
    "cpu1": Row("Python tasks of 5 ms, one node", 1, 80, "burn"),
    "call3": Row("one Python call, three nodes", 3, 30, "double", latency=True),
}

# The median of pytasks divided by that of a system: at least this for a rate, and at most this for a time.
GOALS = {
    "single": ("nats", 2.0),
    "batch": ("release", 1.6),  # holds for 8f963944; scale it when RELEASE changes
    "noop": ("pool", 1.0),
    "cpu": ("pool", 0.95),
    "call": ("celery", 0.6),
}


class Sample(NamedTuple):
    """One measured run."""

    value: float  # finished tasks per second, or the median milliseconds of a call
    tasks: int
    seconds: float
    cpu_us: float  # for one task, in clients, servers and workers together
    foreign_cores: float  # the CPU that unrelated programs used meanwhile


Results = Dict[str, Dict[str, List[Sample]]]  # by row and system
