"""Hooks, as a worker calls them."""

import contextlib
import io
import unittest

from pytasks import Call, TaskStopped, around_task, on_worker_start
from pytasks._program import hooks

CALL = Call("id", 1, "node", type="shop.main.pay")


class HooksTest(unittest.TestCase):
    def setUp(self):
        self.events = []
        for cleanup in hooks.start_hooks.clear, hooks.task_hooks.clear, hooks.worker_stopping:
            self.addCleanup(cleanup)

    def add(self, name, before=None, after=None):
        @around_task
        def hook(call):
            self.events.append(name + " " + call.id)
            if before:
                raise before
            try:
                yield
            except BaseException as err:
                self.events.append("%s saw %r" % (name, err))
            if after:
                raise after

    def run_task(self, err=None):
        with hooks.around(CALL):
            self.events.append("task")
            if err:
                raise err

    def test_catching_does_not_hide_a_failure(self):
        self.add("a")
        self.add("b")
        for err in KeyError(1), StopIteration():
            self.events.clear()
            self.assertRaises(type(err), self.run_task, err)
            self.assertEqual(self.events, ["a id", "b id", "task", "b saw %r" % err, "a saw %r" % err])

    def test_failure_before_the_task(self):
        self.add("a")
        self.add("b", before=OSError(1))
        self.assertRaises(OSError, self.run_task)
        self.assertEqual(self.events, ["a id", "b id", "a saw OSError(1)"])

    def test_failure_after_the_task(self):
        self.add("a", after=OSError(1))
        self.assertRaises(OSError, self.run_task)
        with contextlib.redirect_stderr(io.StringIO()) as log:
            self.assertRaises(TaskStopped, self.run_task, TaskStopped())
        self.assertIn("OSError: 1", log.getvalue())

    def test_number_of_yields(self):
        for count, message in (0, "has returned before its yield"), (2, "has more than one yield"):
            hooks.task_hooks.clear()

            @around_task
            def hook(call):
                yield from range(count)

            self.assertRaisesRegex(hooks.HookError, "the hook hook " + message, self.run_task)

    def test_context_manager(self):
        @around_task
        @contextlib.contextmanager
        def hook(call):
            yield
            self.events.append("after")

        self.run_task()
        self.assertEqual(self.events, ["task", "after"])

    def test_wrong_functions(self):
        async def waits():
            pass

        self.assertRaisesRegex(TypeError, "not an async def", on_worker_start, waits)
        self.assertRaisesRegex(TypeError, "must take no arguments", on_worker_start, lambda x: None)
        self.assertRaisesRegex(TypeError, "must take one argument", around_task, lambda: None)
        self.assertRaisesRegex(TypeError, "needs a yield", around_task, lambda call: None)

    def test_start_and_stop(self):
        @on_worker_start
        def pool():
            self.events.append("open")
            yield
            self.events.append("close")

        self.assertEqual(self.events, [])
        hooks.worker_started()
        on_worker_start(lambda: self.events.append("late"))
        hooks.worker_stopping()
        self.assertEqual(self.events, ["open", "late", "close"])

        on_worker_start(lambda: 1 / 0)
        self.assertRaisesRegex(hooks.HookError, "has failed: ZeroDivisionError", hooks.worker_started)
        self.assertEqual(self.events[3:], ["open", "late", "close"])

    def test_reload_replaces_a_hook(self):
        for version in 1, 2:
            exec("@on_worker_start\ndef start(): events.append(%d)" % version, {**globals(), "events": self.events})
        hooks.worker_started()
        self.assertEqual(self.events, [2])


if __name__ == "__main__":
    unittest.main()
