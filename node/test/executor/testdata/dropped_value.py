"""Uses values again after a node with a quota of 8 MiB has dropped them."""

import time

import numpy

import pytasks
from pytasks import task
from pytasks._transport import transfer

ITEMS = 1 << 17  # of an array of 1 MiB


def first(number, value):
    return number + int(value[0])


@task(exact=True)
def first_task(number, value):
    return first(number, value)


def push_out():
    """Sends other values until the cluster no longer has those that this program still uses."""
    nodes, digests = pytasks.cluster._queue.nodes, [file.sha256 for file in transfer.sent.values()]
    assert digests
    for _ in range(12):
        first_task.remote(0, numpy.random.random(ITEMS))
    while any(transfer.has(nodes, digest) for digest in digests):
        time.sleep(0.1)


def main():
    array, data = numpy.full(ITEMS, 10.0), bytearray([20]) * (9 * ITEMS)
    maps = [first_task.map(range(3), value=value, window=1) for value in (array, data)]
    assert [next(results) for results in maps] == [10, 20]
    data.clear()  # the map must not hold its buffer
    with pytasks.Executor() as pool:
        assert [pool.submit(first, number, array).result() for number in range(3)] == [10, 11, 12]
        push_out()
        assert pool.submit(first, 3, array).result() == 13
    assert [list(results) for results in maps] == [[11, 12], [21, 22]]


if __name__ == "__main__":
    main()
