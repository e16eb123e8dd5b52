#!/usr/bin/python3
"""Measures what Pool(folder=".") costs. The node is a process in another network namespace, so this needs root.

small   the time to the first result with many files of 1 kB, beside rsync, and then with the unchanged folder
large   the same with one large file, and the bytes that travel when 1 MB of it is overwritten or inserted
memory  the peaks of the program and the node, when a call copies a file of a tenth of that size, and the large one
rate    the calls per second of a map of no-ops, with 10,000 files and without a folder
reads   the time in which a call reads 10,000 files, with and without the name of a run
submit  `pytasks submit --detach` with nothing new, with those files and scikit-learn, and the disk after a large output
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import shutil
import sys
import time
from pathlib import Path
from typing import Any, Callable, Iterator

import harness
from harness import Cluster, Failure, Figures, Processes, megabytes, metric, new_parser, run_rows, take_turns, within
from hosts import network, serve_ssh

RECEIVED = "pytasks_folder_received_bytes_total"
SCRIPT = """import json, os, resource, shutil, sys, time, pytasks
def work(path): return path and os.path.getsize(path)
def copy(path): shutil.copyfile(path, "copy")
def read_all():
    began = time.monotonic()
    [open("%d/%d.bin" % (number // 1000, number), "rb").read() for number in range(10_000)]
    return time.monotonic() - began
def rate(pool):
    began = time.monotonic()
    return len(pool.map(work, [0] * 300_000)) / (time.monotonic() - began)
if __name__ == "__main__":
    folder, action, path = sys.argv[1:]
    with pytasks.Pool(folder=folder or False, run=os.urandom(4).hex() if action == "named" else None) as pool:
        value = pool.apply(copy if action == "copy" else work, [path])
        value = pool.apply(read_all) if "named" in action else value
        answer = {"at": time.time(), "value": max(rate(pool), rate(pool)) if action == "rate" else value}
    print(json.dumps({**answer, "peak": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024 / 1e6}))
"""


def write_small(folder: Path, count: int) -> Path:
    """Returns the last file."""
    for number in range(count):
        file = folder / f"{number // 1000}/{number}.bin"
        if number % 1000 == 0:
            file.parent.mkdir(parents=True)
        file.write_bytes(os.urandom(1000))
    return file


def write_large(folder: Path, size: int) -> Path:
    """size is in MB."""
    folder.mkdir()
    with open(folder / "large.bin", "wb") as file:
        file.writelines(os.urandom(1_000_000) for _ in range(size))
    return folder / "large.bin"


def insert(path: Path, offset: int, data: bytes) -> None:
    with open(path, "r+b") as file:
        for end in range(path.stat().st_size, offset, -(64 << 20)):
            start = max(offset, end - (64 << 20))
            os.pwrite(file.fileno(), os.pread(file.fileno(), end - start, start), start + len(data))
        os.pwrite(file.fileno(), data, offset)


class Lab(Cluster):
    """A node on another host, and a program that has run there once without a folder."""

    def run(self, folder: Path | None = None, file: Path | None = None, action: str = "size") -> Any:
        """Returns the answer of the program, with the seconds from its start to its first result."""
        os.sync()
        command = sys.executable, self.work / "program.py", "." if folder else "", action, file or ""
        began = time.time()
        answer = json.loads(harness.output(*command, cwd=folder or self.work, env=self.env, timeout=harness.TIMEOUT))
        if file and action == "size" and answer["value"] != file.stat().st_size:
            raise Failure(f"the call has found {answer['value']} bytes in {file}")
        return {**answer, "seconds": answer["at"] - began}


@contextlib.contextmanager
def lab(options: argparse.Namespace) -> Iterator[Lab]:
    with Lab(options.program) as started:
        (host,) = network(started, 1, 0)
        with host.entered():
            started.grow(1, started.secret_flag())
        started.prepare_client()
        (started.work / "program.py").write_text(SCRIPT)
        started.run()
        yield started


def rsync(folder: Path) -> float:
    with Processes() as processes:
        *ssh, target = serve_ssh(processes, network(processes, 1, 0)[0])
        os.sync()
        began = time.monotonic()
        processes.output("rsync", "-a", "-e", " ".join(ssh), f"{folder}/", f"{target}:copy")
        seconds = time.monotonic() - began
    return seconds


def beside_rsync(options: argparse.Namespace, file: Path, folder: Path, then: Callable[[Lab], Figures]) -> Figures:
    for number in range(options.rounds):
        seconds = {}
        for _, name in take_turns(["rsync", "pytasks"], [number]):
            if name == "rsync":
                seconds[name] = rsync(folder)
                continue
            with lab(options) as started:
                seconds[name] = started.run(folder, file)["seconds"]
                without, unchanged = started.run()["seconds"], started.run(folder, file)["seconds"]
                yield "unchanged: added to the start, s (goal: at most 1)", unchanged - without
                yield from then(started)
        yield from ((f"first time: {name}, s", value) for name, value in seconds.items())
        yield "first time: ratio (goal: at most 1.5)", seconds["pytasks"] / seconds["rsync"]


def small(options: argparse.Namespace, scratch: Path) -> Figures:
    file = write_small(scratch / "small", options.files)
    yield from beside_rsync(options, file, scratch / "small", lambda _: iter(()))


def large(options: argparse.Namespace, scratch: Path) -> Figures:
    file = write_large(scratch / "large", options.size)

    def change(started: Lab) -> Figures:
        for name in "overwritten", "inserted":
            offset, before = file.stat().st_size // 2 + 12345, metric(RECEIVED, started.nodes)
            if name == "inserted":
                insert(file, offset, os.urandom(1_000_000))
            else:
                with open(file, "r+b") as opened:
                    os.pwrite(opened.fileno(), os.urandom(1_000_000), offset)
            yield f"1 MB {name}: s", started.run(file.parent, file)["seconds"]
            yield f"1 MB {name}: MB sent (goal: at most 20)", (metric(RECEIVED, started.nodes) - before) / 1e6

    yield from beside_rsync(options, file, file.parent, change)


def memory(options: argparse.Namespace, scratch: Path) -> Figures:
    for size in options.size // 10, options.size:
        file = write_large(scratch / "memory", size)
        with open(file, "r+b") as opened, lab(options) as started:
            yield f"{size} MB: program, MB", started.run(file.parent, file, "copy")["peak"]
            yield f"{size} MB: node, MB", megabytes(started.nodes[0].process.pid, "VmHWM")
            if (file.parent / "copy").stat().st_size != os.fstat(opened.fileno()).st_size:
                raise Failure("the copy has not come back")
        shutil.rmtree(file.parent)


def rate(options: argparse.Namespace, scratch: Path) -> Figures:
    write_small(scratch / "rate", 10_000)
    with lab(options) as started:
        for number in range(options.rounds):
            rates = {
                name: started.run(scratch / "rate" if name == "10,000 files" else None, action="rate")["value"]
                for _, name in take_turns(["no folder", "10,000 files"], [number])}
            yield from ((f"{name}, calls/s", value) for name, value in rates.items())
            yield "ratio (goal: at least 0.8)", rates["10,000 files"] / rates["no folder"]


def reads(options: argparse.Namespace, scratch: Path) -> Figures:
    write_small(scratch / "reads", 10_000)
    with lab(options) as started:
        for _, name in take_turns(["unnamed", "named"], range(options.rounds)):
            yield f"{name}, s", started.run(scratch / "reads", action=name)["value"]


def submit(options: argparse.Namespace, scratch: Path) -> Figures:
    folder = write_small(scratch / "submit", 10_000).parents[1]
    harness.output(sys.executable, "-m", "venv", folder / ".venv")
    harness.output(folder / ".venv/bin/pip", "install", "scikit-learn", "pandas", timeout=harness.TIMEOUT)
    with lab(options) as started:
        def shell(line: str) -> str:
            env = {**started.env, "PYTHONPATH": ""}
            return harness.output("sh", "-ec", line, options.program, cwd=folder, env=env, timeout=harness.TIMEOUT)

        def disk() -> float:
            return int(shell(f"du -sk {started.folder} || true").split()[0]) * 1024 / 1e6

        shell("$0 submit true </dev/null; sleep 60")  # the node compiles the packages
        for _ in range(options.rounds):
            began = time.monotonic()
            name = shell("$0 submit --detach true </dev/null")
            yield "--detach, s (goal: at most 2)", time.monotonic() - began
            shell(f"$0 runs attach {name}")
        before = disk()
        if shell(f"$0 submit 'yes | head -c {options.size}MB; echo end' </dev/null | tail -n 1").strip() != "end":
            raise Failure("the end of the output is missing")
        yield f"{options.size} MB of output: MB on the disk", disk() - before


def main() -> int:
    parser, rows = new_parser(__doc__), {row.__name__: row for row in (small, large, memory, rate, reads, submit)}
    add = parser.add_argument
    add("--rounds", type=within(1, 1000), default=3, help="how often to measure each case")
    add("--files", type=within(1, 900_000), default=100_000, help="how many small files")
    add("--size", type=within(10, 10_000), default=5000, help="of the large file, in MB; the disk needs 6 times that")
    harness.TIMEOUT = 600
    return run_rows("folders", rows, parser)


if __name__ == "__main__":
    sys.exit(main())
