"""Tells the user what differs on the cluster."""

from __future__ import annotations

import contextlib
import json
import os
import sys

SLOW_START = (
    "a worker took several seconds to load. With the option keep_workers=True, the next start of this program takes"
    " over its workers, with everything that they have in memory"
)

_told: set[str] = set()


def tell(text: str) -> None:
    """Prints a text, once for each program."""
    if text not in _told:
        _told.add(text)
        print("pytasks: " + text, file=sys.stderr)


def untold(record: str, subjects: list[str], remembers_others: bool = True) -> list[str]:
    """Returns the subjects of a notice that no earlier program has passed with the same record, a file in the cache."""
    known: list[str] = []
    with contextlib.suppress(OSError, ValueError), open(record) as file:
        known = json.load(file)
    new = sorted(set(subjects).difference(known))
    with contextlib.suppress(OSError):  # then the next program says it again
        if new:
            os.makedirs(os.path.dirname(record), 0o700, exist_ok=True)
            with open(record, "w") as file:
                json.dump(known + new if remembers_others else subjects, file)
        elif known:
            os.utime(record)  # the cache forgets what is not used
    return new
