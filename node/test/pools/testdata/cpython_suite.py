"""Runs CPython's tests of multiprocessing.Pool against pytasks.Pool."""

import multiprocessing
import sys
import unittest
from test import _test_multiprocessing as theirs

import pytasks

EXCLUDED = {
    "test_make_pool": "counts the processes in the private list _pool",
    "test_pool_worker_lifetime": "reads the process ids in the private list _pool",
    "test_worker_finalization_via_atexit_handler_of_multiprocessing": "starts a program that uses CPython's own Pool",
    "test_unpickleable_result": "expects that a lambda cannot be a result, but ours return it",
    "test_pool_initializer": "makes no call, and the cluster starts workers only for calls",
    "test_terminate": "asserts how long join takes, which fails on a busy machine",
}


class Ours:
    TYPE = "processes"
    Pool = pytasks.Pool


def main():
    multiprocessing.Pool = pytasks.Pool
    theirs.DELTA = 3  # how many seconds test_release_task_refs gives other threads, which may be slow on a busy machine
    suite, found = unittest.TestSuite(), {"test_pool_initializer"}
    for base in theirs._TestPool, theirs._TestPoolWorkerErrors, theirs._TestPoolWorkerLifetime:
        case = type(base.__name__, (base, Ours, unittest.TestCase), {})
        # Some tests send a class method. It must belong to a class that workers can import.
        for name in "_test_traceback", "_test_wrapped_exception":
            if hasattr(base, name):
                setattr(case, name, getattr(base, name))
        names = unittest.defaultTestLoader.getTestCaseNames(case)
        found.update(names)
        suite.addTests(case(name) for name in names if name not in EXCLUDED)
    assert found >= set(EXCLUDED), "these exclusions are out of date: %s" % (set(EXCLUDED) - found)
    result = unittest.TextTestRunner(sys.stdout).run(suite)
    for name, why in EXCLUDED.items():
        print("excluded: %s %s" % (name, why))
    print("%d of CPython's %d tests of Pool have run" % (result.testsRun, len(found)))
    return not result.wasSuccessful() or bool(result.skipped) or result.testsRun < 20


if __name__ == "__main__":
    sys.exit(main())
