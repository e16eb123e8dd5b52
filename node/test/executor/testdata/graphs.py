"""pytasks.dask_get gives the results of Dask's own scheduler."""

import contextlib
import functools
import io
import operator
import os
import signal
import tempfile
import threading
import time
import unittest
import zipfile
from concurrent.futures import CancelledError
from unittest import mock

import dask
import dask.array as da
import dask.bag
import numpy as np
from dask.diagnostics import Profiler, ProgressBar

import pytasks


class Odd(Exception):
    pass


class Printed:
    def __setitem__(self, index, chunk):
        print("node" if pytasks.current().id else "program")


def inc(x):
    return x + 1


def refuse(x):
    raise Odd(x)


def say(text):
    print(text)
    return len(text)


def double_on_node(chunk):
    return chunk * (2 if pytasks.current().id else 0)


def nested(count):
    return dask.delayed(sum)([dask.delayed(inc)(n) for n in range(count)]).compute(scheduler=pytasks.dask_get)


def tasks_of(graph, keys, **options):
    """Returns the result, and the tasks by their names."""
    tag = os.urandom(8).hex()
    result = pytasks.dask_get(graph, keys, tags=[tag], **options)
    return result, sorted(task.info()["type"].rpartition(".")[2] for task in pytasks.cluster.tasks(tag=tag))


def unfinished(tag):
    return [task for task in pytasks.cluster.tasks(tag=tag) if task.status not in ("SUCCESS", "FAILURE", "REVOKED")]


class GraphTest(unittest.TestCase):
    def test_literals_aliases_and_chains_cost_no_tasks(self):
        graph = {
            "one": 1, "table": list(range(100, 20_000)), "alias": "one", "a": (inc, "alias"), "b": (inc, "a"),
            "again": "b", "c": (operator.getitem, "table", "again"), "d": (sum, ["b", "c", (len, "table")]),
            "unused": (refuse, 0),
        }
        keys = ["d", ["alias", "c"]]
        self.assertEqual(tasks_of(graph, keys), ((20_006, (1, 103)), ["b", "c", "d"]))
        self.assertEqual(tasks_of(graph, "d", durable=True), (20_006, ["a", "b", "c", "d"]))
        self.assertEqual(tasks_of(graph, "alias"), (1, []))

    def test_long_chain(self):
        graph = {("step", n): (inc, ("step", n - 1)) if n else 0 for n in range(251)}
        self.assertEqual(tasks_of(graph, ("step", 250)), (250, ["step"] * 3))

    def test_error_cancels_the_rest(self):
        graph = {"a": (inc, 1), "b": (refuse, "a"), "slow": (time.sleep, 600), "c": (max, "b", "slow")}
        with self.assertRaises(Odd) as caught:
            pytasks.dask_get(graph, "c", tags=["fails"])
        self.assertEqual(caught.exception.args, (2,))
        self.assertIn("raise Odd(x)", str(caught.exception.__cause__))
        self.wait_for("fails")

    def test_ctrl_c_cancels(self):
        def interrupt(*_):
            signal.raise_signal(signal.SIGINT)

        graph = {"a": (inc, 1), "slow": (time.sleep, 600), "c": (max, "a", "slow")}
        with self.assertRaises(KeyboardInterrupt):
            pytasks.dask_get(graph, "c", tags=["stops"], callbacks=[(None, None, None, interrupt, None)])
        self.wait_for("stops")

    def wait_for(self, tag):
        for task in unfinished(tag):
            with contextlib.suppress(pytasks.TaskFailed, CancelledError):
                task.result(60)

    def test_output(self):
        graph = {"a": (say, "first"), "b": (say, "x" * 100_000), "c": (say, (str, (operator.add, "a", "b")))}
        with contextlib.redirect_stdout(io.StringIO()) as out, contextlib.redirect_stderr(io.StringIO()) as err:
            pytasks.dask_get(graph, "c")
        self.assertRegex(out.getvalue(), r"(?s)first\n.*100005\n$")
        self.assertIn("the rest of this output is in the log", err.getvalue())

    def test_display_has_seen_a_task_first(self):
        finish = pytasks.TaskFuture.finish

        def look_and_finish(future, task):
            future.progress
            finish(future, task)

        with mock.patch.object(pytasks.TaskFuture, "finish", look_and_finish):
            self.assertEqual(pytasks.dask_get({"a": (inc, 1), "b": (inc, 2), "c": (max, "a", "b")}, "c"), 3)

    def test_callbacks(self):
        with ProgressBar(out=io.StringIO()) as bar, Profiler() as profiler:
            pytasks.dask_get({"a": (inc, 1), "b": (inc, "a")}, "b")
        self.assertIn("100%", bar._file.getvalue())
        self.assertEqual([row.key for row in profiler.results], ["a", "b"])

    def test_compute_inside_a_task(self):
        self.assertEqual(dask.delayed(nested)(3).compute(), 6)

    def test_refusals(self):
        with mock.patch("pytasks._dask.graph.MAX_TASKS", 1), self.assertRaisesRegex(ValueError, "larger chunks"):
            pytasks.dask_get({"a": (inc, 1), "b": (inc, "a")}, "b")
        with self.assertRaisesRegex(TypeError, "did you mean memory"):
            dask.delayed(inc)(1).compute(memroy="1GB")
        with self.assertRaisesRegex(TypeError, "lock"):
            pytasks.dask_get({"a": (id, threading.Lock())}, "a")
        with self.assertRaisesRegex(RuntimeError, "Cycle"):
            pytasks.dask_get({"a": (inc, "b"), "b": (inc, "a")}, "a")


class CollectionTest(unittest.TestCase):
    def test_array(self):
        x = da.from_array(np.random.default_rng(1).random((400, 400)), chunks=200)
        y = (x + x.T - x.mean(axis=0)).cumsum(axis=1)
        np.testing.assert_array_equal(y.compute(), y.compute(scheduler="sync"))

    def test_store_writes_here(self):
        target = np.zeros((4, 4))
        ones = da.ones((4, 4), chunks=2)
        source = (ones * ones.max()).map_blocks(double_on_node, dtype=float)
        da.store(source, target, lock=threading.Lock())
        self.assertEqual(target.sum(), 32)
        dask.delayed(id)(da.store(source + 1, target, compute=False)).compute()
        self.assertEqual(target.sum(), 48)
        da.store(source.max(keepdims=True).map_blocks(double_on_node, dtype=float), target[:1, :1])  # a fused chain
        self.assertEqual(target[0, 0], 4)

    def test_shared_targets(self):
        source, here = da.ones(4, chunks=2) + 1, np.zeros(4)
        with contextlib.redirect_stdout(io.StringIO()) as out:
            da.store([source, source], [Printed(), here], lock=False, shared_targets=True)
            da.store(source, Printed(), lock=True, shared_targets=True)
        self.assertEqual((out.getvalue().split(), here.sum()), (["node", "node", "program", "program"], 8))

    def test_global_generator(self):
        with contextlib.redirect_stderr(io.StringIO()) as err:
            dask.compute([dask.delayed(np.random.rand)() for _ in range(2)])
        self.assertIn("all draw the same numbers", err.getvalue())

    def test_file_that_a_library_misses(self):
        with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
            stack.callback(os.chdir, os.getcwd())
            os.chdir(folder)
            zipfile.ZipFile("chunk.zip", "w").close()
            with self.assertWarnsRegex(RuntimeWarning, "looked for chunk.zip"):
                dask.delayed(zipfile.is_zipfile)("chunk.zip").compute()

    def test_shuffles(self):
        import dask.dataframe  # here, so that workers start sooner
        import pandas as pd

        frame = pd.DataFrame({"key": np.arange(60) * 7 % 60, "value": np.arange(60)})
        indexed = dask.dataframe.from_pandas(frame, 3).set_index("key")
        pd.testing.assert_frame_equal(indexed.compute(), frame.set_index("key").sort_index())
        bag = dask.bag.from_sequence(range(9), npartitions=3)
        for method in None, "disk":
            with contextlib.redirect_stderr(io.StringIO()) as err:
                groups = bag.groupby(functools.partial(operator.and_, 1), shuffle=method).compute()
            self.assertEqual({key: sorted(items) for key, items in groups}, {0: [0, 2, 4, 6, 8], 1: [1, 3, 5, 7]})
            self.assertEqual("run in this program" in err.getvalue(), method == "disk")

    def test_xarray(self):
        import xarray

        data = xarray.Dataset({"t": (("day", "x"), np.arange(24.0).reshape(6, 4))})
        lazy = data.chunk({"day": 2})
        with tempfile.TemporaryDirectory() as folder:
            (lazy - lazy.mean("day")).to_netcdf(folder + "/out.nc", engine="scipy")
            written = xarray.load_dataset(folder + "/out.nc", engine="scipy")
        xarray.testing.assert_equal(written, data - data.mean("day"))


if __name__ == "__main__":
    dask.config.set(scheduler=pytasks.dask_get)
    unittest.main()
