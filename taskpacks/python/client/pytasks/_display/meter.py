"""What the display knows about some work, and its text."""

from __future__ import annotations

import contextlib
import threading
import time
import unicodedata
from typing import Iterator, Optional

BAR = 20  # characters


class Activity:
    """Work that several threads may do at once, such as uploads."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.threads = 0
        self.since = self.before = 0.0  # when the first of them began, and the seconds until then
        self.size = self.sent = 0  # of the uploads since then, in bytes

    @contextlib.contextmanager
    def during(self, size: int = 0) -> Iterator[None]:
        with self.lock:
            if not self.threads:
                self.since, self.size, self.sent = time.monotonic(), 0, 0
            self.threads, self.size = self.threads + 1, self.size + size
        try:
            yield
        finally:
            with self.lock:
                self.before, self.since = self.seconds(), time.monotonic()
                self.threads -= 1

    def seconds(self) -> float:
        """Returns for how long there has been any."""
        return self.before + (time.monotonic() - self.since if self.threads else 0.0)


uploading = Activity()
preparing = Activity()  # the cluster installs the program's code


class Meter:
    """Counts of calls. Any thread may read them, and shows what it finds."""

    def __init__(self, name: str, is_wanted: Optional[bool] = None) -> None:
        """is_wanted is the option progress. None shows the meter only on a terminal and in a notebook."""
        self.name, self.is_wanted = name, is_wanted
        self.url = ""
        self.total: Optional[int] = None
        self.done = self.failed = self.reused = self.running = 0  # done includes reused
        self.detail = ""  # what a running task reports
        self.why = ""  # nothing moves
        self.is_open = True

        # Only the display changes these.
        self.is_listed = self.was_shown = False
        self.since = self.busy_at = self.shown_seconds = 0.0
        self.before = 0  # the calls that had run at since
        self.said = ""  # the last why
        self.place: object = None  # in a notebook

    def is_busy(self) -> bool:
        return self.is_open

    def counts(self) -> tuple[int, int]:
        """Returns the calls that have ended, and the failed ones among them."""
        return self.done + self.failed, self.failed

    def text(self, width: int, is_last: bool = False) -> str:
        (ended, failed), total = self.counts(), self.total
        seconds = time.monotonic() - self.since
        parts = ["%d/%d" % (ended, max(ended, total)) if total else "%d done" % ended]
        parts += ["%d failed" % failed] if failed else []
        parts += ["%d reused" % self.reused] if self.reused else []
        if is_last:
            parts[-1] += " in " + duration(self.shown_seconds + (self.busy_at - self.since))
        else:
            parts += self.forecast(ended, seconds)
        rest = ", ".join(parts)
        bar = min(BAR, width - len(self.name) - len(rest) - 4)
        full = bar * min(ended, total) // total if total else 0
        drawn = " [%s%s]" % ("#" * full, "." * (bar - full)) if total and bar >= BAR // 4 else ""
        return "%s%s %s" % (self.name, drawn, rest)

    def forecast(self, ended: int, seconds: float) -> list[str]:
        parts = ["%d running" % self.running] if self.running else []
        rate = (ended - self.reused - self.before) / max(seconds, 1e-3)
        if rate >= 0.1:
            parts.append("%.0f/s" % rate if rate >= 10 else "%.1f/s" % rate)
        elif rate > 0:
            parts.append("%.2g/min" % (rate * 60))
        if rate > 0 and self.total and self.total > ended:
            parts.append(duration((self.total - ended) / rate) + " left")
        if uploading.threads:
            parts.append(upload_text())
        elif preparing.threads:
            parts.append("the cluster prepares the code")
        return parts + ([self.detail] if self.detail else [])


class Uploads(Meter):
    """For uploads that belong to no run."""

    def is_busy(self) -> bool:
        return uploading.threads > 0

    def text(self, width: int, is_last: bool = False) -> str:
        return "" if is_last else "pytasks: " + upload_text()


def upload_text() -> str:
    return "uploading %.1f/%.1f MB" % (min(uploading.sent, uploading.size) / 1e6, uploading.size / 1e6)


def duration(seconds: float) -> str:
    if seconds < 60:
        return "%.1f s" % seconds if seconds < 10 else "%.0f s" % seconds
    minutes, rest = divmod(round(seconds), 60)
    return "%d:%02d:%02d" % (minutes // 60, minutes % 60, rest) if minutes >= 60 else "%d:%02d" % (minutes, rest)


def printable(text: str) -> str:
    """Replaces what a terminal would take for a command, or for a change of the writing direction."""
    if text.isprintable():
        return text
    return "".join("?" if c not in "\n\t" and unicodedata.category(c) in ("Cc", "Cf", "Cs") else c for c in text)


def fit(text: str, width: int) -> tuple[str, int]:
    """Returns as much of a line as fits into some columns, and how many it takes."""
    used = 0
    for at, c in enumerate(text):
        columns = 2 if unicodedata.east_asian_width(c) in "WF" else 1
        if used + columns > width:
            return text[:at], used
        used += columns
    return text, used
