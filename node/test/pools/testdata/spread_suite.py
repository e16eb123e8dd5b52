"""Runs CPython's tests of Pool and ProcessPoolExecutor as they are, under `pytasks spread`."""

import faulthandler
import importlib
import re
import sys
import unittest
from test.support import threading_helper

MODULES = [
    "test_concurrent_futures", *("test_multiprocessing_" + method for method in ("fork", "spawn", "forkserver")),
]
CLASSES = re.compile(r"WithProcessesTestPool.*|TestInitializers|ProcessPool(Fork|Spawn|Forkserver).*")
FAIL = {
    **dict.fromkeys(
        ["test_del_shutdown", "test_shutdown_deadlock_pickle", "test_shutdown_no_wait", "test_pool_worker_lifetime"],
        "uses the private threads or queues of a pool that has sent calls",
    ),
    **dict.fromkeys(["test_idle_process_reuse_one", "test_killed_child"], "reads the private _processes"),
    "test_initializer": "expects the logger concurrent.futures to report a failed initializer, too",
    "test_max_tasks_per_child": "expects one process to get all calls, or the refusal of the context fork",
    "test_resource_warning": "sets the private _state to provoke a warning",
    "test_unpickleable_result": "expects that a lambda cannot be a result",
}
NOT_RUN = {"test_processes_terminate": "counts the private _processes, and after that failure never releases its calls"}


def flatten(suite):
    for test in suite:
        yield from flatten(test) if isinstance(test, unittest.TestSuite) else [test]


def main():
    suite = unittest.TestSuite(
        test for name in MODULES
        for test in flatten(unittest.defaultTestLoader.loadTestsFromModule(importlib.import_module("test." + name)))
        if CLASSES.fullmatch(type(test).__name__) and test._testMethodName not in NOT_RUN
        and all(word in test.id() for word in sys.argv[1:])
    )
    threading_helper.threading_cleanup = lambda *_: None  # it would wait for the client's threads after each test
    faulthandler.dump_traceback_later(3000, exit=True)
    result = unittest.TextTestRunner(sys.stdout, verbosity=2).run(suite)
    failed = {test.id().rpartition(".")[2] for test, _ in result.failures + result.errors}
    for name, why in {**FAIL, **NOT_RUN}.items():
        print("%s: %s %s" % ("fails" if name in FAIL else "not run", name, why))
    print("unexpected:", sorted(failed ^ set(FAIL)))
    return failed != set(FAIL) or result.testsRun < 200


if __name__ == "__main__":
    sys.exit(main())
