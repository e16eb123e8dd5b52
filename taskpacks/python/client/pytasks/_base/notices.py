"""Tells the user what differs on the cluster."""

from __future__ import annotations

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
