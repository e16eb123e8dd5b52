"""Calls use the locks, queues, values and managers of their program."""

import contextlib
import io
import multiprocessing
import multiprocessing.managers
import multiprocessing.synchronize
import os
import pickle
import queue
import subprocess
import sys
import time
import unittest
import unittest.mock
import warnings
from concurrent.futures.process import BrokenProcessPool

import pytasks

hits = multiprocessing.Value("i", 0)
SETTINGS = {"password": "", "lock": multiprocessing.Lock()}
flags = {"raw": multiprocessing.RawValue("d", 0.5), "go": multiprocessing.Event()}


class Point:
    def __init__(self, x):
        self.x = x


class Tally:
    def __init__(self):
        self.words = []

    def add(self, word, times=1):
        self.words += [word] * times
        return len(self.words)


class Tallies(multiprocessing.managers.BaseManager):
    pass


Tallies.register("Tally", Tally)


def count(_):
    with hits.get_lock():
        hits.value += 1


def use_flags():
    flags["raw"].value *= 3
    return flags["go"].wait(60)


def use_manager(table, items, names):
    table["inner"].append(len(table))
    items += [Point(2)]
    names.total = sum(point.x for point in items)
    del table["old"]
    with contextlib.suppress(KeyError):
        table["missing"]
    return sorted(table), "inner" in table, isinstance(items, multiprocessing.managers.ListProxy), table


def echo(requests, answers):
    with contextlib.suppress(queue.Empty):
        answers.get(timeout=0.01)
    answers.put(requests.get()[::-1])


def keep(*objects):
    global kept
    kept = objects


def use_kept(n):
    lock, log = kept
    with lock, lock:
        log.put(n)
    return isinstance(lock, multiprocessing.synchronize.RLock)


def wait_until_set(condition, value):
    with condition:
        return condition.wait_for(lambda: value.value, 60)


def crash_with(lock, times):
    lock.acquire()
    if pytasks.current().attempt <= times:
        os._exit(1)
    lock.release()
    return pytasks.current().attempt


def count_and_crash(_):
    try:
        count(_)
    except RuntimeError:
        return "it has swallowed the error"
    os._exit(1)


def add_without_lock(value, barrier):
    seen = value.value
    barrier.wait(60)
    value.value = seen + 1


def write_and_tell(name, done):
    with open(name, "w") as file:
        file.write("new")
    done.put(name)
    time.sleep(0.5)


def rewrite_and_set(done):
    with open("rewritten.txt", "w") as file:
        file.write("new")
    done.set()
    time.sleep(0.5)


def append_count():
    count(0)
    with open("counts.txt", "a") as file:
        file.write("line\n")


def get_with_lock(lock, jobs, started):
    with lock:
        started.set()
        jobs.get()


def tell_and_count(done):
    write_and_tell("counted.txt", done)
    return done.qsize()


def password():
    return SETTINGS["password"]


def serve(jobs):
    while True:
        open(jobs.get(), "w").close()
        jobs.task_done()


def look_later(barrier, name):
    barrier.wait()
    barrier.wait()
    return os.path.exists(name)


def count_in_inner_pool(_):
    with pytasks.Pool(1) as pool:
        pool.map(count, range(2))


def lose_inner_call(_):
    with unittest.mock.patch("pytasks._executor.losses.repeats", side_effect=[True, False]), pytasks.Pool(1) as pool:
        pool.apply(count, [0])


class SharingTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.manager = multiprocessing.Manager()
        cls.addClassCleanup(cls.manager.shutdown)

    def setUp(self):
        hits.value = 0

    def test_global_counter(self):
        with pytasks.Pool() as pool:
            pool.map(count, range(6))
            pool.map(count_in_inner_pool, [0])
        self.assertEqual(hits.value, 8)

    def test_objects_inside_a_global(self):
        with pytasks.Executor() as pool:
            call = pool.submit(use_flags)
            flags["go"].set()
            self.assertEqual((call.result(), flags["raw"].value), (True, 1.5))

    def test_proxies(self):
        manager = self.manager
        table, items, names = manager.dict(old=1, inner=manager.list()), manager.list([Point(1)]), manager.Namespace()
        with pytasks.Executor() as pool:
            self.assertEqual(pool.submit(use_manager, table, items, names).result(), (["inner"], True, True, table))
        self.assertEqual((list(table["inner"]), len(items), names.total), ([2], 2, 3))

    def test_own_manager(self):
        with Tallies() as manager, pytasks.Executor() as pool:
            tally = manager.Tally()
            self.assertEqual(pool.submit(call_add, tally).result(), 2)
            self.assertEqual(tally.add("b"), 3)

    def test_large_messages_in_both_directions(self):
        requests, answers, data = self.manager.Queue(), self.manager.Queue(), os.urandom(2_500_000)
        with pytasks.Pool() as pool:
            call = pool.apply_async(echo, [requests, answers])
            requests.put(data)
            call.get()
        self.assertEqual(answers.get(), data[::-1])

    def test_initializer(self):
        log = multiprocessing.Queue()
        with pytasks.Pool(2, keep, [multiprocessing.RLock(), log]) as pool:
            self.assertEqual(pool.map(use_kept, range(4)), [True] * 4)
        self.assertEqual(sorted(log.get(timeout=60) for _ in range(4)), [0, 1, 2, 3])

    def test_condition(self):
        condition, value = self.manager.Condition(), self.manager.Value("i", 0)
        with pytasks.Executor() as pool:
            call = pool.submit(wait_until_set, condition, value)
            with condition:
                value.value = 7
                condition.notify_all()
            self.assertEqual(call.result(), 7)

    def test_lock_of_a_lost_worker_is_released(self):
        for lock in self.manager.RLock(), multiprocessing.Lock():
            with pytasks.Executor(max_attempts=2) as pool:
                self.assertEqual(pool.submit(crash_with, lock, 1).result(), 2)
        with pytasks.Executor() as pool, contextlib.redirect_stderr(io.StringIO()) as said:
            self.assertRaises(BrokenProcessPool, pool.submit(crash_with, lock, 1).result)
        self.assertIn("calls of crash_with have failed", said.getvalue())
        self.assertTrue(lock.acquire(timeout=60))

    def test_lock_of_a_finished_call_stays(self):
        lock = multiprocessing.Lock()
        with pytasks.Executor(1) as pool:
            self.assertEqual([pool.submit(take, lock).result() for _ in range(3)], [True, False, False])

    def test_change_never_counts_twice(self):
        with pytasks.Executor(max_attempts=2) as pool, contextlib.redirect_stderr(io.StringIO()):
            with self.assertRaisesRegex(RuntimeError, r"changed a shared object \(Synchronized"):
                pool.submit(count_and_crash, 0).result()
        self.assertEqual(hits.value, 1)

    def test_change_in_an_inner_pool_never_counts_twice(self):
        with pytasks.Executor() as pool, self.assertRaisesRegex(RuntimeError, "may have changed a shared object"):
            pool.submit(lose_inner_call, 0).result()
        self.assertEqual(hits.value, 1)

    def test_named_run_repeats_the_changes(self):
        name = "sharing-" + os.urandom(4).hex()
        for _ in range(2):
            if os.fork() == 0:  # a new start of the program
                with pytasks.Pool(run=name) as pool:
                    pool.map(count, range(3))
                os._exit(0)
            os.wait()
        self.assertEqual(hits.value, 6)

    def test_lost_update_is_named(self):
        value, said = multiprocessing.Value("i", 0), io.StringIO()
        with pytasks.Executor() as pool, contextlib.redirect_stderr(said):
            barrier = multiprocessing.Barrier(2)
            for call in [pool.submit(add_without_lock, value, barrier) for _ in range(2)]:
                call.result()
        self.assertEqual(value.value, 1)
        self.assertIn("one change is lost", said.getvalue())

    def test_file_arrives_before_its_name(self):
        done = self.manager.Queue()
        with open("told.txt", "w") as file:
            file.write("old")
        with pytasks.Executor(folder=".") as pool:
            pool.submit(write_and_tell, "told.txt", done)
            with open(done.get(timeout=60)) as file:
                self.assertEqual(file.read(), "new")

    def test_file_arrives_before_the_event(self):
        done = multiprocessing.Event()
        open("rewritten.txt", "w").close()
        with pytasks.Executor(folder=".") as pool:
            pool.submit(rewrite_and_set, done)
            done.wait()
            self.assertEqual(os.path.getsize("rewritten.txt"), 3)

    def test_order_of_appends_is_named(self):
        with contextlib.redirect_stderr(io.StringIO()) as said, pytasks.Executor(folder=".") as pool:
            for _ in range(2):
                pool.submit(append_count)
        self.assertIn("calls have appended to counts.txt", said.getvalue())

    def test_call_that_serves_keeps_its_files(self):
        jobs = self.manager.JoinableQueue()
        with pytasks.Pool(folder=".") as pool:
            pool.apply_async(serve, [jobs])
            jobs.put("served.txt")
            jobs.join()
        self.assertTrue(os.path.exists("served.txt"))

    def test_stale_file_is_named(self):
        barrier = self.manager.Barrier(2)
        with contextlib.redirect_stderr(io.StringIO()) as said, pytasks.Executor(folder=".") as pool:
            call = pool.submit(look_later, barrier, "late.txt")
            barrier.wait()
            open("late.txt", "w").close()
            barrier.wait()
        self.assertFalse(call.result())
        self.assertIn("looked at late.txt after it had waited", said.getvalue())

    def test_terminated_call_leaves_lock_and_queue(self):
        lock, jobs, started = multiprocessing.Lock(), multiprocessing.Queue(), multiprocessing.Event()
        pool = pytasks.Executor(folder=".")
        call = pool.submit(get_with_lock, lock, jobs, started)
        started.wait()
        pool.terminate_workers()
        self.assertRaises(BrokenProcessPool, call.result)
        self.assertTrue(lock.acquire(timeout=60))
        jobs.put("next")
        self.assertEqual(jobs.get(timeout=60), "next")

    def test_nothing_overtakes_a_message(self):
        done = self.manager.Queue()
        with pytasks.Executor(folder=".") as pool, contextlib.redirect_stderr(io.StringIO()):
            self.assertEqual(pool.submit(tell_and_count, done).result(), 1)

    def test_program_ends_with_a_full_queue(self):
        program = "import multiprocessing as m, pytasks; q = m.Queue(); pytasks.Pool().map(q.put, [bytes(200_000)])"
        subprocess.run([sys.executable, "-c", program], check=True, timeout=600)

    def test_secret_beside_a_lock_stays(self):
        with pytasks.Executor() as pool, warnings.catch_warnings(), contextlib.redirect_stderr(io.StringIO()):
            warnings.simplefilter("ignore")
            SETTINGS["password"] = "known only to the program"
            call = pool.submit(password)
            self.assertTrue(call.exception() or call.result() == "")

    def test_shared_memory_is_refused_at_once(self):
        array, pipe = multiprocessing.Array("i", 3), multiprocessing.Pipe()[0]
        with pytasks.Pool() as pool, pytasks.Executor(initializer=keep, initargs=[array.get_obj()]) as executor:
            for send in (
                lambda: pool.apply_async(len, [array]), lambda: pool.map_async(len, [pipe]),
                lambda: executor.submit(abs, 1), lambda: executor.map(abs, [1]),
            ):
                self.assertRaisesRegex(pickle.PicklingError, "connects the processes of one machine", send)


def call_add(tally):
    return tally.add("a", times=2)


def take(lock):
    return lock.acquire(False)


if __name__ == "__main__":
    unittest.main()
