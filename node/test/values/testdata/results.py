"""What callers, workflows and schedules get."""

import concurrent.futures
import datetime
import math
import unittest
from decimal import Decimal

import header
import project.main
from lab.main import (
    INF, SAMPLES, Refund, echo, exact_sample, exact_stream, file_and_pair, loose, read, sample, scribble, show,
    spread, stream,
)
from support import Case, rest, run

from pytasks import TaskFailed, cluster, item, workflow


class ResultsTest(Case):
    def test_python_gets_infinity_and_rest_gets_null(self):
        future = sample.submit("floats")
        self.same(future.result(), SAMPLES["floats"])
        self.same(future.info()["result"], SAMPLES["floats"])
        self.same(cluster.task(future.id).result(), SAMPLES["floats"])
        self.assertEqual(rest("/task/" + future.id)["result"], {"low": None, "text": "NaN", "list": [None]})

    def test_nan_keeps_its_sign(self):
        for value in cluster.lab.main.negative_nan.remote(), echo.remote(-math.nan):
            self.assertEqual((math.isnan(value), math.copysign(1, value)), (True, -1))
        self.assertEqual(cluster.lab.main.sign.remote(-math.nan), -1)

    def test_object_inside_several_arguments_stays_one(self):
        inner, append = [], cluster.lab.main.append
        self.same(append.remote(inner, {"a": inner}, (inner, 2), inner, 3), ({"a": [1]}, ([1], 2), [1], 3))
        with self.warns("inside several arguments of lab.main.append", "changed its argument first"):
            self.same(append.remote(inner, [inner, *map(str, range(200_000))])[0][0], [])

    def test_caller_hears_of_a_file_that_was_not_returned(self):
        with self.warns("forgotten.txt"):
            self.same(scribble.remote(), [1])

    def test_conversion_warns_once(self):
        with self.warns("result of lab.main.sample has a tuple, .* @task\\(exact=True\\)"):
            for _ in range(2):
                self.same(sample.remote("pair"), [{"cents": 1}, {"2": "0.5"}])
        self.assertEqual(run("lab.main.sample", name="pair"), [{"cents": 1}, {"2": "0.5"}])
        self.same(sample.remote("plain"), SAMPLES["plain"])

    def test_dict_that_looks_like_a_tag(self):
        self.same(sample.remote("lookalike"), SAMPLES["lookalike"])
        for type in "lab.main.sample", "lab.main.exact_sample":
            self.assertEqual(run(type, name="lookalike"), SAMPLES["lookalike"])

    def test_exact_results(self):
        for remote in exact_sample, cluster.lab.main.exact_sample:
            self.same(list(remote.map(SAMPLES)), list(SAMPLES.values()))

    def test_value_that_json_lacks_points_to_exact(self):
        with self.assertRaisesRegex(TaskFailed, "result is a Fraction. With @task\\(exact=True\\)"):
            sample.remote("fraction")
        with self.assertRaisesRegex(TypeError, "is a complex.* With @task\\(exact=True\\)"):
            loose.remote(1j)

    def test_path_that_ends_with_the_task_is_refused(self):
        with self.assertRaisesRegex(TaskFailed, "only this task can see: use pytasks.File"):
            cluster.lab.main.own_path.remote()

    def test_setting_of_a_project_or_script(self):
        value = {1: (b"a", {2})}
        for remote in project.main.echo, cluster.project.main.echo, header.echo:
            self.same(remote.remote(value), value)
        self.same(cluster.project.main.relay.remote(), {1: b"a"})
        with self.warns("has a tuple"):
            self.same(project.main.converted.remote(), [1, 2])

    def test_items(self):
        with self.warns("result of lab.main.stream has a tuple"):
            self.same(list(stream.stream()), [INF, [1, 2]])
            self.same(stream.remote(), [INF, [1, 2]])
        self.same(list(exact_stream.stream(2, 1)), list(exact_stream(2, 1)))
        future = exact_sample.submit("pair")
        future.result()
        self.same(list(future.items()), list(SAMPLES["pair"]))

    def test_args_of_a_task(self):
        day = datetime.date(2030, 1, 2)
        converted = show.options(tags="args").submit(number=INF, day_or_name=day)
        exact = echo.options(tags="args").submit((day, INF))
        concurrent.futures.wait([converted, exact])
        want = [{"value": (day, INF)}, {"number": INF, "day_or_name": "2030-01-02"}]
        self.same([exact.args, converted.args], want)
        listed = {future.id: future for future in cluster.tasks(tag="args")}
        self.same([listed[exact.id].args, listed[converted.id].args], want)
        self.same(listed[exact.id].result(), (day, INF))

    def test_cache_tells_types_apart(self):
        for value in (1, 2), [1, 2], None, INF, (1, 2):
            self.same(echo.options(cache=True).remote(value), value)

    def test_schedule_and_retry(self):
        cluster.schedules.set("exact", "@yearly", cluster.lab.main.show, {"grid": {(0, 1): INF}})
        self.addCleanup(cluster.schedules.remove, "exact")
        future = cluster.schedules.run("exact")
        self.assertEqual(future.result(), show(grid={(0, 1): INF}))
        again = cluster.task(rest("/task/%s/retry" % future.id, {})["id"])
        self.assertEqual(again.result(), future.result())


class WorkflowTest(Case):
    def test_declared_parameters_get_the_results_of_steps_exactly(self):
        for source in sample, exact_sample:
            with workflow("parts"):
                pair, refunds, floats = map(source.submit, ("pair", "refunds", "floats"))
                parts = show.submit(number=floats["low"], table=pair[1], entry=pair[0], entries=refunds)
                each = show.map(refunds, entry=item)
                inside = echo.submit((refunds[1], floats["list"]))
            want = show(number=-INF, table=SAMPLES["pair"][1], entry=Refund(1), entries=SAMPLES["refunds"])
            self.assertEqual(parts.result(), want)
            self.assertEqual(each.result(), [["Refund(cents=1)"], ["Refund(cents=2)"]])
            self.same(inside.result(), (Refund(2), [INF]))

    def test_other_parameters_and_callers_get_json(self):
        with workflow("converted") as flow:
            pair = sample.submit("pair")
            text = loose.submit(pair)
        with self.warns("result of lab.main.sample", "argument value of lab.main.loose is converted"):
            self.same(pair.result(), [{"cents": 1}, {"2": "0.5"}])
            self.assertEqual(text.result(), repr(pair.result()))
        self.assertNotIn("$pytasks", repr(flow.info()))

    def test_items_of_a_list(self):
        with workflow("items"):
            exact = echo.map([(1, INF), Refund(1)])
            declared = spread.map([1, 2], [3, 4], [Decimal(5), Decimal(6)], z=(7, 8))
        self.same(exact.result(), [(1, INF), Refund(1)])
        self.assertEqual(declared.result(), [spread(1, 3, Decimal(5), z=(7, 8)), spread(2, 4, Decimal(6), z=(7, 8))])

    def test_file_in_a_converted_result(self):
        with workflow("files"):
            text = read.submit(file_and_pair.submit()[0])
        self.assertEqual(text.result(), "hello")


if __name__ == "__main__":
    unittest.main()
