#!/usr/bin/env python3
"""Measures how fast workflows are on a cluster on this machine: a chain of steps, and a map with a join.

Usage: bench-workflows.py [nodes [rounds]]
"""

import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path

PROGRAM = os.environ.get("PYTASKS") or str(Path(__file__).resolve().parents[2] / "pytasks")
PORT = int(os.environ.get("BENCH_PORT", "19220"))  # and two more for each node
NODES = int(sys.argv[1]) if len(sys.argv) > 1 else 3
ROUNDS = int(sys.argv[2]) if len(sys.argv) > 2 else 5
CPUS = len(os.sched_getaffinity(0))


def add(name, x, **more):
    return {"name": name, "type": "test.main.add", "args": {"x": x, "y": 1}, **more}


def chain(length):
    return [add("s0", 0)] + [add("s%d" % i, {"$from": "s%d" % (i - 1)}) for i in range(1, length)]


def map_and_join(parts):
    join = {"name": "join", "type": "test.main.echo", "args": {"value": {"$from": "map"}}}
    return [add("map", {"$item": ""}, each=list(range(parts))), join]


def run(steps):
    """Runs a workflow and returns how long that took in seconds. Requests go to a different node than the leader."""
    request = urllib.request.Request(
        "http://127.0.0.1:%d/workflows?wait=5m" % PORT, json.dumps({"steps": steps}).encode(), {"Content-Type": "application/json"},
    )
    begin = time.perf_counter()
    with urllib.request.urlopen(request) as answer:
        state = json.load(answer)
    assert state["status"] == "SUCCESS", state
    return time.perf_counter() - begin


def main():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the nodes end, too
    address, processes = "127.0.0.1:%d", []
    join = ",".join(address % (PORT + 3 * node + 1) for node in range(NODES))
    with tempfile.TemporaryDirectory() as folder:
        try:
            for node in range(NODES):
                port = PORT + 3 * node
                processes.append(subprocess.Popen([
                    PROGRAM, "start", "--name", "n%d" % node, "--data-dir", "%s/%d" % (folder, node), "--anonymous", "read",
                    "--cpus", str(max(1, CPUS // NODES)), "--http", address % port, "--gossip", address % (port + 1),
                    "--cluster", address % (port + 2), "--join", join, "--bootstrap-expect", str(NODES), "--log-level", "error",
                ]))
            for _ in range(300):
                try:
                    run(chain(2))
                    break
                except (urllib.error.URLError, ConnectionError):
                    time.sleep(0.2)
            for name, steps in ("chain of 100 steps", chain(100)), ("map of 10,000 parts, and a join", map_and_join(10_000)):
                took = statistics.median(run(steps) for _ in range(ROUNDS))
                parts = 100 if len(steps) > 2 else 10_000
                print("%-32s %6.2f s %10.2f ms each" % (name, took, 1000 * took / parts))
        finally:
            for process in processes:
                process.terminate()
            for process in processes:
                process.wait(20)


if __name__ == "__main__":
    main()
