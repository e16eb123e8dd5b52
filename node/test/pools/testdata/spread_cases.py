"""Runs under `pytasks spread`, and does not import pytasks."""

import atexit
import concurrent.futures
import contextlib
import functools
import io
import itertools
import multiprocessing
import multiprocessing.pool
import operator
import os
import pickle
import re
import subprocess
import sys
import tempfile
import time
import unittest
import unittest.mock
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import shared_memory
from random import randint

OTHER_SIZE = os.cpu_count() + 1
factor = offset = 1
weights = {"inner": [1]}


def is_remote(*_):
    return "PYTASKS_NODE" in os.environ


def inner_pool_is_local(_):
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        return pool.submit(os.getppid).result() == os.getpid()


def keep(value):
    global kept
    kept = value


def fill(index):
    kept[index] = index + 1


def fill_by_name(name):
    block = shared_memory.SharedMemory(name)
    block.buf[0] = 7
    block.close()


def touch(path):
    open(path, "w").close()


def scaled(n):
    return factor * n


def shifted():
    return offset


def weighted(*_):
    return sum(weights["inner"]) + randint(0, 0)


def call_pickle(data):
    return pickle.loads(data)(2)


def at_exit():
    atexit.register(int)


def claim(name):
    kept.wait(60)
    os.remove(name)


def take_id(ids):
    keep(ids.get())


def serve(jobs):
    while True:
        jobs.get()
        jobs.task_done()


class Scale:
    def read(self):
        return weighted()


def after_a_call(pool):
    list(pool.map(abs, [1]))
    return pool


class Counting(ProcessPoolExecutor):
    def __init__(self):
        super().__init__(max_workers=None)
        self.count = 0

    def submit(self, *args, **kwargs):
        self.count += 1
        return super().submit(*args, **kwargs)


class SpreadTest(unittest.TestCase):
    @contextlib.contextmanager
    def says(self, text):
        with contextlib.redirect_stderr(io.StringIO()) as said:
            yield
        self.assertIn(text, said.getvalue())

    def test_each_context(self):
        for method in multiprocessing.get_all_start_methods():
            context = multiprocessing.get_context(method)
            with self.subTest(method), context.Pool() as pool, ProcessPoolExecutor(mp_context=context) as executor:
                self.assertIs(type(pool), multiprocessing.pool.Pool)
                self.assertEqual(pool.map(is_remote, iter([1])) + list(executor.map(is_remote, [1])), [True, True])

    def test_methods(self):
        with multiprocessing.Pool(processes=os.cpu_count()) as pool:
            self.assertEqual(pool.apply(int, ["11"], {"base": 2}), 3)
            self.assertEqual(pool.starmap(pow, [(2, 3)]), [8])
            self.assertEqual(sorted(pool.imap_unordered(abs, (-n for n in range(3)))), [0, 1, 2])
            self.assertRaises(multiprocessing.TimeoutError, pool.apply_async(time.sleep, [60]).get, 0)
            self.assertEqual((len(pool._pool), pool._pool), (pool._processes, pool._pool))
        self.assertRaises(ValueError, pool.map, abs, [1])
        self.assertRaises(ValueError, multiprocessing.Pool, 0)

    def test_subclass(self):
        with Counting() as pool:
            self.assertEqual((list(pool.map(is_remote, range(2))), pool.count), ([True, True], 2))
            self.assertIsInstance(pool, concurrent.futures.ProcessPoolExecutor)

    def test_sizes(self):
        with multiprocessing.Pool() as whole, multiprocessing.Pool(os.cpu_count()) as as_here:
            self.assertEqual((whole._processes, as_here._processes), (int(os.environ["SLOTS"]),) * 2)
        with self.says("--workers"), ProcessPoolExecutor(OTHER_SIZE) as pool:
            self.assertEqual((pool.submit(is_remote).result(), pool._max_workers), (True, OTHER_SIZE))

    def test_others_stay(self):
        with multiprocessing.pool.ThreadPool(1) as threads, multiprocessing.Pool() as pool:
            self.assertEqual(threads.map(is_remote, [1]) + pool.map(inner_pool_is_local, [1]), [False, True])

    def test_child_program(self):
        program = "import multiprocessing as m, os; print(m.Pool().apply(os.getenv, ['PYTASKS_NODE']) is not None)"
        self.assertEqual(subprocess.check_output([sys.executable, "-c", program]).strip(), b"True")

    def test_command_of_a_library(self):
        with open("compileall", "w") as file:
            file.write("import compileall, sys\nsys.exit(not compileall.main())")
        os.mkdir("code")
        touch("code/empty.py")
        subprocess.run([sys.executable, "compileall", "-q", "-j0", "code"], check=True)
        self.assertEqual(len(os.listdir("code/__pycache__")), 1)

    def test_pickle_of_the_program(self):
        global factor
        factor = 3
        with multiprocessing.Pool() as pool:
            self.assertEqual(pool.map(call_pickle, [pickle.dumps(scaled)]), [6])

    def test_newer_variable_is_named(self):
        global offset
        for method, source in ("fork", "the start of the pool"), ("spawn", "its own import"):
            with self.says("current offset, while a local worker would have the value from " + source):
                with multiprocessing.get_context(method).Pool() as pool:
                    offset += 1
                    self.assertEqual(pool.apply(shifted), offset)

    @contextlib.contextmanager
    def names_weights(self, is_named):
        sys.modules["pytasks._base.notices"]._told.clear()
        with contextlib.redirect_stderr(io.StringIO()) as said:
            yield
        self.assertEqual(re.findall("your current (.*?),", said.getvalue()), ["weights"] * is_named)

    def test_change_inside_a_variable_is_named(self):
        fork, array = multiprocessing.get_context("fork"), multiprocessing.Array("i", 1)
        pools = {
            "first call": fork.Pool,
            "read by the initializer": lambda: fork.Pool(None, weighted),
            "later function": lambda: after_a_call(fork.Pool()),
            "executor": lambda: after_a_call(ProcessPoolExecutor(mp_context=fork)),
            "local": lambda: fork.Pool(1, keep, [array]),
        }
        for (name, make), changes in itertools.product(pools.items(), [False, True]):
            with self.subTest(name, changes=changes), self.names_weights(changes), make() as pool:
                weights["inner"] += [1] * changes
                array[0] += 1
                list(getattr(pool, "imap", pool.map)(weighted, [1]))

    def test_variable_of_an_argument_is_named_in_a_local_pool(self):
        array, fork = multiprocessing.Array("i", 1), multiprocessing.get_context("fork")
        for args in (operator.methodcaller("read"), [Scale()]), (functools.partial(Scale().read),):
            with self.names_weights(True), fork.Pool(1, keep, [array]) as pool:
                weights["inner"].append(1)
                pool.apply(*args)

    def test_changed_initargs_are_named(self):
        with self.says("current initargs"), multiprocessing.Pool(None, keep, [items := []]) as pool:
            items.append(1)
            pool.apply(int)

    def test_no_process_outlives_its_pool(self):
        program = """import multiprocessing as m, os
with m.get_context("fork").Pool() as pool: pool.apply(int)
os.wait()"""
        self.assertIn(b"ChildProcessError", subprocess.run([sys.executable, "-c", program], capture_output=True).stderr)

    def test_inner_function_of_a_library_with_its_initializer(self):
        with self.says("inner function of a library"), multiprocessing.Pool(1, functools.lru_cache) as pool:
            pool.apply_async(functools.lru_cache(1), [abs]).wait()

    def test_array(self):
        array = multiprocessing.Array("i", 2)
        with self.says("because a SynchronizedArray"), multiprocessing.Pool(2, keep, [array]) as pool:
            pool.map(fill, range(2))
        self.assertEqual(array[:], [1, 2])

    def test_shared_memory_by_name(self):
        block = shared_memory.SharedMemory(create=True, size=1)
        with self.says("SharedMemory"), ProcessPoolExecutor(1) as pool:
            pool.submit(fill_by_name, block.name).result()
        self.assertEqual(block.buf[0], 7)
        block.close()
        block.unlink()

    def test_temporary_folder(self):
        with tempfile.TemporaryDirectory() as folder, self.says(folder), multiprocessing.Pool(1) as pool:
            pool.apply(functools.partial(touch, os.path.join(folder, "made")))
            self.assertEqual(os.listdir(folder), ["made"])

    def test_path_outside_of_the_folder(self):
        for path in os.environ["OUTSIDE"], "/etc", "..", "/", "/no/such":
            with self.subTest(path), multiprocessing.Pool(1) as pool, contextlib.redirect_stderr(io.StringIO()):
                self.assertEqual(pool.apply(is_remote, [path]), path != os.environ["OUTSIDE"])

    def test_initializer_that_serves(self):
        jobs = multiprocessing.JoinableQueue()
        with self.says("serve a queue"), multiprocessing.Pool(1, serve, [jobs]):
            jobs.put(1)
            jobs.join()

    def test_initializer_that_takes_an_id(self):
        ids = multiprocessing.Queue()
        ids.put(0)
        with self.says("take an item"), multiprocessing.Pool(1, take_id, [ids]) as pool:
            self.assertFalse(pool.apply(is_remote))

    def test_what_only_a_local_worker_has(self):
        with self.says("at their exit"), multiprocessing.Pool(1, at_exit) as pool:
            self.assertFalse(pool.apply(is_remote))
        with self.says("opens a file for writing"), multiprocessing.Pool(1, touch, ["log"]) as pool:
            self.assertFalse(pool.apply(is_remote))
        with self.says("mock"), unittest.mock.patch("time.ctime"), multiprocessing.Pool(1) as pool:
            self.assertFalse(pool.apply(is_remote))

    def test_work_that_two_calls_claim(self):
        touch("job")
        barrier = multiprocessing.Barrier(2)
        with self.says("several have done the same work"), ProcessPoolExecutor(2, None, keep, [barrier]) as pool:
            list(pool.map(claim, ["job"] * 2, chunksize=1))

    def test_private_attribute(self):
        with self.says("_taskqueue"), multiprocessing.Pool(1) as pool:
            self.assertTrue(pool._taskqueue.empty())
            self.assertFalse(pool.apply(is_remote) or hasattr(pool, "_missing"))

    def test_files(self):
        with multiprocessing.Pool() as pool:
            pool.map(touch, ["made-there"])
        self.assertTrue(os.path.exists("made-there"))


class JoblibTest(unittest.TestCase):
    says = SpreadTest.says

    def where(self, *args, **options):
        import joblib

        return joblib.Parallel(**options)(joblib.delayed(is_remote)(*args) for _ in range(2))

    def test_processes_move(self):
        for options in {"n_jobs": -1}, {"n_jobs": 2, "backend": "multiprocessing"}:
            self.assertEqual(self.where(**options), [True, True], options)

    def test_the_rest_stays(self):
        for options in {}, {"n_jobs": 2, "prefer": "threads"}, {"n_jobs": 2, "require": "sharedmem"}:
            self.assertEqual(self.where(**options), [False, False], options)

    def test_memmap(self):
        import joblib
        import numpy

        array = numpy.memmap("output", dtype="i4", shape=2, mode="w+")
        with self.says("runs on this machine"):
            for backend in "loky", "multiprocessing":
                self.assertEqual(self.where(array, n_jobs=2, backend=backend), [False, False])
            with joblib.Parallel(2) as parallel, self.assertRaises(TypeError):
                parallel([joblib.delayed(int)(array)])


if __name__ == "__main__":
    unittest.main()
