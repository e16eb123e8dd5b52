"""A timer that is cheap to set and cancel. A threading.Timer for each task would take longer than its short calls."""

from __future__ import annotations

import _signal  # type: ignore[import]  # as in calls/process.py
from _thread import allocate_lock, start_new_thread
from time import monotonic, sleep
from typing import Callable, Optional

STEP = 0.25  # its thread looks this often, in seconds, and ends when it finds nothing to wait for


class Alarm:
    def __init__(self) -> None:
        self.lock = allocate_lock()  # guards the following, and is held during the action
        self.action: Optional[Callable[[], Optional[bool]]] = None
        self.at, self.has_thread = 0.0, False

    def set(self, at: float, action: Callable[[], Optional[bool]]) -> None:
        """Calls action in another thread when time.monotonic has passed at, and again while it returns True."""
        with self.lock:
            self.at, self.action = at, action
            if not self.has_thread:
                start_new_thread(self.run, ())
                self.has_thread = True

    def cancel(self) -> None:
        with self.lock:
            self.action = None

    def run(self) -> None:
        _signal.pthread_sigmask(_signal.SIG_BLOCK, _signal.valid_signals())  # they are for the pack's threads
        while True:
            sleep(STEP)
            with self.lock:
                action, self.has_thread = self.action, False
                if action is None or monotonic() > self.at and not action():
                    return
                self.has_thread = True
