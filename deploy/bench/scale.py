#!/usr/bin/python3
"""Measures how cost and latency grow with the number of nodes. All nodes are processes on this machine. Linux only.

Each size gets a new cluster. It is measured idle first, then with `pytasks bench`, and last with a large state.
scale.txt and scale.png have medians, and scale.json has every value.
"""

from __future__ import annotations

import argparse
import signal
import sys
import time
from pathlib import Path
from typing import Any, Iterator

from harness import (
    ROLES, Cluster, Node, Table, attempt, import_pyplot, log, megabytes, new_parser, program, save, take_turns, within)

SETTLE = 15  # seconds until gossip about new nodes has ended, and the links of GET /cluster are closed
CLIENTS = ("clients at all nodes", "clients at 3 voters")

# The figures with their variants. Each figure is a panel of the plot, and each variant a row of the table.
TASK_CPU = "CPU of all nodes for one task, µs"
RATE = "tasks per second"
ACCEPT = "time to accept a task under load, p99, ms"
LATENCY = "time to a result in an idle cluster, ms"
IDLE_ALL = "idle CPU, % of a core"
IDLE_ONE = "idle CPU of one node, ms/s"
RSS = "idle RSS of one node, MB"
PSS = "idle PSS of one node, MB"
JOIN = "time until one more node is ready, ms"
FIGURES = {
    TASK_CPU: CLIENTS, RATE: CLIENTS, ACCEPT: CLIENTS, LATENCY: ("p50", "p99"), IDLE_ALL: ("all nodes",),
    IDLE_ONE: ROLES, RSS: ROLES, PSS: ROLES, JOIN: ("empty state", "large state"),
}


def load(cluster: Cluster, at: list[Node], tasks: int, *flags: str) -> Any:
    """Returns the report of `pytasks bench`, with the CPU seconds of all nodes under "cpu"."""
    succeeded, before = cluster.count("SUCCESS"), cluster.cpu_seconds()
    report = cluster.bench(tasks, "--verify=none", *flags, at=at)
    time.sleep(0.25)  # the nodes still write these tasks to their stores
    report["cpu"] = cluster.cpu_seconds() - before
    cluster.wait_for("all tasks have succeeded", lambda: cluster.count("SUCCESS") >= succeeded + tasks)
    return report


def join_seconds(cluster: Cluster) -> float:
    """Adds a node, and removes it again."""
    start = time.monotonic()
    cluster.add(1, "--cpus=2")
    took, node = time.monotonic() - start, cluster.nodes.pop()
    node.kill(signal.SIGTERM)
    cluster.command("node", "rm", node.name, "--force")
    return took


def measure(cluster: Cluster, options: argparse.Namespace) -> Iterator[tuple[str, str, float]]:
    """Yields figure, variant and value."""
    roles = cluster.by_role()
    time.sleep(SETTLE)
    share = cluster.idle_cores(options.idle)
    yield IDLE_ALL, "all nodes", 100 * sum(share.values())
    for role, nodes in roles.items():
        for node in nodes:
            yield IDLE_ONE, role, 1000 * share[node]
            yield RSS, role, megabytes(node.process.pid, "VmRSS")
            yield PSS, role, megabytes(node.process.pid, "Pss")
    for _ in range(options.runs):
        yield JOIN, "empty state", 1000 * join_seconds(cluster)

    cluster.sign_in()
    voters = (roles["leader"] + roles["voter"])[:3]
    load(cluster, cluster.nodes, 1000)  # opens the connections between nodes
    for _ in range(options.runs):
        for clients, at in zip(CLIENTS, (cluster.nodes, voters)):
            report = load(cluster, at, options.tasks, "--connections=64")
            yield TASK_CPU, clients, 1e6 * report["cpu"] / options.tasks
            yield RATE, clients, report["end_to_end_per_s"]
            yield ACCEPT, clients, report["latency_ms"]["p99"]
        report = load(cluster, cluster.nodes[-1:], 200, "--connections=1", "--wait")
        for percentile in FIGURES[LATENCY]:
            yield LATENCY, percentile, report["latency_ms"][percentile]

    if options.state:
        load(cluster, voters, options.state, "--connections=16", "--batch=100")
        for _ in range(options.runs):
            yield JOIN, "large state", 1000 * join_seconds(cluster)


def plot(pyplot: Any, tables: dict[Path, Table], sizes: list[int], file: Path) -> None:
    picture, panels = pyplot.subplots(3, 3, figsize=(13, 10), constrained_layout=True)
    for panel, (figure, variants) in zip(panels.flat, FIGURES.items()):
        for (binary, table), style in zip(tables.items(), ("o-", "x--")):
            for color, variant in enumerate(variants):
                points = sorted((int(size), value) for size, value in table.medians(f"{figure}: {variant}").items())
                label = variant if style == "o-" else f"{variant} ({binary.name})"
                if points:
                    panel.plot(*zip(*points), style, color=f"C{color}", label=label)
        panel.set(title=figure, xlabel="nodes", xticks=sizes, ylim=(0, panel.get_ylim()[1] * 1.1))
        panel.grid(alpha=0.3)
        if panel.lines:
            panel.legend(fontsize="small")
    picture.savefig(file)


def main() -> int:
    parser, count = new_parser(__doc__), within(1, 10**9)
    add = parser.add_argument
    add("--nodes", type=within(3, 500), nargs="+", default=[3, 10, 25, 50, 100], help="sizes of the clusters")
    add("--runs", type=count, default=3, help="how often to repeat each benchmark and join in one cluster")
    add("--rounds", type=count, default=1, help="how often to repeat everything with new clusters")
    add("--tasks", type=count, default=6000, help="tasks of one benchmark")
    add("--idle", type=count, default=10, help="seconds for measuring the idle cluster")
    add("--state", type=within(0, 10**9), default=100_000, help="tasks to add for the large state; 0 leaves that out")
    add("--other", type=program, help="a second binary, which takes turns with the first at each size")
    add("--other-max", type=int, default=50, help="the largest size for the second binary")
    options, pyplot = parser.parse_args(), import_pyplot()
    rows = [f"{figure}: {variant}" for figure, variants in FIGURES.items() for variant in variants]
    tables = {binary: Table(f"nodes of {binary}", rows) for binary in (options.program, options.other) if binary}
    failures: list[str] = []
    for number, size in enumerate(options.nodes * options.rounds):
        for _, binary in take_turns(list(tables) if size <= options.other_max else [options.program], [number]):
            log(f"{size} nodes of {binary}")
            with attempt(f"{size} nodes of {binary}", failures), Cluster(binary) as cluster:
                cluster.grow(size, cpus=2)
                for figure, variant, value in measure(cluster, options):
                    tables[binary].add(f"{figure}: {variant}", {str(size): value})
            text = save(options.out / "scale", tables.values(), failures)
    plot(pyplot, tables, options.nodes, options.out / "scale.png")
    print(f"\n{text}\nThe plot is {options.out / 'scale.png'}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
