"""The pauses of loops that repeat a request."""

from __future__ import annotations

import time

FIRST_PAUSE = 0.05  # seconds
LONGEST_PAUSE = 1.0  # seconds
# A stream that stayed open for this many seconds has worked, even without news. Proxies cut idle connections.
HEALTHY_AFTER = 10.0
STREAM_PATIENCE = 600.0  # how long to repeat a stream that does not work, in seconds


class Stopwatch:
    def __init__(self) -> None:
        self.began = time.monotonic()

    @property
    def elapsed(self) -> float:
        return time.monotonic() - self.began


class Backoff(Stopwatch):
    """Pauses for longer after each failure in a row. elapsed is the time since the last progress."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Notes that the loop has made progress."""
        self.began = self.resumed = time.monotonic()
        self.next_pause = FIRST_PAUSE

    def pause(self) -> None:
        time.sleep(self.next_pause)
        self.next_pause = min(2 * self.next_pause, LONGEST_PAUSE)
        self.resumed = time.monotonic()

    def reconnect(self) -> bool:
        """Pauses after a stream has ended too early. Returns False instead if it is time to give up."""
        if time.monotonic() - self.resumed > HEALTHY_AFTER:
            self.reset()
        elif self.next_pause > FIRST_PAUSE and self.elapsed > STREAM_PATIENCE:
            return False
        self.pause()
        return True
