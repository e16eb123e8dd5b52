"""Large values travel as files, and only once."""

import functools
import itertools
import operator
import pickle
import tempfile
import unittest
from concurrent.futures import ProcessPoolExecutor
import unittest.mock

import numpy

import pytasks
from pytasks._executor import uploads
from pytasks._program import pickling

shared = numpy.zeros(0)


def total(array, index=0):
    return float(array.sum()) + index


def change(first, second):
    first[0] += 1
    return first[0], second[0]


def count(options, words):
    return len(words) + options["n"]


def total_of_shared(index):
    return float(shared.sum()) + index


def refill(value, array=numpy.zeros(50_000)):
    array[:] = value
    return array


def echo(value):
    return value


class Tagged(numpy.ndarray):
    def __array_finalize__(self, source):
        self.tag = getattr(source, "tag", "new")


class Counted:
    pickled = 0

    def __init__(self):
        self.words = [str(n) for n in range(60_000)]

    def __getstate__(self):
        Counted.pickled += 1
        return vars(self)


class Link:
    def __init__(self, name, parent=None):
        self.name, self.parent = name, parent

    def __hash__(self):
        return hash(self.name)


def describe(array):
    layout = array.flags.c_contiguous, array.flags.f_contiguous, array.flags.writeable
    return type(array), array.dtype, array.shape, layout, getattr(array, "tag", None), repr(array.ravel()[::997])


def is_mapped(array):
    while isinstance(array, numpy.ndarray):
        array = array.base
    return type(getattr(array, "obj", array)).__name__ == "mmap"


def add_word(counted, words):
    words.append("more")
    return len(counted.words)


def add_own_word(pair):
    return add_word(pair[0], pair[0].words) + pair[1]


def is_last_text(text, _, last=[]):
    last.append(text)
    return len(last) > 1 and last[-2] is text, text[-1:]


class LargeTest(unittest.TestCase):
    def setUp(self):
        self.pool = pytasks.Executor(2)
        self.addCleanup(self.pool.shutdown)
        self.files = []
        nodes = pytasks.cluster._queue.nodes
        for name in "upload", "upload_soon":

            def upload(file, real=getattr(nodes, name)):
                self.files.append(file)
                return real(file)

            patcher = unittest.mock.patch.object(nodes, name, upload)
            patcher.start()
            self.addCleanup(patcher.stop)

    @property
    def sent(self):
        """Each transfer of an ephemeral value gives it a new name."""
        return {file.sha256 for file in self.files}

    def test_once_for_a_map(self):
        array = numpy.ones(500_000)
        want = [500_000.0 + index for index in range(30)]
        self.assertEqual(list(self.pool.map(functools.partial(total, array), range(30))), want)
        self.assertEqual(list(self.pool.map(total, itertools.repeat(array), range(30))), want)
        self.assertEqual(len(self.sent), 1)

    def test_a_changed_array_is_sent_again(self):
        array, futures = numpy.ones(500_000), []
        for index in range(12):
            array[1234] += index == 6
            futures.append(self.pool.submit(total, array))
        self.assertEqual([future.result() for future in futures], [500_000] * 6 + [500_001] * 6)
        self.assertEqual(len(self.sent), 2)

    def test_a_generator_may_refill_its_array(self):
        self.assertEqual(list(self.pool.map(total, map(refill, range(5)))), [50_000 * n for n in range(5)])

    def test_a_function_may_refill_its_result(self):
        self.assertEqual([array[0] for array in self.pool.map(refill, range(5), chunksize=5)], list(range(5)))

    def test_a_large_pickle_beside_changing_arguments(self):
        words = [str(n) for n in range(100_000)]
        futures = [self.pool.submit(count, {"n": n ** 5}, words) for n in range(10)]
        self.assertEqual([future.result() for future in futures], [100_000 + n ** 5 for n in range(10)])
        self.assertEqual(len(self.sent), 1)

    def test_arrays_of_any_class_are_mapped(self):
        plain = numpy.arange(100_000.0).reshape(500, 200)
        with tempfile.NamedTemporaryFile() as file:
            plain.tofile(file.name)
            mapped = numpy.memmap(file.name, plain.dtype, "r", shape=plain.shape)
        for array in (
            mapped, mapped.T, mapped[::2], plain[:, ::2], plain.view(Tagged), plain.astype("int64").view("M8[s]"),
            plain.view([("a", "f8"), ("b", "f8")]).view(numpy.recarray), numpy.ma.masked_less(plain, 5000),
        ):
            with self.subTest(describe(array)[:4]):
                want = describe(pickle.loads(pickle.dumps(array, 4)))
                self.assertEqual(self.pool.submit(describe, array).result(), want)
                self.assertTrue(self.pool.submit(is_mapped, array).result())

    def test_a_memmap_whose_file_changes(self):
        with tempfile.NamedTemporaryFile() as file:
            writer = numpy.memmap(file.name, "float64", "w+", shape=100_000)
            reader, futures = numpy.memmap(file.name, "float64", "r"), []
            for index in range(8):
                writer[1234] = index // 4
                futures.append(self.pool.submit(total, reader))
        self.assertEqual(([future.result() for future in futures], len(self.sent)), ([0] * 4 + [1] * 4, 2))

    def test_a_map_pickles_a_shared_object_once(self):
        counted, Counted.pickled = Counted(), 0
        self.assertEqual(list(self.pool.map(add_word, [counted] * 4, [counted.words] * 4)), [60_001] * 4)
        self.assertEqual(Counted.pickled, 1)
        counted.words.pop()
        pairs = [(counted, n) for n in range(4)]
        self.assertEqual(list(self.pool.map(add_own_word, pairs)), [60_000 + n for n in range(4)])
        with pytasks.Pool(2) as pool:
            self.assertEqual(pool.map(add_own_word, pairs, 2), [60_000, 60_002, 60_002, 60_004])
        self.assertEqual(Counted.pickled, 3)
        for others in numpy.arange(4), dict.fromkeys("abcd").items():
            self.assertEqual(list(self.pool.map(operator.is_, itertools.repeat(counted), others)), [False] * 4)
        self.assertEqual(Counted.pickled, 5)

    def test_a_large_value_inside_of_changing_arguments(self):
        words = [str(n) for n in range(100_000)]
        for wrap in (lambda n: (n, words)), (lambda n: {"n": n, "all": [words]}), (lambda n: Link(n, words)):
            for n in range(4):
                self.pool.submit(type, wrap(n ** 9)).result()
        self.assertEqual(len(self.sent), 1)

    def test_a_large_cycle_is_entered_where_pickle_would(self):
        root = Link("root")
        root.all = [Link(n, root) for n in range(3000)]
        root.children = set(root.all)
        for _ in range(2):
            self.assertEqual(len(self.pool.submit(getattr, root, "name").result()), 4)

    def test_a_worker_keeps_a_large_text(self):
        with pytasks.Executor(1) as pool:
            for text in b"a" * 400_000, "\xe4" * 400_000, b"a" * 399_999 + b"b":
                got = [pool.submit(is_last_text, text, [n]).result() for n in range(2)]
                self.assertEqual(got, [(False, text[-1:]), (True, text[-1:])])

    def test_a_global_array(self):
        global shared
        shared = numpy.ones(500_000)
        self.assertEqual(list(self.pool.map(total_of_shared, range(3))), [500_000, 500_001, 500_002])
        shared[0] = 11
        self.assertEqual(list(self.pool.map(total_of_shared, [0])), [500_010])
        self.assertEqual(len(self.sent), 2)

    def test_changes_stay_in_their_chunk(self):
        arguments = [numpy.zeros(100_000)] * 6, [numpy.zeros(100_000)] * 6
        for chunksize in 1, 3:
            with ProcessPoolExecutor(1) as local:
                want = list(local.map(change, *arguments, chunksize=chunksize))
            self.assertEqual(list(self.pool.map(change, *arguments, chunksize=chunksize)), want)

    def test_more_arrays_than_a_task_may_have_files(self):
        arrays = [numpy.full(8200 + n % 3, n) for n in range(1100)] + [numpy.ones((400, 300), order="F")[::2]]
        got = self.pool.submit(echo, arrays).result()
        self.assertTrue(all(map(numpy.array_equal, got, arrays)) and len(got) == len(arrays))
        self.assertTrue(all(array.flags.writeable and array.flags.aligned for array in got))

    def test_a_call_that_has_waited_sends_its_file_again(self):
        array = numpy.ones(100_000)
        upload = uploads.Upload(pytasks.cluster._queue.nodes, pytasks.File._of_buffers([array], "array"))
        upload.sent_at -= 2 * uploads.KEPT
        self.assertEqual(upload.reference(), upload.json)
        upload.sent_at -= 2 * uploads.KEPT
        array[0] = 2
        self.assertRaisesRegex(ValueError, "has changed", upload.reference)

    def test_another_version_of_a_library(self):
        with unittest.mock.patch.dict(pickling.known_versions, numpy="0.1"):
            with self.assertWarnsRegex(RuntimeWarning, "numpy is 0.1 in your program, but .* on the cluster"):
                self.pool.submit(total, numpy.ones(3)).result()


if __name__ == "__main__":
    unittest.main()
