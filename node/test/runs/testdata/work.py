"""A user's program: work.py WAY CALLS [RUN]. Each call tells the test that it runs, if PORT is set."""

import concurrent.futures
import os
import socket
import sys
import time

import pytasks

FACTOR = int(os.environ.get("FACTOR", 3))
PORT = int(os.environ.get("PORT", 0))
PAUSE = float(os.environ.get("PAUSE", 0))
BAD = int(os.environ.get("BAD", -1))


def compute(n):
    if PORT:
        with socket.create_connection(("127.0.0.1", PORT)) as test:
            test.sendall(b"%d\n" % n)
            test.recv(1)
    time.sleep(PAUSE)
    if n == BAD:
        raise ValueError("bad input")
    return n * FACTOR  # the formula


def look_up(table, n):
    return compute(n) + len(table)


@pytasks.task
def typed(n: int) -> int:
    return compute(n)


def executor(items, **options):
    with pytasks.Executor(**options) as pool:
        return list(pool.map(compute, items))


def submit(items, **options):
    with pytasks.Executor(**options) as pool:
        futures = [pool.submit(compute, n) for n in items]
        concurrent.futures.wait(futures)
        return [future.result() for future in futures]


def pool_map(items, **options):
    with pytasks.Pool(**options) as pool:
        return pool.map(compute, items)


def starmap(items, **options):
    table = list(range(200_000))
    with pytasks.Pool(**options) as pool:
        return [n - len(table) for n in pool.starmap(look_up, [(table, n) for n in items], 5)]


def imap(items, **options):
    with pytasks.Pool(**options) as pool:
        return list(pool.imap(compute, items, 4))


def task_map(items, **options):
    return list(typed.options(**options).map(items))


def block(items, run=None):
    with pytasks.run(run):
        futures = [typed.submit(n) for n in items[:5]]
        return [future.result() for future in futures] + executor(items[5:])


def with_joblib(items, **options):
    import joblib

    with pytasks.joblib_backend(**options):
        return joblib.Parallel()(joblib.delayed(compute)(n) for n in items)


if __name__ == "__main__":
    way, calls, *run = sys.argv[1:]
    items = [7] * -int(calls) if int(calls) < 0 else list(range(int(calls)))
    try:
        print(sum(globals()[way](items, **({"run": run[0]} if run else {}))))
    except pytasks.RunCancelled as err:
        sys.exit("stopped: %s" % err)
