"""The Python tasks, the same for all systems."""

import itertools
import time
from typing import Any

CALLS = itertools.count()


def double(x: int) -> int:
    return 2 * x


def burn(x: int) -> int:
    """Uses 5 ms of CPU time."""
    end = time.thread_time() + 0.005
    while time.thread_time() < end:
        pass
    return 2 * x


def wait(x: int) -> int:
    time.sleep(1)
    return 2 * x


def first(x: int) -> int:
    if next(CALLS):
        raise RuntimeError("this call did not start a new worker")
    return 2 * x


def negate(value: Any) -> Any:
    return -value


def sample(start: int, array: Any) -> float:
    """Reads from all parts of the array, with little work."""
    return float(array[start::4096].sum())
