"""Builds and starts the systems, and puts load on them."""

from __future__ import annotations

import importlib.metadata
import json
import os
import socket
import sys
import tempfile
from pathlib import Path
from typing import Any, Callable, Sequence

from harness import CPUS, HERE, ISOLATED, ROOT, Caller, Cluster, Failure, Processes, output
from hosts import distant_hosts
from rows import COMMITS, PEERS, ROUND_TRIP, WORKER_CPUS, Row

PROGRAMS = ROOT / "build" / "compare"
RELEASES = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "pytasks-test" / "compare-releases"
PACKAGES = {"dask": "distributed", "ray": "ray", "hq": "hyperqueue"}
DASK_FLAGS = ("--no-dashboard", "--dashboard-address", "127.0.0.1:0")
WORK = (HERE / "bench_work.py").read_text()
PACK = WORK + "from pytasks import task\ndouble, burn, first = map(task, (double, burn, first))\n"
SCRIPT = WORK + """from pytasks import task
double, step = task(double), task(step)
negate, nap = task(exact=True, where={where})(negate), task(where={where})(nap)
"""
CELERY = WORK + """
from celery import Celery
app = Celery("main", broker="{url}", backend="{url}")
double, burn, wait = map(app.task, (double, burn, wait))
"""

# Runs a number of tasks, and checks results. Returns the seconds from the first submission to the last result, and
# the median seconds of a call if each one waited for its result.
Run = Callable[[Row, int], Sequence[float]]


def prepare(name: str, program: Path) -> str:
    """Builds a system, or checks that it is installed. Returns its version."""
    if name == "nats":
        go_build(HERE / "nats", "-o", f"{PROGRAMS}/", ".", "tool")
        return output(PROGRAMS / "nats-server", "--version").split()[-1]
    if name == "celery":
        redis = output("redis-server", "--version").split()[2].lstrip("v=")
        return f"{installed('celery')}, redis-py {installed('redis')}, Redis {redis}"
    if name in ("ray", "hq"):
        output(*ISOLATED, "true")  # without root, it needs user namespaces
    if name in PEERS:
        return installed(PACKAGES[name]) if name in PACKAGES else "standard library"
    if name in COMMITS and not program.exists():
        build_release(COMMITS[name], program)
    return output(program, "version")


def installed(package: str) -> str:
    try:
        return importlib.metadata.version(package)
    except importlib.metadata.PackageNotFoundError:
        raise Failure(f"{sys.executable} lacks {package}. Use make compare, which installs it") from None


def go_build(folder: Path, *args: object, **env: str) -> None:
    env = {**os.environ, "CGO_ENABLED": "0", **env}
    output("go", "build", "-trimpath", "-buildvcs=false", *args, cwd=folder, env=env)


def build_release(commit: str, program: Path) -> None:
    with tempfile.TemporaryDirectory() as source:
        try:
            output("git", "archive", "--output", f"{source}/source.tar", commit, cwd=ROOT)
        except OSError as error:
            raise Failure(f"this needs a clone with its history: {error}") from None
        output("tar", "-xf", "source.tar", cwd=source)
        go_build(Path(source), f"-ldflags=-s -w -X pytasks/node.version={commit}", "-o", program, ".")


def start(name: str, cluster: Cluster, row: Row) -> Run:
    """Starts a system for this row and those like it. Other systems use the cluster only to hold their processes."""
    if name == "nats":
        return start_nats(cluster, row)
    if name == "celery":
        start_celery(cluster, CELERY, [], [f"--concurrency={CPUS}"])
    if not row.function:
        cluster.grow(row.nodes, cpus=CPUS)
        return lambda row, tasks: (cluster.bench(
            tasks, f"--connections={row.clients}", f"--batch={row.batch}", "--verify=sample")["seconds"], 0)
    caller = start_python(name, cluster, row)

    def run(row: Row, tasks: int) -> Any:
        timing = caller.ask("run", row.function, tasks, row.pause if row.latency else None)
        caller.ask("settle")
        return timing

    return run


def start_python(name: str, cluster: Cluster, row: Row) -> Caller:
    if row.far:
        return start_far(name, cluster, row)
    if name == "dask":
        address = start_scheduler(cluster)
        for _ in range(CPUS):
            start_worker(cluster, address, 1)
        return Caller(cluster, name, address)
    if name in ("ray", "hq"):
        cluster.env["PYTHONPATH"] += f":{HERE}"
        return Caller(cluster, name, prefix=ISOLATED)
    if name in PEERS:
        return Caller(cluster, name)
    cluster.grow(row.nodes, *(["--worker-idle=1ms"] if row.pause else []), cpus=row.cpus)
    if row.through == "pack":
        install(cluster, PACK)
    else:
        (cluster.work / "main.py").write_text(SCRIPT.format(where=None))
    return cluster.caller("task" if name == "task" else row.through)


def start_far(name: str, cluster: Cluster, row: Row) -> Caller:
    """Starts three nodes or Dask's scheduler, one worker that runs all tasks, and the caller."""
    near, far = distant_hosts(cluster, ROUND_TRIP)
    worker, client = (far, near) if row.far == "worker" else (near, far)
    if name == "dask":
        address = start_scheduler(cluster)
        with worker.entered():
            start_worker(cluster, address, WORKER_CPUS)
        with client.entered():
            return Caller(cluster, name, address)
    cluster.grow(row.nodes, cluster.secret_flag())
    cluster.prepare_client()
    with worker.entered():
        cluster.add(1, cluster.secret_flag(), "--temporary", f"--cpus={WORKER_CPUS}", "--label=bench=worker")
    where = {"bench": "worker"}
    cluster.env["BENCH_WHERE"] = json.dumps(where)  # for an Executor
    (cluster.work / "main.py").write_text(SCRIPT.format(where=where))
    with client.entered():
        return cluster.caller(row.through)


def start_scheduler(processes: Processes) -> str:
    """Starts that of Dask, and returns its address."""
    address = processes.addresses(1)[0]
    processes.env["PYTHONPATH"] += f":{HERE}"
    processes.start("scheduler", sys.executable, "-m", "distributed.cli.dask_scheduler", "--host", address, *DASK_FLAGS)
    return address


def start_worker(processes: Processes, scheduler: str, threads: int) -> None:
    processes.start(f"worker-{len(processes.started)}", sys.executable, "-B", "-m", "distributed.cli.dask_worker",
                    scheduler, "--host", processes.ip, "--no-nanny", "--nthreads", threads, *DASK_FLAGS)


def install(cluster: Cluster, code: str) -> None:
    (cluster.work / "main.py").write_text(code)
    cluster.command("pack", "install", cluster.work)


def start_nats(processes: Processes, row: Row) -> Run:
    """Starts servers that sync each write. Unlike nodes, they use no TLS and check no tokens."""
    listen, routes = processes.addresses(row.nodes), processes.addresses(row.nodes)
    for i in range(row.nodes):
        config = processes.folder / f"n{i}.conf"
        config.write_text(json.dumps({
            "server_name": f"n{i}",
            "listen": listen[i],
            "jetstream": {"store_dir": f"n{i}", "sync_interval": "always"},
            "cluster": {"name": "compare", "listen": routes[i], "routes": [f"nats://{route}" for route in routes]},
        }, indent=1))
        processes.start(f"n{i}", PROGRAMS / "nats-server", "--config", config)
    client = (PROGRAMS / "nats", "-servers", ",".join(listen))
    processes.wait_for("NATS has its streams", lambda: processes.output(*client, "-create") is not None)

    def run(row: Row, tasks: int) -> Sequence[float]:
        workers = 1024 if row.batch > 1 else 256  # NATS is slower with a quarter of these, or four times as many
        report = processes.output(
            *client, "-tasks", tasks, "-clients", row.clients, "-batch", row.batch, "-workers", workers)
        return json.loads(report)["seconds"], 0

    return run


def start_celery(processes: Processes, code: str, redis_flags: list[str], worker_flags: list[str]) -> int:
    """Starts Redis, which by default writes nothing to disk, and a worker. Returns the process id of the worker."""
    port = next(processes.ports)
    processes.start("redis", "redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "", *redis_flags)
    processes.wait_for("Redis listens", lambda: processes.enter_context(socket.create_connection(("127.0.0.1", port))))
    (processes.work / "main.py").write_text(code.format(url=f"redis://127.0.0.1:{port}/0"))
    worker = (sys.executable, "-m", "celery", "-A", "main", "worker", "--loglevel=warning", "--without-mingle")
    return processes.start("worker", *worker, *worker_flags).pid
