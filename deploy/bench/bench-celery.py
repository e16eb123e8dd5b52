#!/usr/bin/env python3
"""Runs the same Celery application on Redis and on one pytasks node, and pytasks' own tasks beside it.

The systems take turns. Each round starts a system anew, runs one task so that a worker is up, and then measures. One
thread submits all tasks and then gets all results. Redis has `appendfsync always`, so both systems write each task to
the disk. Memory is the highest sum of PSS: of Celery's worker without Redis, or of the node and its workers.

This needs Linux, redis-server, and a Python with celery, redis, requests, pydantic and sqlalchemy.

Usage: bench-celery.py [rounds [text in the names of the cases]]
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Iterator, NamedTuple

ROOT = Path(__file__).resolve().parents[2]
PROGRAM = os.environ.get("PYTASKS") or str(ROOT / "pytasks")
PORT = int(os.environ.get("BENCH_PORT", "19260"))  # and the two ports after it
ADDRESS = "127.0.0.1:%d" % PORT

# The imports stand for those of an application.
CELERY = '''
import time

import pydantic, requests, sqlalchemy
from celery import Celery
{adapter}
app = Celery("work", broker="{url}", backend="{url}")


@app.task
def wait(n):
    time.sleep(1)
    return n


@app.task
def noop(n):
    return n


def run(task, numbers):
    return [result.get() for result in [task.delay(n) for n in numbers]]
'''

NATIVE = '''
import asyncio

import pydantic, requests, sqlalchemy
from pytasks import task


@task(concurrency={concurrency})
async def wait(n: int) -> int:
    await asyncio.sleep(1)
    return n


def run(task, numbers):
    return [future.result() for future in [task.submit(n) for n in numbers]]
'''

CLIENT = '''
import json, statistics, sys, time
import work

task, count = getattr(work, sys.argv[1]), int(sys.argv[2])


def seconds(count):
    begin = time.perf_counter()
    assert work.run(task, range(count)) == list(range(count))
    return time.perf_counter() - begin


seconds(1 if sys.argv[1] == "wait" else 100)
print(json.dumps([seconds(count), statistics.median(seconds(1) for _ in range(300)) if sys.argv[1] == "noop" else 0]))
'''


class Case(NamedTuple):
    name: str
    task: str
    count_of_tasks: int
    system: str  # redis, celery or native
    concurrency: int  # 0 means a process for each CPU
    flags: tuple[str, ...] = ()  # of the node, which otherwise runs so many calls for each CPU


CASES = [
    Case("wait: Celery on Redis, 200 threads", "wait", 2000, "redis", 200),
    Case("wait: Celery on pytasks, 200, --cpus 1", "wait", 2000, "celery", 200, ("--cpus", "1")),
    Case("wait: Celery on pytasks, concurrency 200", "wait", 2000, "celery", 200),
    Case("wait: Celery on pytasks, concurrency 2000", "wait", 2000, "celery", 2000),
    Case("wait: @task(concurrency=200)", "wait", 2000, "native", 200),
    Case("wait: @task(concurrency=2000)", "wait", 2000, "native", 2000),
    Case("no-op: Celery on Redis", "noop", 3000, "redis", 0),
    Case("no-op: Celery on pytasks", "noop", 3000, "celery", 0),
]


@contextlib.contextmanager
def running(folder: Path, *command: str) -> Iterator[int]:
    with open(folder.parent / "log", "a") as log:
        process = subprocess.Popen(command, cwd=folder, stdout=log, stderr=log)
    try:
        yield process.pid
    finally:
        process.terminate()
        try:
            process.wait(20)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def wait_for_port() -> None:
    for _ in range(300):
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", PORT), 1):
            return
        time.sleep(0.1)
    raise RuntimeError("nothing listens on %s" % ADDRESS)


def start_redis(stack: contextlib.ExitStack, project: Path, case: Case) -> int:
    """Starts Redis and a worker, and returns the process id of the worker."""
    (project / "work.py").write_text(CELERY.format(adapter="", url="redis://%s/0" % ADDRESS))
    durable = "--save", "", "--appendonly", "yes", "--appendfsync", "always", "--dir", str(project.parent)
    stack.enter_context(running(project, "redis-server", "--bind", "127.0.0.1", "--port", str(PORT), *durable))
    wait_for_port()
    pool = ["--pool", "threads", "--concurrency", str(case.concurrency)] if case.concurrency else []
    return stack.enter_context(running(project, sys.executable, "-m", "celery", "-A", "work", "worker", *pool))


def start_node(stack: contextlib.ExitStack, project: Path, case: Case) -> int:
    """Starts a node, installs the project, and returns the process id of the node."""
    options = '[tool.pytasks]\napplication = true\nname = "work"\n'
    if case.system == "native":
        code = NATIVE.format(concurrency=case.concurrency)
    else:
        code = CELERY.format(adapter="import pytasks.celery\n", url="pytasks://")
        options += 'celery = "work:app"\n' + ("concurrency = %d\n" % case.concurrency if case.concurrency else "")
    (project / "work.py").write_text(code)
    (project / "pyproject.toml").write_text(options)
    node = stack.enter_context(running(
        project.parent, PROGRAM, "start", "--data-dir", "data", "--python", sys.executable, "--bootstrap-expect", "1",
        "--http", ADDRESS, "--gossip", "127.0.0.1:%d" % (PORT + 1), "--cluster", "127.0.0.1:%d" % (PORT + 2),
        *case.flags,
    ))
    wait_for_port()
    install = subprocess.run([PROGRAM, "pack", "install", project, "--addr", ADDRESS], capture_output=True, text=True)
    if install.returncode:
        raise RuntimeError(install.stderr)
    return node


def memory_of(pid: int) -> int:
    """Returns the PSS of a process and its descendants, in bytes."""
    children: dict[int, list[int]] = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            children.setdefault(int(path.read_text().rpartition(")")[2].split()[1]), []).append(int(path.parent.name))
    total, family = 0, [pid]
    for member in family:
        family += children.get(member, [])
        with contextlib.suppress(OSError, IndexError):
            total += 1024 * int(Path("/proc/%d/smaps_rollup" % member).read_text().split("Pss:")[1].split()[0])
    return total


def measure(case: Case) -> list[float]:
    """Returns the seconds for all tasks, those for a single one, and the memory."""
    with contextlib.ExitStack() as stack:
        project = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-"))) / "run" / "work"
        project.mkdir(parents=True)
        server = (start_redis if case.system == "redis" else start_node)(stack, project, case)
        path = os.pathsep.join(filter(None, [str(ROOT / "taskpacks/python/client"), os.environ.get("PYTHONPATH")]))
        client = stack.enter_context(subprocess.Popen(
            [sys.executable, "-B", "-c", CLIENT, case.task, str(case.count_of_tasks)], stdout=subprocess.PIPE,
            cwd=project, env={**os.environ, "PYTHONPATH": path, "PYTASKS_ADDR": "http://" + ADDRESS},
        ))
        memory, deadline = 0, time.monotonic() + 300
        while client.poll() is None and time.monotonic() < deadline:
            memory = max(memory, memory_of(server))
            time.sleep(0.3)
        client.kill()
        if client.wait():
            raise RuntimeError("the client for %r has failed" % case.name)
        seconds = json.loads(client.communicate()[0])
    return [*seconds, memory]


def main() -> None:
    rounds, text = int(sys.argv[1]) if sys.argv[1:] else 3, "".join(sys.argv[2:3])
    modules = subprocess.run([sys.executable, "-c", "import celery, pydantic, redis, requests, sqlalchemy"])
    if modules.returncode or not shutil.which("redis-server"):
        print("skipped; on Debian, install redis-server and python3-{celery,pydantic,redis,requests,sqlalchemy}")
        return
    results: dict[Case, list[list[float]]] = {case: [] for case in CASES if text in case.name}
    for _ in range(rounds):
        for case, measured in results.items():
            measured.append(measure(case))
    print("%-44s %7s %8s %15s %8s %9s %7s" % ("medians", "tasks", "time", "range", "rate", "one call", "memory"))
    for case, measured in results.items():
        seconds, one, memory = (float(statistics.median(column)) for column in zip(*measured))
        print("%-44s %7d %6.2f s %15s %6.0f/s %9s %4.0f MB" % (
            case.name, case.count_of_tasks, seconds, "%.2f to %.2f" % (min(measured)[0], max(measured)[0]),
            case.count_of_tasks / seconds, "%.2f ms" % (one * 1000) if one else "", memory / 1e6,
        ))


if __name__ == "__main__":
    main()
