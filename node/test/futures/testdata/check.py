"""Futures as arguments, on a cluster and in eager mode."""

import concurrent.futures
import dataclasses
import subprocess
import sys
import time
import unittest
import warnings
from unittest import mock

import numpy as np

import pytasks
import pytasks.testing
from pytasks import task
from pytasks._calls import inputs
from pytasks._transport.nodes import Nodes


@dataclasses.dataclass
class Box:
    size: int
    corner: tuple


@task
def inc(x: int) -> int:
    return x + 1


@task
def echo(x):
    return x


@task(exact=True)
def exact_echo(x):
    return x


@task
def pair():
    return 1, 2


@task
def fail(x: int):
    raise KeyError(x)


@task
def nap(seconds: float) -> int:
    time.sleep(seconds)
    return 1


@task(exact=True)
def ones(n: int):
    return np.ones(n, dtype="float32")


@task(exact=True)
def total(*arrays):
    return sum(array.sum() for array in arrays)


class Anywhere:
    def test_chain(self):
        future = inc.submit(0)
        for _ in range(199):
            future = inc.submit(future)
        self.assertEqual(future.result(), 200)

    def test_inside_values(self):
        two = inc.submit(1)
        self.assertEqual(echo.remote({"a": [two, two, inc.submit(two)]}), {"a": [2, 2, 3]})
        self.assertEqual(exact_echo.remote(Box(two, (two, 5))), Box(2, (2, 5)))

    def test_data_stays_data(self):
        data = {"$from": 0, "more": [{"$from": 1, "path": "/x"}, {"$item": ""}, '"$from"']}
        self.assertEqual(echo.remote([data, inc.submit(1)]), [data, 2])
        self.assertEqual(echo.remote(echo.submit(data)), data)

    def test_maps(self):
        self.assertEqual(list(inc.map([inc.submit(n) for n in range(3)])), [2, 3, 4])
        self.assertEqual(list(total.map([ones.submit(3)] * 2, [ones.submit(4)] * 2)), [7, 7])

    def test_failure_has_its_cause(self):
        with self.assertRaises(KeyError) as caught:
            inc.remote(inc.submit(fail.submit(7)))
        self.assertEqual((caught.exception.args, caught.exception.reason), ((7,), "input_failed"))

    def test_refused_input(self):
        with self.assertRaisesRegex(TypeError, "x must be int"):
            inc.remote(inc.submit("text"))

    def test_wrong_type(self):
        with self.assertRaisesRegex(pytasks.TaskFailed, "param x doesnt match"):
            inc.remote(echo.submit("text"))

    def test_intermediate_value(self):
        held = ones.options(readers=2).submit(100_000)
        self.assertEqual([total.remote(held), total.remote(held, held)], [100_000, 200_000])
        with self.assertRaisesRegex(pytasks.ClusterError, "only other tasks can take its result"):
            held.result()

    def test_readers_do_not_change_the_value(self):
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            for source in pair, pair.options(readers=1):
                self.assertEqual(exact_echo.remote(source.submit()), [1, 2])

    def test_warning_of_an_input(self):
        with warnings.catch_warnings(record=True) as caught, mock.patch("pytasks._calls.received.shown", set()):
            warnings.simplefilter("always")
            self.assertEqual(echo.remote(pair.submit()), [1, 2])
        self.assertIn("pair has a tuple", str(caught[0].message))


class Eager(Anywhere, unittest.TestCase):
    def setUp(self):
        mode = pytasks.testing.eager()
        mode.__enter__()
        self.addCleanup(mode.__exit__, None, None, None)


class Cluster(Anywhere, unittest.TestCase):
    def test_cancel(self):
        first = nap.options(delay=600).submit(0)
        last = inc.submit(inc.submit(first))
        self.assertEqual(last.status, "SCHEDULED")
        first.cancel()
        self.assertRaises(concurrent.futures.CancelledError, last.result)
        self.assertEqual(last.info()["failed_input"], first.id)

    def test_value_stays_in_the_cluster(self):
        with mock.patch.object(Nodes, "open", autospec=True, side_effect=Nodes.open) as opened:
            array = ones.options(delay=0.2).submit(1_000_000)
            self.assertEqual(total.remote(array), 1_000_000)
            self.assertIsNone(array.exception())
            self.assertEqual([call.args[2] for call in opened.call_args_list if "/files" in call.args[2]], [])
        self.assertEqual(array.result().shape, (1_000_000,))

    def test_graph_outlives_its_program(self):
        code = "import check, os; print(check.inc.submit(check.nap.submit(0.3)).id, flush=True); os._exit(0)"
        name = subprocess.check_output([sys.executable, "-B", "-c", code], text=True).strip()
        self.assertEqual(pytasks.cluster.task(name).result(), 2)

    def test_old_cluster(self):
        with mock.patch.object(inputs, "capable", set()), mock.patch.object(inputs, "has_nodes_below", lambda *_: True):
            with self.assertRaisesRegex(pytasks.ClusterError, "cannot take a future as an argument yet"):
                inc.remote(inc.submit(1))


if __name__ == "__main__":
    unittest.main()
