"""Counts how often each byte of a large value is hashed, sent, written and synced. The program talks to the voter a."""

import collections
import contextlib
import functools
import hashlib
import json
import os
import re
import time
import unittest
import unittest.mock
import urllib.request
import zlib

import numpy

import pytasks

SIZE = 24 << 20
METRIC = re.compile(r'^pytasks_blob_(?:work_bytes_total\{work="(\w+)"\}|(sent)_bytes_total) (\S+)$', re.M)
COLUMNS = "program hashed", "program checksummed", "hashed", "checksummed", "sent", "written", "synced"


def make(seed, size=SIZE):
    return numpy.random.default_rng(seed).random(size // 8)


def total(array, offset=0):
    return float(array.sum()) + offset


def inode_of(array, _):
    time.sleep(0.3)
    address = array.__array_interface__["data"][0]
    with open("/proc/self/maps") as maps:
        for span, _, _, _, inode, *_ in map(str.split, maps):
            if int(span.split("-")[0], 16) <= address < int(span.split("-")[1], 16):
                return os.getpid(), int(inode)


@pytasks.task(exact=True)
def make_task(seed):
    return make(seed)


@pytasks.task(exact=True)
def total_task(array):
    return total(array)


def read_nodes():
    counts = collections.Counter()
    for node in json.loads(os.environ["PYTASKS_TEST_NODES"])[:4]:
        with urllib.request.urlopen(node["url"] + "/metrics") as answer:
            for work, sent, count in METRIC.findall(answer.read().decode()):
                counts[work or sent] += float(count)
    return counts


def least_of_five(test):
    """For values that voters copy early. If the log names one first, a voter begins a second transfer, which stops
    when the early copy learns the name. What it has sent until then depends on timing, so the cheapest try counts."""

    @functools.wraps(test)
    def run(self):
        for _ in range(4):
            try:
                return test(self)
            except CostError:
                self.setUp()
        test(self)

    return run


class CostError(AssertionError):
    pass


class CostTest(unittest.TestCase):
    def setUp(self):
        self.seed = int.from_bytes(os.urandom(4), "big")

    @contextlib.contextmanager
    def costs(self, *want):
        """want has a number for each of COLUMNS. The last voter may get its copy after the call has ended."""
        own, real_sha256, real_crc32 = collections.Counter(), hashlib.sha256, zlib.crc32

        class Sha256:
            def __init__(self, data=b""):
                self.real = real_sha256()
                self.digest, self.hexdigest = self.real.digest, self.real.hexdigest
                self.update(data)

            def update(self, data):
                own["program hashed"] += len(data)
                self.real.update(data)

        def crc32(data, crc=0):
            own["program checksummed"] += len(data)
            return real_crc32(data, crc)

        before, end = read_nodes(), time.monotonic() + 120
        with unittest.mock.patch("hashlib.sha256", Sha256), unittest.mock.patch("zlib.crc32", crc32):
            yield
        while True:
            counts = read_nodes() - before + own
            got = tuple(round(counts[column] / SIZE) for column in COLUMNS)
            if any(map(int.__gt__, got, want)) or got == want or time.monotonic() > end:
                break
            time.sleep(0.05)
        if got != want:
            raise CostError("got %s, want %s" % (dict(zip(COLUMNS, got)), dict(zip(COLUMNS, want))))

    def test_an_argument_of_a_pool(self):
        array = make(self.seed)
        with pytasks.Executor(where={"at": "b"}) as pool, self.costs(1, 1, 0, 2, 1, 2, 0):
            got = list(pool.map(total, [array] * 10, range(10)))
        self.assertEqual(got, [total(array, n) for n in range(10)])

    def test_an_argument_of_many_submits_travels_once(self):
        array = make(self.seed)
        with pytasks.Executor(where={"at": "b"}) as pool, self.costs(2, 2, 0, 2, 1, 2, 0):
            futures = [pool.submit(total, array, n) for n in range(10)]
            self.assertEqual([future.result() for future in futures], [total(array, n) for n in range(10)])

    def test_an_argument_that_another_pool_has_sent(self):
        array = make(self.seed)
        with pytasks.Executor(where={"at": "b"}) as pool:
            pool.submit(total, array).result()
        with pytasks.Executor(where={"at": "b"}) as pool, self.costs(1, 1, 0, 0, 0, 0, 0):
            self.assertEqual(pool.submit(total, array).result(), total(array))
        array[5000] += 1  # no sample has it
        with pytasks.Executor(where={"at": "b"}) as pool, self.costs(1, 1, 0, 2, 1, 2, 0):
            self.assertEqual(pool.submit(total, array).result(), total(array))

    def test_workers_of_a_node_map_one_copy(self):
        with pytasks.Executor(2, where={"at": "b"}) as pool:
            list(pool.map(time.sleep, [1, 1]))
            found = set(pool.map(inode_of, [make(self.seed)] * 6, range(6)))
        inodes = {inode for _, inode in found}
        self.assertEqual((len(found), len(inodes), 0 in inodes), (2, 1, False))

    def test_a_result_of_a_pool(self):
        """The worker writes it, which no column counts. The first passes through a, and the next comes directly."""
        for at in "b", "light":
            with self.subTest(at), pytasks.Executor(where={"at": at}) as pool:
                holders = pytasks.cluster._queue.nodes.holders
                holders.clear()
                with self.costs(0, 1, 0, 1, 1, 0, 0):
                    self.assertEqual(total(pool.submit(make, self.seed).result()), total(make(self.seed)))
                while not any(holders.values()):
                    time.sleep(0.01)
                with self.costs(0, 1, 0, 1, 0, 0, 0):
                    self.assertEqual(total(pool.submit(make, self.seed).result()), total(make(self.seed)))

    def test_a_result_that_another_call_takes(self):
        with pytasks.Executor(where={"at": "b"}) as pool, self.costs(0, 0, 0, 3, 2, 2, 3):
            late = pool.submit(time.sleep, 0.2)
            array = pool.submit(make, pool.submit(max, [self.seed], default=late))
            self.assertEqual(pool.submit(total, array).result(), total(make(self.seed)))

    def test_an_intermediate_value_of_dask(self):
        graph = {"x": (make, self.seed), "y": (total, "x"), "z": (total, "x", 1), "all": (max, "y", "z")}
        with self.costs(0, 0, 1, 1, 0, 0, 0):
            self.assertEqual(pytasks.dask_get(graph, "all", where={"at": "b"}), total(make(self.seed), 1))

    @least_of_five
    def test_an_argument_of_a_task(self):
        array = make(self.seed)
        with self.costs(1, 0, 1, 3, 2, 3, 3):
            self.assertEqual(total_task.options(where={"at": "b"}).remote(array), total(array))

    @least_of_five
    def test_a_result_of_a_task(self):
        copies = os.geteuid() != 0  # a worker with the node's user could still change its file
        with self.costs(0, 1, 1, 3, 2, 2 + copies, 3):
            self.assertEqual(total(make_task.options(where={"at": "b"}).remote(self.seed)), total(make(self.seed)))

    @least_of_five
    def test_an_argument_in_a_named_run(self):
        array = make(self.seed)
        with pytasks.Executor(where={"at": "b"}, run="costs-%d" % self.seed) as pool, self.costs(1, 0, 1, 3, 2, 3, 3):
            self.assertEqual(pool.submit(total, array).result(), total(array))


if __name__ == "__main__":
    unittest.main()
