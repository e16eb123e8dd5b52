"""The Python tasks, the same for all systems."""

import itertools
import os
import time
from importlib import import_module
from typing import Any, Callable

CALLS = itertools.count()


def double(x: int) -> int:
    return 2 * x


def compute(seconds: float) -> None:
    """Uses this much CPU time."""
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        pass


def burn(x: int) -> int:
    compute(0.005)
    return 2 * x


def brief(x: int) -> int:
    compute(0.001)
    return 2 * x


def nap(x: int) -> int:
    time.sleep(0.03)
    return 2 * x


def sleep(seconds: float, output: str) -> int:
    time.sleep(seconds)
    if output:
        with open(output, "w") as file:
            file.write(output)
    return os.getpid()


def gauss(point: Any) -> float:
    return -0.5 * float(point @ point)


def likelihood(point: Any) -> float:
    compute(0.002)
    return gauss(point)


def step(seconds: float, *inputs: int) -> int:
    """Returns a number that depends on each input and on their order."""
    compute(seconds)
    return sum((3 + i) * x + 1 for i, x in enumerate(inputs)) % 1_000_000_007


def wait(x: int) -> int:
    time.sleep(1)
    return 2 * x


def first(x: int) -> int:
    if next(CALLS):
        raise RuntimeError("this call did not start a new worker")
    return 2 * x


def save(path: str, function: Callable[[int], int], x: int) -> None:
    """Makes a call for a system that returns no results. The file appears when it is complete."""
    with open(path + ".new", "w") as file:
        file.write(str(function(x)))
    os.rename(path + ".new", path)


def negate(value: Any) -> Any:
    return -value


def make(first: int) -> Any:
    """Returns an array of 8 MB, with little work."""
    return import_module("numpy").arange(first, first + 1e6)


def part(array: Any, i: int, parts: int) -> int:
    return int(array.reshape(parts, -1)[i].sum())
