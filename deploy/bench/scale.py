#!/usr/bin/python3
"""Measures how cost and latency grow with the number of nodes. All nodes are processes on this machine. Linux only.

Each size gets a new cluster. It is measured idle first, then with `pytasks bench`, and last with a large state.
The table has medians, and scale.json has every value.
"""

from __future__ import annotations

import argparse
import collections
import contextlib
import importlib
import json
import os
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path
from typing import Any, Callable, Dict, Iterator, List

ROOT = Path(__file__).resolve().parents[2]
TIMEOUT = 120  # seconds for one step
SETTLE = 15  # seconds until gossip about new nodes has ended, and the links of GET /cluster are closed
ROLES = ("leader", "voter", "nonvoter", "light")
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

Samples = Dict[str, List[float]]  # by "figure: variant"
Results = Dict[str, Dict[int, Samples]]  # by program and number of nodes


class Failure(Exception):
    """A cluster could not be measured."""


def wait_for(what: str, done: Callable[[], bool], pause: float = 0.1) -> None:
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):  # the node does not answer yet
            if done():
                return
        time.sleep(pause)
    raise Failure(f"waited {TIMEOUT} s until {what}")


def free_addresses() -> Iterator[str]:
    """Yields ports below those of outgoing connections, which could take a port before its node has started."""
    for port in range(12000, 32000):
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            try:
                tcp.bind(("127.0.0.1", port))
                udp.bind(("127.0.0.1", port))
            except OSError:
                continue
        yield f"127.0.0.1:{port}"


class Node:
    def __init__(self, cluster: Cluster, name: str) -> None:
        http, self.gossip, calls = (next(cluster.addresses) for _ in range(3))
        self.name, self.url, self.log = name, f"http://{http}", cluster.folder / f"{name}.log"
        self.command = [
            cluster.program, "start", "--name", name, "--data-dir", str(cluster.folder / name), "--cpus", "2",
            "--http", http, "--gossip", self.gossip, "--cluster", calls, "--anonymous", "read",
            *(f"--join={other.gossip}" for other in cluster.nodes[:3]),
        ]
        self.http = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        self.start(cluster.env)

    def start(self, env: dict[str, str]) -> None:
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command, env=env, stdout=log, stderr=log)

    def check_running(self) -> None:
        if self.process.poll() is not None:
            raise Failure(f"{self.name} has exited: {self.log.read_text()[-500:]}")

    def get(self, path: str) -> bytes:
        self.check_running()
        with self.http.open(self.url + path, timeout=30) as response:
            return bytes(response.read())

    def wait_ready(self) -> None:
        wait_for(f"{self.name} is ready", lambda: bool(self.get("/readyz")), pause=0.01)

    def cpu_seconds(self) -> float:
        """Reads the CPU clock of the process. The ticks in /proc are too coarse for an idle node."""
        self.check_running()
        return time.clock_gettime(~self.process.pid << 3 | 2)  # clock_getcpuclockid, which Python lacks

    def megabytes(self, field: str) -> float:
        words = Path(f"/proc/{self.process.pid}/smaps_rollup").read_text().split()
        return int(words[words.index(field + ":") + 1]) * 1024 / 1e6


class Cluster:
    def __init__(self, program: str, folder: Path) -> None:
        self.program, self.folder, self.addresses = program, folder, free_addresses()
        self.nodes: list[Node] = []
        self.started = self.submitted = 0
        self.env = {"PATH": os.environ["PATH"], "HOME": str(folder), "XDG_RUNTIME_DIR": str(folder)}
        self.env["PYTASKS_SECRET"] = self.command("secret", "new").strip()

    def close(self) -> None:
        for node in self.nodes:
            node.process.kill()
        for node in self.nodes:
            node.process.wait()

    def command(self, *args: str) -> str:
        try:
            done = subprocess.run([self.program, *args], env=self.env, capture_output=True, text=True, timeout=TIMEOUT)
        except subprocess.TimeoutExpired:
            raise Failure(f"pytasks {args[0]} took more than {TIMEOUT} s") from None
        if done.returncode != 0:
            raise Failure(f"pytasks {args[0]}: {done.stderr[-500:]}")
        return done.stdout

    def add(self, count: int) -> None:
        for _ in range(count):
            self.started += 1
            self.nodes.append(Node(self, f"n{self.started}"))
        for node in self.nodes[-count:]:
            node.wait_ready()

    def grow(self, size: int) -> None:
        while len(self.nodes) < size:
            self.add(min(size - len(self.nodes), len(self.nodes) or 1, 10))
        followers = 4 if size >= 5 else 2 if size >= 3 else 0
        wait_for("all voters have their votes", lambda: len(self.by_role()["voter"]) >= followers)

    def by_role(self) -> dict[str, list[Node]]:
        view = json.loads(self.nodes[0].get("/cluster"))
        roles = {n["name"]: "leader" if n["name"] == view["leader"] else n["role"] for n in view["nodes"]}
        return {role: [node for node in self.nodes if roles.get(node.name) == role] for role in ROLES}

    def cpu_seconds(self) -> float:
        return sum(node.cpu_seconds() for node in self.nodes)

    def bench(self, at: list[Node], tasks: int, *flags: str) -> Any:
        """Returns the report of `pytasks bench`, with the CPU seconds of all nodes under "cpu"."""
        urls = ",".join(node.url for node in at)
        before = self.cpu_seconds()
        output = self.command("bench", "--addr", urls, f"--tasks={tasks}", "--verify=none", "--json", *flags)
        time.sleep(0.25)  # the nodes still write these tasks to their stores
        report = dict(json.loads(output), cpu=self.cpu_seconds() - before)
        self.submitted += tasks
        wait_for("all tasks have succeeded", lambda: self.succeeded() >= self.submitted)
        return report

    def succeeded(self) -> int:
        """Asks the leader, the only node with this metric. GET /cluster would leave a link to each node open."""
        for node in self.nodes:
            _, found, rest = node.get("/metrics").partition(b'\npytasks_tasks{status="SUCCESS"} ')
            if found:
                return int(float(rest.split()[0]))
        return 0

    def join_seconds(self) -> float:
        """Adds a node, and removes it again."""
        start = time.monotonic()
        self.add(1)
        took, node = time.monotonic() - start, self.nodes[-1]
        node.process.terminate()
        node.process.wait(TIMEOUT)
        self.nodes.pop()
        self.command("node", "rm", node.name, "--force", "--addr", self.nodes[0].url)
        return took


def measure(cluster: Cluster, options: argparse.Namespace) -> Iterator[tuple[str, str, float]]:
    """Yields figure, variant and value."""
    roles = cluster.by_role()
    time.sleep(SETTLE)
    before, start = {node: node.cpu_seconds() for node in cluster.nodes}, time.monotonic()
    time.sleep(options.idle)
    share = {node: (node.cpu_seconds() - cpu) / (time.monotonic() - start) for node, cpu in before.items()}
    yield IDLE_ALL, "all nodes", 100 * sum(share.values())
    for role, nodes in roles.items():
        for node in nodes:
            yield IDLE_ONE, role, 1000 * share[node]
            yield RSS, role, node.megabytes("Rss")
            yield PSS, role, node.megabytes("Pss")
    for _ in range(options.runs):
        yield JOIN, "empty state", 1000 * cluster.join_seconds()

    voters = (roles["leader"] + roles["voter"])[:3]
    cluster.bench(cluster.nodes, 1000)  # opens the connections between nodes
    for _ in range(options.runs):
        for clients, at in zip(CLIENTS, (cluster.nodes, voters)):
            report = cluster.bench(at, options.tasks, "--connections=64")
            yield TASK_CPU, clients, 1e6 * report["cpu"] / options.tasks
            yield RATE, clients, report["end_to_end_per_s"]
            yield ACCEPT, clients, report["latency_ms"]["p99"]
        report = cluster.bench(cluster.nodes[-1:], 200, "--connections=1", "--wait")
        for percentile in FIGURES[LATENCY]:
            yield LATENCY, percentile, report["latency_ms"][percentile]

    if options.state:
        cluster.bench(voters, options.state, "--connections=16", "--batch=100")
        for _ in range(options.runs):
            yield JOIN, "large state", 1000 * cluster.join_seconds()


def medians(sizes: dict[int, Samples], row: str) -> dict[int, float]:
    return {size: statistics.median(samples[row]) for size, samples in sorted(sizes.items()) if row in samples}


def table(program: str, sizes: dict[int, Samples]) -> str:
    def line(title: str, cells: list[str]) -> str:
        return f"| {title:64} |" + "".join(f" {cell:>7} |" for cell in cells)

    lines = [program, "", line("nodes", [str(size) for size in sizes]), line("---", ["---:"] * len(sizes))]
    for row in (f"{figure}: {variant}" for figure, variants in FIGURES.items() for variant in variants):
        cells = {size: f"{value:,.{0 if value >= 100 else 1}f}" for size, value in medians(sizes, row).items()}
        if cells:
            lines.append(line(row, [cells.get(size, "") for size in sizes]))
    return "\n".join(lines) + "\n"


def plot(pyplot: Any, results: Results, file: Path) -> None:
    picture, panels = pyplot.subplots(3, 3, figsize=(13, 10), constrained_layout=True)
    ticks = sorted({size for sizes in results.values() for size in sizes})
    for panel, (figure, variants) in zip(panels.flat, FIGURES.items()):
        for (program, sizes), style in zip(results.items(), ("o-", "x--")):
            for color, variant in enumerate(variants):
                points = medians(sizes, f"{figure}: {variant}")
                label = variant if style == "o-" else f"{variant} ({Path(program).name})"
                if points:
                    panel.plot(list(points), list(points.values()), style, color=f"C{color}", label=label)
        panel.set(title=figure, xlabel="nodes", xticks=ticks, ylim=(0, panel.get_ylim()[1] * 1.1))
        panel.grid(alpha=0.3)
        if panel.lines:
            panel.legend(fontsize="small")
    picture.savefig(file)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--nodes", type=int, nargs="+", default=[3, 10, 25, 50, 100], help="sizes of the clusters, from 3 to 500")
    add("--runs", type=int, default=3, help="how often to repeat each benchmark and join in one cluster")
    add("--rounds", type=int, default=1, help="how often to repeat everything with new clusters")
    add("--tasks", type=int, default=6000, help="tasks of one benchmark")
    add("--idle", type=int, default=10, help="seconds for measuring the idle cluster")
    add("--state", type=int, default=100_000, help="tasks to add for the large state; 0 leaves that out")
    add("--program", default=str(ROOT / "pytasks"), help="the binary to measure")
    add("--other", help="a second binary, which is measured after the first at each size")
    add("--other-max", type=int, default=50, help="the largest size for the second binary")
    add("--out", type=Path, default=ROOT / "build", help="folder for scale.txt, scale.json and scale.png")
    options = parser.parse_args()
    if not 3 <= min(options.nodes) <= max(options.nodes) <= 500:
        parser.error("--nodes must be from 3 to 500")
    if min(options.runs, options.rounds, options.tasks, options.idle) < 1 or options.state < 0:
        parser.error("--runs, --rounds, --tasks and --idle must be at least 1, and --state at least 0")
    options.programs = [options.program, options.other] if options.other else [options.program]
    for program in options.programs:
        if not os.access(program, os.X_OK):
            parser.error(f"{program} is not a program")
    return options


def main() -> int:
    options = parse_options()
    os.environ["MPLBACKEND"] = "agg"
    try:
        pyplot = importlib.import_module("matplotlib.pyplot")
    except ImportError:
        sys.exit("The plot needs matplotlib. On Debian: apt-get install python3-matplotlib")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes are stopped
    options.out.mkdir(parents=True, exist_ok=True)
    results: Results = collections.defaultdict(dict)
    failures = []
    for size in options.nodes * options.rounds:
        for program in options.programs if size <= options.other_max else [options.program]:
            print(f"{time.strftime('%X')} {size} nodes of {program}", file=sys.stderr)
            samples = results[program].setdefault(size, {})
            with tempfile.TemporaryDirectory(prefix="pytasks-scale-") as folder:
                with contextlib.closing(Cluster(os.path.abspath(program), Path(folder))) as cluster:
                    try:
                        cluster.grow(size)
                        for figure, variant, value in measure(cluster, options):
                            samples.setdefault(f"{figure}: {variant}", []).append(value)
                    except (Failure, OSError, subprocess.TimeoutExpired) as error:
                        failures.append(f"Incomplete: {size} nodes of {program}: {error}\n")
                        print(failures[-1], file=sys.stderr)
            (options.out / "scale.json").write_text(json.dumps(results, indent=1))
    text = "\n".join([table(program, sizes) for program, sizes in results.items()] + failures)
    (options.out / "scale.txt").write_text(text, encoding="utf-8")
    plot(pyplot, results, options.out / "scale.png")
    print(f"\n{text}\nThe plot is {options.out / 'scale.png'}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
