"""Runs the tests that CPython has for ProcessPoolExecutor against pytasks.Executor. They come from the installed
package test, which Debian has in libpython3-testsuite."""

import collections
import concurrent.futures
import os
import sys
import time
import unittest

from test import test_concurrent_futures as theirs

import pytasks

PROCESSES = "it reads the private attribute _processes"
EXCLUDED = {
    "FailingInitializerTest.test_initializer": "it passes a multiprocessing.Queue to a local process",
    "test_context_manager_shutdown": PROCESSES,
    "test_del_shutdown": PROCESSES,
    "test_idle_process_reuse_multiple": PROCESSES,
    "test_idle_process_reuse_one": PROCESSES,
    "test_killed_child": PROCESSES,
    "test_max_tasks_per_child": PROCESSES,
    "test_max_tasks_per_child_defaults_to_spawn_context": "it reads the private attribute _mp_context",
    "test_max_workers_too_large": "it is about the limit of local processes on Windows",
    "test_processes_terminate": PROCESSES,
    "test_ressources_gced_in_workers": "it passes an Event of a local multiprocessing.Manager",
    "test_saturation": PROCESSES,
    "test_shutdown_deadlock_pickle": "it reads the private attribute _executor_manager_thread",
    "test_shutdown_no_wait": PROCESSES,
}
AT_LEAST = 45  # so many tests must run; otherwise their names have changed
# These tests race a call against another one, a timeout or the caller. The start of a worker can take seconds on a busy
# machine, so all their durations are multiplied.
RACES = "test_cancel_futures", "test_first_completed", "test_first_exception", "test_map_timeout", "test_timeout"
SLOWER = 5

# Some tests start a program that imports the executor from concurrent.futures by its name.
PRELUDE = """import sys; sys.path.insert(0, %r)
import concurrent.futures, multiprocessing, pytasks
class OnCluster:
    def __new__(cls, *args, **kwargs):
        return pytasks.Executor(*args, **kwargs)
concurrent.futures.OnCluster = OnCluster
""" % os.path.dirname(pytasks.__path__[0])


class OnCluster(pytasks.Executor):
    pass


class Slower(pytasks.Executor):
    has_begun = False

    def submit(self, fn, *args):
        future = super().submit(fn, *([SLOWER * args[0]] if fn in (time.sleep, theirs.sleep_and_raise) else args))
        while not self.has_begun:  # test_cancel_futures expects that the executor's thread has had a turn
            self.has_begun = future.running() or future.done()
            time.sleep(0.001)
        return future

    def map(self, fn, seconds, timeout):
        return super().map(fn, [SLOWER * each for each in seconds], timeout=SLOWER * timeout)


class SlowerFutures:
    """Stands for concurrent.futures in the tests."""

    def __getattr__(self, name):
        return getattr(concurrent.futures, name)

    def wait(self, futures, timeout=None, **options):
        return concurrent.futures.wait(futures, timeout and SLOWER * timeout, **options)


def main():
    theirs.support.verbose = 0
    theirs.support.SHORT_TIMEOUT = theirs.ExecutorDeadlockTest.TIMEOUT = 150  # seconds
    theirs.futures = SlowerFutures()
    run_program = theirs.assert_python_ok
    theirs.assert_python_ok = lambda flag, code: run_program("-B", flag, PRELUDE + code)
    # mp_context has no effect, so one of the three start methods is enough.
    theirs.ProcessPoolSpawnMixin.executor_type = OnCluster
    # The threads of the client wait for more work, and a test would wait for their end.
    theirs.BaseTestCase.setUp = theirs.BaseTestCase.tearDown = lambda self: None
    tests, left_out = [], []
    for name, cls in vars(theirs).items():
        if name.startswith("ProcessPoolSpawn") and issubclass(cls, unittest.TestCase):
            for test in unittest.defaultTestLoader.getTestCaseNames(cls):
                why = EXCLUDED.get(test) or EXCLUDED.get("%s.%s" % (name[len("ProcessPoolSpawn"):], test))
                if why:
                    left_out.append("%s: %s" % (test, why))
                else:
                    tests.append(cls(test))
    result = unittest.TestResult()
    groups = collections.defaultdict(list)  # run side by side: the races and the tests of wait mostly sleep
    for test in tests:
        if test._testMethodName in RACES:
            test.executor_type = Slower
            groups[test.id()].append(test)
        else:
            groups["Wait" in test.id()].append(test)
    with concurrent.futures.ThreadPoolExecutor(len(groups)) as threads:
        list(threads.map(lambda group: [test.run(result) for test in group], groups.values()))
    for test, text in result.errors + result.failures + result.skipped:
        print("FAIL", test.id(), text)
    passed = len(tests) - len(result.errors + result.failures + result.skipped)
    print("%d of %d tests pass; %d are excluded:" % (passed, len(tests), len(left_out)), *left_out, sep="\n  ")
    return 0 if passed == len(tests) >= AT_LEAST else 1


if __name__ == "__main__":
    sys.exit(main())
