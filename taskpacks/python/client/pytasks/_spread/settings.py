"""What `pytasks spread` has chosen, and what it is told. node/cli/internal/spread is the other side."""

from __future__ import annotations

import collections
import contextlib
import json
import os
import sys
from typing import Any, NamedTuple

from .._base.notices import tell

ALL = -1
REPORT = os.environ.get("_PYTASKS_SPREAD_REPORT", os.devnull)  # all processes of the command append to it


class Settings(NamedTuple):
    options: dict[str, Any] = {}  # of each pool
    workers: int = 0  # the size of each pool, or ALL; 0 keeps those of the program
    shared: list[str] = []  # the folders that the nodes have, too


chosen = Settings(**json.loads(os.environ.get("_PYTASKS_SPREAD", "{}")))


def size_for(asked: int | None) -> int | None:
    """Returns the size on the cluster for a pool of some size. None means the whole cluster."""
    if chosen.workers:
        return None if chosen.workers == ALL else chosen.workers
    counts = {os.cpu_count(), len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else None}
    # With one worker, a program may rely on the order of its calls.
    return None if asked is None or asked > 1 and asked in counts else asked


def begin(session: Any, size: int | None) -> None:
    """Runs before the first call of a pool goes to the cluster."""
    run, session.dispatcher.count = session.runs.get(session.store.nodes), note
    if run.earlier is None:  # a named run goes on without its program
        note(0, "run " + run.name)
    if size is not None and not chosen.workers:
        tell("a pool keeps its size of %d on the cluster; to change that, add --workers N or --workers all" % size)


def note(calls: int, where: str) -> None:
    """Records that calls have run on a node. where may also be "" for results of an earlier start, or with 0 calls,
    "pool" for a new pool, "local" for one that stays on this machine, and "run NAME" for one that does not."""
    with contextlib.suppress(OSError), open(REPORT, "ab", buffering=0) as file:  # the command line may have ended
        file.write(b"%d %s\n" % (calls, where.encode()))


def print_report() -> None:
    """Prints the last line of a submitted program. It is like that of Report in spread.go."""
    calls: collections.Counter[str] = collections.Counter()
    with contextlib.suppress(FileNotFoundError), open(REPORT) as file:
        for line in file:
            count, _, where = line.rstrip("\n").partition(" ")
            calls[where] += int(count)
    nodes = [count for where, count in calls.items() if where and count]
    text = "%d call%s ran on %d machine%s" % (sum(nodes), "s" * (sum(nodes) != 1), len(nodes), "s" * (len(nodes) != 1))
    print("pytasks: " + (text if calls else "the program made no process pool"), file=sys.stderr)
