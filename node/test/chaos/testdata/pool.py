"""Makes short calls, and checks their results. It prints "ready" when open tasks on all nodes run them.

After a line on its input, it goes on until open tasks run them again. Then it prints an empty report."""

import itertools
import sys
import threading
import time

import pytasks
from pytasks._executor import dispatch


def double(number):
    time.sleep(0.005)
    return 2 * number, pytasks.current().node


def make_calls(pool, numbers, until):
    """Calls until with the nodes that have run a round in open tasks."""
    dispatcher = pool._session.dispatcher
    while True:
        before, some = dispatcher.carried, list(itertools.islice(numbers, 24))
        futures = [pool.submit(double, number) for number in some[:4]]
        results = list(pool.map(double, some[4:]))
        doubles, nodes = zip(*(future.result() for future in futures), *results)
        assert doubles == tuple(2 * number for number in some), (some, doubles)
        if until(set(nodes) if dispatcher.carried > before else set()):
            return


if __name__ == "__main__":
    numbers, is_over = itertools.count(), threading.Event()
    threading.Thread(target=lambda: (sys.stdin.readline(), is_over.set()), daemon=True).start()
    dispatch.FAR = 1.0  # the other writers keep the machine busy
    with pytasks.Executor() as pool:
        make_calls(pool, numbers, lambda nodes: len(nodes) == 3)
        print("ready", flush=True)
        make_calls(pool, numbers, lambda _: is_over.is_set())
        end = time.monotonic() + 3
        make_calls(pool, numbers, lambda nodes: nodes and time.monotonic() > end)
    print("{}")
