"""Cancels many tasks in the background."""

from __future__ import annotations

import atexit
import threading
import time
from typing import Any, Iterable

from .._base.interruptible import STEP

THREADS = 8
CANCEL_AT_EXIT = 10  # how long the end of the program waits until tasks are cancelled, in seconds

cancelling: list[threading.Thread] = []


def cancel(futures: Iterable[Any], only_unstarted: bool = False) -> None:
    """Cancels tasks, the last ones first, because the others have probably started. With only_unstarted, it begins with
    the first ones, which are about to."""
    left = list(futures)[::-1 if only_unstarted else 1]

    def work() -> None:
        while True:
            try:
                future = left.pop()
            except IndexError:
                return
            try:
                future._withdraw() if only_unstarted else future.cancel()
            except Exception:
                if future.is_queued():  # no node answers, or the token may not cancel tasks
                    left.clear()

    for _ in range(THREADS):
        if not start(threading.Thread(target=work, name="pytasks cancel", daemon=True)):
            work()
            return


def start(thread: threading.Thread) -> bool:
    """Starts a thread that the end of the program waits for. Returns False if it cannot."""
    try:
        thread.start()
    except RuntimeError:  # the program ends, or has too many threads
        return False
    cancelling[:] = [other for other in cancelling if other.is_alive()] + [thread]
    return True


@atexit.register
def wait_for_cancelling() -> None:
    end = time.monotonic() + CANCEL_AT_EXIT
    for thread in cancelling:
        while thread.is_alive() and time.monotonic() < end:
            thread.join(STEP)
