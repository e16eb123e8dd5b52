#!/usr/bin/env python3
"""Compares what large values cost in pytasks and in Dask, and tiny calls in Executor and ProcessPoolExecutor.

Each way to make the calls has a client process of its own, and they take turns. A round has new random content, and
its results are checked. The tables show medians, without the first rounds, which start the workers of all nodes.

CPU time is that of the client, the servers and the workers. For pytasks, it includes the copies that nodes finish after
the answer. Dask is measured with the value as an argument, like the others, and with scatter. The last column says how
much the memory of the client grows during the calls, as a multiple of the value.

This needs Linux, and a Python with numpy, pandas and distributed. On Debian: python3-pandas and python3-distributed.

Usage: bench-values.py [rounds [text in the names of the cases]]
"""

from __future__ import annotations

import contextlib
import importlib
import importlib.util
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path
from typing import Any, Callable, Iterator

ROOT = Path(__file__).resolve().parents[2]
PROGRAM = os.environ.get("PYTASKS") or str(ROOT / "pytasks")
PORT = int(os.environ.get("BENCH_PORT", "19220"))  # and the 20 ports after it
CPUS = len(os.sched_getaffinity(0))
SHARED_CALLS, TINY_CALLS = 200, 100_000
CASES = ["8 MB array", "80 MB array", "100,000 rows", "200 share 8 MB"]
TINY = "100,000 tiny calls"

WORK = '''
def negate(value):
    return -value


def sample(array, start):
    """Reads from all parts of the array, with little work."""
    return float(array[start::4096].sum())


def double(x):
    return 2 * x
'''

TASKS = '''
from pytasks import task


@task(exact=True)
def negate(value):
    return -value


@task(exact=True)
def sample(start, array):
    return float(array[start::4096].sum())
'''

# ---- The clients ----


def connect(way: str, address: str) -> dict[str, Callable[[Any], Any]]:
    """Returns the functions that make the calls of each kind of case."""
    work, starts = importlib.import_module("bench_work"), range(SHARED_CALLS)
    if way.startswith("Dask"):
        dask = importlib.import_module("distributed").Client(address)
        send = dask.scatter if way.endswith("scatter") else lambda value: value

        def share(array: Any) -> Any:  # as an argument, Dask would send the array with each call
            shared = dask.scatter(array, broadcast=True)
            return dask.gather(dask.map(work.sample, [shared] * SHARED_CALLS, starts))

        return {"trip": lambda value: dask.submit(work.negate, send(value)).result(), "share": share}
    if way == "ProcessPoolExecutor":
        pool = importlib.import_module("concurrent.futures").ProcessPoolExecutor()
    else:
        os.environ["PYTASKS_ADDR"] = address
        if way.startswith("@task"):
            tasks = importlib.import_module("bench_tasks")
            return {"trip": tasks.negate.remote, "share": lambda array: list(tasks.sample.map(starts, array=array))}
        pool = importlib.import_module("pytasks").Executor()
    return {
        "trip": lambda value: pool.submit(work.negate, value).result(),
        "share": lambda array: list(pool.map(work.sample, [array] * SHARED_CALLS, starts)),
        "tiny": lambda numbers: list(pool.map(work.double, numbers)),
    }


def new_case(name: str, is_first: bool) -> tuple[str, Any, int, Callable[[Any], bool]]:
    """Returns the kind of a case, a new argument, its size in bytes, and a check of the result."""
    if name == TINY:
        count = 2000 if is_first else TINY_CALLS  # the first round is not measured
        return "tiny", range(count), 0, lambda got: bool(got == list(range(0, 2 * count, 2)))
    random = importlib.import_module("numpy").random.default_rng()
    if name == "100,000 rows":
        columns = {column: random.random(100_000) for column in "abc"}
        columns.update({column: random.integers(1 << 62, size=100_000) for column in "de"})
        frame = importlib.import_module("pandas").DataFrame(columns)
        return "trip", frame, 4_000_000, lambda got: bool(got.equals(-frame))
    array = random.random(10_000_000 if name == "80 MB array" else 1_000_000)
    if name == "200 share 8 MB":
        want = [array[start::4096].sum() for start in range(SHARED_CALLS)]
        return "share", array, array.nbytes, lambda got: bool(got == want)
    return "trip", array, array.nbytes, lambda got: bool((got == -array).all())


def memory(field: str) -> int:
    """Returns a size from the status of this process, in bytes."""
    return 1024 * int(Path("/proc/self/status").read_text().split(field + ":")[1].split()[0])


def serve(way: str, address: str) -> None:
    """Runs the cases that standard input names. It stops before and after the calls, so that only they are measured."""
    calls, previous = connect(way, address), ""
    for line in sys.stdin:
        kind, argument, size, is_right = new_case(line.strip(), line != previous)
        previous = line
        Path("/proc/self/clear_refs").write_text("5")  # resets the peak
        before = memory("VmRSS")
        input("null\n")
        begin = time.perf_counter()
        result = calls[kind](argument)
        wall = time.perf_counter() - begin
        input(json.dumps([wall, (memory("VmHWM") - before) / size if size else 0]) + "\n")
        print(json.dumps(is_right(result)), flush=True)
        del argument, result, is_right


def serve_dask(port: int) -> None:
    cluster = importlib.import_module("distributed").LocalCluster
    with cluster(n_workers=CPUS, threads_per_worker=1, scheduler_port=port, dashboard_address="127.0.0.1:0",
                 worker_dashboard_address="127.0.0.1:0", scheduler_kwargs={"dashboard": False}):
        print("null", flush=True)
        sys.stdin.read()


# ---- Measuring ----


def family(pids: list[int]) -> dict[int, float]:
    """Returns some processes and their descendants, each with the CPU seconds of its children that have ended."""
    stats = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            stats[int(path.parent.name)] = path.read_text().rpartition(")")[2].split()
    found = list(pids)
    for pid in found:
        found += [child for child, fields in stats.items() if int(fields[1]) == pid]
    return {pid: (int(stats[pid][13]) + int(stats[pid][14])) / os.sysconf("SC_CLK_TCK") for pid in found}


def cpu_of(processes: dict[int, float]) -> float:
    total = sum(processes.values())
    for pid in processes:
        with contextlib.suppress(OSError):
            total += time.clock_gettime(~pid << 3 | 2)  # what clock_getcpuclockid returns
    return total


class Client:
    """A process that makes calls in one way."""

    def __init__(self, way: str, process: subprocess.Popen[str], servers: list[int]) -> None:
        self.way, self.process, self.pids = way, process, [process.pid, *servers]
        self.rounds: dict[str, list[tuple[float, float, float]]] = {}  # CPU, wall time and memory, by case

    def ask(self, line: str) -> Any:
        assert self.process.stdin and self.process.stdout
        print(line, file=self.process.stdin, flush=True)
        answer = self.process.stdout.readline()
        if not answer:
            raise RuntimeError("the client for %s has failed" % self.way)
        return json.loads(answer)

    def measure(self, case: str) -> None:
        self.ask(case)
        processes = family(self.pids)
        before = cpu_of(processes)
        wall, grown = self.ask("start")
        cpu = cpu_of(processes)
        while "node" in self.way:
            time.sleep(0.05)
            was, cpu = cpu, cpu_of(processes)
            if cpu - was < 0.003:
                break
        now = family(self.pids)
        if now != processes:  # a worker has started or ended
            cpu = cpu_of(now)
        if not self.ask("check"):
            raise RuntimeError("%s has a wrong result for %s" % (self.way, case))
        self.rounds.setdefault(case, []).append((cpu - before, wall, grown))

    def medians(self, case: str) -> list[float]:
        return [statistics.median(column) for column in zip(*self.rounds[case])]


@contextlib.contextmanager
def running(folder: Path, *command: str, **options: Any) -> Iterator[subprocess.Popen[str]]:
    with open(folder / "log", "a") as log:
        options = options or {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        process = subprocess.Popen(command, cwd=folder, stderr=log, text=True, **options)
    try:
        yield process
    finally:
        if process.stdin:
            process.stdin.close()
        else:
            process.terminate()
        try:
            process.wait(20)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def start_nodes(stack: contextlib.ExitStack, folder: Path, count: int, first: int) -> list[int]:
    """Starts a cluster whose nodes share the CPUs, and returns the ids of its processes."""
    address, ports = "127.0.0.1:%d", range(first, first + 3 * count, 3)
    return [
        stack.enter_context(running(
            folder, PROGRAM, "start", "--name", "n%d" % port, "--data-dir", str(folder / str(port)),
            "--python", sys.executable, "--cpus", str(max(1, CPUS // count)), "--http", address % port,
            "--gossip", address % (port + 1), "--cluster", address % (port + 2), "--bootstrap-expect", str(count),
            "--join", ",".join(address % (other + 1) for other in ports), stdout=subprocess.DEVNULL,
        )).pid
        for port in ports
    ]


def wait_until_ready(address: str) -> None:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for _ in range(150):
        with contextlib.suppress(OSError), opener.open(address + "/readyz", timeout=5):
            return
        time.sleep(0.2)
    raise RuntimeError("the node at %s did not become ready" % address)


def start_clients(stack: contextlib.ExitStack, folder: Path) -> list[Client]:
    def python(*args: str) -> subprocess.Popen[str]:
        return stack.enter_context(running(folder, sys.executable, str(Path(__file__).resolve()), *args))

    dask = python("--dask", str(PORT + 20))
    clusters = {"one node": (PORT, start_nodes(stack, folder, 1, PORT))}
    clusters["three nodes"] = PORT + 10, start_nodes(stack, folder, 3, PORT + 10)
    assert dask.stdout
    dask.stdout.readline()
    ways = [(way, "tcp://127.0.0.1:%d" % (PORT + 20), [dask.pid]) for way in ("Dask, argument", "Dask, scatter")]
    for name, (port, nodes) in clusters.items():
        wait_until_ready("http://127.0.0.1:%d" % port)
        ways += [("%s, %s" % (api, name), "http://127.0.0.1:%d" % port, nodes) for api in ("Executor", "@task")]
    ways.append(("ProcessPoolExecutor", "", []))
    return [Client(way, python("--client", way, address), servers) for way, address, servers in ways]


def compare(case: str, clients: list[Client], rounds: int) -> None:
    """Measures a case, and prints its table."""
    if case == TINY:
        clients, rounds = [client for client in clients if "Executor" in client.way], min(rounds, 3)
    else:
        unused = ["ProcessPoolExecutor"] + ["Dask, argument"] * ("share" in case)
        clients = [client for client in clients if client.way not in unused]
    if case == "80 MB array":
        rounds = min(rounds, 5)  # each leaves 1.3 GB on the disk
    for number in range(-1 if case in (TINY, "80 MB array") else -4, rounds):
        for client in clients:
            if number == 0:
                client.rounds.clear()
            client.measure(case)
    others = [client.medians(case)[0] for client in clients if "node" not in client.way]
    print("%-24s %8s %8s %14s %8s" % (case, "CPU ms", "wall ms", "CPU ratios", "memory"))
    for client in clients:
        cpu, wall, grown = client.medians(case)
        ratios = " / ".join("%.2f" % (cpu / other) for other in others)
        print("  %-22s %8.0f %8.0f %14s %8.2f" % (client.way, 1000 * cpu, 1000 * wall, ratios, grown))
    sys.stdout.flush()


def main(rounds: str = "15", only: str = "") -> None:
    for module in ("numpy", "pandas", "distributed"):
        if importlib.util.find_spec(module) is None:
            print("skipped: %s has no module %s" % (sys.executable, module))
            return
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the servers end, too
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        folder = Path(name)
        (folder / "code").mkdir()
        (folder / "code/bench_work.py").write_text(WORK)
        (folder / "code/bench_tasks.py").write_text(TASKS)
        os.environ["PYTHONPATH"] = os.pathsep.join([str(folder / "code"), str(ROOT / "taskpacks/python/client")])
        try:
            clients = start_clients(stack, folder)
            for case in [*CASES, TINY]:
                if only in case:
                    compare(case, clients, int(rounds))
        except RuntimeError as err:
            sys.exit("%s\n%s" % ((folder / "log").read_text()[-4000:], err))


if __name__ == "__main__":
    if sys.argv[1:2] == ["--client"]:
        serve(*sys.argv[2:])
    elif sys.argv[1:2] == ["--dask"]:
        serve_dask(int(sys.argv[2]))
    else:
        main(*sys.argv[1:])
