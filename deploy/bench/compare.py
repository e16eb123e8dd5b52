#!/usr/bin/python3
"""Compares pytasks with its previous release and with other systems, on this machine. Linux only.

The systems take turns. In each round, each one starts with empty folders, warms up, is measured and is stopped, so no
two of them run at the same time. Writes compare.txt, compare.json and compare.png. A missed goal is not an error; a
system that cannot be measured is.
"""

from __future__ import annotations

import argparse
import contextlib
import importlib.util
import json
import math
import os
import platform
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import Callable

import report
import systems
from processes import Failure, Processes, cpu_seconds
from rows import GOALS, NAMES, ROWS, Results, Row, Sample

MARGIN = 1.25  # a run aims at this multiple of --seconds, so that few runs are too short


def measure(run: Callable[[int], systems.Timing], row: Row, seconds: float, earlier: list[Sample]) -> Sample:
    """Warms up, and returns the first run that takes long enough. The runs before it find the number of tasks."""
    if earlier:
        tasks = math.ceil(earlier[-1].tasks / earlier[-1].seconds * seconds * MARGIN)
        run(max(row.warm_up, tasks // 5))
    else:
        tasks = row.warm_up
        run(tasks)
    while True:
        before = cpu_seconds()
        took, median_call = run(tasks)
        own, foreign = (end - begin for begin, end in zip(before, cpu_seconds()))
        if took >= seconds:
            value = 1000 * median_call if row.latency else tasks / took
            return Sample(value, tasks, took, cpu_us=1e6 * own / tasks, foreign_cores=foreign / took)
        aim = seconds * MARGIN if took > seconds / 8 else seconds / 4  # a very short run says little about the rate
        tasks = math.ceil(tasks / took * aim)


def turns(rows: list[str], names: list[str], number: int) -> list[tuple[str, list[str]]]:
    """Returns each start of a system in a round, with its rows. Each round begins with another system."""
    starts: dict[tuple[str, bool, int], list[str]] = {}
    for key in rows:
        row = ROWS[key]
        present = [name for name in names if name in row.systems]
        for i in range(len(present)):
            name = present[(i + number) % len(present)]
            starts.setdefault((name, bool(row.function), 0 if name in row.peers else row.nodes), []).append(key)
    return [(name, keys) for (name, _, _), keys in starts.items()]


def run_rounds(ready: dict[str, systems.System], options: argparse.Namespace, results: Results) -> list[str]:
    """Fills results, and returns what went wrong."""
    failures = []
    for number in range(options.rounds):
        for name, keys in turns(options.rows, list(ready), number):
            with tempfile.TemporaryDirectory(prefix="compare-", dir=options.data) as folder:
                with contextlib.closing(Processes(Path(folder).resolve())) as processes:
                    try:
                        run = ready[name].start(processes, ROWS[keys[0]])
                        for key in keys:
                            row, samples = ROWS[key], results[key][name]
                            samples.append(measure(lambda tasks: run(row, tasks), row, options.seconds, samples))
                            log(f"round {number + 1}, {key}, {name}: {report.amount(row, samples[-1].value)}")
                    except (Failure, OSError) as error:
                        failures.append(f"{name} in round {number + 1}: {error}")
                        log(failures[-1] + processes.logs())
    return failures


def log(text: str) -> None:
    print(time.strftime("%X"), text, file=sys.stderr)


def parse_options() -> argparse.Namespace:
    epilog = "rows:\n" + "".join(f"  {key:8}{row.title}\n" for key, row in ROWS.items())
    epilog += "\nsystems:\n" + "".join(f"  {key:9}{name}\n" for key, name in NAMES.items())
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=epilog, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--rows", nargs="+", choices=ROWS, default=list(GOALS), metavar="ROW", help="default: " + " ".join(GOALS))
    add("--systems", nargs="+", choices=NAMES, metavar="SYSTEM", help="default: all")
    add("--rounds", type=int, default=3, help="how often to measure each system (default: %(default)s)")
    add("--seconds", type=float, default=1.5, help="the least time of a measured run (default: %(default)s)")
    add("--program", type=Path, default=systems.ROOT / "pytasks", help="the binary to measure (default: ./pytasks)")
    add("--other", type=Path, help="one more pytasks binary to compare with")
    add("--data", type=Path, default="/var/tmp", help="a folder on the disk to measure (default: %(default)s)")
    add("--out", type=Path, default=systems.ROOT / "build", help="folder for the results (default: build)")
    options = parser.parse_args()
    if options.rounds < 1 or not 0 < options.seconds <= 30:
        parser.error("--rounds must be at least 1, and --seconds above 0 and at most 30")
    if not options.data.is_dir():
        parser.error(f"--data {options.data} is not a folder")
    chosen = set(options.systems or NAMES.keys() - {"other"})
    if options.other:
        chosen.add("other")
    elif "other" in chosen:
        parser.error("the system other needs --other")
    options.rows = [key for key, row in ROWS.items() if key in options.rows and chosen.intersection(row.systems)]
    options.systems = [
        name for name in NAMES if name in chosen and any(name in ROWS[key].systems for key in options.rows)]
    if not options.rows:
        parser.error("none of these systems takes part in these rows")
    try:
        options.out.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        parser.error(f"cannot create the folder --out {options.out}: {error.strerror}")
    return options


def main() -> int:
    options = parse_options()
    if not importlib.util.find_spec("matplotlib"):
        sys.exit("The plot needs matplotlib. On Debian: apt-get install python3-matplotlib")
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)  # so that the servers are stopped
    ready = {}
    for name in options.systems:
        log(f"preparing {name}")
        try:
            ready[name] = systems.prepare(name, options.other if name == "other" else options.program)
        except (Failure, OSError) as error:
            sys.exit(f"Cannot measure {name}: {error}\nTo leave it out, list the others after --systems.")

    results: Results = {key: {name: [] for name in ready if name in ROWS[key].systems} for key in options.rows}
    failures = run_rounds(ready, options, results)
    setup = {
        "machine": f"{systems.CPUS} CPUs, Linux {platform.release()}, Python {platform.python_version()}",
        **{name: system.version for name, system in ready.items() if system.version},
    }
    samples = {
        key: {name: [sample._asdict() for sample in own] for name, own in row.items()} for key, row in results.items()}
    document = {"setup": setup, "failures": failures, "rows": samples}
    (options.out / "compare.json").write_text(json.dumps(document, indent=1) + "\n")
    text = report.text(results, setup, failures)
    (options.out / "compare.txt").write_text(text, encoding="utf-8")
    print("\n" + text)
    os.environ["MPLBACKEND"] = "agg"
    report.plot(results, options.out / "compare.png")
    print(f"The plot is {options.out / 'compare.png'}")
    return 1 if failures else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted")
