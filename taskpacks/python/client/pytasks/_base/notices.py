"""Tells the user what differs on the cluster."""

from __future__ import annotations

import sys

_told: set[str] = set()


def tell(text: str) -> None:
    """Prints a text, once for each program."""
    if text not in _told:
        _told.add(text)
        print("pytasks: " + text, file=sys.stderr)
