"""A task that changes an argument in place leaves the caller's object as it was, so the caller gets a warning."""

import array
import collections
import dataclasses
import functools
import types
import unittest
import warnings

import numpy as np
import pandas as pd

from pytasks import task
from pytasks._checks import missed
from support import Case


@dataclasses.dataclass
class Box:
    items: list
    size: float = 1.0

    @functools.cached_property
    def total(self):
        return sum(self.items)


@task(exact=True)
def run(code, x):
    scope = {"x": x, "np": np}
    exec(code, scope)
    return scope.get("result")


@task
def fill(out: list, *rest, **named):
    for target in (*rest, *named.values()) or [out]:
        target.append(1)


@task
def count(seen: list):
    for n in range(3):
        seen.append(n)
        yield n


def frame(rows=3):
    return pd.DataFrame({
        "a": np.arange(rows) / 2, "b": np.full(rows, np.nan), "text": "t", "kind": pd.Categorical(["k"] * rows),
        "n": pd.array([1] * rows, "Int64"),
    })


LARGE = 300_000  # so many floats are mapped from a file
CHANGES = [
    ([], "x.append(1)"), ([2, 1], "x.sort()"), ([1], "x[0] = 1.0"), ([[1], []], "x[1].append(x[0].pop())"),
    ({"a": 1}, "x['b'] = x.pop('a')"), ({"a": [{"b": 1}]}, "x['a'][0]['b'] += 1"), (([],), "x[0].append(1)"),
    ({1}, "x.add(2)"), (collections.deque([1, 2]), "x.rotate()"), (collections.Counter("a"), "x['a'] += 1"),
    (bytearray(b"a"), "x[0] = 0"), (array.array("d", [1]), "x[0] = 0"), (list(range(LARGE)), "x.pop()"),
    (Box([]), "x.size = 2.0"), ([Box([])], "x[0].items.append(1)"), (Box([]), "x.new = 1"),
    (types.SimpleNamespace(a=1), "del x.a"),
    (np.zeros(3), "x[1] = 1"), (np.zeros(4), "x.shape = 2, 2"), (np.zeros(LARGE), "x[12345] = 1"),
    (np.array([[], 1], object), "x[0].append(1)"), (np.ma.array([1, 2], mask=[0, 1]), "x[0] = np.ma.masked"),
    (frame(), "x['c'] = 1"), (frame(), "x['a'] = x['a'] * 2"), (frame(), "x.loc[1, 'text'] = 'u'"),
    (frame(), "x.loc[1, 'n'] = 2"), (frame(), "x.index = [3, 4, 5]"), (frame(), "x.dropna(inplace=True)"),
    (pd.Series(["a"]), "x[0] = 'b'"), (pd.array(["a"]), "x[0] = 'b'"),
    (pd.array([1]), "x[0] = 2"), (pd.Series(pd.interval_range(0, 2)), "x[0] = x[1]"),
    (frame(LARGE), "x['a'] *= 2"), (pd.Series([1.0]), "x[0] = 2.0"), (pd.Series([1.0]), "x.name = 'n'"),
]
HARMLESS = [
    ([2, 1], "result = sorted(x)"), ([1.5, float("nan")], "x[0] += 0.0"), ([1], "x.append(2); x.pop()"),
    ([], "x.append(1); result = x"), ({}, "x[1] = 1; result = 1, x"), ([], "x.append(1); result = {'x': x}"),
    (set(range(0, 99, 7)), "x.update(range(100, 999)); x.difference_update(range(100, 999))"),
    (Box([1]), "result = x.total"), (np.full(3, np.nan), "result = x + 1"), (np.zeros(LARGE), "result = x.sum()"),
    (frame(), "x['c'] = 1; result = x"), (frame(), "x = x.copy(); x['c'] = 1"), (frame(), "x['a'] = x['a'] * 1"),
    (frame(), "x.values, x.describe(), x.groupby('kind', observed=True).a.sum(), x._consolidate_inplace()"),
    (frame(), "x['text'] = x['text'] + ''"), (pd.array(["a"]), "result = x[0]"),
    (frame(LARGE), "x.a.sum(), x._consolidate_inplace()"),
]


class Changes(Case):
    def setUp(self):
        super().setUp()
        missed.of_tasks.told.clear()

    def test_changes(self):
        for value, code in CHANGES:
            self.setUp()
            with self.subTest(code), self.warns("run changed its argument x in place"):
                run.remote(code, value)

    def test_harmless(self):
        for value, code in HARMLESS:
            self.setUp()
            with self.subTest(code), self.warns():
                run.remote(code, value)

    def test_once_for_a_function(self):
        with self.warns("fill changed its argument out in place"):
            self.assertIsNone(fill.remote([]))
            fill.remote([], other=[])

    def test_further_arguments(self):
        with self.warns("fill changed its argument rest"):
            fill.remote([], [])
        self.setUp()
        with self.warns("fill changed its argument other"):
            fill.remote([], other=[])

    def test_generator(self):
        with self.warns("count changed its argument seen"):
            self.assertEqual(list(count.stream([])), [0, 1, 2])

    def test_warnings_as_errors(self):
        """A program that has worked with an earlier release gets its result."""
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("error")
            self.assertIsNone(fill.remote([]))
        self.assertIn("fill changed its argument out", str(caught[0].message))


if __name__ == "__main__":
    unittest.main()
