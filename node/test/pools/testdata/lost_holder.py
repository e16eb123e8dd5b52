"""The test kills the node of two calls when this says "ready", and then closes standard input."""

import multiprocessing
import sys
import time

import pytasks

lock, hits = multiprocessing.Lock(), multiprocessing.Value("i", 0)


def hold():
    with lock:
        time.sleep(600 if pytasks.current().attempt == 1 else 0)
    return pytasks.current().attempt


def count():
    hits.value += 1
    time.sleep(600)


if __name__ == "__main__":
    with pytasks.Executor(where={"doomed": "yes"}) as pool:
        holder, counter = pool.submit(hold), pool.submit(count)
        while not hits.value or lock.acquire(False) and lock.release() is None:
            time.sleep(0.05)
        print("ready", flush=True)
        sys.stdin.read()
        assert holder.result() == 2
        assert "would have to run again" in str(counter.exception()), counter.exception()
    assert hits.value == 1
