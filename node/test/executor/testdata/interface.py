"""What pytasks.Executor does beyond the tests of CPython."""

import asyncio
import concurrent.futures
import contextlib
import functools
import glob
import io
import itertools
import logging
import multiprocessing
import os
import pathlib
import pickle
import random
import sys
import time
import types
import unittest
import unittest.mock
import uuid
import warnings
from concurrent.futures.process import BrokenProcessPool

import pytasks

FACTOR = 1
model = None
loads = []
generator = random.Random(1)


def worker():
    return os.getpid()


def start(name):
    global model
    model = name
    loads.append(name)
    os.environ["MODEL"] = name


def started():
    return model, loads, os.environ.get("MODEL")


def scale(x):
    return x * FACTOR


def draw(_=None):
    return generator.random()


def span(seconds):
    began = time.time()
    time.sleep(seconds)
    return began, time.time(), pytasks.current().id


def inverse(x, size=0):
    return 1 / x, bytes(size)


def talk():
    print("out")
    print("err", file=sys.stderr)
    logging.getLogger("talk").info("not shown")


def touch():
    open("made.txt", "w").close()
    with contextlib.suppress(FileNotFoundError):
        pathlib.Path("large.py").read_text()
    return os.path.exists("interface.py"), glob.glob("*.csv")


def copy_of(file):
    with open("copy.txt", "w") as out:
        out.write(file.read_text().upper())
    return pytasks.File("copy.txt")


def nested(count):
    with pytasks.Executor() as pool:
        futures = [pool.submit(scale, x) for x in range(count)]
        return sum(future.result() for future in concurrent.futures.as_completed(futures))


class Library:
    """Pickles as an instance of a class from a module that only this program has."""

    def __init__(self):
        module = sys.modules["only_here"] = types.ModuleType("only_here")
        module.__file__ = os.path.join(os.path.dirname(os.__file__), "site-packages", "only_here.py")
        self.cls = module.Thing = type("Thing", (), {"__module__": "only_here"})

    def __reduce__(self):
        return self.cls, ()


class ExecutorTest(unittest.TestCase):
    def pool(self, *args, **options):
        self.tag = uuid.uuid4().hex
        pool = pytasks.Executor(*args, tags=[self.tag], **options)
        self.addCleanup(pool.shutdown)
        return pool

    def tasks(self):
        return [task.info() for task in pytasks.cluster.tasks(tag=self.tag)]

    def wait_for(self, statuses):
        while sorted(task["status"] for task in self.tasks()) != statuses:
            time.sleep(0.02)

    def test_max_workers(self):
        spans = list(self.pool(2).map(span, [0.1] * 8))
        self.assertLessEqual(max(sum(a <= began < b for a, b, _ in spans) for began, _, _ in spans), 2)

    def test_initializer_runs_once_and_is_not_shared(self):
        first, second, third = self.pool(1, None, start, ["a"]), self.pool(1, None, start, ["b"]), self.pool(1)
        for _ in range(2):
            got = [pool.submit(started).result() for pool in (first, second, third)]
            self.assertEqual(got, [("a", ["a"], "a"), ("b", ["b"], "b"), (None, [], None)])

    def test_failing_initializer(self):
        pool = self.pool(2, initializer=int, initargs=["x"])
        for future in [pool.submit(time.sleep, 0) for _ in range(5)]:
            self.assertRaisesRegex(BrokenProcessPool, "ValueError: invalid literal", future.result)
        self.assertRaises(BrokenProcessPool, pool.submit, abs, 1)

    def test_crash_breaks_the_pool_and_stops_the_other_calls(self):
        pool = self.pool(2)
        for future in [pool.submit(time.sleep, 600), pool.submit(os._exit, 1), pool.submit(abs, 1)]:
            self.assertRaises(BrokenProcessPool, future.result)
        self.wait_for(["FAILURE", "REVOKED"])

    def test_max_tasks_per_child(self):
        pool = self.pool(1, max_tasks_per_child=2)
        workers = [pool.submit(worker).result() for _ in range(5)]
        self.assertEqual([len(list(calls)) for _, calls in itertools.groupby(workers)], [2, 2, 1])

    def test_globals_are_the_callers(self):
        global FACTOR
        pool, futures = self.pool(1), []
        for FACTOR in 2, 3, 1:
            futures += [pool.submit(scale, 5), pool.submit(lambda: FACTOR)]
        self.assertEqual([future.result() for future in futures], [10, 2, 15, 3, 5, 1])

    def test_lambda_keeps_its_file_name(self):
        def where():
            return sys._getframe().f_code.co_filename, (lambda: sys._getframe().f_code.co_filename)()

        self.assertEqual(self.pool(1).submit(where).result(), where())

    def test_globals_are_not_copied_for_each_call(self):
        for function in draw, lambda _: generator.random():
            pool, local = self.pool(1), random.Random(1)
            got = [*pool.map(function, range(10)), pool.submit(function, 0).result()]
            self.assertEqual(got, [local.random() for _ in got])

    def test_state_of_the_only_worker_is_lost(self):
        pool = self.pool(1)
        pool.submit(start, "a").result()
        self.assertEqual(pool.submit(started).result()[0], "a")
        pool.submit(exec, "import pytasks; pytasks._base.runtime.runtime.process.retire('as if it were idle')").result()
        with self.assertWarnsRegex(RuntimeWarning, "another process"):
            self.assertIsNone(pool.submit(started).result()[0])

    def test_same_random_numbers_in_two_workers(self):
        pool = self.pool(1, initializer=exec, initargs=["import random; random.seed(1)"], max_tasks_per_child=1)
        with self.assertWarnsRegex(RuntimeWarning, "same random numbers from random,"):
            list(pool.map(lambda _: random.random(), range(2)))

    def test_closures_and_local_classes(self):
        class Local:
            size = 3

        def power(n):
            return 1 if n == 0 else Local.size * power(n - 1)

        pool = self.pool(1)
        self.assertEqual(pool.submit(power, 4).result(), 81)
        self.assertIs(type(pool.submit(Local).result()), Local)

    def test_arguments_are_taken_at_submit(self):
        pool, values = self.pool(1), []
        futures = [pool.submit(time.sleep, 0.1), pool.submit(len, values)]
        results = pool.map(len, [values])
        values.append(1)
        self.assertEqual((futures[1].result(), list(results)), (0, [0]))

    def test_calls_in_a_row_need_one_request_each(self):
        pool, submitter = self.pool(), pytasks.cluster._queue.submitter
        with unittest.mock.patch.object(submitter, "post", wraps=submitter.post) as batches:
            self.assertEqual([pool.submit(abs, -x).result() for x in range(50)], list(range(50)))
        self.assertLess(batches.call_count, 50)  # the thread for batches may be faster at times

    def test_tiny_calls_share_tasks(self):
        self.assertEqual(list(self.pool().map(abs, range(100_000))), list(range(100_000)))
        self.assertLess(len(self.tasks()), 1000)

    def test_the_next_map_starts_with_chunks(self):
        pool = self.pool(3)
        for _ in range(20):
            self.assertEqual(list(pool.map(abs, range(75))), list(range(75)))
        self.assertLess(len(self.tasks()), 20 * 75 / 4)

    def test_closure_of_a_library_sees_the_globals_here(self):
        closure = eval("lambda: ADDED_LATER", vars(glob))
        with unittest.mock.patch.object(glob, "ADDED_LATER", 5, create=True):
            self.assertEqual(self.pool(1).submit(closure).result(), 5)

    def test_slow_calls_after_fast_ones_do_not_share_a_task(self):
        spans = list(self.pool(4).map(span, [0] * 2000 + [0.6] * 4))
        self.assertEqual(len({id for _, _, id in spans[-4:]}), 4)

    def test_exception_in_a_chunk(self):
        for size in 0, 400_000:
            pool = self.pool(1)
            results = pool.map(functools.partial(inverse, size=size), [1, 2, 0, 4], chunksize=4)
            self.assertEqual([next(results), next(results)], [inverse(1, size), inverse(2, size)])
            self.assertRaises(ZeroDivisionError, next, results)
            task, = self.tasks()
            self.assertEqual((task["status"], task["type"].rpartition(".call.")[2]), ("FAILURE", "inverse"))
            self.assertIn("1 / x", task["error"]["traceback"])

    def test_buffersize(self):
        numbers = itertools.count()
        results = self.pool(2).map(abs, numbers, buffersize=3)
        self.assertEqual([next(results), next(results)], [0, 1])
        self.assertEqual(next(numbers), 5)
        results.close()

    def test_others_see_previews_and_do_not_unpickle(self):
        self.pool(1).submit(sorted, [2, 1], reverse=True).result()
        task, = pytasks.cluster.tasks(tag=self.tag)
        self.assertEqual((task.args["call"], task.result()["value"]), ("[2, 1], reverse=True", "[2, 1]"))
        self.assertIsInstance(task.result()["data"]["pickle"], str)

    def test_cancel_and_terminate(self):
        pool = self.pool(1)
        running, cancelled, waiting = (pool.submit(time.sleep, 600) for _ in range(3))
        self.wait_for(["STARTED"])
        self.assertEqual((running.running(), running.cancel()), (True, False))
        self.assertEqual((cancelled.running(), cancelled.cancel()), (False, True))
        pool.terminate_workers()
        self.assertEqual(len(concurrent.futures.wait([running, cancelled, waiting]).done), 3)
        self.assertRaises(BrokenProcessPool, running.result)
        self.assertTrue(waiting.cancelled())
        self.wait_for(["REVOKED"])

    def test_task_that_somebody_else_cancels(self):
        future = self.pool(1).submit(time.sleep, 600)
        self.wait_for(["STARTED"])
        next(pytasks.cluster.tasks(tag=self.tag)).cancel()
        self.assertRaisesRegex(pytasks.ClusterError, "cancelled", future.result)

    def test_asyncio_and_callbacks(self):
        pool, second = self.pool(1), concurrent.futures.Future()

        async def main():
            return await asyncio.get_running_loop().run_in_executor(pool, pow, 2, 3)

        self.assertEqual(asyncio.run(main()), 8)
        pool.submit(abs, -1).add_done_callback(lambda first: second.set_result(pool.submit(str, first.result())))
        self.assertEqual(second.result().result(), "1")

    def test_time_limit(self):
        self.assertRaises(TimeoutError, self.pool(1, timeout=0.5).submit(time.sleep, 600).result)

    def test_options(self):
        self.pool(cpu=0.5, priority=7).submit(abs, 1).result()
        self.assertEqual([(task["cpu"], task["priority"]) for task in self.tasks()], [(0.5, 7)])
        self.assertRaisesRegex(TypeError, "only the program that made the call", pytasks.Executor, cache=True)
        self.assertRaisesRegex(TypeError, "only for the calls of a @task", pytasks.Executor, after=["a"])
        self.assertRaisesRegex(TypeError, "no option protected: use (?!.*cache)", pytasks.Executor, protected=True)
        self.assertRaisesRegex(ValueError, "secrets: use a list", pytasks.Executor, secrets="A")
        self.assertRaisesRegex(TypeError, "use memory", pytasks.Executor, memroy=1)
        self.assertRaises(ValueError, pytasks.Executor, memory="much")
        futures = [pool.submit(abs, 1) for pool in [self.pool(priority=77)] for _ in range(5)]
        for future in futures:
            self.assertRaisesRegex(pytasks.ClusterError, "priority", future.result)

    def test_output(self):
        with contextlib.redirect_stdout(io.StringIO()) as out, contextlib.redirect_stderr(io.StringIO()) as err:
            self.pool(1).submit(talk).result()
        self.assertEqual((out.getvalue(), err.getvalue()), ("out\n", "err\n"))
        self.assertEqual(next(pytasks.cluster.tasks(tag=self.tag)).logs(), "out\nerr\n")

    def test_relative_paths(self):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            self.pool(1).submit(touch).result()
        messages = "\n".join(str(warning.message) for warning in caught)
        self.assertRegex(messages, r"made\.txt.*\n.*for large\.py, interface\.py")

    def test_files(self):
        file = pytasks.File(__file__)
        self.assertEqual(self.pool(1).submit(copy_of, file).result().read_text(), file.read_text().upper())

    def test_what_cannot_be_sent_fails_only_its_call(self):
        pool = self.pool(1)
        self.assertRaisesRegex(pickle.PicklingError, "one machine", pool.submit, id, multiprocessing.Pipe()[0])
        self.assertRaisesRegex(Exception, "only_here is not installed on the", pool.submit(id, Library()).result)
        self.assertEqual(pool.submit(abs, -1).result(), 1)

    def test_inside_a_call_that_has_all_cpus(self):
        self.assertEqual(self.pool(cpu=8).submit(nested, 5).result(), 10)


if __name__ == "__main__":
    unittest.main()
