"""Futures as the arguments of calls."""

import concurrent.futures
import functools
import itertools
import operator
import os
import pickle
import time
import unittest
import unittest.mock
import uuid

import pytasks
from pytasks import stored

LARGE = 1 << 20
SCALE = 1


class Point:
    def __init__(self, x):
        self.x = x

    def scaled(self):
        return self.x * SCALE


def echo(*args, **kwargs):
    return args, kwargs


def inc(x):
    return x + 1


def after(tag, function, *args):
    """Makes a call once the test has opened its gate."""
    while not list(pytasks.cluster.tasks(tag=tag)):
        time.sleep(0.02)
    return function(*args)


def span(*_):
    began = time.time()
    time.sleep(0.05)
    return began, time.time()


def chance(_=None):
    return os.urandom(8)


@pytasks.task
def nothing():
    pass


class FuturesTest(unittest.TestCase):
    def setUp(self):
        self.tag, self.gate = uuid.uuid4().hex, uuid.uuid4().hex

    def pool(self, *args, **options):
        pool = pytasks.Executor(*args, tags=[self.tag], **options)
        self.addCleanup(pool.shutdown)
        self.addCleanup(pool.terminate_workers)
        return pool

    def held(self, pool, function, *args):
        return pool.submit(after, self.gate, function, *args)

    def open_gate(self):
        nothing.options(tags=[self.gate]).submit().id

    def tasks(self, count=0):
        """Returns the tasks of the pools, as soon as there are so many."""
        while len(tasks := list(pytasks.cluster.tasks(tag=self.tag))) < count:
            time.sleep(0.02)
        return tasks

    def has_files(self, name):
        task, = [task for task in self.tasks() if task.info()["type"].endswith("." + name)]
        return "files_deleted" not in task.info()

    def test_anywhere_in_the_arguments(self):
        pool = self.pool()
        one = self.held(pool, int, "1")
        two = pool.submit(inc, one)
        both = pool.submit(echo, one, [two, {"a": (one,)}], b=two)
        mapped = pool.map(operator.add, [one, 5, two], [10, 10, one], chunksize=2)
        in_function = pool.map(functools.partial(echo, two), [7, one])
        shared = pool.map(operator.getitem, itertools.repeat([bytes(20_000), two]), [1, 1, 1])
        self.tasks(11)  # the whole graph is in the cluster
        self.open_gate()
        self.assertEqual(both.result(), ((1, [2, {"a": (1,)}]), {"b": 2}))
        self.assertEqual((list(mapped), list(shared)), ([11, 15, 3], [2, 2, 2]))
        self.assertEqual(list(in_function), [((2, 7), {}), ((2, 1), {})])

    def test_a_result_that_the_program_has_read_is_passed_as_it_is_now(self):
        pool = self.pool()
        numbers = pool.submit(list, range(2))
        numbers.result().append(2)
        self.assertEqual(pool.submit(echo, numbers, [numbers]).result()[0], ([0, 1, 2], [[0, 1, 2]]))

    def test_between_pools(self):
        global SCALE
        SCALE, first, second = 3, self.pool(1), self.pool()
        scaled = second.submit(operator.methodcaller("scaled"), self.held(first, Point, 2))
        last = first.submit(inc, scaled)
        self.tasks(2)
        self.open_gate()
        self.assertEqual(last.result(), 7)

    def test_inputs_do_not_wait_for_the_window(self):
        pool = self.pool(cpu=4)
        parts = [self.held(pool, abs, n) for n in range(20)]
        total = pool.submit(sum, parts)
        self.tasks(21)
        self.open_gate()
        self.assertEqual(total.result(), 190)

    def test_waiting_calls_keep_no_worker_from_others(self):
        for workers in 2, None:
            pool = self.pool(workers)
            first = self.held(pool, abs, 1)
            waiting = [pool.submit(inc, first) for _ in range(40)]
            self.assertEqual(pool.submit(inc, 5).result(), 6)
        self.open_gate()
        self.assertEqual([future.result() for future in waiting], [2] * 40)

    def test_max_workers(self):
        pool = self.pool(2)
        futures = [self.held(pool, span)]
        for _ in range(3):
            futures.append(pool.submit(span, futures[-1]))
        self.tasks(4)  # a chain needs only one worker
        futures += [pool.submit(span, futures[0]) for _ in range(4)]
        futures.append(pool.submit(span, futures))
        self.open_gate()
        spans = [future.result() for future in futures]
        self.assertLessEqual(max(sum(a <= began < b for a, b in spans) for began, _ in spans), 2)

    def test_a_failure_reaches_all_that_depend_on_it(self):
        for workers in 2, None:
            self.gate, pool = uuid.uuid4().hex, self.pool(workers)
            first = last = self.held(pool, operator.truediv, 1, 0)
            endless = pool.submit(time.sleep, 600)
            for _ in range(1100 if workers else 20):  # more than the recursion limit
                last = pool.submit(echo, last, endless)
            mapped = pool.map(inc, [last])
            self.open_gate()
            self.assertIs(last.exception(), first.exception())
            self.assertIn("ZeroDivisionError", str(last.exception().__cause__))
            self.assertRaises(ZeroDivisionError, next, mapped)
            self.assertIs(pool.submit(inc, first).exception(), first.exception())

    def test_a_cancelled_future_cancels_those_that_depend_on_it(self):
        pool = self.pool(1)
        pool.submit(time.sleep, 600)
        first = pool.submit(abs, 1)
        last = self.pool().submit(inc, pool.submit(inc, first))
        self.assertTrue(first.cancel())
        self.assertRaises(concurrent.futures.CancelledError, last.result)
        self.assertRaises(concurrent.futures.CancelledError, pool.submit(inc, first).result)

    def test_a_task_that_somebody_else_cancels(self):
        pool = self.pool()
        first = pool.submit(time.sleep, 600)
        second, third = pool.submit(inc, first), pool.submit(abs, first)
        tasks = {task.info()["type"].rpartition(".")[2]: task for task in self.tasks(3)}
        tasks["abs"].cancel()
        self.assertRaisesRegex(pytasks.ClusterError, tasks["abs"].id, third.result)
        tasks["sleep"].cancel()
        self.assertRaisesRegex(pytasks.ClusterError, tasks["sleep"].id + " did not finish", second.result)

    def test_shutdown_cancels_calls_that_wait(self):
        pool = self.pool(1)
        other = self.pool().submit(time.sleep, 600)
        waiting = pool.submit(inc, other)
        pool.shutdown(cancel_futures=True)
        self.assertTrue(waiting.cancelled())

    def test_a_large_value_stays_in_the_cluster(self):
        pool, nodes = self.pool(), pytasks.cluster._queue.nodes
        with unittest.mock.patch.object(nodes, "open", wraps=nodes.open) as requests:
            large = self.held(pool, bytes, LARGE)
            size = pool.submit(len, large)
            self.open_gate()
            self.assertEqual((size.result(), large.exception()), (LARGE, None))
            self.assertEqual(pool.submit(len, large).result(), LARGE)
        paths = [call.args[1] for call in requests.call_args_list]
        self.assertEqual([path for path in paths if "files" in path and path != "/files/keep"], [])
        pool.shutdown()
        self.assertTrue(self.has_files("after"))
        self.assertEqual(large.result(), bytes(LARGE))
        while self.has_files("after"):
            time.sleep(0.02)

    def test_a_large_value_goes_with_its_last_reader(self):
        pool, other_gate = self.pool(), uuid.uuid4().hex
        large = pool.submit(bytes, self.held(pool, int, LARGE))
        size = pool.submit(functools.partial(after, other_gate, len), large)
        self.open_gate()
        self.assertEqual(len(large.result()), LARGE)
        self.gate = other_gate
        self.open_gate()
        self.assertEqual(size.result(), LARGE)
        while self.has_files("bytes"):
            time.sleep(0.02)

    def test_a_named_run_reuses_a_result_only_with_its_inputs(self):
        def start():
            pytasks._runs.names.named.clear()
            with pytasks.Executor(run=self.tag, tags=[self.tag]) as pool:
                first = pool.submit(chance)
                second = pool.submit(echo, first)
                third = pool.submit(chance, second)
            self.assertEqual(second.result()[0], (first.result(),))
            return first.result(), third.result()

        before = start()
        self.assertEqual((start(), len(self.tasks())), (before, 3))
        pytasks.cluster._queue.nodes.request("DELETE", "/task/" + self.tasks()[-1].id)
        self.assertFalse(set(start()) & set(before))

    def test_an_older_cluster_gets_the_values(self):
        with unittest.mock.patch("pytasks._executor.session.format_of", lambda nodes: stored.OLD):
            pool = self.pool()
            self.assertEqual(pool.submit(sum, [pool.submit(inc, 1), pool.submit(inc, 2)]).result(), 5)
            self.assertRaises(ZeroDivisionError, pool.submit(inc, pool.submit(divmod, 1, 0)).result)
        self.assertFalse(any("inputs" in task.info() for task in self.tasks()))

    def test_what_cannot_work(self):
        pool = self.pool()
        self.assertRaisesRegex(TypeError, "arguments of a call", pickle.dumps, pool.submit(abs, 1))


if __name__ == "__main__":
    unittest.main()
