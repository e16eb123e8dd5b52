"""Large values, on nodes that take arguments and results of 2 MiB."""

import collections
import itertools
import math
import threading
import unittest
import unittest.mock

import numpy as np
from lab.main import echo, exact_range, exact_stream, last, loose, repeat, rows, show, size, texts, total
from science.main import double, fill, pick
from support import Case, rest, run

from pytasks import ClusterError, File, TaskFailed, cluster, workflow

MANY = 1_000_000


class Table(collections.UserList):
    reads = 0

    def tolist(self):
        self.reads += 1
        return self.data


class LargeTest(Case):
    def test_array_there_and_back(self):
        array = np.arange(MANY)
        future = double.submit(array)
        array[0] = 7
        self.assertTrue(np.array_equal(future.result(), np.arange(MANY) * 2))
        self.assertEqual(double.remote(array)[0], 14)
        self.assertEqual(set(rest("/task/" + future.id)["result"]), {"preview", "file"})

    def test_plain_json_above_the_limits(self):
        for remote in total, cluster.lab.main.total:
            self.assertEqual(remote.remote(list(range(MANY))), sum(range(MANY)))
        self.assertEqual(size.remote(0, np.zeros(MANY)), MANY)
        self.assertTrue(repeat.remote({"a": "b"}, MANY // 4) == [{"a": "b"}] * (MANY // 4))
        self.assertTrue(exact_range.remote(MANY) == list(range(MANY)))
        with self.warns("has an ndarray"):
            self.assertTrue(fill.remote(MANY, 0.5) == [0.5] * MANY)

    def test_type_of_a_value_in_a_file_is_checked(self):
        with self.assertRaisesRegex(TaskFailed, "the value of numbers cannot be used"):
            total.remote(["a" * 10] * (MANY // 4))

    def test_what_fits_reaches_rest_as_json(self):
        self.assertTrue(run("lab.main.exact_range", count=250_000) == list(range(250_000)))
        self.assertTrue(run("science.main.fill", count=400_000, value=0.5) == [0.5] * 400_000)
        future = repeat.submit(math.inf, 400_000)
        self.assertTrue(future.result() == [math.inf] * 400_000)
        self.assertTrue(rest("/task/" + future.id)["result"] == [None] * 400_000)

    def test_items(self):
        self.assertTrue(list(exact_stream.stream(3, MANY)) == list(exact_stream(3, MANY)))
        self.assertTrue(texts.remote(5, MANY) == list(texts(5, MANY)))
        future = exact_range.submit(MANY)
        self.assertEqual(sum(future.items()), sum(range(MANY)))

    def test_shared_argument_is_written_once(self):
        table = Table(range(50_000))
        for iterables, named in [
            ([range(20)], {"value": table}),
            ([range(20), itertools.repeat(table)], {}),
            ([[(n, table) for n in range(20)]], {"unpack": True}),
        ]:
            table.reads = 0
            cluster._queue.nodes.has_tags, cluster._queue.nodes.asked_at = False, None  # as in a program's first call
            with unittest.mock.patch("warnings.warn"):
                self.assertEqual(list(size.map(*iterables, **named)), list(range(50_000, 50_020)))
            self.assertEqual(table.reads, 1)

    def test_generator_may_change_an_argument(self):
        def arrays():
            array = np.zeros(MANY)
            for n in range(3):
                array[0] = n
                yield array

        self.assertEqual(list(pick.map([0, 0, 0], arrays())), [0, 1, 2])

    def test_workflow(self):
        with workflow("large"):
            shared = pick.map([1, 2], array=np.arange(MANY))
            picked = [pick.submit(5, fill.submit(count, 0.5)) for count in (MANY // 10, MANY)]
            passed = pick.submit(5, double.submit(np.arange(MANY)))
        self.assertEqual([step.result() for step in (shared, *picked, passed)], [[1, 2], 0.5, 0.5, 10])

    def test_tuples_of_a_step_need_no_tag_each(self):
        with workflow("tuples"):
            made = rows.submit(100_000, "tuples")  # fits only without them
            whole, part, inner = last.submit(made), echo.submit(made[7]), echo.submit(made[7][1])
            converted = loose.submit(made[7])
            each = echo.map(rows.submit(1500, "tuples"))
        self.assertEqual(whole.result(), "(99999, [99999])")
        self.assertEqual([part.result(), inner.result()], [(7, [7]), [7]])
        self.assertTrue(each.result() == rows(1500, "tuples"))
        with self.warns("argument value of lab.main.loose is converted", "result of lab.main.rows has a tuple"):
            self.assertEqual(converted.result(), "[7, [7]]")
            self.assertTrue(made.result() == [[n, [n]] for n in range(100_000)])

    def test_step_whose_originals_do_not_fit_beside_its_parts(self):
        with workflow("originals"):
            made = rows.submit(30_000, "refunds")
            whole, part = last.submit(made), show.submit(entry=made[7])
        self.assertEqual(whole.result(), "Refund(cents=29999)")
        with self.warns("argument entry of lab.main.show comes from JSON"):
            part.result()

    def test_steps_with_many_infinities_fit_into_the_arguments(self):
        with workflow("infinities"):
            lists = [repeat.submit(math.inf, count) for count in (20_000, 20_001)]
            both = echo.submit(lists)
        self.assertTrue(both.result() == [[math.inf] * 20_000, [math.inf] * 20_001])

    def test_download_does_not_hold_up_other_results(self):
        began, proceed, buffer = threading.Event(), threading.Event(), File._buffer

        def slow(file):
            began.set()
            proceed.wait(60)
            return buffer(file)

        with unittest.mock.patch.object(File, "_buffer", slow):
            large = echo.submit(bytes(MANY))
            self.assertTrue(began.wait(60))
            self.assertEqual(list(echo.map(range(20))), list(range(20)))
            self.assertFalse(large.done())
            proceed.set()
            self.assertIsNone(large.exception())
        cluster._queue.nodes.request("DELETE", "/task/" + large.id)
        self.assertTrue(large.result() == bytes(MANY))

    def test_lost_result_is_an_error(self):
        with unittest.mock.patch.object(File, "_buffer", side_effect=ClusterError("It is gone.", "not_found", 404)):
            with self.assertRaisesRegex(ClusterError, "has succeeded, but its result .* It is gone."):
                echo.remote(bytes(MANY))


if __name__ == "__main__":
    unittest.main()
