"""Tests the order of the runs and the report, without servers or clocks."""

from __future__ import annotations

import sys
import unittest
from types import SimpleNamespace
from unittest import mock

import caller
import compare
import harness
import jobs
from rows import GOALS, NAMES, ROWS


def judged(key: str, foreign: float = 0, **systems: list[float]) -> tuple[harness.Table, list[str]]:
    table = harness.Table(key, systems)
    for name, values in systems.items():
        for value in values:
            table.add(name, {ROWS[key].unit: value, compare.FOREIGN: foreign})
    return table, list(compare.judge(key, table))


class Report(unittest.TestCase):
    def test_medians_ranges_and_ratios(self) -> None:
        table, notes = judged("single", pytasks=[9000, 1000, 8000], release=[5000], nats=[3000, 5000])
        columns = "tasks/s", "lowest", "highest", "ratio"
        self.assertEqual([[table.medians(name).get(column) for column in columns] for name in table.values], [
            [8000, 1000, 9000, None], [5000, 5000, 5000, 1.6], [4000, 3000, 5000, 2]])
        self.assertEqual(notes, ["Met: single, nats: a ratio of at least 2"])

    def test_rates_must_be_high_and_times_low(self) -> None:
        for key, peer, ours, want in [
            ("noop", "pool", 0.999, ["Missed: noop, pool: a ratio of at least 1"]),
            ("noop", "pool", 1.1, ["Met: noop, pool: a ratio of at least 1"]),
            ("call", "celery", 0.5, ["Met: call, celery: a ratio of at most 0.6"]),
            ("call", "celery", 0.7, ["Missed: call, celery: a ratio of at most 0.6"]),
            ("call3", "celery", 0.5, []),
            ("again", "pool", 999, ["Met: again: at most 1,000 ms"]),
            ("again", "pool", 1001, ["Missed: again: at most 1,000 ms"]),
        ]:
            with self.subTest(key=key, ours=ours):
                self.assertEqual(judged(key, pytasks=[ours], **{peer: [1]})[1], want)

    def test_failed_and_disturbed_runs(self) -> None:
        _, notes = judged("noop", foreign=0.5, pytasks=[], pool=[1])
        self.assertEqual(notes, ["Disturbed: noop, pool: other programs used up to 0.5 cores"])

    def test_table_has_medians_and_gaps(self) -> None:
        table = harness.Table("load", ["early", "unused"])
        table.add("late", {"b": 0.5})
        for value in 1000, 9000, 2000:
            table.add("early", {"a": value})
        self.assertEqual(str(table).splitlines(), [
            "| load  |     a |    b |",
            "| ---   |  ---: | ---: |",
            "| early | 2,000 |      |",
            "| late  |       | 0.50 |",
        ])


class Runs(unittest.TestCase):
    def test_a_worker_start_has_its_own_node_and_no_peers(self) -> None:
        self.assertEqual(compare.turns(compare.plan_for(["call", "start"], {"pytasks", "other", "pool"}), 0), [
            ("pytasks", ["call"]), ("other", ["call"]), ("pool", ["call"]),
            ("pytasks", ["start"]), ("other", ["start"])])

    def test_each_program_explains_its_options(self) -> None:
        for name in "bench", "compare", "growth", "scale":
            self.assertIn("--program", harness.output(sys.executable, "-B", harness.HERE / f"{name}.py", "--help"))

    def test_systems_take_turns(self) -> None:
        plan = compare.plan_for(["single", "noop", "call"], {"pytasks", "nats", "pool"})
        single, nats, noop = ("pytasks", ["single"]), ("nats", ["single"]), ("pytasks", ["noop"])
        pool, call = ("pool", ["noop", "call"]), ("pytasks", ["call"])
        self.assertEqual(compare.turns(plan, 0), [single, nats, noop, pool, call])
        self.assertEqual(compare.turns(plan, 1), [nats, single, pool, noop, call])

    def test_cold_and_short_runs_do_not_count(self) -> None:
        for earlier in ({}, {"tasks": 1000, "seconds": 2}):
            delays = [10]
            sample = compare.measure(
                lambda _, tasks: (delays.pop() if delays else tasks / 8000, 0), ROWS["noop"], 1.5, earlier)
            self.assertAlmostEqual(sample["tasks/s"], 8000)
            self.assertGreaterEqual(sample["seconds"], 1.5)

    def test_the_search_finds_where_overhead_equals_work(self) -> None:
        for name, cost, want in [
            ("constant", lambda work: work + 3, 3),
            ("hidden by the work", lambda work: work + 3 - work / 2, 2),
            ("growing with the work", lambda work: work + 3 + work / 4, 4),
        ]:
            with self.subTest(overhead=name):
                self.assertAlmostEqual(compare.shortest_efficient(cost), want, delta=0.1)

    def test_each_job_has_its_own_start(self) -> None:
        plan = compare.plan_for(["large", "naps"], {"dask"})
        self.assertEqual(compare.turns(plan, 0), [("dask", ["large"]), ("dask", ["naps"])])

    def test_a_row_can_name_its_systems(self) -> None:
        self.assertEqual(compare.plan_for(["submit:ray", "noop:0.3.0,release"], NAMES.keys() - {"other"}), {
            "noop": ["pytasks", "release", "0.3.0"], "submit": ["pytasks", "ray"]})
        with self.assertRaisesRegex(ValueError, "the row maps has no system ray, only pytasks, "):
            compare.plan_for(["maps:ray"], set(NAMES))

    def test_each_goal_is_against_a_system_of_its_row(self) -> None:
        for key, goals in GOALS.items():
            self.assertLessEqual(set(goals), set(ROWS[key].systems), key)

    def test_ray_does_not_start_in_an_open_network(self) -> None:
        links = {"lo": SimpleNamespace(isup=True), "eth0": SimpleNamespace(isup=True)}
        with mock.patch.dict(sys.modules, psutil=SimpleNamespace(net_if_stats=lambda: links), ray=None):
            with self.assertRaisesRegex(SystemExit, "only loopback, not lo, eth0"):
                caller.connect("ray", "")

    def test_jobs_check_their_results(self) -> None:
        with self.assertRaisesRegex(ValueError, r"got \[\[0, 1\]\], want \[\[0, 2\]\]"):
            jobs.Jobs("pool", SimpleNamespace(map=lambda _, values: values)).maps("double", 1, 2)

    def test_wrong_results_fail(self) -> None:
        for pause in (None, 0):
            client = SimpleNamespace(submitter=lambda _: lambda x: x, gather=list)
            with self.assertRaisesRegex(ValueError, "task 1 of 3 returned 1"):
                caller.Calls("ray", client).run("double", 3, pause)
            client.gather = lambda _: []
            with self.assertRaisesRegex(ValueError, "task 0 of 3 returned None"):
                caller.Calls("ray", client).run("double", 3, pause)
