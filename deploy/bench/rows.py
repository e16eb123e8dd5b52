"""What is compared: the systems, the loads and the goals."""

from __future__ import annotations

from typing import NamedTuple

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
    pause: float = 0  # seconds before each call, in which the node ends its idle worker

    @property
    def unit(self) -> str:
        return "ms" if self.latency else "tasks/s"

    @property
    def peers(self) -> tuple[str, ...]:
        return () if self.pause else ("pool", "celery", "dask") if self.function else ("nats",)

    @property
    def systems(self) -> tuple[str, ...]:
        return ("pytasks", "other", "release", *self.peers)


ROWS = {
    "single": Row("single tasks, 64 clients, three nodes", 3, 1000, clients=64),
    "batch": Row("batches of 100, 16 clients, three nodes", 3, 4800, clients=16, batch=100),
    "noop": Row("Python no-ops from one thread, three nodes", 3, 200, "double"),
    "cpu": Row("Python tasks of 5 ms, three nodes", 3, 80, "burn"),
    "call": Row("one Python call, one node", 1, 30, "double", latency=True),
    "start": Row("a Python worker's start and first call", 1, 10, "first", latency=True, pause=0.1),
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
DEFAULT_ROWS = [*GOALS, "start"]
