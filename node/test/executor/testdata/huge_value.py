"""A value of 2 GB needs little more than its size in the program, and no more than a small one in a node."""

import gc
import os
import unittest

import numpy

import pytasks

SIZE = 2_000_000_000


def make(kind):
    return numpy.ones(SIZE, "uint8") if kind == "array" else b"\1" * SIZE


def count(value):
    return int(numpy.count_nonzero(numpy.frombuffer(value, "uint8")))


@pytasks.task(exact=True)
def echo(value):
    return value


def peak_of(pid):
    with open("/proc/%s/status" % pid) as status:
        return 1024 * int(status.read().split("VmHWM:")[1].split()[0])


class MemoryTest(unittest.TestCase):
    def setUp(self):
        gc.collect()
        self.pool = pytasks.Executor(where={"at": "b"})
        self.addCleanup(self.pool.shutdown)
        with open("/proc/self/clear_refs", "w") as file:
            file.write("5")  # resets the peak

    def tearDown(self):
        nodes = list(map(peak_of, os.environ["PYTASKS_TEST_PIDS"].split()))
        print("program: %.2f of the size; nodes: %s MB" % (peak_of("self") / SIZE, [peak // 10**6 for peak in nodes]))
        self.assertLess(peak_of("self"), 1.2 * SIZE)
        self.assertLess(max(nodes), 0.1 * SIZE)

    def test_an_array_in_three_calls(self):
        array = make("array")
        self.assertEqual([future.result() for future in [self.pool.submit(count, array) for _ in range(3)]], [SIZE] * 3)

    def test_bytes_as_an_argument(self):
        self.assertEqual(self.pool.submit(count, make("bytes")).result(), SIZE)

    def test_an_array_as_a_result(self):
        self.assertEqual(count(self.pool.submit(make, "array").result()), SIZE)

    def test_bytes_as_a_result(self):
        self.assertEqual(count(self.pool.submit(make, "bytes").result()), SIZE)

    def test_a_task(self):
        future = echo.options(where={"at": "b"}).submit(make("array"))
        self.assertEqual(count(future.result()), SIZE)


if __name__ == "__main__":
    unittest.main()
