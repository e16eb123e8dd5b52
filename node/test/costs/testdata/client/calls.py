"""Prints what this program does for one call, for @task and for an Executor."""

import gc
import itertools
import json
import sys
import threading
import time
import tracemalloc

import pytasks

# New versions of Python run these without a frame.
COMPREHENSIONS = ("<listcomp>", "<dictcomp>", "<setcomp>")
WAITING = 2000  # calls


def double(n):
    time.sleep(600 if n < 0 else 0)
    return 2 * n


@pytasks.task
def twice(n: int) -> int:
    return double(n)


def least_calls(work, counts_all_threads):
    """Other threads do things from time to time, and the first calls prepare something. So the least counts."""
    global counter, only
    totals, only = [], None if counts_all_threads else threading.get_ident()
    for _ in range(60):
        counter = itertools.count()
        work()
        time.sleep(0.002 * counts_all_threads)
        totals.append(next(counter))
    return sorted(totals)[len(totals) // 10]  # a thread may be late with its part


def count(frame, event, _):
    if event == "call" and only in (None, threading.get_ident()) and frame.f_code.co_name not in COMPREHENSIONS:
        if frame.f_globals.get("__name__", "").startswith("pytasks."):
            next(counter)


def measure(submit):
    sys.setprofile(count)
    costs = {"call": least_calls(lambda: submit(1).result(600), True)}  # without a timeout, threads race to send it
    futures = [submit(-1)]  # takes the only CPU
    costs["submit"] = least_calls(lambda: futures.append(submit(1)), False)
    sys.setprofile(None)
    tracemalloc.start()
    futures += [submit(n) for n in range(WAITING)]
    getattr(futures[-1], "id", None)  # a @task is sent at once
    gc.collect()
    costs["bytes"] = tracemalloc.get_traced_memory()[0] // WAITING
    tracemalloc.stop()
    return costs


if __name__ == "__main__":
    counter, only = itertools.count(), None
    threading.setprofile(count)
    pool = pytasks.Executor(1)
    costs = {"Executor": measure(lambda n: pool.submit(double, n))}
    pool.terminate_workers()
    print(json.dumps({**costs, "@task": measure(twice.submit)}))
