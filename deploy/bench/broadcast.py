#!/usr/bin/python3
"""Measures how long one file takes to reach one node, and many. Each node has a link of limited rate. Needs root.

secret   the nodes have the cluster's secret
invited  they are invited, like the machines of a fleet
"""

from __future__ import annotations

import argparse
import json
import sys
from functools import partial
from pathlib import Path

from environments import SENT, Site
from harness import Figures, Node, metric, new_parser, run_rows, within
from hosts import network

SCRIPT = """import os, sys, time, pytasks
@pytasks.task
def store(file: pytasks.File) -> pytasks.File:
    return file
@pytasks.task
def measure(file: pytasks.File) -> int:
    return os.path.getsize(file.path)
if __name__ == "__main__":
    for nodes, size in (int(sys.argv[1]), 1), (1, int(sys.argv[2])), (int(sys.argv[1]), int(sys.argv[2])):
        with open("data", "wb") as data:
            data.write(os.urandom(size))
        stored, start = store.options(where={"number": "0"}).remote(pytasks.File("data")), time.monotonic()
        for call in [measure.options(where={"number": str(n + 1)}).submit(stored) for n in range(nodes)]:
            assert call.result() == size
        print(time.monotonic() - start)
"""


def broadcast(is_invited: bool, options: argparse.Namespace, _: Path) -> Figures:
    with Site(options.program) as site:
        first, *hosts = network(site, options.nodes + 1, options.rate)
        with first.entered():
            site.grow(1, site.secret_flag(), "--max-voters=1", "--label=number=0", cpus=1)
        site.prepare_client()
        # More voters would get the file early.
        join = [site.secret_flag(), "--max-voters=1", f"--join={site.nodes[0].gossip}"]
        if is_invited:
            invitation = site.nodes[0].call("POST", "/invitations", {"temporary": True, "max_uses": options.nodes})
            join = [f"--join={json.loads(invitation)['invitation']}"]
        for number, host in enumerate(hosts, 1):
            with host.entered():
                site.nodes.append(Node(site, [*join, "--cpus=1", f"--label=number={number}"]))
        site.wait_for("all nodes have joined", lambda: sum(map(len, site.by_role().values())) == len(site.nodes))
        (site.work / "send.py").write_text(SCRIPT)
        with first.entered():  # the upload takes no link
            seconds = site.output(sys.executable, "send.py", options.nodes, options.size * 10**6)
        one, many = map(float, seconds.split()[1:])  # the first round starts the workers
        yield "one node, s", one
        yield f"{options.nodes} nodes, s", many
        yield "ratio (goal: at most 2)", many / one
        yield "copies that the first node has sent in both", metric(SENT, site.nodes[:1]) / options.size / 1e6


def main() -> int:
    parser, rows = new_parser(__doc__), {"secret": partial(broadcast, False), "invited": partial(broadcast, True)}
    add = parser.add_argument
    add("--nodes", type=within(1, 200), default=16, help="how many nodes need the file")
    add("--size", type=within(1, 1000), default=200, help="in MB")
    add("--rate", type=within(1, 100_000), default=100, help="of each link, in Mbit/s")
    return run_rows("broadcast", rows, parser)


if __name__ == "__main__":
    sys.exit(main())
