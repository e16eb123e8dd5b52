"""Runs a graph of 10,000 tasks, each of which reads three arrays, and compares its result with the local one."""

import sys
import time

import numpy as np

import pytasks

WIDTH, DEPTH = 100, 100


def step(place, *above):
    if not above:
        return np.random.default_rng(place).integers(1 << 30, size=8192)
    return (3 * above[0] + 5 * np.roll(above[1], 1) + 7 * above[2] + place) % 1_000_003


@pytasks.task(exact=True)
def remote_step(place, *above):
    return step(place, *above)


def grow(call):
    """Returns the last row. call gets the row of a cell, its place, and the three cells above it."""
    row = [call(0, place) for place in range(WIDTH)]
    for depth in range(1, DEPTH):
        row = [call(depth, place, row[place - 1], row[place], row[(place + 1) % WIDTH]) for place in range(WIDTH)]
    return row


def with_futures():
    stored = remote_step.options(run="stencil")
    held = stored.options(readers=3)
    row = grow(lambda depth, *args: (held if depth < DEPTH - 1 else stored).submit(*args))
    return [future.result() for future in row]


def with_dask():
    graph = {}

    def add(depth, place, *above):
        graph["step", depth, place] = (step, place, *above)
        return "step", depth, place

    return pytasks.dask_get(graph, grow(add), run="stencil")


if __name__ == "__main__":
    began = time.monotonic()
    got = {"futures": with_futures, "dask": with_dask}[sys.argv[1]]()
    assert np.array_equal(got, grow(lambda depth, *args: step(*args))), "the result differs from the local one"
    print("the result is right, after %.1f s" % (time.monotonic() - began))
