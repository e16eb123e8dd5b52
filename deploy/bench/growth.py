#!/usr/bin/python3
"""Measures how the cost of a task changes with ten times as many tasks, users, schedules or streams. Linux only.

Each subject gets a small and a large cluster on this machine, which take turns with the same load. Cost is the CPU time
of all nodes over all turns, so it includes garbage collections and snapshots. Memory is the anonymous memory of a node.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import json
import os
import resource
import selectors
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import Callable, Dict, Iterator, List, Tuple

from growth_cluster import Cluster, addition
from scale import ROOT, Failure, wait_for

COST, MEMORY = "CPU for a task, µs", "peak memory, MB"
MAX_COST_RATIO = 1.3
MAX_MEMORY = 500  # MB, with finished tasks
MAX_DISK_RATIO = 1.02  # of the state file after and before a purge and new tasks
UNLIMITED = 10**9

Figures = Iterator[Tuple[str, float]]
Load = Callable[[], int]  # runs one turn, and returns how many tasks have finished
Rows = Dict[str, List[float]]  # the small and the large case, by figure


class Case:
    """One size of a subject, with its cluster."""

    small = 0  # the size of the small case

    def __init__(self, cluster: Cluster, size: int, tasks: int, cleanup: contextlib.ExitStack) -> None:
        self.cluster, self.size, self.cleanup = cluster, size, cleanup
        self.tasks = tasks  # of one turn

    def options(self) -> dict[str, int]:
        return {}

    def prepare(self) -> Figures:
        """Brings the cluster to its size."""
        raise NotImplementedError

    def loads(self) -> Iterator[tuple[str, Load]]:
        """Yields each figure with its load. The code between two loads is not measured."""
        raise NotImplementedError

    def finish(self) -> Figures:
        """Measures what does not need turns."""
        with contextlib.closing(self.cluster.connect()) as connection:
            start = time.monotonic()
            response = self.cluster.send(connection, "GET", "/snapshot")
            while response.read(1 << 20):
                pass
            yield "snapshot, s", time.monotonic() - start
        yield "restart after kill -9, s", self.cluster.restart()
        yield f"{MEMORY}: snapshot and restart", self.cluster.take_peak()

    def work_off(self, tasks: int) -> int:
        """Lets a paused cluster run about this many tasks."""
        before = self.cluster.count("SUCCESS")
        with self.cluster.resumed():
            wait_for("tasks have finished", lambda: self.cluster.count("SUCCESS") >= before + tasks, pause=0.05)
        return self.cluster.count("SUCCESS") - before


class Waiting(Case):
    """A turn runs the oldest tasks of a long queue, and submits as many."""

    small = 100_000

    def prepare(self) -> Figures:
        self.cluster.pause()
        self.cluster.submit(self.size + self.tasks // 2)
        yield from ()

    def loads(self) -> Iterator[tuple[str, Load]]:
        yield COST, self.turn

    def turn(self) -> int:
        done = self.work_off(self.tasks)
        self.cluster.submit(done)
        return done


class Finished(Case):
    """The cluster is at --max-finished, so it purges a task for each new one."""

    small = 1_000_000

    def options(self) -> dict[str, int]:
        return {"max_finished": self.size, "max_finished_bytes": 1 << 40}

    def prepare(self) -> Figures:
        before = self.cluster.cpu_seconds()
        self.run(self.size)
        yield f"{COST}: from empty to this size", 1e6 * (self.cluster.cpu_seconds() - before) / self.size

    def loads(self) -> Iterator[tuple[str, Load]]:
        yield f"{COST}: with its purge", self.turn

    def run(self, tasks: int) -> None:
        for first in range(0, tasks, self.tasks):
            self.cluster.submit(min(self.tasks, tasks - first))
            self.cluster.drain()

    def turn(self) -> int:
        self.run(self.tasks)
        self.await_purge(self.size)
        return self.tasks

    def await_purge(self, keep: int) -> None:
        wait_for("the purge has ended", lambda: self.cluster.count("SUCCESS") <= keep)

    def finish(self) -> Figures:
        cluster = self.cluster
        yield from super().finish()
        yield "data directory, MB", cluster.disk_megabytes("*")
        yield "state file, MB", cluster.disk_megabytes("state.db")
        keep = self.size * 3 // 4
        cluster.configure(max_finished=keep)
        cluster.restart()
        start = time.monotonic()
        self.await_purge(keep)
        yield "purge of a quarter, s", time.monotonic() - start
        cluster.configure(max_finished=self.size)
        cluster.restart()
        self.run(self.size // 10)
        yield "state file, MB: after the purge and a tenth of new tasks", cluster.disk_megabytes("state.db")
        yield f"{MEMORY}: purge", cluster.take_peak()
        yield "restart that rebuilds the state file, s", cluster.restart(lose_state=True)
        yield f"{MEMORY}: rebuild", cluster.take_peak()


class Users(Case):
    """All users have waiting tasks. Tiny tasks are assigned by the hundred, and longer ones one by one."""

    small = 100
    batch = 25

    def prepare(self) -> Figures:
        names, password = [f"user{i}" for i in range(self.size)], os.urandom(16).hex()
        self.cluster.post_all("/users", [{"name": n, "password": password, "allowed_tasks": ["*"]} for n in names])
        keys = self.cluster.post_all("/apikeys", [{"name": "growth", "user": name} for name in names])
        self.keys = [json.loads(key)["key"] for key in keys]
        self.cluster.pause()
        self.submit(addition(), 2 * self.tasks)
        yield from ()

    def submit(self, task: object, count: int) -> None:
        batches = count // self.batch
        self.cluster.post_all("/tasks/batch", [{"tasks": [task] * self.batch}] * batches, self.keys)
        served = batches % self.size
        self.keys = self.keys[served:] + self.keys[:served]

    def loads(self) -> Iterator[tuple[str, Load]]:
        yield COST, self.turn
        with self.cluster.resumed():
            self.cluster.drain()
        self.submit({"type": "test.main.sleep", "args": {"seconds": 0.025}, "cpu": 0.25}, self.tasks)
        yield f"{COST}: tasks of 25 ms", lambda: self.work_off(self.tasks // 200)

    def turn(self) -> int:
        done = self.work_off(self.tasks)
        self.submit(addition(), done)
        return done


class Schedules(Case):
    """The schedules of the large case have ten times the interval, so both start 1,000 tasks a second."""

    small = 1000

    def prepare(self) -> Figures:
        interval = max(1, round(self.size / (self.tasks / 50)))
        self.cluster.pause()
        start = time.monotonic()
        with contextlib.closing(self.cluster.connect()) as connection:
            for i in range(self.size):
                time.sleep(max(0, start + 2 * interval * i / self.size - time.monotonic()))  # spreads the ticks evenly
                schedule = {"name": f"s{i}", "cron": f"@every {interval}s", "task": addition()}
                self.cluster.send(connection, "POST", "/schedules", schedule).read()
        self.cluster.call("DELETE", "/limits/test.*")
        time.sleep(interval)
        yield from ()

    def loads(self) -> Iterator[tuple[str, Load]]:
        yield COST, self.turn

    def turn(self) -> int:
        before = self.cluster.count("SUCCESS")
        time.sleep(1)
        return self.cluster.count("SUCCESS") - before


class Streams(Case):
    """Each stream follows the results with one tag. Each batch has the tag of the next stream."""

    small = 1000
    batch = 50

    def options(self) -> dict[str, int]:
        return {"max_connections": self.size + 100}

    def prepare(self) -> Figures:
        self.sent = 0
        self.streams = self.cleanup.enter_context(selectors.DefaultSelector())
        for i in range(self.size):
            connection = self.cleanup.enter_context(contextlib.closing(self.cluster.connect(i)))
            self.cluster.send(connection, "GET", f"/events?status=SUCCESS&tag=t{i}")
            self.streams.register(connection.sock, selectors.EVENT_READ)
        yield from ()

    def loads(self) -> Iterator[tuple[str, Load]]:
        yield COST, self.turn

    def turn(self) -> int:
        tags = [f"t{(self.sent + i) % self.size}" for i in range(self.tasks // self.batch)]
        self.sent += len(tags)
        self.cluster.post_all("/tasks/batch", [{"tasks": [addition(tags=[tag])] * self.batch} for tag in tags])
        tasks, received = len(tags) * self.batch, 0

        def receive() -> bool:
            nonlocal received
            for stream, _ in self.streams.select(0):
                part = os.read(stream.fd, 1 << 20)
                if not part:
                    raise Failure("a stream has ended")
                received += part.count(b"{")  # each of these events has one
            return received == tasks

        wait_for("the streams have each result once", receive, pause=0.02)
        return tasks

    def finish(self) -> Figures:
        before, start = self.cluster.cpu_seconds(), time.monotonic()
        time.sleep(5)  # each stream sends one pulse
        yield "idle CPU, % of a core", 100 * (self.cluster.cpu_seconds() - before) / (time.monotonic() - start)


SUBJECTS = {case.__name__.lower(): case for case in (Waiting, Finished, Users, Schedules, Streams)}


def take_turns(cases: list[Case], turns: int) -> Figures:
    for loads in zip(*(case.loads() for case in cases)):
        seconds, tasks = [0.0] * len(cases), [0] * len(cases)
        for _ in range(turns):
            for i, (case, (_, load)) in enumerate(zip(cases, loads)):
                before = case.cluster.cpu_seconds()
                tasks[i] += load()
                if not isinstance(case, Schedules):  # their load never ends
                    time.sleep(0.25)  # the nodes still write these tasks to their stores
                seconds[i] += case.cluster.cpu_seconds() - before
        for i, (figure, _) in enumerate(loads):
            yield figure, 1e6 * seconds[i] / tasks[i]


def measure(subject: str, options: argparse.Namespace) -> Figures:
    """Yields each figure twice: for the small case first."""
    kind, cases = SUBJECTS[subject], []
    small = round(kind.small * options.scale)
    with contextlib.ExitStack() as cleanup:
        for size in (small, 10 * small):
            if options.keep:
                folder = tempfile.mkdtemp(prefix=f"{subject}-{size}-", dir=options.out.resolve())
            else:
                folder = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="pytasks-growth-"))
            cluster = cleanup.enter_context(contextlib.closing(Cluster(options.program, Path(folder))))
            case = kind(cluster, size, round(50_000 * options.scale), cleanup)
            cluster.configure(**{"max_queued": UNLIMITED, "max_finished": UNLIMITED, **case.options()})
            cluster.open(options.nodes)
            cases.append(case)
            yield "size", size
            yield from case.prepare()
        yield from take_turns(cases, options.turns)
        for case in cases:
            yield MEMORY, case.cluster.take_peak()
            yield from case.finish()


def missed_goals(subject: str, rows: Rows) -> Iterator[str]:
    for figure, (small, large) in rows.items():
        if figure.startswith(COST) and large > MAX_COST_RATIO * small:
            yield f"{figure} grows more than {MAX_COST_RATIO} times"
        if subject == "finished" and figure.startswith(MEMORY) and large > MAX_MEMORY:
            yield f"{figure} is above {MAX_MEMORY}"
        if figure.startswith("state file") and large > MAX_DISK_RATIO * rows["state file, MB"][1]:
            yield "the state file grows after a purge"


def table(results: dict[str, Rows]) -> str:
    def line(subject: str, figure: str, cells: list[str]) -> str:
        return f"| {subject:9} | {figure:56} |" + "".join(f" {cell:>10} |" for cell in cells) + "\n"

    text = line("subject", "figure", ["small", "large", "ratio"]) + line("---", "---", ["---:"] * 3)
    for subject, rows in results.items():
        for figure, values in rows.items():
            cells = [f"{value:,.{0 if value >= 100 else 1}f}" for value in values]
            rest = [f"{values[1] / values[0]:.2f}"] if len(values) == 2 else ["", ""]
            text += line(subject, figure, cells + rest)
    return text


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--subjects", nargs="+", choices=list(SUBJECTS), default=list(SUBJECTS), help="what grows")
    add("--nodes", type=int, choices=(1, 3, 5), default=1, help="nodes of each cluster; each needs 5 GB of disk")
    add("--scale", type=float, default=1.0, help="factor for all sizes and loads, from 0.01 to 1")
    add("--turns", type=int, default=10, help="how often each cluster gets each load, from 1 to 100")
    add("--program", default=str(ROOT / "pytasks"), help="the binary to measure")
    add("--out", type=Path, default=ROOT / "build", help="folder for growth.txt and growth.json")
    add("--keep", action="store_true", help="put the data and logs of the nodes into that folder, and keep them")
    options = parser.parse_args()
    if not 0.01 <= options.scale <= 1 or not 1 <= options.turns <= 100:
        parser.error("--scale must be from 0.01 to 1, and --turns from 1 to 100")
    if not os.access(options.program, os.X_OK):
        parser.error(f"{options.program} is not a program")
    options.program = os.path.abspath(options.program)
    try:
        options.out.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        parser.error(f"cannot create the folder --out {options.out}: {error.strerror}")
    return options


def main() -> int:
    options = parse_options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes are stopped
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))  # for the streams
    results: dict[str, Rows] = {subject: {} for subject in options.subjects}
    missed, failures = [], []
    for subject, rows in results.items():
        try:
            for figure, value in measure(subject, options):
                print(f"{time.strftime('%X')} {subject}: {figure}: {value:,.1f}", file=sys.stderr)
                rows.setdefault(figure, []).append(value)
            missed += [f"Missed: {subject}: {goal}\n" for goal in missed_goals(subject, rows)]
        except (Failure, OSError, http.client.HTTPException) as error:
            failures.append(f"Incomplete: {subject}: {error}\n")
        (options.out / "growth.json").write_text(json.dumps(results, indent=1))
    text = "\n".join([table(results), *missed, *failures])
    (options.out / "growth.txt").write_text(text, encoding="utf-8")
    print(f"\n{text}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
