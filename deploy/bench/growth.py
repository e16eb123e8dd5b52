#!/usr/bin/python3
"""Measures how the cost of a task changes with ten times as many tasks, users, schedules or streams, or in a graph
of ten times the size. Linux only.

Each subject gets a small and a large cluster on this machine, which take turns with the same load. Cost is the CPU time
of all nodes over all turns, so it includes garbage collections and snapshots. Memory is the anonymous memory of a node.
"""

from __future__ import annotations

import argparse
import concurrent.futures
import contextlib
import json
import os
import resource
import selectors
import sys
import time
from typing import Any, Callable, Iterator, Sequence

from harness import Cluster, Failure, Table, attempt, log, megabytes, new_parser, rounded, save, take_turns, within

COST, MEMORY = "CPU for a task, µs", "peak memory, MB"
MAX_COST_RATIO = 1.3
MAX_MEMORY = 500  # MB, with finished tasks
MAX_DISK_RATIO = 1.02  # of the state file after and before a purge and new tasks
UNLIMITED = 10**9
CONNECTIONS = 8
ADDITION = {"type": "test.main.add", "args": {"x": 1, "y": 2}}

Load = Callable[[], int]  # runs one turn, and returns how many tasks have finished


class Case(Cluster):
    """The cluster for one size of a subject."""

    small = 0  # the size of the small case

    def __init__(self, options: argparse.Namespace, table: Table, column: str) -> None:
        super().__init__(options.program, options.out if options.keep else None, options.keep)
        self.table, self.column = table, column
        self.size = round(self.small * options.scale) * (1 if column == "small" else 10)
        self.tasks: int = round(50_000 * options.scale)  # of one turn

    def open(self, nodes: int) -> None:
        self.memory = self.watch(lambda: max([0, *(megabytes(n.process.pid, "RssAnon") for n in self.nodes)]), 0.05)
        self.grow(nodes, f"--max-queued={UNLIMITED}", f"--max-finished={UNLIMITED}", *self.flags(), cpus=2)
        self.sign_in()
        self.note("size", self.size)

    def flags(self) -> list[str]:
        return []

    def prepare(self) -> None:
        """Brings the cluster to its size."""

    def turn(self) -> int:
        raise NotImplementedError

    def loads(self) -> Iterator[tuple[str, Load]]:
        """Yields each figure with its load. The code between two loads is not measured."""
        yield COST, self.turn

    def finish(self) -> None:
        """Measures what does not need turns."""
        with self.nodes[0].connect() as connection:
            start = time.monotonic()
            response = connection.ask("GET", "/snapshot", token=self.token)
            while response.read(1 << 20):
                pass
            self.note("snapshot, s", time.monotonic() - start)
        self.note("restart after kill -9, s", self.restart())
        self.note_peak(f"{MEMORY}: snapshot and restart")

    def note(self, figure: str, value: float) -> None:
        log(f"{self.table.title}, {self.column}: {figure}: {rounded(value)}")
        self.table.add(figure, {self.column: value})

    def note_peak(self, figure: str) -> None:
        """Notes the highest memory of any node since the last call."""
        self.wait_for("memory has a reading", lambda: self.memory)
        self.note(figure, max(self.memory))
        self.memory.clear()

    def restart(self, *flags: str, lose_state: bool = False) -> float:
        """Kills all nodes, and returns the seconds until all are ready again."""
        for node in self.nodes:
            node.kill()
        for file in self.folder.rglob("state.db") if lose_state else ():
            file.unlink()
        start = time.monotonic()
        for node in self.nodes:
            node.start(*flags)
        self.wait_ready(self.nodes)
        return time.monotonic() - start

    def post_all(self, path: str, bodies: Sequence[Any], tokens: Sequence[str] = ()) -> list[bytes]:
        """Sends the bodies over several connections, with the tokens in turn."""
        answers, tokens = [b""] * len(bodies), tokens or [self.token]

        def post(first: int) -> None:
            with self.nodes[first % len(self.nodes)].connect() as connection:
                for i in range(first, len(bodies), CONNECTIONS):
                    answers[i] = connection.ask("POST", path, bodies[i], tokens[i % len(tokens)]).read()

        with concurrent.futures.ThreadPoolExecutor(CONNECTIONS) as pool:
            list(pool.map(post, range(CONNECTIONS)))
        return answers

    def submit(self, tasks: int) -> None:
        self.post_all("/tasks/batch", [{"tasks": [ADDITION] * min(100, tasks - i)} for i in range(0, tasks, 100)])

    def drain(self) -> None:
        self.wait_for("the queue is empty", lambda: self.count("PENDING", "STARTED") == 0)

    def pause(self) -> None:
        self.nodes[0].call("PUT", "/limits/test.*", {"paused": True})
        self.wait_for("no task runs", lambda: self.count("STARTED") == 0)

    def resume(self) -> None:
        self.nodes[0].call("DELETE", "/limits/test.*")

    def work_off(self, tasks: int) -> int:
        """Lets a paused cluster run about this many tasks."""
        before = self.count("SUCCESS")
        self.resume()
        self.wait_for("tasks have finished", lambda: self.count("SUCCESS") >= before + tasks)
        self.pause()
        return self.count("SUCCESS") - before


class Waiting(Case):
    """A turn runs the oldest tasks of a long queue, and submits as many."""

    small = 100_000

    def prepare(self) -> None:
        self.pause()
        self.submit(self.size + self.tasks // 2)

    def turn(self) -> int:
        done = self.work_off(self.tasks)
        self.submit(done)
        return done


class Finished(Case):
    """The cluster is at --max-finished, so it purges a task for each new one."""

    small = 1_000_000

    def flags(self) -> list[str]:
        return [f"--max-finished={self.size}", f"--max-finished-bytes={1 << 40}"]

    def prepare(self) -> None:
        before = self.cpu_seconds()
        self.run(self.size)
        self.note(f"{COST}: from empty to this size", 1e6 * (self.cpu_seconds() - before) / self.size)

    def loads(self) -> Iterator[tuple[str, Load]]:
        yield f"{COST}: with its purge", self.turn

    def run(self, tasks: int) -> None:
        for first in range(0, tasks, self.tasks):
            self.submit(min(self.tasks, tasks - first))
            self.drain()

    def turn(self) -> int:
        self.run(self.tasks)
        self.await_purge(self.size)
        return self.tasks

    def await_purge(self, keep: int) -> None:
        self.wait_for("the purge has ended", lambda: self.count("SUCCESS") <= keep, pause=0.1)

    def note_disk(self, figure: str, pattern: str) -> None:
        """Notes the space that the matching files of the first node take."""
        blocks = 0
        for file in self.nodes[0].folder.rglob(pattern):
            with contextlib.suppress(FileNotFoundError):  # the node has shortened its log
                blocks += file.stat().st_blocks
        self.note(figure, blocks * 512 / 1e6)

    def finish(self) -> None:
        super().finish()
        self.note_disk("data directory, MB", "*")
        self.note_disk("state file, MB", "state.db")
        keep = self.size * 3 // 4
        self.restart(f"--max-finished={keep}")
        start = time.monotonic()
        self.await_purge(keep)
        self.note("purge of a quarter, s", time.monotonic() - start)
        self.restart()
        self.run(self.size // 10)
        self.note_disk("state file, MB: after the purge and a tenth of new tasks", "state.db")
        self.note_peak(f"{MEMORY}: purge")
        self.note("restart that rebuilds the state file, s", self.restart(lose_state=True))
        self.note_peak(f"{MEMORY}: rebuild")


class Users(Waiting):
    """All users have waiting tasks. Tiny tasks are assigned by the hundred, and longer ones one by one."""

    small = 100
    batch = 25

    def prepare(self) -> None:
        names, password = [f"user{i}" for i in range(self.size)], os.urandom(16).hex()
        self.post_all("/users", [{"name": name, "password": password, "allowed_tasks": ["*"]} for name in names])
        keys = self.post_all("/apikeys", [{"name": "growth", "user": name} for name in names])
        self.keys = [json.loads(key)["key"] for key in keys]
        self.pause()
        self.submit(2 * self.tasks)

    def submit(self, tasks: int, task: object = ADDITION) -> None:
        batches = tasks // self.batch
        self.post_all("/tasks/batch", [{"tasks": [task] * self.batch}] * batches, self.keys)
        served = batches % self.size
        self.keys = self.keys[served:] + self.keys[:served]

    def loads(self) -> Iterator[tuple[str, Load]]:
        yield COST, self.turn
        self.resume()
        self.drain()
        self.pause()
        self.submit(self.tasks, {"type": "test.main.sleep", "args": {"seconds": 0.025}, "cpu": 0.25})
        yield f"{COST}: tasks of 25 ms", lambda: self.work_off(self.tasks // 200)


class Schedules(Case):
    """The schedules of the large case have ten times the interval, so both start 1,000 tasks a second."""

    small = 1000

    def prepare(self) -> None:
        interval = max(1, round(self.size / (self.tasks / 50)))
        self.pause()
        start = time.monotonic()
        with self.nodes[0].connect() as connection:
            for i in range(self.size):
                time.sleep(max(0, start + 2 * interval * i / self.size - time.monotonic()))  # spreads the ticks evenly
                schedule = {"name": f"s{i}", "cron": f"@every {interval}s", "task": ADDITION}
                connection.ask("POST", "/schedules", schedule, self.token).read()
        self.resume()
        time.sleep(interval)

    def turn(self) -> int:
        before = self.count("SUCCESS")
        time.sleep(1)
        return self.count("SUCCESS") - before


class Streams(Case):
    """Each stream follows the results with one tag. Each batch has the tag of the next stream."""

    small = 1000
    batch = 50
    sent = 0

    def flags(self) -> list[str]:
        return [f"--max-connections={self.size + 100}"]

    def prepare(self) -> None:
        self.streams = self.enter_context(selectors.DefaultSelector())
        for i in range(self.size):
            connection = self.enter_context(self.nodes[i % len(self.nodes)].connect())
            connection.ask("GET", f"/events?status=SUCCESS&tag=t{i}", token=self.token)
            self.streams.register(connection.sock, selectors.EVENT_READ)

    def turn(self) -> int:
        tags = [f"t{(self.sent + i) % self.size}" for i in range(self.tasks // self.batch)]
        self.sent += len(tags)
        self.post_all("/tasks/batch", [{"tasks": [{**ADDITION, "tags": [tag]}] * self.batch} for tag in tags])
        tasks, received = len(tags) * self.batch, 0

        def receive() -> bool:
            nonlocal received
            for stream, _ in self.streams.select(0):
                part = os.read(stream.fd, 1 << 20)
                if not part:
                    raise Failure("a stream has ended")
                received += part.count(b"{")  # each of these events has one
            return received == tasks

        self.wait_for("the streams have each result once", receive, pause=0.02)
        return tasks

    def finish(self) -> None:
        self.note("idle CPU, % of a core", 100 * sum(self.idle_cores(5).values()))  # each stream sends one pulse


class Graphs(Case):
    """Each task takes the results of two in the row before it, and of the very first task. No task starts before the
    whole graph is queued. The small case runs ten graphs in a turn, and the large case one."""

    small = 5000
    width = 100
    batch = 1000

    def run_graph(self) -> None:
        self.pause()
        ids: list[str] = []
        for first in range(0, self.size, self.batch):
            tasks = []
            for i in range(first, min(self.size, first + self.batch)):
                inputs = [n - first if n >= first else ids[n] for n in (i - self.width, i - self.width + 1, 0)
                          if i >= self.width]
                args = {"x": {"$from": 0} if inputs else 0, "y": 1}
                tasks.append({**ADDITION, "args": args, "inputs": inputs, "readers": 2})
            ids += json.loads(self.post_all("/tasks/batch", [{"tasks": tasks}])[0])["ids"]
        self.resume()
        self.wait_for("the graph has finished", lambda: self.count("SCHEDULED", "PENDING", "STARTED") == 0)

    def turn(self) -> int:
        count = max(1, self.tasks // self.size)
        for _ in range(count):
            self.run_graph()
        return int(count * self.size)


SUBJECTS = {case.__name__.lower(): case for case in (Waiting, Finished, Users, Schedules, Streams, Graphs)}


def measure(table: Table, options: argparse.Namespace) -> None:
    kind = SUBJECTS[table.title]
    with kind(options, table, "small") as small, kind(options, table, "large") as large:
        for case in small, large:
            case.open(options.nodes)
            case.prepare()
        for (figure, small_load), (_, large_load) in zip(small.loads(), large.loads()):
            seconds, tasks = {small: 0.0, large: 0.0}, {small: 0, large: 0}
            for _, (case, load) in take_turns([(small, small_load), (large, large_load)], range(options.turns)):
                before = case.cpu_seconds()
                tasks[case] += load()
                if kind is not Schedules:  # their load never ends
                    time.sleep(0.25)  # the nodes still write these tasks to their stores
                seconds[case] += case.cpu_seconds() - before
            for case in small, large:
                case.note(figure, 1e6 * seconds[case] / tasks[case])
        for case in small, large:
            case.note_peak(MEMORY)
            case.finish()


def judge(table: Table) -> Iterator[str]:
    """Adds the ratios to the table, and yields the goals that were missed."""
    for figure in table.values:
        small, large = table.medians(figure).values()
        table.add(figure, {"ratio": large / small})
        if figure.startswith(COST) and large > MAX_COST_RATIO * small:
            yield f"{figure} grows more than {MAX_COST_RATIO} times"
        if table.title == "finished" and figure.startswith(MEMORY) and large > MAX_MEMORY:
            yield f"{figure} is above {MAX_MEMORY}"
        if figure.startswith("state file") and large > MAX_DISK_RATIO * table.medians("state file, MB")["large"]:
            yield "the state file grows after a purge"


def main() -> int:
    parser = new_parser(__doc__)
    add = parser.add_argument
    add("--subjects", nargs="+", choices=list(SUBJECTS), default=list(SUBJECTS), help="what grows")
    add("--nodes", type=int, choices=(1, 3, 5), default=1, help="nodes of each cluster; each needs 5 GB of disk")
    add("--scale", type=within(0.01, 1), default=1.0, help="factor for all sizes and loads, from 0.01 to 1")
    add("--turns", type=within(1, 100), default=10, help="how often each cluster gets each load")
    add("--keep", action="store_true", help="put the data and logs of the nodes into --out, and keep them")
    options = parser.parse_args()
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))  # for the streams
    tables, missed = [Table(subject) for subject in options.subjects], []
    failures: list[str] = []
    for table in tables:
        with attempt(table.title, failures):
            measure(table, options)
            missed += [f"Missed: {table.title}: {goal}" for goal in judge(table)]
        text = save(options.out / "growth", tables, missed + failures)
    print(f"\n{text}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
