#!/usr/bin/python3
"""Compares pytasks with its previous release and with other systems, on this machine. Linux only.

The systems take turns. In each round, each one starts with empty folders, warms up, is measured and is stopped, so no
two of them run at the same time. Writes compare.txt, compare.json and compare.png. A missed goal is not an error; a
system that cannot be measured is.
"""

from __future__ import annotations

import argparse
import math
import os
import platform
import shutil
import sys
import time
from pathlib import Path
from typing import Any, Callable, Iterator

import embedding
import systems
from harness import (
    CPUS, Caller, Cluster, Failure, Processes, Table, attempt, cpu_during, family, import_pyplot, log, new_parser,
    program, rounded, save, take_turns, within)
from rows import COMMITS, DEFAULT_ROWS, GOALS, LIMITS, NAMES, PEERS, ROWS, Row

MARGIN = 1.25  # a run aims at this multiple of --seconds, so that few runs are too short
SEARCH_RUNS = 3  # after which the search for the shortest efficient task ends, if it has results on both sides
DISTURBED = 0.1  # cores that other programs may use during a run before the report mentions it
COLORS = {"pytasks": "#1f6fb4", "other": "#7fbf9b", "release": "#a6c8e4", "0.3.0": "#a6c8e4"}
NO_SHA = {"GODEBUG": "cpu.sha=off", "OPENSSL_ia32cap": ":~0x20000000"}  # for Go and for hashlib, on x86
FOREIGN = "other programs, cores"
LEGEND = """The ratio is the median of pytasks divided by that of the system. CPU includes the clients.
pytasks is faster if the ratio of rates is above 1, or that of times or memory below 1. A goal is such a ratio."""


def wait_until_quiet() -> None:
    """A system that has just started may still be compiling or importing. Only the row first measures that."""
    time.sleep(1.5)  # a node begins to compile its runner only then
    for _ in range(50):
        if cpu_during(0.3, os.getpid()) < 0.3 / 2:
            return


def measure(run: systems.Run, row: Row, seconds: float, earlier: dict[str, float]) -> dict[str, float]:
    """Warms up, and returns the first run that takes long enough. The runs before it find the number of tasks."""
    tasks = math.ceil(earlier["tasks"] / earlier["seconds"] * seconds * MARGIN) if earlier else row.warm_up
    run(row, max(row.warm_up, tasks // 5))
    wait_until_quiet()
    while True:
        before = [sum(family(root).values()) for root in (os.getpid(), 0)]
        took, median_call = run(row, tasks)
        own, everything = (sum(family(root).values()) - cpu for root, cpu in zip((os.getpid(), 0), before))
        if took >= seconds:
            return {
                row.unit: 1000 * median_call if row.latency else tasks / took, "CPU per task, µs": 1e6 * own / tasks,
                "tasks": tasks, "seconds": took, FOREIGN: max(0, everything - own) / took}
        aim = seconds * MARGIN if took > seconds / 8 else seconds / 4  # a very short run says little about the rate
        tasks = math.ceil(tasks / took * aim)


def shortest_efficient(cost: Callable[[float], float]) -> float:
    """Returns the seconds of work at which a task costs twice as much, given a function that measures that cost."""
    short, excess = 0.0, cost(0)  # the excess is the overhead minus the work
    long, lack, work, runs = math.inf, 0.0, excess, 1
    while long == math.inf or runs < SEARCH_RUNS:
        if runs == 2 * SEARCH_RUNS:
            raise Failure(f"even tasks of {1000 * short:.0f} ms do not reach half the efficiency")
        over, runs = cost(work) - 2 * work, runs + 1
        if abs(over) < work / 20:
            return work + over
        if over > 0:
            short, excess = work, over
        else:
            long, lack = work, -over
        work = work + 1.5 * over if long == math.inf else short + (long - short) * excess / (excess + lack)
    return work


def watched(row: Row, get_value: Callable[[], float]) -> dict[str, float]:
    """Returns the cells for a value, and for what other programs have used while it was measured."""
    start, before = time.monotonic(), [sum(family(root).values()) for root in (os.getpid(), 0)]
    value = get_value()
    own, everything = (sum(family(root).values()) - cpu for root, cpu in zip((os.getpid(), 0), before))
    return {row.unit: value, FOREIGN: max(0, everything - own) / (time.monotonic() - start)}


def measure_start(name: str, cluster: Cluster, row: Row) -> dict[str, float]:
    """Starts a system twice with empty folders. The first start loads its files from the disk, and gets its client."""
    def first_result(processes: Cluster) -> float:
        begin = time.perf_counter()
        systems.start_python(name, processes, row).ask("run", row.function, 1)
        return 1000 * (time.perf_counter() - begin)

    with Cluster(cluster.program, cluster.folder.parent) as rehearsal:
        first_result(rehearsal)
        if name not in PEERS:
            shutil.copytree(rehearsal.folder / "client", cluster.folder / "client")
    return watched(row, lambda: first_result(cluster))


def measure_job(caller: Caller, row: Row) -> dict[str, float]:
    def run(*args: object) -> float:
        took = caller.ask(row.job[0], *args)
        caller.ask("settle")
        return float(took)

    def cost(seconds: float) -> float:
        tasks: int = row.job[1] // (1 if seconds else 5)  # empty tasks only give the search its start
        each = run(tasks, seconds) * row.cores / tasks
        log(f"  a task of {rounded(1000 * seconds)} ms costs {rounded(1000 * each)} ms")
        return each

    for _ in range(2):  # the first run may end before all workers have started
        run(*row.rehearsal) if row.rehearsal else caller.ask("settle")
        wait_until_quiet()
    return watched(row, lambda: 1000 * (shortest_efficient(cost) if row.cores else run(*row.job[1:])))


def measure_turn(name: str, cluster: Cluster, keys: list[str], seconds: float,
                 tables: dict[str, Table]) -> Iterator[tuple[str, dict[str, float]]]:
    """Starts a system, and yields its cells for each of these rows."""
    key, row = keys[0], ROWS[keys[0]]
    if row.cold:
        yield key, measure_start(name, cluster, row)
        return
    if row.waiting:
        caller = systems.start_python(name, cluster, row)
        yield key, watched(row, lambda: float(caller.ask("memory", row.waiting)))
        return
    if not row.job:
        run = systems.start(name, cluster, row)
        for key in keys:
            yield key, measure(run, ROWS[key], seconds, tables[key].medians(name))
        return
    cluster.env.update(embedding.VARIABLES if row.job[0] == "embed" else {})
    yield key, measure_job(systems.start_python(name, cluster, row), row)


def turns(plan: dict[str, list[str]], number: int) -> list[tuple[str, list[str]]]:
    """Returns each start of a system in a round, with its rows. plan has the systems of each row."""
    starts: dict[tuple[str, bool, int, float, str], list[str]] = {}
    for key, names in plan.items():
        row = ROWS[key]
        for _, name in take_turns(names, [number]):
            nodes = 0 if name in PEERS else row.nodes
            alone = "" if row.through == "pack" else key
            starts.setdefault((name, bool(row.function), nodes, row.pause, alone), []).append(key)
    return [(start[0], keys) for start, keys in starts.items()]


def judge(key: str, table: Table) -> Iterator[str]:
    """Adds ranges and ratios to the table of a row. Yields the verdict on its goal, and the runs that are doubtful."""
    row, ours = ROWS[key], table.medians("pytasks")
    if ours and key in LIMITS:
        yield f"{'Met' if ours[row.unit] <= LIMITS[key] else 'Missed'}: {key}: at most {LIMITS[key]:,} {row.unit}"
    for name in filter(table.medians, table.values):
        values, foreign = table.values[name][row.unit], max(table.values[name][FOREIGN])
        table.add(name, {"lowest": min(values), "highest": max(values)})
        if ours and name != "pytasks":
            ratio = ours[row.unit] / table.medians(name)[row.unit]
            table.add(name, {"ratio": ratio})
            if goal := GOALS.get(key, {}).get(name):
                bound, met = ("at most", ratio <= goal) if row.latency else ("at least", ratio >= goal)
                yield f"{'Met' if met else 'Missed'}: {key}, {name}: a ratio of {bound} {goal:g}"
        if foreign > DISTURBED:
            yield f"Disturbed: {key}, {name}: other programs used up to {foreign:.1f} cores"


def plot(pyplot: Any, tables: dict[str, Table], file: Path) -> None:
    bars, columns = [len(table.values) for table in tables.values()], min(2, len(tables))
    heights = [max(bars[first:first + columns]) for first in range(0, len(bars), columns)]
    picture, panels = pyplot.subplots(
        len(heights), columns, squeeze=False, gridspec_kw={"height_ratios": heights}, constrained_layout=True,
        figsize=(8 * columns, 0.4 + 0.7 * len(heights) + 0.22 * sum(heights)))
    for unused in panels.flat[len(tables):]:
        unused.set_visible(False)
    for panel, (key, table) in zip(panels.flat, tables.items()):
        row = ROWS[key]
        for name in filter(table.medians, table.values):
            median, low, high = (table.medians(name)[column] for column in (row.unit, "lowest", "highest"))
            label, color = NAMES[name], COLORS.get(name, "#bbbbbb")
            panel.barh(label, median, xerr=[[median - low], [high - median]], color=color, capsize=2)
            panel.text(1.11, label, rounded(median), transform=panel.get_yaxis_transform(), ha="right", va="center")
            if goal := GOALS.get(key, {}).get(name):
                panel.axvline(goal * median, color="#c0392b", linestyle="--")
        panel.set_title(row.title, loc="left", fontsize="medium", fontweight="bold")
        panel.set_title(f"{row.unit}, {'less' if row.latency else 'more'} is better", loc="right", fontsize="small")
        panel.xaxis.set_major_formatter("{x:,g}")
        panel.invert_yaxis()
        panel.spines[["top", "right"]].set_visible(False)
    picture.supxlabel("Bars: medians. Black lines: ranges. Dashed lines: goals for pytasks.", fontsize="small")
    picture.savefig(file)


def plan_for(rows: list[str], chosen: set[str]) -> dict[str, list[str]]:
    """Returns the systems of each row. A row such as noop:pool,dask has only those, and pytasks."""
    wanted = {}
    for key, _, only in (text.partition(":") for text in rows):
        if key not in ROWS:
            raise ValueError(f"there is no row {key}")
        wanted[key] = {"pytasks", "other", *only.split(",")} if only else set(ROWS[key].systems)
        for name in wanted[key].difference(ROWS[key].systems):
            raise ValueError(f"the row {key} has no system {name}, only {', '.join(ROWS[key].systems)}")
    plan = {key: [name for name in NAMES if name in chosen & wanted[key]] for key in ROWS if key in wanted}
    return {key: names for key, names in plan.items() if names}


def parse_options() -> argparse.Namespace:
    parser = new_parser(__doc__)
    parser.epilog = "rows:\n" + "".join(f"  {key:13}{row.title}\n" for key, row in ROWS.items())
    parser.epilog += "\nsystems:\n" + "".join(f"  {key:9}{name}\n" for key, name in NAMES.items())
    add = parser.add_argument
    add("--rows", nargs="+", default=DEFAULT_ROWS, metavar="ROW[:SYSTEM,...]",
        help="the loads, each against all its systems or only these")
    add("--systems", nargs="+", choices=NAMES, metavar="SYSTEM", help="only these systems")
    add("--rounds", type=within(1, 1000), default=3, help="how often to measure each system")
    add("--seconds", type=within(0.001, 30), default=1.5, help="the least time of a measured run")
    add("--other", type=program, help="one more pytasks binary to compare with")
    add("--data", type=Path, default="/var/tmp", help="a folder on the disk to measure")
    add("--no-sha", action="store_true", help="switch off the SHA instructions of an x86 processor")
    options = parser.parse_args()
    if options.no_sha and platform.machine() != "x86_64":
        parser.error("--no-sha needs an x86 processor")
    if not options.data.is_dir():
        parser.error(f"--data {options.data} is not a folder")
    chosen = set(options.systems or NAMES.keys() - {"other"})
    if options.other:
        chosen.add("other")
    elif "other" in chosen:
        parser.error("the system other needs --other")
    try:
        options.rows = plan_for(options.rows, chosen)
    except ValueError as error:
        parser.error(str(error))
    options.notes = []
    if os.geteuid() != 0 and (far := [key for key in options.rows if ROWS[key].far]):
        options.notes = [f"Skipped: {', '.join(far)}: the delay is between network namespaces, which need root"]
        options.rows = {key: names for key, names in options.rows.items() if key not in far}
        log(options.notes[0])
        if not options.rows:
            sys.exit(1)
    options.systems = [name for name in NAMES if any(name in names for names in options.rows.values())]
    if not options.rows:
        parser.error("none of these systems takes part in these rows")
    return options


def main() -> int:
    options, pyplot = parse_options(), import_pyplot()
    binaries = {name: options.program for name in NAMES}
    binaries.update({name: systems.RELEASES / commit for name, commit in COMMITS.items()}, other=options.other)
    Processes.variables = NO_SHA if options.no_sha else {}
    has_sha = {"sha_ni", "sha2"}.intersection(Path("/proc/cpuinfo").read_text().split())
    sha = f"{'with' if has_sha else 'without'} SHA instructions" + (" (switched off)" if options.no_sha else "")
    notes = [LEGEND, f"machine: {CPUS} CPUs {sha}, Linux {platform.release()}, Python {platform.python_version()}"]
    failures: list[str] = []
    for name in options.systems:
        log(f"preparing {name}")
        with attempt(name, failures):
            notes.append(f"{name}: {NAMES[name]}, {systems.prepare(name, binaries[name])}")
        if failures:
            sys.exit(f"To leave {name} out, list the others after --systems.")

    if any(ROWS[key].job[:1] == ("embed",) for key in options.rows):
        embedding.download()
    tables = {key: Table(ROWS[key].title, names) for key, names in options.rows.items()}
    for number in range(options.rounds):
        for name, keys in turns(options.rows, number):
            with attempt(f"{name} in round {number + 1}", failures), Cluster(binaries[name], options.data) as cluster:
                for key, cells in measure_turn(name, cluster, keys, options.seconds, tables):
                    tables[key].add(name, cells)
                    log(f"round {number + 1}, {key}, {name}: {rounded(cells[ROWS[key].unit])} {ROWS[key].unit}")

    notes += options.notes
    notes += [note for key, table in tables.items() for note in judge(key, table)]
    text = save(options.out / "compare", tables.values(), notes + failures)
    plot(pyplot, tables, options.out / "compare.png")
    print(f"\n{text}\nThe plot is {options.out / 'compare.png'}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
