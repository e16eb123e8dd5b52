"""Tests the order of the runs and the report, without servers or clocks."""

from __future__ import annotations

import unittest

import caller
import compare
import report
from rows import ROWS, Sample
from systems import Timing


def samples(*values: float, foreign: float = 0) -> list[Sample]:
    return [Sample(value, 1000, 2, 250, foreign) for value in values]


class Report(unittest.TestCase):
    def test_medians_ranges_and_ratios(self) -> None:
        systems = {"pytasks": samples(9000, 1000, 8000), "release": samples(5000), "nats": samples(3000, 5000)}
        self.assertEqual(report.cells("single", systems), [
            ["pytasks", "8,000/s", "1,000 to 9,000", "250 µs", "", ""],
            [report.NAMES["release"], "5,000/s", "5,000 to 5,000", "250 µs", "1.60", ""],
            ["NATS JetStream", "4,000/s", "3,000 to 5,000", "250 µs", "2.00", "at least 2: met"],
        ])

    def test_rates_must_be_high_and_times_low(self) -> None:
        for key, peer, ours, want in [
            ("noop", "pool", 0.999, "at least 1: missed"),
            ("noop", "pool", 1.1, "at least 1: met"),
            ("call", "celery", 0.5, "at most 0.6: met"),
            ("call", "celery", 0.7, "at most 0.6: missed"),
            ("call3", "celery", 0.5, ""),
        ]:
            with self.subTest(key=key, ours=ours):
                self.assertEqual(report.cells(key, {"pytasks": samples(ours), peer: samples(1)})[1][-1], want)

    def test_failed_and_disturbed_runs(self) -> None:
        results = {"noop": {"pytasks": [], "pool": samples(1, foreign=0.5), "dask": samples(1)}}
        text = report.text(results, {}, ["n0 exited"])
        self.assertNotIn("at least", text)
        self.assertEqual(text.splitlines()[-2:], [
            "Disturbed: noop, pool: other programs used up to 0.5 cores", "Incomplete: n0 exited"])


class Runs(unittest.TestCase):
    def test_systems_take_turns(self) -> None:
        rows, names = ["single", "noop", "call"], ["pytasks", "nats", "pool"]
        single, nats, noop = ("pytasks", ["single"]), ("nats", ["single"]), ("pytasks", ["noop"])
        pool, call = ("pool", ["noop", "call"]), ("pytasks", ["call"])
        self.assertEqual(compare.turns(rows, names, 0), [single, nats, noop, pool, call])
        self.assertEqual(compare.turns(rows, names, 1), [nats, single, pool, noop, call])

    def test_cold_and_short_runs_do_not_count(self) -> None:
        for earlier in ([], samples(500)):
            delays = [10]
            sample = compare.measure(
                lambda tasks: Timing(delays.pop() if delays else tasks / 8000), ROWS["noop"], 1.5, earlier)
            self.assertAlmostEqual(sample.value, 8000)
            self.assertGreaterEqual(sample.seconds, 1.5)

    def test_wrong_results_fail(self) -> None:
        for one_by_one in (False, True):
            with self.assertRaisesRegex(ValueError, "task 1 returned 1, want 2"):
                caller.run(lambda x: x, int, 3, one_by_one)
