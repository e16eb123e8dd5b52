"""Sends many large values to nodes with a quota of 8 MiB for uploads."""

import numpy

import pytasks
from pytasks import task

ITEMS = 1 << 17  # of an array of 1 MiB


def negate(array):
    return -array


def add_in_place(array, number):
    array += number
    return float(array[0]), float(array[-1])


@task(exact=True)
def negate_task(array):
    return -array


@task(exact=True)
def add_task(number, array):
    return add_in_place(array, number)


def arrays(first):
    return (numpy.full(ITEMS, float(number)) for number in range(first, first + 20))


def check(results, first):
    results = list(results)
    assert len(results) == 20 and all((got == -sent).all() for got, sent in zip(results, arrays(first)))


def main():
    shared, sums = numpy.zeros(ITEMS), [(number, number) for number in range(30)]
    with pytasks.Executor() as pool:
        # A program without tasks waits only ten seconds for room. On a busy machine, loading it can take longer.
        assert (pool.submit(negate, 1).result(), negate_task.remote(1)) == (-1, -1)
        check(pool.map(negate, arrays(100)), 100)
        assert list(pool.map(add_in_place, [shared] * 30, range(30))) == sums
        try:
            pool.submit(negate, numpy.ones(9 * ITEMS)).result()
        except pytasks.ClusterError as err:
            assert "--max-user-upload-bytes" in str(err), err
        else:
            raise AssertionError("a value that is larger than the quota was accepted")
    check(negate_task.map(arrays(200)), 200)
    assert list(add_task.map(range(30), array=shared)) == sums


if __name__ == "__main__":
    main()
