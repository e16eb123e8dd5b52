#!/usr/bin/python3
"""Measures what `pytasks bench` alone cannot, on this machine. Linux only.

The tables show medians. A part is skipped if its tools are not installed. For large values, see compare.py.
"""

from __future__ import annotations

import argparse
import importlib.util
import json
import math
import os
import shutil
import sys
import time
from typing import Iterator

import systems
from harness import (
    CPUS, ROOT, Caller, Cluster, Failure, Processes, Table, attempt, family, log, megabytes, new_parser, output, save,
    take_turns, within)


def has(*tools: str, modules: tuple[str, ...] = ()) -> bool:
    missing = [tool for tool in tools if not shutil.which(tool)]
    missing += [f"python3-{module}" for module in modules if not importlib.util.find_spec(module)]
    if missing:
        log(f"skipped what needs {', '.join(missing)}")
    return not missing


def packs(options: argparse.Namespace) -> Iterator[Table]:
    """Measures the overhead of each kind of pack, with tasks that do almost nothing. Each load gets a new node."""
    table = Table("kind of pack")
    with Processes() as processes:
        def measure(kind: str, tasks: int, task: str, args: str, *install: object) -> None:
            bench = (options.program, "bench", "--json", "--local=1", "--cpus=2", "--verify=sample", *install)
            one, many, batches = (json.loads(output(*bench, "--type", task, "--args", args, *load)) for load in (
                [f"--tasks={tasks // 10}", "--connections=1", "--wait"], [f"--tasks={tasks}", "--connections=64"],
                [f"--tasks={tasks}", "--connections=4", "--batch=100"]))
            table.add(kind, {f"{name}, ms": one["latency_ms"][name] for name in ("first", "p50", "p99")})
            table.add(kind, {"64 at once, /s": many["end_to_end_per_s"], "batches, /s": batches["end_to_end_per_s"]})

        measure("Go", 40000, "test.main.echo", '{"value":null}')
        measure("Python", 20000, "modern.main.noop", "{}", "--install", ROOT / "node/test/testdata/packs/modern")
        if has("make", "cc"):
            pack = shutil.copytree(ROOT / "taskpacks/command/example", processes.work / "command")
            output("make", "-sBC", pack)
            measure("command", 4000, "inc.main.hypot", '{"x":3,"y":4}', "--install", pack)
        if has("go"):
            source = ROOT / "taskpacks/wasm/example"
            pack = shutil.copytree(source, processes.work / "wasm")
            systems.go_build(source, "-ldflags=-s -w", "-o", f"{pack}/main.wasm", ".", GOOS="wasip1", GOARCH="wasm")
            measure("WebAssembly", 4000, "numbers.main.summary", '{"values":[1,2,3]}', "--install", pack)
    yield table


def workflows(options: argparse.Namespace) -> Iterator[Table]:
    def add(name: str, x: object, **more: object) -> dict[str, object]:
        return {"name": name, "type": "test.main.add", "args": {"x": x, "y": 1}, **more}

    chain = [add(f"s{i}", {"$from": f"s{i - 1}"} if i else 0) for i in range(100)]
    join: dict[str, object] = {"name": "join", "type": "test.main.echo", "args": {"value": {"$from": "map"}}}
    cases = [
        ("chain of 100 steps", 100, chain),
        ("map of 10,000 parts, and a join", 10_000, [add("map", {"$item": ""}, each=list(range(10_000))), join])]
    table = Table("workflow")
    with Cluster(options.program) as cluster:
        cluster.grow(options.nodes)
        node = cluster.follower()
        node.call("POST", "/workflows?wait=5m", {"steps": chain[:2]})
        for _, (name, tasks, steps) in take_turns(cases, range(options.rounds or 5)):
            begin = time.perf_counter()
            state = json.loads(node.call("POST", "/workflows?wait=5m", {"steps": steps}))
            took = time.perf_counter() - begin
            if state["status"] != "SUCCESS":
                raise Failure(f"the {name} ended with {state['status']}")
            table.add(name, {"in all, s": took, "each, ms": 1000 * took / tasks})
    yield table


IMPORTS = "import pydantic, requests, sqlalchemy\n"  # they stand for those of an application
ASYNC = """
import asyncio
from pytasks import task

@task(concurrency={concurrency})
async def wait(x: int) -> int:
    await asyncio.sleep(1)
    return 2 * x
"""
# The function, the system, its concurrency, and the node's CPUs. No concurrency means a process for each CPU.
CELERY_CASES = {
    "wait: Celery on Redis, 200 threads": ("wait", "redis", 200, 0),
    "wait: Celery on pytasks, concurrency 200, --cpus 1": ("wait", "celery", 200, 1),
    "wait: Celery on pytasks, concurrency 200": ("wait", "celery", 200, CPUS),
    "wait: Celery on pytasks, concurrency 2000": ("wait", "celery", 2000, CPUS),
    "wait: @task(concurrency=200)": ("wait", "task", 200, CPUS),
    "wait: @task(concurrency=2000)": ("wait", "task", 2000, CPUS),
    "no-op: Celery on Redis": ("double", "redis", 0, 0),
    "no-op: Celery on pytasks": ("double", "celery", 0, CPUS),
}


def start_application(cluster: Cluster, system: str, concurrency: int, cpus: int) -> tuple[Caller, int]:
    """Returns the caller, and the process id of the node or of Celery's worker."""
    if system == "redis":
        durable = ["--appendonly", "yes", "--appendfsync", "always"]
        pool = ["--pool=threads", f"--concurrency={concurrency}"] if concurrency else []
        worker = systems.start_celery(cluster, IMPORTS + systems.CELERY, durable, pool)
        return Caller(cluster, "celery"), worker
    project, code = '[tool.pytasks]\napplication = true\nname = "work"\n', ASYNC.format(concurrency=concurrency)
    if system == "celery":
        project += 'celery = "main:app"\n' + (f"concurrency = {concurrency}\n" if concurrency else "")
        code = "import pytasks.celery\n" + systems.CELERY.format(url="pytasks://")
    (cluster.work / "pyproject.toml").write_text(project)
    cluster.grow(1, cpus=cpus)
    systems.install(cluster, IMPORTS + code)
    return cluster.caller(system), cluster.nodes[0].process.pid


def celery(options: argparse.Namespace) -> Iterator[Table]:
    """Runs one Celery application on Redis and on a node, and pytasks' own tasks beside it. Both sync each task."""
    if not has("redis-server", modules=("celery", "pydantic", "redis", "requests", "sqlalchemy")):
        return
    table = Table("2,000 tasks that wait 1 s, or 3,000 no-ops")
    for _, name in take_turns([name for name in CELERY_CASES if options.only in name], range(options.rounds or 3)):
        function, system, concurrency, cpus = CELERY_CASES[name]
        warm_up, tasks = (1, 2000) if function == "wait" else (100, 3000)
        with Cluster(options.program) as cluster:
            caller, server = start_application(cluster, system, concurrency, cpus)
            memory = cluster.watch(lambda: sum(megabytes(pid, "Pss") for pid in family(server)), pause=0.3)
            caller.ask("run", function, warm_up)
            seconds, _ = caller.ask("run", function, tasks)
            table.add(name, {"time, s": seconds, "rate, /s": tasks / seconds, "memory, MB": max(memory)})
            if function == "double":
                table.add(name, {"one call, ms": 1000 * caller.ask("run", function, 300, 0)[1]})
    yield table


def recovery(options: argparse.Namespace) -> Iterator[Table]:
    """Measures idle CPU, memory and lost leaders. For long queues and large states, see growth.py."""
    table, took = Table("three nodes"), []
    with Cluster(options.program) as cluster:
        cluster.grow(3, cpus=2)
        time.sleep(3)
        for i, cores in enumerate(cluster.idle_cores(20).values()):
            table.add(f"idle CPU of node {i + 1}, % of a core", {"": 100 * cores})
        rate = cluster.bench(100_000, "--connections=64", "--verify=none")["end_to_end_per_s"]
        memory = sum(megabytes(node.process.pid, "VmRSS") for node in cluster.nodes)
        table.add("100,000 tasks, /s", {"": rate})
        table.add("memory of all nodes after them (RSS), MB", {"": memory})
        for _ in range(options.kills):
            cluster.wait_ready(cluster.nodes)
            time.sleep(2)
            leader, other, task = cluster.by_role()["leader"][0], cluster.follower(), {"x": 1, "y": 2}
            begin = time.monotonic()
            leader.kill()
            cluster.wait_for(
                "a write succeeds", lambda: other.call("POST", "/task", {"type": "test.main.add", "args": task}), 0.02)
            took.append(time.monotonic() - begin)
            leader.start()
    for name, share in {"median": 0.5, "p95": 0.95, "max": 1}.items() if took else ():
        seconds = sorted(took)[math.ceil(share * len(took)) - 1]
        table.add(f"next write after kill -9 of the leader, {name}, s", {"": seconds})
    yield table


PARTS = {part.__name__: part for part in (packs, workflows, celery, recovery)}


def main() -> int:
    parser = new_parser(__doc__)
    add = parser.add_argument
    add("--parts", nargs="+", choices=PARTS, default=list(PARTS), help="what to measure")
    add("--only", default="", help="text in the names of the cases of celery")
    add("--rounds", type=within(1, 100), help="instead of 5 for workflows and 3 for celery")
    add("--nodes", type=int, choices=(1, 3, 5), default=3, help="nodes for workflows")
    add("--kills", type=within(0, 1000), default=os.environ.get("BENCH_KILLS", "20"), help="leaders to kill")
    options = parser.parse_args()
    tables: list[Table] = []
    failures: list[str] = []
    for part in options.parts:
        with attempt(part, failures):
            for table in PARTS[part](options):
                print(table, flush=True)
                tables.append(table)
    save(options.out / "bench", tables, failures)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
