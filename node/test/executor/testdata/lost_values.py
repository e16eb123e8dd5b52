"""The only copy of a value is deleted or damaged at each stage of its way. The program sees only a delay."""

import contextlib
import glob
import json
import os
import threading
import time
import unittest
import unittest.mock
import zlib

import numpy

import pytasks
from pytasks._executor import dispatch, losses, uploads
from pytasks._transport import downloads
from pytasks._values.files import EPHEMERAL

SMALL, LARGE = 1 << 20, 20 << 20  # only the first is sent in the background, from a copy


def make(seed, size=SMALL):
    return numpy.random.default_rng(seed).random(size // 8)


def draw(_=None):
    return make(None)


def total(array, offset=0):
    return float(array.sum()) + offset


def negate(array):
    return -array


def mark(array, number):
    """Changes some bytes that no sample has, but not the CRC-32 of the array: a record ends with its own."""
    record = bytes([number]) * 4
    array.view("u1")[5000:5008] = list(record + zlib.crc32(record).to_bytes(4, "little"))
    return array


def mark_of(array):
    return int(array.view("u1")[5000])


def delete(path):
    with contextlib.suppress(FileNotFoundError):  # its node may have removed it
        os.remove(path)


def damage(path):
    with open(path, "r+b") as file:
        file.write(b"damaged!")


def damage_unseen(path):
    """Sets the time of the file back."""
    before = os.stat(path)
    damage(path)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def ephemeral_files(folder="blobs"):
    nodes = json.loads(os.environ["PYTASKS_TEST_NODES"])
    return [path for node in nodes for path in glob.glob("%s/%s/%s*" % (node["dir"], folder, EPHEMERAL))]


class LossTest(unittest.TestCase):
    def setUp(self):
        self.pool = pytasks.Executor(where={"at": "b"})
        self.addCleanup(self.pool.shutdown)

    @contextlib.contextmanager
    def before(self, owner, name, fault=delete, first=lambda *args: None, repeats=1):
        """Applies a fault to all ephemeral values before the first call of a function that has some."""
        real, hit, lock = getattr(owner, name), [], threading.Lock()
        for path in ephemeral_files():  # of earlier tests
            delete(path)

        def patched(*args):
            with lock:  # several threads download
                if not hit:
                    first(*args)
                    hit.extend(ephemeral_files())
                    for path in hit:
                        fault(path)
            return real(*args)

        with unittest.mock.patch.object(owner, name, patched):
            with unittest.mock.patch.object(losses, "make_void", wraps=losses.make_void) as voided:
                yield
        self.assertTrue(hit)
        self.assertGreaterEqual(voided.call_count, repeats)

    def before_the_task(self, fault=delete, change=lambda: None):
        def arrived(*_):
            outbox = pytasks.cluster._queue.nodes.outbox
            while outbox is not None and outbox.pending:
                time.sleep(0.01)
            change()

        return self.before(dispatch.Dispatcher, "send", fault, arrived)

    def test_an_argument(self):
        for fault, size in (delete, SMALL), (delete, LARGE), (damage, SMALL), (damage_unseen, LARGE):
            with self.subTest(fault=fault.__name__, size=size), self.before_the_task(fault):
                array = make(None, size)
                self.assertEqual(self.pool.submit(total, array).result(), total(array))

    def test_an_argument_of_a_whole_map(self):
        array = make(None, LARGE)
        with self.before_the_task():
            got = list(self.pool.map(total, [array] * 30, range(30)))
        self.assertEqual(got, [total(array, n) for n in range(30)])

    def test_an_argument_that_has_changed_since(self):
        array = make(1)
        with self.before_the_task(change=lambda: array.fill(0)):
            self.assertEqual(self.pool.submit(total, array).result(), total(make(1)))
        array = make(1, LARGE)
        with self.before_the_task(change=lambda: array.fill(0)):
            self.assertRaisesRegex(ValueError, "has changed .* pass a copy", self.pool.submit(total, array).result)
        array = make(2, LARGE)
        with self.before_the_task(change=lambda: array.fill(0)):
            self.assertEqual(self.pool.submit(total, array.copy()).result(), total(make(2, LARGE)))

    def test_a_change_that_keeps_the_crc(self):
        array = mark(make(None, LARGE), 1)
        with self.before_the_task(change=lambda: mark(array, 2)):
            self.assertRaisesRegex(ValueError, "has changed .* pass a copy", self.pool.submit(mark_of, array).result)

    def test_arguments_with_the_same_crc(self):
        for size in 2 * SMALL, LARGE:
            array = make(None, size)
            self.assertEqual([self.pool.submit(mark_of, mark(array, n)).result() for n in range(4)], [0, 1, 2, 3])

    def test_a_result(self):
        for fault in delete, damage, damage_unseen:
            with self.subTest(fault.__name__), self.before(downloads, "fetch", fault):
                self.assertEqual(total(self.pool.submit(make, 7, LARGE).result()), total(make(7, LARGE)))

    def test_results_of_a_map_are_counted_once(self):
        with self.before(downloads, "fetch"):
            got = list(map(total, self.pool.map(make, range(12), [3 << 20] * 12)))
        self.assertEqual(got, [total(make(seed, 3 << 20)) for seed in range(12)])
        self.pool.shutdown()
        name = self.pool._session.runs.own.name
        end = time.monotonic() + 30
        while (calls := pytasks.cluster._queue.nodes.request("GET", "/runs/" + name)["calls"])["done"] != 12:
            self.assertLess(time.monotonic(), end, calls)
            time.sleep(0.1)
        self.assertEqual(calls["failed"], 0)

    def test_readers_get_the_result_that_the_program_gets(self):
        """The readers have finished with the first result when it is lost, and the second is another one."""
        with pytasks.Executor(where={"at": "c"}) as other:
            with self.before(losses, "keep", first=lambda *_: time.sleep(3), repeats=3):
                array = self.pool.submit(draw, self.pool.submit(time.sleep, 0.2))
                negated = self.pool.submit(negate, array)
                sums = self.pool.submit(total, negated), other.submit(total, array)
                self.assertEqual([-sums[0].result(), sums[1].result()], [total(array.result())] * 2)

    def test_a_chain_that_fills_its_pool(self):
        with pytasks.Executor(1, where={"at": "b"}) as pool, self.before(losses, "keep"):
            array = pool.submit(draw, pool.submit(time.sleep, 0.2))
            last = pool.submit(total, pool.submit(negate, array))
            self.assertEqual(last.result(), -total(array.result()))

    def test_a_result_that_stays_outlives_its_node(self):
        array = self.pool.submit(draw, self.pool.submit(time.sleep, 0.2))
        first = self.pool.submit(total, array).result()
        for path in ephemeral_files():
            if path.startswith(json.loads(os.environ["PYTASKS_TEST_NODES"])[1]["dir"]):
                os.remove(path)
        self.assertEqual((self.pool.submit(total, array).result(), total(array.result())), (first, first))

    def test_a_result_of_dask(self):
        graph = {"x": (make, 5), "y": (negate, "x"), "z": (total, "x"), "w": (total, "y")}
        with self.before(losses, "keep"):
            y, z, w = pytasks.dask_get(graph, ["y", "z", "w"], where={"at": "b"})
        self.assertEqual((total(y), z, w), (-total(make(5)), total(make(5)), -total(make(5))))

    def test_a_call_that_has_waited_for_long(self):
        array = make(None, LARGE)
        with unittest.mock.patch.object(uploads, "KEPT", 0):
            self.assertEqual(self.pool.submit(total, array).result(), total(array))

    def test_the_option_retry_decides_what_runs_again(self):
        before = set(ephemeral_files())
        with pytasks.Executor(retry={"max_attempts": 1}) as pool:
            self.assertEqual(total(pool.submit(negate, make(3)).result()), -total(make(3)))
        self.assertLessEqual(set(ephemeral_files()), before)

    def test_nodes_without_the_log(self):
        with unittest.mock.patch.object(losses, "make_void", side_effect=AssertionError):
            with pytasks.Executor(where={"at": "light"}) as light, pytasks.Executor(where={"at": "invited"}) as invited:
                array = light.submit(negate, invited.submit(negate, light.submit(negate, make(4))))
                self.assertEqual(total(invited.submit(negate, make(4)).result()), -total(make(4)))
                self.assertEqual(invited.submit(total, array).result(), -total(make(4)))


if __name__ == "__main__":
    unittest.main()
