"""Every call that a program makes runs as it was written, or the program is told."""

import asyncio
import concurrent.futures
import contextlib
import datetime
import gc
import itertools
import queue
import re
import sqlite3
import unittest
import unittest.mock

from fake import SCHEMA
from with_node import TestWithNode, add, wait

import pytasks
from pytasks import ClusterError, cluster, task, workflow
from pytasks._base import runtime


class UnreadMaps(TestWithNode):
    def test_dropped_map_runs_all_calls(self):
        items = list(range(30))
        for iterables in [items], [iter(items)], [items, itertools.count()]:
            self.node.tasks.clear()
            add.map(*iterables, window=7)
            self.flush()
            self.assertEqual([task["args"]["x"] for task in self.node.tasks.values()], items)

    def test_map_in_a_cycle(self):
        cycle = [add.map(range(30), window=7)]
        cycle.append(cycle)
        del cycle
        gc.collect()
        self.flush()
        self.assertEqual(len(self.node.tasks), 30)

    def test_end_of_program(self):
        for code, tasks, message in [
            ("add.map(range(6000))", 6000, "^$"),
            ("kept = add.map(range(30), window=7)", 30, "^$"),
            ("kept = add.map((n for n in range(7)), window=7)", 7, "^$"),
            ("kept = add.map(itertools.count(), window=7)", 7, "rest of a map of x.main.add after 7 calls .* endless"),
            ("add.map(range(10**30), window=7)", 7, "rest of a map"),
            ("add.map([1, 2, 3j], window=1)", 2, "rest of a map .* complex"),
            ("kept = add.map(range(30), window=7); 1 / 0", 7, "rest of a map .* an exception"),
            ("kept = add.map(range(30), window=20); next(kept)", 20, "stops 10 of its calls"),
            ("kept = add.map(range(30), window=1); next(kept); kept.close()", 1, "^$"),
            ("for _ in add.map(itertools.count(), window=1): break", 1, "^$"),
        ]:
            with self.subTest(code):
                self.node.tasks.clear()
                self.assertRegex(self.run_program(code), message)
                self.assertEqual(len(self.node.tasks), tasks)

    def test_half_read(self):
        async def first():
            async for result in wait.map([0, 1, 1, 1], window=2):
                return result

        warnings = queue.Queue()  # a thread of asyncio may drop the map
        self.patch("pytasks._api.map.log.warning", lambda text, *values: warnings.put(text % values))
        for read in lambda: next(wait.map([0, 1, 1, 1], window=2)), lambda: asyncio.run(first()):
            self.assertEqual(read(), "done")
            self.assertRegex(warnings.get(timeout=30), "not read to its end, which stops 3 of its calls")

    def test_again_takes_over(self):
        self.assertEqual(list(add.map(range(5), window=1).again()), [1, 2, 3, 4, 5])

    def test_slow_input(self):
        """A result is yielded before more of a slow input is read."""
        self.patch("pytasks._api.map.SLOW_INPUT", -1)
        self.patch("pytasks._api.map.TaskMap._has_result", lambda run: bool(run._open))
        items = iter(range(10))
        run = add.map(item for item in items)
        self.assertEqual((next(run), next(items)), (1, 1))
        self.assertEqual(list(run), list(range(3, 11)))

    def test_slow_input_of_an_unread_map(self):
        self.patch("pytasks._api.map.SLOW_INPUT", -1)
        self.patch("pytasks._api.map.TaskMap._has_result", lambda run: bool(run._open))
        add.map(item for item in range(10))
        self.flush()
        self.assertEqual(len(self.node.tasks), 10)

    def test_input_stays_in_its_thread(self):
        with contextlib.closing(sqlite3.connect(":memory:")) as db:
            rows = db.execute("select 1, 2 union all select 3, 4")
            self.assertEqual(list(add.map(rows, unpack=True, window=1)), [3, 7])


class RefusedCalls(TestWithNode):
    def test_end_of_program(self):
        wait_for_it = "; pytasks.cluster._queue.submitter.flush()"
        for code, times in [
            ("add.submit('bad')", 1),
            ("kept = add.submit('bad')", 1),
            ("kept = add.submit('bad')" + wait_for_it, 1),
            ("kept = add.submit('bad'); kept.add_done_callback(id)" + wait_for_it, 1),
            ("kept = add.map(['bad'])" + wait_for_it, 1),
            ("list(add.map(['bad'], errors='skip'))", 1),
            ("add.submit('bad').exception()", 0),
        ]:
            with self.subTest(code):
                self.assertEqual(len(re.findall("not submitted: .*x is wrong", self.run_program(code))), times)

    def test_submit_while_the_program_ends(self):
        """Python 3.12 starts no threads then."""
        self.assertEqual(self.run_program("import atexit; add.options(); atexit.register(add.submit, 1)"), "")
        self.assertEqual(len(self.node.tasks), 1)

    def in_task(self, function):
        """Runs a function as the node's runner does."""
        self.patch("pytasks._base.unread_calls.log")
        with unittest.mock.patch.object(runtime.runtime, "current", lambda: runtime.Call("parent", 1, "n1")):
            try:
                kept = function()
                self.flush()  # the refusal is old when the task ends
                return kept
            finally:
                runtime.end_call()

    def test_refused_child_fails_its_parent(self):
        for function, message in [
            (lambda: add.submit("bad") and None, "x is wrong"),
            (lambda: add.submit("bad"), "x is wrong"),
            (lambda: add.map([1, 2, "bad"], window=1) and None, "x is wrong"),
            (lambda: add.map([1, 2, "bad"], window=1), "x is wrong"),
            (lambda: add.map(itertools.count(), window=1) and None, "rest of a map"),
        ]:
            with self.assertRaisesRegex(ClusterError, message):
                self.in_task(function)
            self.assertEqual(self.in_task(lambda: add.remote(1)), 2, "the next task must not fail")

    def test_handled_refusal(self):
        def catch(call):
            with self.assertRaisesRegex(TypeError, "x is wrong"):
                call()

        self.in_task(lambda: catch(lambda: add.remote("bad")))
        self.in_task(lambda: catch(lambda: add.submit("bad").id))
        self.in_task(lambda: catch(lambda: list(add.map(["bad"] * 500))))
        self.assertEqual(len(self.in_task(lambda: list(add.map(["bad", 1], errors="return")))), 2)

    def test_own_exception_of_the_parent_stays(self):
        with self.assertRaises(ZeroDivisionError):
            self.in_task(lambda: concurrent.futures.wait([add.submit("bad")]) and 1 / 0)


class Options(TestWithNode):
    def fields(self, task):
        return {name: value for name, value in self.sent(task.submit(1)).items() if name not in ("type", "args")}

    def test_values(self):
        hour = datetime.timedelta(hours=1)
        noon = datetime.datetime(2030, 1, 2, 12, tzinfo=datetime.timezone.utc)
        for options, want in [
            ({"eta": hour}, {"delay": 3600}),
            ({"eta": -hour}, {"delay": 0}),
            ({"eta": "10m"}, {"delay": 600}),
            ({"eta": noon}, {"eta": 1893585600}),
            ({"eta": "2030-01-02 13:00+01:00"}, {"eta": 1893585600}),
            ({"eta": 1893585600}, {"eta": 1893585600}),
            ({"eta": "1893585600"}, {"eta": 1893585600}),
            ({"delay": noon}, {"eta": 1893585600}),
            ({"delay": 0}, {"delay": 0}),
            ({"timeout": "PT1M", "expires": "1d"}, {"timeout": 60, "expires": 86400}),
            ({"cache": True}, {"cache": True}),
            ({"cache": "False"}, {"cache": False}),
            ({"cache": hour}, {"cache": 3600}),
            ({"memory": "1Gi", "cpu": "500m"}, {"memory": 2**30, "cpu": 0.5}),
            ({"retry": {"on": [OSError, "Busy"], "max": hour}}, {"retry": {"on": ["OSError", "Busy"], "max": 3600}}),
        ]:
            with self.subTest(options):
                self.assertEqual(self.fields(add.options(**options)), want)

    def test_wrong_values(self):
        for options, message in [
            ({"eta": 60}, "option eta: 60 would be seconds since 1970; .* use delay"),
            ({"eta": "17:00:00"}, "may be a time of day"),
            ({"eta": "1h", "delay": 1}, "use one of them"),
            ({"delay": float("nan")}, "option delay: nan is not a finite number"),
            ({"timeout": float("inf")}, "option timeout"),
            ({"timeout": True}, "option timeout"),
            ({"retry": 3, "max_attempts": 2}, "option retry: 3 is not a dict"),
            ({"limit": {"key": "a", "running": float("inf")}}, "option limit.running"),
        ]:
            with self.subTest(options), self.assertRaisesRegex(ValueError, message):
                add.options(**options)

    def test_memory_of_a_pool_needs_its_unit(self):
        for memory in 16, "16":
            with self.subTest(memory), self.assertRaisesRegex(ValueError, "option memory: .* 16GB or 16MB"):
                pytasks.Executor(memory=memory)

    def test_chain_equals_one_call(self):
        values = {
            "priority": 1, "delay": 2, "timeout": 3, "expires": 4, "deadline": 5, "cache": True, "max_attempts": 6,
            "retry_on": [OSError], "retry": {"initial": 7}, "id": "a", "tags": "b", "where": {"c": "d"}, "cpu": 8,
            "memory": "9GB", "gpu": 1, "limit": {"key": "e", "running": 1}, "release": "f",
        }
        for function in add, cluster.x.main.add:
            for first, second in itertools.permutations(values.items(), 2):
                chained = function.options(**dict([first])).options(**dict([second]))
                self.assertEqual(chained._options, function.options(**dict([first, second]))._options)

    def test_later_option_wins(self):
        task = add.options(eta=1893585600, max_attempts=5, retry_on=[]).options(delay=1, retry={"max_attempts": 2})
        self.assertEqual(self.fields(task), {"delay": 1, "retry": {"max_attempts": 2, "on": []}})


NAMES = ("ordered", "errors", "unpack", "window", "progress", "task", "iterables", "same", "fn", "args", "name", "cls")


class Parameters(TestWithNode):
    def last_arguments(self):
        return list(self.node.tasks.values())[-1]["args"]

    def test_own_function(self):
        for name in NAMES:
            scope = {"__name__": __name__}
            exec("def f(x, %s=None): pass" % name, scope)
            function = task(name="x.main.add")(scope["f"])
            with self.subTest(name):
                self.assertEqual(list(function.map([1], **{name: 7})), [2])
                self.assertEqual(self.last_arguments(), {"x": 1, name: 7})

    def test_installed_task(self):
        function = cluster.x.main.add
        for name in (*NAMES, "self", "from"):
            new_release = {"properties": {"x": {"type": "integer"}, name: {"type": "integer"}}}
            with self.subTest(name), unittest.mock.patch.dict(SCHEMA, new_release):
                for call in function.map, function.options(priority=1).map:
                    self.assertEqual(list(call([1], **{name: 7})), [2])
                    self.assertEqual(self.last_arguments(), {"x": 1, name: 7})
                self.assertEqual(function.remote(1, **{name: 7}), 2)

    def test_any_names(self):
        @task(name="x.main.add")
        def function(x, **more):
            pass

        list(function.map([1], window=7, more=8))
        self.assertEqual(self.last_arguments(), {"x": 1, "window": 7, "more": 8})

    def test_option_of_map_with_the_same_name(self):
        @task(name="x.main.add")
        def smooth(x, window=3):
            pass

        for run, arguments in [
            (lambda: smooth.options(window=2).map([1], window=7), {"x": 1, "window": 7}),
            (lambda: smooth.map([1], [7], window=2), {"x": 1, "window": 7}),
            (lambda: smooth.map(iter([(1, 7)]), unpack=True, window=2), {"x": 1, "window": 7}),
            (lambda: smooth.options(window=2, unpack=True).map([(1,)], window=7), {"x": 1, "window": 7}),
        ]:
            results = run()
            self.assertEqual((list(results), results.settings["window"], self.last_arguments()), ([2], 2, arguments))
        with self.assertRaisesRegex(TypeError, "the option window is only for map"):
            smooth.options(window=2).submit(1)

    def test_step(self):
        @task(name="x.main.add")
        def smooth(x, window=3):
            pass

        with workflow("w"):
            step = smooth.map([1], window=7)
            with self.assertRaisesRegex(TypeError, "map has no option window in a workflow"):
                smooth.options(window=2).map([1])
        self.assertIn('"args":{"x":{"$item":""},"window":7}', step._request.as_json())

    def test_map_read_inside_a_workflow(self):
        run = add.map(range(3), window=1)
        with workflow("w") as flow:
            add.submit(sum(run))
        self.assertEqual((len(flow.steps), flow.result()), (1, 7))


class Workflows(TestWithNode):
    def test_delete(self):
        with workflow("w") as flow:
            wait.submit()
        self.assertRaisesRegex(ClusterError, "still running", flow.delete)
        flow.cancel()
        self.node.faults = [None, "answer lost"]
        flow.delete()
        self.assertRaisesRegex(ClusterError, "There is no workflow", flow.delete)


class Ids(TestWithNode):
    GENERATED = "01a2b3c4-d5e6-7f00-8a1b-0123456789ab"
    CREATED = datetime.datetime.fromtimestamp(0x01a2b3c4d5e6 / 1000, datetime.timezone.utc).isoformat()

    def make(self, *ids):
        for id in ids:
            add.options(id=id).remote(1)
            self.node.tasks[id]["created_at"] = self.CREATED

    def test_chosen_id_is_not_completed(self):
        uuids = "3f2504e0-4f89-41d3-9a0c-0305e82c3301", "01900000-0000-7000-8000-000000000001"
        chosen = "order-123", "12345", "deadbeef01", *uuids
        self.make(*chosen)
        for id in [*(id[:-1] for id in chosen), "3f25", "order-123#4", "order-123?", "x/../order-123"]:
            with self.subTest(id), self.assertRaises(ClusterError) as caught:
                cluster.task(id)
            self.assertEqual(caught.exception.status, 404)

    def test_generated_id_is_completed(self):
        self.make(self.GENERATED, "01a2b3c4-a", "01a2b3c4-b", "01a2b3c4-c")  # the others fill the first page
        self.assertEqual(cluster.task("01a2b3c4").id, self.GENERATED)
        self.make(self.GENERATED[:-1] + "c")
        with self.assertRaisesRegex(ValueError, "more than one task id starts with"):
            cluster.task("01a2b3c4")

    def test_node_says_that_an_id_was_chosen(self):
        self.make(self.GENERATED)
        self.node.tasks[self.GENERATED]["custom_id"] = True
        with self.assertRaises(ClusterError):
            cluster.task("01a2b3c4")

    def test_id_of_a_retry_is_completed(self):
        retry = "886313e1-3b8a-5372-9b90-0c9aee199e5d"
        self.make("first", retry)
        with self.assertRaises(ClusterError):
            cluster.task("886313e1")
        self.node.tasks["first"]["retried_as"] = retry
        self.assertEqual(cluster.task("886313e1").id, retry)

    def test_exact_match_wins(self):
        self.make(self.GENERATED, "01a2b3c4")
        self.assertEqual(pytasks.cluster.task("01a2b3c4").id, "01a2b3c4")


if __name__ == "__main__":
    unittest.main()
