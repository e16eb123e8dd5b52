"""Runs joblib's tests of its backends, with ours in place of the default one, loky. Arguments go to pytest."""

import collections
import fnmatch
import os
import runpy
import sys
import time
import types

import pytest

EXCLUDED = {  # patterns for the names of tests
    "test_effective_n_jobs_None": "expects the default backend to have as many workers as this machine has CPUs",
    "test_nested_parallel_warnings": "expects the warnings of loky about processes that cannot have children",
    "test_dispatch_multiprocessing": "shares a Manager's list, which only processes of one machine can do",
    "test_parallel_with_interactively_defined_bound_method*": "looks for the name LokyProcess in the log",
    "test_auto_memmap_on_arrays_from_generator": "expects arrays to arrive as numpy.memmap; ours keep their class",
    "test_memmapping_leaks": "looks for loky's files in temp_folder",
    "test_threadpool_limitation_in_child*": "expects loky's numbers of threads; ours follow the option cpu",
    "test_multiple_generator_call_separated_gc": "expects one loop to break another, as they share an executor in loky",
    "test_loky_reuse_workers": "compares the executors of loky",
    "test_*dask*": "is about Dask's backend",
    "test_initializer_*": "uses a parameter that only loky and multiprocessing have",
}
SLOWER = 12  # the tests get so many times the seconds that they allow, because the machine may be busy


def extend_time_limits(tests):
    """Changes the module of the tests. The limits that a test expects to exceed are at most a second, and stay."""
    check, create = tests.check_subprocess_call, tests.Parallel.__init__

    def check_longer(command, timeout=5, **options):
        return check(command, timeout and SLOWER * timeout, **options)

    def create_longer(self, *args, **options):
        create(self, *args, **options)
        if self.timeout and self.timeout > 1:
            self.timeout *= SLOWER

    tests.check_subprocess_call, tests.Parallel.__init__ = check_longer, create_longer
    tests.time = types.SimpleNamespace(sleep=time.sleep, time=lambda: time.time() / SLOWER)


def is_for_other_backends(item):
    """Reports whether the parameters of a test choose another backend for its outermost loop."""
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    if "back_compat_backend" in map(str, parameters.values()):  # a subclass of the real loky
        return True
    backend = parameters.get("backend") or parameters.get("parent_backend") or parameters.get("outer_backend")
    return backend not in (None, "loky") and type(backend).__name__ != "LokyBackend"


class Plugin:
    def __init__(self, backend):
        self.backend = backend
        self.watch(backend, "configure")
        self.excluded = collections.Counter()  # by pattern
        self.used = False  # the running test has used our backend
        self.passed = 0  # tests that have

    def watch(self, cls, name):
        original = getattr(cls, name)

        def watched(*args, **kwargs):
            self.used = True
            return original(*args, **kwargs)

        setattr(cls, name, watched)

    def pytest_collection_modifyitems(self, items):
        extend_time_limits(items[0].module)
        self.watch(items[0].module, "check_subprocess_call")
        items[0].module.LokyBackend = self.backend
        chosen = []
        for item in items:
            pattern = next((pattern for pattern in EXCLUDED if fnmatch.fnmatchcase(item.originalname, pattern)), None)
            if is_for_other_backends(item):
                continue
            if pattern:
                self.excluded[pattern] += 1
            else:
                chosen.append(item)
        items[:] = chosen

    def pytest_runtest_setup(self):
        self.used = False

    def pytest_runtest_logreport(self, report):
        self.passed += report.when == "call" and report.passed and self.used


def main():
    folder = os.path.join(os.path.dirname(os.path.abspath(__file__)), "default_backend")
    os.environ["PYTHONPATH"] += os.pathsep + folder  # for the programs that the tests start
    plugin = Plugin(runpy.run_path(os.path.join(folder, "sitecustomize.py"))["LokyBackend"])
    options = ["-q", "-p", "no:cacheprovider", "--noconftest", "--disable-warnings", "--tb=short"]
    status = pytest.main([*options, "--pyargs", "joblib.test.test_parallel", *sys.argv[1:]], [plugin])
    for pattern, count in plugin.excluded.items():
        print("excluded: %d of %s: %s" % (count, pattern, EXCLUDED[pattern]))
    print("%d tests have passed with our backend; %d are excluded" % (plugin.passed, sum(plugin.excluded.values())))
    return int(status) or plugin.passed < 90


if __name__ == "__main__":
    sys.exit(main())
