"""The Python tasks, the same for all systems."""

import time


def double(x: int) -> int:
    return 2 * x


def burn(x: int) -> int:
    """Uses 5 ms of CPU time."""
    end = time.thread_time() + 0.005
    while time.thread_time() < end:
        pass
    return 2 * x
