"""Tests of workflows with a fake node."""

import asyncio
import concurrent.futures
import contextlib
import io
import unittest
import unittest.mock

from fake import Node

import pytasks
from pytasks import TaskFailed, cluster, item, task, workflow


# The tasks of the fake node, as if this file were its pack.


@task(name="x.main.add")
def add(x: int, y: int = 1) -> int:
    return x + y


@task(name="x.main.fail")
def fail(type):
    pass


@task(name="x.main.wait")
def wait(n=1):
    pass


async def call_async(step):
    return await step


class WorkflowTest(unittest.TestCase):
    def setUp(self):
        self.node = Node()
        self.addCleanup(self.node.close)
        pytasks.connect(self.node.url, token="secret")

    def sent(self):
        """Returns the steps of the last workflow without their types."""
        return [{key: value for key, value in step.items() if key != "type"} for step in self.node.workflows.sent[-1]["steps"]]

    def test_steps(self):
        with workflow("nightly") as night:
            first = add.submit(1)
            second = add.submit(first, y=first)
            third = add.options(priority=9, name="sum").submit(y=5, x=second)
            self.assertEqual(self.node.requests, [])
        self.assertEqual(self.sent(), [
            {"args": {"x": 1}, "name": "add"},
            {"args": {"x": {"$from": "add"}, "y": {"$from": "add"}}, "name": "add_2"},
            {"args": {"x": {"$from": "add_2"}, "y": 5}, "priority": 9, "name": "sum"},
        ])
        self.assertEqual((first.result(), second.result(), third.result(), night.result()), (2, 4, 9, 9))
        self.assertEqual((night.status, third.status, night["sum"] is third), ("SUCCESS", "SUCCESS", True))
        self.assertIn("/#workflow/" + night.id, night.url)
        self.assertEqual(add.remote(5), 6, "after the block, calls are ordinary tasks")

    def test_references(self):
        with self.assertWarnsRegex(UserWarning, "has a tuple"), workflow("w"):
            step = add.submit(1)
            fail.submit({"a": [step, step["b/c~"][0]], "d": (step["x"]["y"],)})
        self.assertEqual(self.sent()[1]["args"], {"type": {
            "a": [{"$from": "add"}, {"$from": "add", "path": "/b~1c~0/0"}], "d": [{"$from": "add", "path": "/x/y"}],
        }})

    def test_map_of_a_generator_that_reuses_its_item(self):
        def configs():
            config = {}
            for config["n"] in range(3):
                yield config

        with workflow("w"):
            add.map(configs(), x=item["n"])
        self.assertEqual(self.sent()[0]["each"], [{"n": 0}, {"n": 1}, {"n": 2}])

    def test_map(self):
        with workflow("w"):
            numbers = add.map([1, 2])
            more = add.map(numbers, y=10)
            add.map(numbers, x=5, y=item)
            add.map([{"n": 1}], x=item["n"], y=numbers[0])
            pairs = add.map([1, 2], (3, 4))
            empty = add.map([])
        self.assertEqual([step["each"] for step in self.sent()], [
            [1, 2], {"$from": "add"}, {"$from": "add"}, [{"n": 1}], [[1, 3], [2, 4]], [],
        ])
        self.assertEqual([step["args"] for step in self.sent()], [
            {"x": {"$item": ""}}, {"x": {"$item": ""}, "y": 10}, {"x": 5, "y": {"$item": ""}},
            {"x": {"$item": "/n"}, "y": {"$from": "add", "path": "/0"}}, {"x": {"$item": "/0"}, "y": {"$item": "/1"}},
            {"x": {"$item": ""}},
        ])
        self.assertEqual((more.result(), pairs.result(), empty.result()), ([12, 13], [4, 6], []))

    def test_installed_tasks(self):
        with workflow("w"):
            first = cluster.x.main.add.submit(1)
            second = cluster.x.main.add.options(name="second").submit(first, y=first[0])
            with self.assertRaisesRegex(TypeError, "the passed param x doesnt match the required type: int."):
                cluster.x.main.add.submit("text")
        self.assertEqual(self.sent()[1]["args"], {"x": {"$from": "add"}, "y": {"$from": "add", "path": "/0"}})
        self.assertEqual(second.name, "second")

    def test_error_of_step(self):
        with workflow("w") as w:
            first = add.submit(-1)
            add.options(when="failure").submit(first.error)
            with self.assertRaisesRegex(TypeError, r"the error of step add is not known .* as in f.submit\(step.error\)"):
                first.error + "!"
            with self.assertRaisesRegex(TypeError, "is a text, which has no parts"):
                first.error["type"]
        self.assertEqual(self.sent()[1]["args"]["x"], {"$from": "add", "error": True})
        with self.assertRaisesRegex(TypeError, r"the workflow has started: call exception\(\) of the step add"):
            str(w.steps["add"].error + "")

    def test_conditions(self):
        with workflow("w") as w:
            first = add.submit(-1)
            add.options(when=first).submit(1)
            add.options(when=first["a"] == None).submit(1)  # noqa: E711
            late = add.options(after=first).submit(1)
            add.options(after=w, when="always").submit(1)
            add.options(after=[first, late], when="failure", on_failure="continue").submit(1)
            with self.assertRaisesRegex(TypeError, "when=True: use a step, .* an ordinary `if`"):
                add.options(when=True).submit(1)
            with self.assertRaisesRegex(TypeError, "after='add': use a step of this workflow"):
                add.options(after="add").submit(1)
        self.assertEqual([{**step, "args": 0} for step in self.sent()[1:]], [
            {"args": 0, "name": "add_2", "if": {"$from": "add"}},
            {"args": 0, "name": "add_3", "if": {"$from": "add", "path": "/a", "equals": None}},
            {"args": 0, "name": "add_4", "after": ["add"]},
            {"args": 0, "name": "add_5", "if": "always", "after": ["add", "add_2", "add_3", "add_4"]},
            {"args": 0, "name": "add_6", "if": "failure", "on_failure": "continue", "after": ["add", "add_4"]},
        ])

    def test_skipped(self):
        with workflow("w") as w:
            zero = add.submit(-1)
            skipped = add.options(when=zero).submit(1)
        self.assertEqual((skipped.result(), skipped.status, w.result()), (None, "SKIPPED", None))

    def test_uses_that_need_the_result(self):
        def loop(step):
            for _ in step:
                pass

        def unpack(step):
            a, b = step

        for use, want in {
            lambda step: 1 if step else 2: r"instead of `if`, write f.options\(when=step\).submit",
            lambda step: 1 if step[0] == 3 else 2: r"instead of `if`, write f.options\(when=step\[0\] == 3\).submit",
            lambda step: not step["a"]: r"write f.options\(when=step\['a'\]\)",
            loop: r"to run f for each item, write f.map\(step\)", sum: r"as in f.submit\(step\)",
            unpack: r"The first item is step\[0\]",
            len: r"to count its items, pass it to a task, as in f.submit\(step\)",
            lambda step: step + 1: "to compute with it, pass it to a task",
            lambda step: 2 * step["n"]: r"to compute with it, pass it to a task, as in f.submit\(step\['n'\]\)",
            lambda step: step > 3: "to compute with it", lambda step: step != 3: "to compute with it",
            int: "to compute with it", float: "to compute with it", range: "to compute with it",
            lambda step: 3 in step: "to search in it",
            lambda step: step[-1]: "takes a text or a number from 0", lambda step: step[1:]: "takes a text or a number from 0",
            lambda step: step.price: r"for a part of it, write step\['price'\]",
            lambda step: step.result(): "starts at the end of its block. Until then, pass the step itself to other tasks",
            lambda step: step.id: "starts at the end of its block", lambda step: step.cancel(): "write step.future.cancel",
            lambda step: add.submit(f"{step}"): "a text in the arguments contains <step add> instead of its result",
            lambda step: add.submit({"a": "%s" % step["a"]}): "contains <step add> instead",
            lambda step: add.map([1], y="%s" % item): "contains <item of map> instead",
            lambda step: add.remote(step): "starts at the end of its block", lambda step: wait.stream(step): "use submit",
            lambda step: add.map(step, step): "map takes only one step", lambda step: add.map(): "map needs a step",
            lambda step: add.map(step, errors="skip"): 'write f.options\\(on_failure="continue"\\)',
            lambda step: add.map(step, unpack=True): r'order=item\["id"\]',
            lambda step: add.options(id="a").submit(1): "cannot have the option id",
            lambda step: add.options(name="add").submit(1): "another step with the name add",
        }.items():
            with self.subTest(want), self.assertRaisesRegex((TypeError, AttributeError, RuntimeError, ValueError), want) as caught:
                with workflow("w"):
                    use(add.submit(1))
            if "before" in str(caught.exception):
                self.assertRegex(str(caught.exception), "^step add is not known before the workflow runs: ")
        self.assertEqual(self.node.workflows.sent, [])

    def test_printing(self):
        with workflow("w") as w:
            step = add.submit(1)
            self.assertEqual("%s %r" % (step, step["a"][0]), "<step add> <step add>['a'][0]")
            self.assertEqual(repr(w), "<workflow w (not sent)>")
            self.assertIn(step, [add.submit(2), step])

    def test_error_in_the_block(self):
        with self.assertRaises(KeyError), workflow("w") as w:
            step = add.submit(1)
            raise KeyError("a")
        self.assertEqual(self.node.requests, [])
        with self.assertRaisesRegex(RuntimeError, "step add has not run: it was not sent, because its block raised a KeyError"):
            step.result()
        with self.assertRaisesRegex(RuntimeError, "workflow w has no id: it was not sent"):
            w.wait()

    def test_outside(self):
        future = add.submit(1)
        with self.assertRaisesRegex(TypeError, r"a TaskFuture cannot be an argument in a workflow: pass its result"):
            with workflow("w"):
                add.submit(future)
        with self.assertRaisesRegex(TypeError, "the option when is only for the steps of a workflow"):
            add.options(when="always").submit(1)
        with workflow("w"):
            step = add.submit(1)
        with self.assertRaisesRegex(TypeError, r'arguments\["x"\] is a step of the workflow w, .*: pass its result\(\)'):
            add.submit(step)
        with self.assertRaisesRegex(TypeError, r"the step add is not its result: call result\(\) first"):
            step + 1
        with self.assertRaisesRegex(ValueError, "the workflow w has no steps"), workflow("w"):
            pass
        with self.assertRaisesRegex(TypeError, "use it with a name"):
            workflow(add)

    def test_failure(self):
        with workflow("w") as w:
            failed = fail.submit("KeyError")
            after = add.options(after=failed).submit(7)
        with self.assertRaises(KeyError) as caught:
            w.result()
        self.assertIsInstance(caught.exception, TaskFailed)
        self.assertEqual((w.wait(), after.result(), after.status), ("FAILURE", None, "SKIPPED"))
        self.node.repaired = True
        self.assertEqual((w.rerun().result(), failed.result(), after.result()), (8, "done", 8))
        self.assertEqual(w.rerun(after).status, "SUCCESS")
        self.assertEqual(self.node.workflows.by_id[w.id]["reruns"], 2)

    def test_failed_part(self):
        """If a call of map has failed, the step raises its exception."""
        with workflow("w") as w:
            step = fail.map(["KeyError"])
        for wait_for in step.result, w.result, lambda: asyncio.run(call_async(step)):
            with self.assertRaises(KeyError) as caught:
                wait_for()
            self.assertIn("main.py", caught.exception.traceback)

    def test_repeated_rerun(self):
        with workflow("w") as w:
            add.options(after=wait.submit(0)).submit(1)
        with unittest.mock.patch.object(self.node, "run", return_value={"status": "STARTED"}):
            self.node.faults = [None, "answer lost"]
            w.rerun("wait")
        with self.assertRaisesRegex(pytasks.ClusterError, "still running"):
            w.rerun()
        self.assertEqual(w.info()["reruns"], 1)

    def test_rerun_sends_code(self):
        """The steps run with the code of this program."""
        with workflow("w") as w:
            add.submit(1)
        script = unittest.mock.Mock()
        script.name = "sim"
        located = unittest.mock.patch("pytasks._api.workflow.locate", lambda task, _: (task.name, "script+1" if task.fn is add else ""))
        with located, unittest.mock.patch.dict("pytasks._api.workflow.scripts", {"script+1": script}):
            with unittest.mock.patch("pytasks._api.workflow.send_script") as send:
                w.rerun(changed=True)
        send.assert_called_once_with(script, cluster._queue.nodes)
        self.assertIn(("GET", "/packs/sim", "Bearer secret"), self.node.requests)

    def test_cancel(self):
        with workflow("w") as w:
            running = wait.submit()
            add.submit(running)
        self.assertEqual((w.status, running.status, running.progress.text), ("STARTED", "STARTED", "half"))
        with self.assertRaises(concurrent.futures.TimeoutError):
            w.wait(0)
        self.assertTrue(w.cancel())
        with self.assertRaises(concurrent.futures.CancelledError):
            w.result()
        self.assertFalse(w.cancel())

    def test_found_by_id(self):
        with workflow("w") as w:
            add.map([1, 2])
        found = cluster.workflow(w.id)
        self.assertEqual((found.name, found["add"].result(), found.result()), ("w", [2, 3], [2, 3]))
        with workflow("w") as later:
            add.submit(5)
        self.assertEqual((cluster.workflow("w").id, cluster.workflow("w").result()), (later.id, 6))
        with self.assertRaisesRegex(pytasks.ClusterError, "there is no workflow with the name nothing"):
            cluster.workflow("nothing")

    def test_sent_once(self):
        self.node.faults = ["answer lost", 503, "drop"]
        with workflow("w") as w:
            add.submit(1)
        self.assertEqual((w.result(), len(self.node.workflows.by_id)), (2, 1))

    def test_refused(self):
        """Errors name the line of the step."""
        self.node.workflows.refuse = [[{"step": "add_2", "message": "no", "code": "type", "param": "x", "want": "<class 'int'>", "got": "<class 'str'>"}]]
        with self.assertRaisesRegex(pytasks.ClusterError, r"^test_workflows.py, line \d+, step add_2: x must be int, not 'text'$"):
            with workflow("w"):
                add.submit(1)
                add.submit("text")
        self.node.workflows.refuse = [[{"step": "#1", "message": "name must be short"}]]
        with self.assertRaisesRegex(pytasks.ClusterError, r"line \d+, step x y: name must be short"), workflow("w"):
            add.options(name="x y").submit(1)

    def test_sends_scripts(self):
        self.node.workflows.refuse = [[{"step": name, "message": "no", "code": "unknown_release"} for name in ("add", "add_2")]]
        with unittest.mock.patch("pytasks._api.workflow.script_in") as script_in:
            with unittest.mock.patch("pytasks._api.workflow.send_script") as send, workflow("w") as w:
                add.submit(1)
                add.submit(1)
        send.assert_called_once_with(script_in.return_value, cluster._queue.nodes)
        self.assertEqual(w.result(), 2)

    def test_progress_bar(self):
        screen = io.StringIO()
        with workflow("w") as w:
            add.submit(add.map(range(5))[0])
        with unittest.mock.patch("pytasks._api.workflow.Meter", lambda name: Meter(name, True)), contextlib.redirect_stderr(screen):
            from pytasks._display.meter import Meter

            w.wait()
        self.assertRegex(screen.getvalue(), r"w \[#{20}\] 6/6 in ")

    def test_async(self):
        async def main():
            async with workflow("w") as w:
                one = add.submit(1)
                two = await asyncio.create_task(later(one))
            return await one, await two, await w, await add.submit(5)

        async def later(step):
            return add.submit(step)

        self.assertEqual(asyncio.run(main()), (2, 3, 3, 6))

    def test_future(self):
        with workflow("w"):
            steps = [add.submit(n) for n in range(3)]
        done = concurrent.futures.wait([step.future for step in steps], 30).done
        self.assertEqual(sorted(future.result() for future in done), [1, 2, 3])


if __name__ == "__main__":
    unittest.main()
