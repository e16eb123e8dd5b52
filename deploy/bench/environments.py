#!/usr/bin/python3
"""Measures what Executor(environment="local") costs. All nodes are processes on this machine. Linux only.

unchanged  the time to a program's first result once the nodes have its environment, beside prepared nodes
transfer   the time until three new nodes have 300 MB of packages, beside tar and ssh to one host; needs root
join       the time until twenty temporary nodes have 50 MB of packages, and which nodes have served them
pytorch    the first result with PyTorch's 6 GB beside tar and ssh, later ones, memory and disk; needs root and 25 GB
"""

from __future__ import annotations

import argparse
import base64
import hashlib
import json
import os
import sys
import sysconfig
import time
from pathlib import Path

import harness
from harness import (
    Cluster, Failure, Figures, HERE, Node, log, megabytes, metric, new_parser, output, run_rows, take_turns, within)
from hosts import Host, network, serve_ssh

LOCAL = 'environment="local"'
SOURCES = ("/usr/lib/python3/dist-packages", f"/usr/lib/{sysconfig.get_config_var('MULTIARCH')}")
LIBRARIES = ["numpy", "pandas", "scipy", "sklearn"]
BULK = [f"bulk{i}" for i in range(10)]  # the distributions of a Venv
SENT = "pytasks_blob_sent_bytes_total"
# The program keeps its Executor open until its input ends, so that its release stays in use. A number there adds
# so many long calls, because a node prepares a script only for a task.
SCRIPT = """import sys, time, pytasks{at_top}
def work():
    import {modules}
    return [module.__name__ for module in [{modules}]], {edit}
if __name__ == "__main__":
    with pytasks.Executor({options}) as pool:
        print(pool.submit(work).result(), flush=True)
        list(pool.map(time.sleep, [3600] * int(sys.stdin.readline() or 0), chunksize=1))
"""


class Venv:
    """Ten distributions of real files, each in a package whose own module is empty. No file is used twice."""

    def __init__(self, folder: Path, megabytes: int) -> None:
        output(sys.executable, "-m", "venv", "--without-pip", folder)
        self.python, self.site = folder / "bin/python", next(folder.glob("lib/*/site-packages"))
        share = megabytes * 1_000_000 // len(BULK)
        sources = (file for source in SOURCES for file in sorted(Path(source).rglob("*"))
                   if file.is_file() and not file.is_symlink() and file.stat().st_size < share / 2
                   and file.parent.name != "__pycache__" and not file.parent.name.endswith("-info"))
        for name in BULK:
            info, size = f"{name}-1.0.dist-info", 0
            record = self.write(f"{name}/__init__.py", b"")
            record += self.write(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: 1.0\n".encode())
            for file in sources:
                record += self.write(f"{name}{file}", file.read_bytes())
                if (size := size + file.stat().st_size) >= share:
                    break
            else:
                raise Failure(f"{' and '.join(SOURCES)} have less than {megabytes} MB; run .ci/install")
            self.write(f"{info}/RECORD", f"{record}{info}/RECORD,,\n".encode())
        log(f"the environment has {sum(file.is_file() for file in self.site.rglob('*')):,} files")

    def write(self, name: str, data: bytes) -> str:
        """Writes a file, and returns its line for RECORD."""
        (self.site / name).parent.mkdir(parents=True, exist_ok=True)
        (self.site / name).write_bytes(data)
        digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).decode().rstrip("=")
        return f'"{name}",sha256={digest},{len(data)}\n'


class Site(Cluster):
    """A cluster, and programs that use it. Their cache is empty at first."""

    def prepare_client(self) -> None:
        """Gives programs this binary's client and a key. They use HTTPS, because ssh also encrypts."""
        super().prepare_client()
        node, authority = self.follower(), self.folder / "ca.pem"
        authority.write_bytes(node.call("GET", "/authority"))
        addresses = ",".join(f"https://{each.http}" for each in dict.fromkeys([node, *self.nodes]))  # as after `up`
        self.env.update(PYTASKS_ADDR=addresses, SSL_CERT_FILE=str(authority),
                        PYTASKS_CONTEXT="none", XDG_CACHE_HOME=str(self.folder / "cache"))

    def grow_on_hosts(self, count: int, rate: int, cpus: int = 0) -> Host:
        """Starts each node on its own host, with links of rate Mbit/s. Returns one more host, for the program."""
        caller, *hosts = network(self, count + 1, rate)
        for size, host in enumerate(hosts, 1):
            with host.entered():
                self.grow(size, self.secret_flag(), cpus=cpus)
        self.prepare_client()
        os.sync()
        return caller

    def launch(self, name: str, python: object, modules: list[str], options: str, edit: int = 0) -> None:
        """The program itself imports the modules, too, unless its name is lazy."""
        names = ", ".join(modules)
        text = SCRIPT.format(modules=names, at_top="" if name == "lazy" else ", " + names, options=options, edit=edit)
        (self.work / f"{name}.py").write_text(text)
        self.start(name, python, "-B", f"{name}.py", pipe=True)

    def first_result(self, name: str, python: object, modules: list[str], options: str, edit: int = 0) -> float:
        """Launches a program, and returns the seconds until its result."""
        start = time.monotonic()
        self.launch(name, python, modules, options, edit)
        self.read_line(name)
        return time.monotonic() - start

    def finish(self, name: str) -> None:
        self.started[name].communicate(timeout=harness.TIMEOUT)
        if self.started[name].returncode != 0:
            raise Failure(f"{name} exited with {self.started[name].returncode}")
        del self.started[name]

    def wait_prepared(self, name: str) -> None:
        def prepared() -> bool:
            nodes = json.loads(self.nodes[0].call("GET", f"/packs/{name}"))["nodes"]
            if failed := [node for node in nodes if node["status"] not in ("ready", "preparing")]:
                raise Failure(f"nodes cannot run {name}: {failed}")
            return len([node for node in nodes if node["status"] == "ready"]) == len(self.nodes)

        self.wait_for(f"all nodes have {name}", prepared)


def unchanged(options: argparse.Namespace, _: Path) -> Figures:
    cases = [(script, source) for script in ("same", "edited") for source in ("nodes", "local")]
    seconds: dict[tuple[int, str], dict[str, float]] = {}
    with Site(options.program) as site:
        site.grow(3)
        site.prepare_client()
        for number, (script, source) in take_turns(cases, range(options.rounds + 1)):  # round 0 warms up
            name, edit = f"{script}_{source}", number if script == "edited" else 0
            took = site.first_result(name, sys.executable, LIBRARIES, LOCAL if source == "local" else "", edit)
            seconds.setdefault((number, script), {})[source] = took
            site.wait_prepared(name)
            site.finish(name)
            site.wait_idle()
            if number:
                yield f"{script} script: {source}, s", took
                if len(pair := seconds[number, script]) == 2:
                    yield f"{script} script: difference, s (goal: at most 0.2)", pair["local"] - pair["nodes"]


def send_with_tar(program: Path, folder: Path, rate: int) -> float:
    with Site(program) as site:
        caller, host = network(site, 2, rate)
        ssh = serve_ssh(site, host)
        os.sync()
        start = time.monotonic()
        with caller.entered():
            site.output("bash", "-o", "pipefail", "-c", 'tar c -C "$0" . | "$@" tar x -C work', folder, *ssh)
        took = time.monotonic() - start
    return took


def send_with_pytasks(program: Path, venv: Venv, rate: int) -> float:
    with Site(program) as site:
        with site.grow_on_hosts(3, rate, cpus=1).entered():
            start = time.monotonic()
            site.launch("transfer", venv.python, BULK, LOCAL)
        site.wait_prepared("transfer")
        took = time.monotonic() - start
        site.read_line("transfer")
    return took


def transfer(options: argparse.Namespace, scratch: Path) -> Figures:
    venv = Venv(scratch / "venv", 300)
    for number, rate in take_turns(options.rates, range(options.rounds)):
        link, seconds = f"{rate} Mbit/s" if rate else "no limit", {}
        for _, name in take_turns(["tar and ssh", "pytasks"], [number]):
            seconds[name] = (send_with_pytasks(options.program, venv, rate) if name == "pytasks"
                             else send_with_tar(options.program, venv.site, rate))
            yield f"{link}: {name}, s", seconds[name]
        yield f"{link}: ratio (goal: at most 3)", seconds["pytasks"] / seconds["tar and ssh"]


def disk_use(folder: Path) -> int:
    return int(output("du", "-sk", folder).split()[0])


def send_pytorch(program: Path, python: Path, rate: int, name: str) -> tuple[float, float]:
    """Returns the seconds until the first result, and the peak of the program's memory in MiB."""
    with Site(program) as site:
        with site.grow_on_hosts(1, rate).entered():
            took = site.first_result(name, python, ["torch"], LOCAL)
        peak = megabytes(site.started[name].pid, "VmHWM") / 1.048576
    return took, peak


def pytorch(options: argparse.Namespace, scratch: Path) -> Figures:
    python = Path(output(sys.executable, "-B", HERE.parents[1] / ".ci/tools.py", "pytorch").strip())
    venv = python.parents[1]
    output("sh", "-c", 'tar c "$0" | wc -c', venv)  # so that all find it in memory
    for number, rate in take_turns([rate for rate in options.rates if not 0 < rate < 1000], range(options.rounds)):
        link, took = f"{rate} Mbit/s" if rate else "no limit", {}
        for _, name in take_turns(["tar and ssh", "eager", "lazy"], [number]):
            if name == "tar and ssh":
                took[name] = send_with_tar(options.program, venv, rate)
            else:
                took[name], peak = send_pytorch(options.program, python, rate, name)
                yield f"peak of the {name} program, MiB (goal: under 300, beside PyTorch itself)", peak
            yield f"{link}: {name}, s", took[name]
        for name in "eager", "lazy":
            yield f"{link}: {name}, ratio (goal: at most 1.5)", took[name] / took["tar and ssh"]
    with Site(options.program) as site:
        site.grow(1, f"--python={python}")
        site.prepare_client()
        seconds: dict[int, dict[str, float]] = {}
        for number, source in take_turns(["nodes", "local"], range(3 * options.rounds + 1)):  # round 0 warms up
            pair = seconds.setdefault(number, {})
            pair[source] = site.first_result(source, python, ["torch"], f'environment="{source}"')
            site.finish(source)
            site.wait_idle()
            if number and len(pair) == 2:
                yield from ((f"unchanged: {name}, s", value) for name, value in pair.items())
                yield "unchanged: difference, s (goal: at most 0.5)", pair["local"] - pair["nodes"]
        site.grow(2)
        site.first_result("local", python, ["torch"], LOCAL)
        site.wait_prepared("local")
        site.wait_idle()
        for name, node in zip(["the voter", "a node without a vote (goal: at most 1.2)"], site.nodes):
            yield f"times its size on {name}", disk_use(node.folder) / disk_use(venv)


def join(options: argparse.Namespace, scratch: Path) -> Figures:
    venv = Venv(scratch / "venv", 50)
    for _, (case, voters) in take_turns([("three voters", 3), ("one voter", 1)], range(options.rounds)):
        with Site(options.program) as site:
            site.grow(voters)
            site.prepare_client()
            site.first_result("join", venv.python, BULK, LOCAL)
            site.wait_prepared("join")
            site.wait_idle()
            roles = site.by_role()
            groups = {"the leader": roles["leader"], "other voters": roles["voter"], "new nodes": roles["light"]}
            before = {group: metric(SENT, nodes) for group, nodes in groups.items()}
            flags = ["--temporary", "--cpus=1", *(f"--join={node.gossip}" for node in site.nodes)]
            start, groups["new nodes"] = time.monotonic(), [Node(site, flags) for _ in range(20)]
            site.nodes += groups["new nodes"]
            print(3 * harness.CPUS + 20, file=site.started["join"].stdin, flush=True)
            site.wait_prepared("join")
            yield f"{case}: all are ready, s", time.monotonic() - start
            sent = {group: metric(SENT, nodes) - before[group] for group, nodes in groups.items() if nodes}
            if not (total := sum(sent.values())):
                raise Failure(f"{SENT} has not grown on any node")
            yield f"{case}: served by all, MB", total / 1e6
            yield from ((f"{case}: served by {group}, %", 100 * size / total) for group, size in sent.items())


def main() -> int:
    parser, rows = new_parser(__doc__), {"unchanged": unchanged, "transfer": transfer, "join": join, "pytorch": pytorch}
    add = parser.add_argument
    add("--rounds", type=within(1, 1000), default=3, help="how often to measure each case")
    add("--rates", type=within(0, 100_000), nargs="+", default=[0, 1000, 100], help="in Mbit/s; 0 means no limit")
    harness.TIMEOUT = 300  # at 100 Mbit/s, each copy takes almost half a minute
    return run_rows("environments", rows, parser, sort=True)


if __name__ == "__main__":
    sys.exit(main())
