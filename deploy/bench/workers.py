#!/usr/bin/python3
"""Measures what each worker of a large machine costs, beside a forked multiprocessing.Pool. Linux only.

Calls sleep, and the figures are CPU time, memory (PSS) and counts, so two cores are enough. The node runs as the user
of this program. It needs pandas and matplotlib.

table   64 workers, with a DataFrame of 200 MB from the top of the script
loop    six pools of 2 or 8 workers, one after the other, with matplotlib; the CPU time includes the program's own
call    calls of one second in 128 slots
data    100,000 files in data=, with 2 workers and with 64
"""

from __future__ import annotations

import argparse
import os
import sys
from pathlib import Path
from typing import Iterator, NamedTuple

from harness import Cluster, Failure, Figures, family, megabytes, new_parser, run_rows, take_turns, within

PROGRAM = """\
import multiprocessing, os, sys, time, pytasks
%s
def nap(seconds):
    %s
    time.sleep(seconds)
    return os.getpid()
def fill(pool, workers):
    seconds = 1 + workers / 16
    while len(set(pool.map(nap, [seconds] * workers, 1))) < workers:
        seconds *= 2
def measure():
    print(flush=True)
    input()
if __name__ == "__main__":
    Pool = pytasks.Pool if sys.argv[1] == "pytasks" else multiprocessing.get_context("fork").Pool
    %s
"""
SYSTEMS = "pytasks", "forked pool"


class Reading(NamedTuple):
    cpu: float  # of the program, the node and all workers, in seconds
    node_cpu: float
    memory: float  # of the workers and the process that they are forked from, in MB
    names: int  # in the node's data directory


def run(options: argparse.Namespace, system: str, cpus: int, top: str, call: str, main: str) -> Iterator[Reading]:
    """Yields a reading before the program starts, and one each time that it calls measure."""
    with Cluster(options.program) as cluster:
        cluster.grow(1, "--worker-idle=10m", cpus=cpus)
        cluster.prepare_client()
        node = cluster.nodes[0]
        (cluster.work / "main.py").write_text(PROGRAM % (top, call, main))
        if system == "pytasks":  # a new node compiles its runner, once for all programs
            cluster.output(sys.executable, "-c", "import pytasks; pytasks.Executor().submit(int).result()")
            cluster.wait_idle(seconds=2)
        yield Reading(sum(family(node.process.pid).values()), 0, 0, 0)
        program = cluster.start("program", sys.executable, "main.py", system, pipe=True)
        assert program.stdin and program.stdout
        for _ in program.stdout:
            own, nodes = family(program.pid), family(node.process.pid)
            workers = nodes.keys() - {node.process.pid} if system == "pytasks" else own.keys()
            names = sum(len(folders + files) for _, folders, files in os.walk(node.folder))
            memory = sum(megabytes(pid, "Pss") for pid in workers)
            yield Reading(sum([*own.values(), *nodes.values()]), nodes[node.process.pid], memory, names)
            print(file=program.stdin, flush=True)
        if program.wait():
            raise Failure("the program has failed")


def table(options: argparse.Namespace, _: Path) -> Figures:
    top = "import numpy, pandas\nTABLE = pandas.DataFrame({'x': numpy.arange(25_000_000.0)})"
    main = "for size in 1, 1, 64:\n        with Pool(size) as pool: fill(pool, size); measure()"
    for _turn, system in take_turns(SYSTEMS, range(options.rounds)):
        _start, first, one, many = run(options, system, 64, top, "TABLE.x.values[::1000].sum()", main)
        yield f"memory, MB: {system}", many.memory
        further = (many.cpu - one.cpu) - (one.cpu - first.cpu)  # the pool of 64, less a pool of one
        yield f"CPU for each further worker, ms: {system}", further / 63 * 1000


def loop(options: argparse.Namespace, _: Path) -> Figures:
    for _turn, (size, system) in take_turns([(size, one) for size in (2, 8) for one in SYSTEMS], range(options.rounds)):
        main = f"for _ in range(6):\n        with Pool({size}) as pool: fill(pool, {size})\n    measure()"
        start, end = run(options, system, size, "import matplotlib.pyplot", "matplotlib.pyplot.get_cmap()", main)
        yield f"CPU with {size} workers, s: {system}", end.cpu - start.cpu


def call(options: argparse.Namespace, _: Path) -> Figures:
    main = "with Pool(128) as pool: fill(pool, 128); measure(); pool.map(nap, [1] * 1024, 1); measure()"
    for _turn in range(options.rounds):
        _start, full, end = run(options, "pytasks", 128, "", "pass", main)
        yield "the node's CPU for a call, ms", (end.node_cpu - full.node_cpu) / 1024 * 1000


def data(options: argparse.Namespace, scratch: Path) -> Figures:
    for number in range(100_000):
        (scratch / "images" / str(number // 100)).mkdir(parents=True, exist_ok=True)
        (scratch / "images" / str(number // 100) / str(number)).write_text(str(number))
    for workers in 2, 64:
        main = f"with Pool(folder='.', data='{scratch}/images') as pool: fill(pool, {workers}); measure()"
        *_start, end = run(options, "pytasks", workers, "", "pass", main)
        yield f"names on the node's disk: {workers} workers", end.names


ROWS = {row.__name__: row for row in (table, loop, call, data)}

if __name__ == "__main__":
    parser = new_parser(__doc__)
    parser.add_argument("--rounds", type=within(1, 1000), default=3, help="how often to measure each case")
    sys.exit(run_rows("workers", ROWS, parser, sort=True))
