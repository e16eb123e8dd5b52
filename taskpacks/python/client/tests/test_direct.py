"""A call that its own thread sends runs once, and behaves like any other."""

import _thread
import concurrent.futures
import contextlib
import io
import queue
import signal
import threading
import time
import unittest

from with_node import TestWithNode, add, wait

from pytasks import cluster
from pytasks._base import runtime
from pytasks._calls import submitter
from pytasks._transport import shortcut


class WithDirectCalls(TestWithNode):
    """Has an idle connection, and lets no timer decide which thread sends a task."""

    def setUp(self):
        super().setUp()
        self.patch("pytasks._transport.nodes.Nodes.learn", lambda nodes: None)  # its thread would take the connection
        self.patch("pytasks._calls.submitter.DIRECT_WAIT", 30)
        self.submitter = cluster._queue.submitter
        cluster._queue.nodes.request("GET", "/packs/x")
        wait_for_work = self.submitter.wait_for_work

        def only_when_urgent():
            self.submitter.is_urgent = self.submitter.is_urgent and bool(self.submitter.gathered)
            self.submitter.changed.wait_for(lambda: self.submitter.is_urgent)
            return wait_for_work()

        self.submitter.wait_for_work = only_when_urgent

    def posts(self):
        return [path for method, path, _ in self.node.requests if method == "POST"]

    def statuses(self):
        return [task["status"] for task in self.node.tasks.values()]

    def when_queued(self, action):
        """Calls action in another thread once the node has a task."""
        def run():
            with self.node.changed:
                self.node.changed.wait_for(lambda: self.node.tasks, 30)
            action()

        thread = threading.Thread(target=run)
        self.addCleanup(thread.join)
        thread.start()


class Answers(WithDirectCalls):
    def test_success(self):
        future = add.submit(1)
        self.assertEqual((future.result(), future.exception(), future.status), (2, None, "SUCCESS"))
        self.assertEqual(([future.id], self.posts()), (list(self.node.tasks), ["/task"]))

    def test_long_answer(self):
        self.node.extra = {"result": "x" * 500_000}
        self.assertEqual((len(add.remote(1)), self.posts()), (500_000, ["/task"]))

    def test_slow_task(self):
        self.patch("pytasks._calls.submitter.DIRECT_WAIT", 0.001)
        self.node.wait_answers = [b'{"id":"a","status":"SUCCESS","result":7}\n']
        self.assertEqual((wait.options(id="a").remote(), self.posts()), (7, ["/task", "/tasks/wait"]))

    def test_warning(self):
        self.node.extra = {"warnings": ["careful"]}
        with contextlib.redirect_stderr(io.StringIO()) as printed:
            add.remote(1)
        self.assertEqual((printed.getvalue(), self.posts()[0]), ("pytasks: careful\n", "/task"))

    def test_refusal(self):
        self.assertRaisesRegex(TypeError, "x is wrong", add.remote, "bad")
        self.assertEqual((self.posts(), self.statuses()), (["/task", "/task", "/tasks/batch"], []))

    def test_runs_once(self):
        self.patch("pytasks._calls.submitter.DIRECT_PAUSE", 0)
        for count, fault in enumerate(["drop", "answer lost", "half an answer", 503, (429, "queue_full")], 1):
            self.flush()
            cluster._queue.nodes.request("GET", "/packs/x")
            self.node.faults = [fault, fault]
            self.assertEqual((add.remote(1), len(self.node.tasks)), (2, count), fault)
        self.assertNotIn("/tasks/batch", self.posts())

    def test_unknown_outcome_gets_no_new_key(self):
        self.node.faults = ["answer lost", (500, "internal")]
        self.assertEqual((add.submit(1).exception().status, self.posts()), (500, ["/task", "/task"]))


class Interruptions(WithDirectCalls):
    def on_signal(self, handler):
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, handler))
        self.when_queued(lambda: signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1))

    def test_ctrl_c(self):
        self.when_queued(_thread.interrupt_main)
        self.assertRaises(KeyboardInterrupt, wait.remote)
        self.assertEqual((self.statuses(), self.posts()[:2]), (["REVOKED"], ["/task", "/task"]))

    def test_timeout_from_a_signal(self):
        def expire(*_):
            raise TimeoutError("timed out")

        self.on_signal(expire)
        future = wait.submit()
        self.assertRaises(TimeoutError, future.result)
        self.assertEqual((future.status, self.statuses()), ("STARTED", ["STARTED"]))

    def test_cancel_in_a_signal_handler(self):
        future = wait.submit()
        self.on_signal(lambda *_: future.cancel())
        self.assertRaises(concurrent.futures.CancelledError, future.result)
        self.assertEqual(self.statuses(), ["REVOKED"])

    def test_cancel_in_another_thread(self):
        future = wait.submit()
        self.when_queued(future.cancel)
        self.assertRaises(concurrent.futures.CancelledError, future.result)
        self.assertEqual(self.statuses(), ["REVOKED"])

    def test_later_task_does_not_overtake(self):
        def overtaken(*args, exchange=shortcut.exchange):
            add.submit(2).result(30)
            return exchange(*args)

        self.patch("pytasks._transport.shortcut.exchange", overtaken)
        self.assertEqual(add.remote(1), 2)
        self.assertEqual([task["args"]["x"] for task in self.node.tasks.values()], [1, 2])


class OtherCalls(WithDirectCalls):
    def test_callback_runs_in_another_thread(self):
        threads, future = queue.Queue(), add.submit(1)
        with self.node.changed:  # so that the task does not finish before it has the callback
            future.add_done_callback(lambda _: threads.put(threading.current_thread()))
        future.result()
        self.assertIsNot(threads.get(timeout=30), threading.current_thread())

    def test_inside_a_task(self):
        self.patch("pytasks._base.runtime.runtime.current", return_value=runtime.Call("a", 1, "n"))
        self.assertEqual((add.remote(1), self.posts()), (2, ["/tasks/batch", "/tasks/wait"]))

    def test_task_that_nobody_waits_for(self):
        """It is sent although submit does not wake the thread."""
        del self.submitter.wait_for_work
        end, future = time.monotonic() + 30, None
        while future is None and time.monotonic() < end:
            add.remote(1)
            with self.submitter.lock:
                self.submitter.streak += submitter.STREAK
                future = add.submit(2) if self.submitter.is_ticking else None
        self.assertEqual(concurrent.futures.wait([future], 30).done, {future})


if __name__ == "__main__":
    unittest.main()
