"""Tests of pytasks.Pool that CPython's own do not cover."""

import faulthandler
import itertools
import multiprocessing
import multiprocessing.pool
import os
import queue
import signal
import subprocess
import sys
import threading
import time
import unittest
import warnings
from concurrent.futures.process import BrokenProcessPool

import pytasks


class Odd(Exception):
    pass


class Counter:
    count = 0

    def __call__(self, item):
        self.count += 1
        item["log"].append(self.count)
        return self.count, len(item["log"])


def square(x):
    return x * x


def even(x):
    if x % 2:
        raise Odd(x)
    return x


def pid(_):
    return os.getpid()


def lock():
    return threading.Lock()


def save(name):
    with open(name, "w") as out:
        out.write("1")


def prepare(value):
    global prepared
    prepared = value
    os.environ["PREPARED"] = value
    os.chdir("/usr")
    signal.signal(signal.SIGINT, signal.SIG_IGN)


def preparations(_):
    return prepared, os.environ["PREPARED"], os.getcwd()


def outcomes(iterator):
    """Returns all that an iterator yields or raises."""
    found = []
    while True:
        try:
            found.append(next(iterator))
        except StopIteration:
            return found
        except Exception as err:
            found.append(repr(err))


def status_of(tag):
    return [task.info()["status"] for task in pytasks.cluster.tasks(tag=tag)]


class WithPool(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.pool = pytasks.Pool()
        cls.addClassCleanup(cls.pool.terminate)


class Basics(WithPool):
    def test_results_are_those_of_a_local_pool(self):
        def run(pool):
            return [
                pool.apply(int, ["11"], {"base": 2}),
                pool.map(square, {1.5, float("inf")}),
                pool.starmap(divmod, iter([[7, 2], iter((9, 4))])),
                outcomes(pool.imap(even, [0, 1, 2])),
                outcomes(pool.imap(even, [0, 2, 4, 5, 6, 8], 2)),
                outcomes(pool.imap(square, (1 // x for x in (1, 0, 1)))),
                outcomes(pool.imap(square, 5)),
                sorted(pool.imap_unordered(square, iter(range(5)))),
            ]

        with multiprocessing.pool.ThreadPool(1) as local:
            self.assertEqual(run(self.pool), run(local))

    def test_bad_arguments(self):
        for error, call in [
            (ValueError, lambda: pytasks.Pool(0)),
            (TypeError, lambda: pytasks.Pool(1.5)),
            (TypeError, lambda: pytasks.Pool(initializer=1)),
            (TypeError, lambda: pytasks.Pool(cpus=1)),
            (ValueError, lambda: self.pool.map(square, [1], 0)),
            (ValueError, lambda: self.pool.imap(square, [1], -1)),
            (TypeError, lambda: self.pool.map(square, 5)),
            (TypeError, lambda: self.pool.starmap(square, [1])),
            (TypeError, lambda: self.pool.apply(square, 5)),
            (ValueError, self.pool.join),
        ]:
            self.assertRaises(error, call)


class Calls(WithPool):
    def test_size(self):
        self.assertEqual(self.pool._processes, 4)
        with pytasks.Pool(cpu=2) as wide, pytasks.Pool(3) as three:
            self.assertEqual((wide._processes, three._processes), (2, 3))

    def test_short_calls_share_tasks(self):
        with pytasks.Pool(tags=["short"]) as pool:
            want = [x * x for x in range(20_000)]
            self.assertEqual(pool.map(square, range(20_000)), want)
            self.assertEqual(list(pool.imap(square, iter(range(20_000)))), want)
        self.assertLess(len(status_of("short")), 4000)

    def test_short_chunks_share_tasks_but_no_objects(self):
        def run(pool):
            return [pool.map(Counter(), [{"log": []}] * count) for count in range(70, 90)]

        with multiprocessing.get_context("spawn").Pool(2) as local, pytasks.Pool(2, tags=["chunks"]) as pool:
            self.assertEqual(run(pool), run(local))
        self.assertLess(len(status_of("chunks")), 20 * 7)  # each map has 8 chunks

    def test_map_raises_the_first_error(self):
        with self.assertRaises(Odd) as caught:
            self.pool.map(even, [0, 3, 2, 1])
        self.assertEqual(caught.exception.args, (3,))

    def test_items_may_depend_on_results(self):
        todo = queue.Queue()
        todo.put(2)
        for result in self.pool.imap(square, iter(todo.get, 65536)):
            todo.put(result)
        self.assertEqual(result, 65536)

    def test_next_with_timeout(self):
        todo = queue.Queue()
        results = self.pool.imap(square, iter(todo.get, None))
        self.assertRaises(multiprocessing.TimeoutError, results.next, 0.01)
        todo.put(3)
        todo.put(None)
        self.assertEqual(results.next(timeout=60), 9)
        self.assertRaises(StopIteration, results.next, 60)

    def test_items_are_read_as_they_are_yielded(self):
        def reuse():
            item = [0]
            for item[0] in range(50):
                yield item

        self.assertEqual(list(self.pool.imap(sum, reuse())), list(range(50)))

    def test_callbacks_share_one_thread_and_may_start_calls(self):
        threads, last = set(), queue.Queue()

        def again(value):
            threads.add(threading.current_thread())
            if value < 1000:
                self.pool.apply_async(square, [value], callback=again)
            else:
                last.put(value)

        self.pool.apply_async(square, [2], callback=again)
        self.assertEqual(last.get(timeout=60), 65536)
        self.assertEqual(len(threads - {threading.current_thread()}), 1)

    def test_failing_callback_is_reported(self):
        reported = queue.Queue()
        self.addCleanup(setattr, threading, "excepthook", threading.excepthook)
        threading.excepthook = reported.put
        self.assertEqual(self.pool.apply_async(square, [3], callback=even).get(60), 9)
        self.assertIs(reported.get(timeout=60).exc_type, Odd)
        self.assertEqual(self.pool.apply_async(square, [2], callback=even).get(60), 4)

    def test_result_that_cannot_be_pickled(self):
        self.assertRaisesRegex(multiprocessing.pool.MaybeEncodingError, "lock", self.pool.apply, lock)

    def test_calls_that_end_their_worker_fail(self):
        self.assertRaisesRegex(multiprocessing.ProcessError, "SystemExit", self.pool.apply, sys.exit, [0])
        self.assertRaises(BrokenProcessPool, self.pool.apply, os._exit, [1])
        self.assertEqual(self.pool.apply(square, [3]), 9)

    def test_program_is_told_once_about_written_files(self):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            self.pool.map(save, ["table.csv"] * 5, 1)
        self.assertEqual(["table.csv" in str(warning.message) for warning in caught], [True])


class Lifetime(unittest.TestCase):
    def test_settings_of_the_initializer_last(self):
        with pytasks.Pool(1, prepare, ["a"]) as a, pytasks.Pool(1, prepare, ["b"]) as b:
            for name, pool in ("a", a), ("b", b), ("a", a):
                self.assertEqual(pool.map(preparations, range(3), 1), [(name, name, "/usr")] * 3)

    def test_maxtasksperchild(self):
        with pytasks.Pool(1, maxtasksperchild=2) as pool:
            pids = list(pool.imap(pid, range(4)))
        self.assertEqual([len(list(same)) for _, same in itertools.groupby(pids)], [2, 2])

    def test_join_waits_for_items_and_callbacks(self):
        pool, called = pytasks.Pool(2), []
        results = pool.imap(square, iter(range(100)))
        pool.map_async(square, [2], callback=called.append)
        pool.close()
        pool.join()
        self.assertEqual(called, [[4]])
        self.assertEqual([results.next(0) for _ in range(100)], [x * x for x in range(100)])

    def test_endless_iterable_is_read_as_needed(self):
        items = itertools.count()
        with pytasks.Pool(1) as pool:
            results = pool.imap(time.sleep, (600 * (x > 2) for x in items), 1)
            self.assertEqual(list(itertools.islice(results, 3)), [None] * 3)
        pool.join()
        self.assertLess(next(items), 20)
        self.assertRaisesRegex(multiprocessing.ProcessError, "terminated", next, results)

    def test_terminate_stops_running_calls(self):
        with pytasks.Pool(2, tags=["stopped"]) as pool:
            failures = []
            result = pool.map_async(time.sleep, [600] * 1000, error_callback=failures.append)
            while "STARTED" not in status_of("stopped"):
                result.wait(0.05)
        pool.join()
        self.assertEqual((result.ready(), failures), (False, []))
        self.assertRaises(multiprocessing.TimeoutError, result.get, 1)
        self.assertRaisesRegex(multiprocessing.ProcessError, "terminated", result.get)
        while set(status_of("stopped")) != {"REVOKED"}:
            time.sleep(0.05)

    def test_callback_may_terminate(self):
        pool = pytasks.Pool(2)
        slow = pool.apply_async(time.sleep, [600])
        first = pool.apply_async(square, [3], callback=lambda _: pool.terminate())
        pool.close()
        pool.join()
        self.assertEqual((first.get(0), slow.ready()), (9, False))

    def test_program_ends_with_an_open_pool(self):
        code = "import pytasks, time; p = pytasks.Pool(); p.apply_async(time.sleep, [600]); print(p.apply(abs, [-1]))"
        self.assertEqual(subprocess.check_output([sys.executable, "-B", "-c", code], timeout=120), b"1\n")


if __name__ == "__main__":
    faulthandler.dump_traceback_later(240, exit=True)
    unittest.main()
