"""Builds and starts the systems, and puts load on them."""

from __future__ import annotations

import functools
import importlib.metadata
import io
import json
import os
import select
import socket
import sys
import tempfile
import time
import urllib.request
import zipfile
from pathlib import Path
from typing import Callable, NamedTuple

from processes import START_TIMEOUT, TIMEOUT, Failure, Processes, output
from rows import RELEASE, Row

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
PROGRAMS = ROOT / "build" / "compare"
CPUS = len(os.sched_getaffinity(0))


class Timing(NamedTuple):
    seconds: float  # from the first submission to the last result
    median_call: float = 0  # in seconds, if each call waited for its result


Run = Callable[[Row, int], Timing]  # runs a number of tasks, and checks results


class System(NamedTuple):
    version: str
    start: Callable[[Processes, Row], Run]


def prepare(name: str, program: Path) -> System:
    """Builds a system, or checks that it is installed."""
    if name == "nats":
        go_build(HERE / "nats", "-o", f"{PROGRAMS}/", ".", "tool")
        return System(output(PROGRAMS / "nats-server", "--version").split()[-1], start_nats)
    if name == "celery":
        redis = output("redis-server", "--version").split()[2].lstrip("v=")
        return System(f"{installed('celery')}, redis-py {installed('redis')}, Redis {redis}", start_celery)
    if name in ("pool", "dask"):
        version = installed("distributed") if name == "dask" else ""
        return System(version, lambda processes, _: start_caller(processes, name))
    program = build_release() if name == "release" else program.resolve()
    return System(output(program, "version"), functools.partial(start_pytasks, program))


def installed(package: str) -> str:
    try:
        return importlib.metadata.version(package)
    except importlib.metadata.PackageNotFoundError:
        raise Failure(f"{sys.executable} lacks {package}. On Debian: apt-get install python3-{package}") from None


def go_build(folder: Path, *args: object) -> None:
    output("go", "build", "-trimpath", "-buildvcs=false", *args, cwd=folder, env={**os.environ, "CGO_ENABLED": "0"})


def build_release() -> Path:
    program = PROGRAMS / f"pytasks-{RELEASE}"
    if not program.exists():
        with tempfile.TemporaryDirectory() as source:
            try:
                output("git", "archive", "--output", f"{source}/source.tar", RELEASE, cwd=ROOT)
            except Failure as error:
                raise Failure(f"this needs a clone with its history: {error}") from None
            output("tar", "-xf", "source.tar", cwd=source)
            go_build(Path(source), f"-ldflags=-s -w -X pytasks/node.version={RELEASE}", "-o", program, ".")
    return program


def get(url: str) -> bytes:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=START_TIMEOUT) as response:
        return bytes(response.read())


def start_pytasks(program: Path, processes: Processes, row: Row) -> Run:
    http, gossip, calls = (processes.addresses(row.nodes) for _ in range(3))
    # For Python, the nodes divide the CPUs, so that they have about as many workers as the other systems.
    cpus = [f"--cpus={max(1, CPUS // row.nodes)}"] if row.function else []
    for i in range(row.nodes):
        processes.start(
            f"n{i}", program, "start", f"--name=n{i}", "--data-dir", processes.folder / f"n{i}", "--anonymous=read",
            "--http", http[i], "--gossip", gossip[i], "--cluster", calls[i], "--join", ",".join(gossip),
            "--bootstrap-expect", row.nodes, *cpus)
    urls = [f"http://{address}" for address in http]
    for url in urls:
        processes.retry(lambda: get(url + "/readyz"))
    if not row.function:
        return functools.partial(run_bench, program, processes, urls)

    pack = processes.folder / "work"
    pack.mkdir()
    tasks = "\nfrom pytasks import task\n\ndouble, burn = task(double), task(burn)\n"
    (pack / "main.py").write_text((HERE / "bench_work.py").read_text() + tasks)
    processes.output(program, "pack", "install", pack, "--addr", urls[0])
    # Each binary is measured with the client that it serves.
    processes.env["PYTHONPATH"] = str(processes.folder / "client")
    zipfile.ZipFile(io.BytesIO(get(urls[0] + "/simple/pytasks/pytasks.whl"))).extractall(processes.env["PYTHONPATH"])
    # The client talks to a follower if there is one. Otherwise, the election would decide the result.
    leader = json.loads(get(urls[0] + "/cluster"))["leader"]
    return start_caller(processes, "pytasks", urls[-1] if leader == "n0" else urls[0])


def run_bench(program: Path, processes: Processes, urls: list[str], row: Row, tasks: int) -> Timing:
    report = processes.output(
        program, "bench", "--addr", ",".join(urls), "--tasks", tasks, "--connections", row.clients,
        "--batch", row.batch, "--verify=sample", "--json")
    return Timing(json.loads(report)["seconds"])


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
    processes.retry(lambda: processes.output(*client, "-create"))

    def run(row: Row, tasks: int) -> Timing:
        workers = 1024 if row.batch > 1 else 256  # NATS is slower with a quarter of these, or four times as many
        report = processes.output(
            *client, "-tasks", tasks, "-clients", row.clients, "-batch", row.batch, "-workers", workers)
        return Timing(**json.loads(report))

    return run


def start_celery(processes: Processes, _: Row) -> Run:
    """Starts a worker, and a Redis that writes nothing to disk."""
    port = next(processes.ports)
    processes.start("redis", "redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "")
    processes.retry(lambda: socket.create_connection(("127.0.0.1", port)).close())
    url = f"redis://127.0.0.1:{port}/0"
    processes.start("worker", sys.executable, "-B", HERE / "caller.py", "celery-worker", url)
    return start_caller(processes, "celery", url)


def start_caller(processes: Processes, system: str, url: str = "") -> Run:
    caller = processes.start("caller", sys.executable, "-B", HERE / "caller.py", system, url, pipe=True)

    def run(row: Row, tasks: int) -> Timing:
        assert caller.stdin and caller.stdout
        print(json.dumps([row.function, tasks, row.latency]), file=caller.stdin, flush=True)
        deadline = time.monotonic() + TIMEOUT
        while not select.select([caller.stdout], [], [], 1)[0]:
            processes.check_running()
            if time.monotonic() > deadline:
                raise Failure(f"{tasks} tasks took more than {TIMEOUT} s")
        answer = caller.stdout.readline()
        processes.check_running()
        if not answer:
            raise Failure("the caller has exited")
        return Timing(**json.loads(answer))

    return run
