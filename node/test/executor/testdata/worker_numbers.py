"""Workers are numbered from 1, on any node."""

import itertools
import multiprocessing
import time
import unittest

import pytasks

first = None


def start():
    global first
    first = multiprocessing.current_process()._identity


def work(_):
    began, process = time.time(), multiprocessing.current_process()
    time.sleep(0.05)
    return process._identity, process.name, first, began, time.time()


class Numbers(unittest.TestCase):
    def check(self, calls, count):
        for identity, name, initial, _, _ in calls:
            self.assertIn(identity, [(number,) for number in range(1, count + 1)])
            self.assertEqual((name, initial), ("PytasksWorker-%d" % identity, identity))
        for one, other in itertools.combinations(calls, 2):
            self.assertFalse(one[0] == other[0] and one[3] < other[4] and other[3] < one[4], (one, other))

    def test_pool(self):
        with pytasks.Pool(2, start) as pool:
            self.check(pool.map(work, range(12), 1), 2)

    def test_executor(self):
        with pytasks.Executor(4, initializer=start) as pool:
            self.check([future.result() for future in [pool.submit(work, n) for n in range(16)]], 4)

    def test_no_more_numbers_than_slots(self):
        with pytasks.Executor(50, initializer=start) as pool:
            self.check(list(pool.map(work, range(20), chunksize=1)), 6)

    def test_code_that_hides_the_question(self):
        code = "__import__('multiprocessing').current_process()._identity[0]"
        with pytasks.Executor(2) as pool:
            self.assertEqual(set(pool.map(eval, [code] * 8, chunksize=1)), {1, 2})


if __name__ == "__main__":
    unittest.main()
