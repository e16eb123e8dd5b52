"""Runs and shows the slow steps before a program's first call: reading its packages, sending and installing them."""

from __future__ import annotations

import sys
import threading
import time
from typing import Callable, Mapping, Optional, Sequence, TypeVar

from .._values.failures import ClusterError

T = TypeVar("T")
FIRST = 0.5  # quicker steps show nothing; in seconds
NAMED = 4  # how many packages a message names


class Progress:
    """A step, for a with statement. Outside of a terminal, it shows only if is_long is set."""

    sink: Optional[Callable[[str, float], None]] = None  # the bar of the command line, which gets the fraction, too

    def __init__(self, what: str, total: int = 0, is_long: bool = False) -> None:
        self.what, self.total, self.is_long = what, total, is_long
        self.done = 0  # bytes, like total
        self.began, self.ended, self.lock = time.monotonic(), threading.Event(), threading.Lock()
        self.thread = threading.Thread(target=self.run, name="pytasks progress", daemon=True)

    def __enter__(self) -> Progress:
        start(self.thread)
        return self

    def __exit__(self, *_: object) -> None:
        self.ended.set()
        if self.thread.is_alive():
            self.thread.join()

    def add(self, size: int) -> None:
        with self.lock:
            self.done += size

    def run(self) -> None:
        is_terminal, pause, text = bool(sys.stderr and sys.stderr.isatty()), FIRST, ""
        while not self.ended.wait(pause):
            elapsed, pause = time.monotonic() - self.began, 0.2
            amount = "%s of %s" % (megabytes(min(self.done, self.total)), megabytes(self.total))
            text = "%s: %s" % (self.what, amount if self.total else "%.0f s" % elapsed)
            if Progress.sink:
                Progress.sink(text, min(1, self.done / self.total) if self.total else -1)
            elif is_terminal:
                print("\r\x1b[Kpytasks: " + text, end="", file=sys.stderr, flush=True)
            elif self.is_long:
                print("pytasks: " + text, file=sys.stderr, flush=True)
                pause = min(max(5, elapsed / 2), 60)
        if is_terminal and text:
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)


def start(thread: threading.Thread) -> bool:
    try:
        thread.start()
    except RuntimeError:  # the program ends
        return False
    return True


def largest_of(sizes: Mapping[str, int]) -> str:
    names = sorted(sizes, key=lambda name: -sizes[name])
    text = ", ".join("%s (%s)" % (name, megabytes(sizes[name])) for name in names[:NAMED])
    return text + (" and %d more" % (len(names) - NAMED) if len(names) > NAMED else "")


def megabytes(size: int) -> str:
    return "%.0f MB" % (size / 1e6) if size >= 1e6 else "%.0f kB" % (size / 1e3)


class Workers:
    """Threads that share some work. After an error, they begin no more."""

    def __init__(self) -> None:
        self.errors: list[BaseException] = []
        self.last_error = getattr(sys, "last_value", None)

    def run(self, count: int, items: Sequence[T], work: Callable[[int, T], None]) -> None:
        """Calls work with the number of a thread and each item. This thread has the number 0."""
        waiting = iter(items)

        def loop(number: int) -> None:
            try:
                for item in waiting:
                    self.check()
                    work(number, item)
            except BaseException as err:
                self.errors.append(err)

        threads = [threading.Thread(target=loop, args=[n], daemon=True) for n in range(1, min(count, len(items)))]
        threads = list(filter(start, threads))
        loop(0)
        try:
            for thread in threads:
                thread.join()
        except BaseException as err:
            self.errors.append(err)
        if self.errors:
            raise self.errors[0]

    def check(self) -> None:
        """Raises an error if another thread has, or if Ctrl-C has ended the program or the cell: Python would wait."""
        error = getattr(sys, "last_value", None)
        if self.errors or isinstance(error, KeyboardInterrupt) and error is not self.last_error:
            raise ClusterError("Sending the packages was stopped.")
