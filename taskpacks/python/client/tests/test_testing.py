"""What only the eager mode has. node/test/services compares the rest with a node."""

import asyncio
import concurrent.futures
import contextvars
import socket
import time
import threading
import unittest
from unittest import mock

import pytasks
from pytasks import ClusterError, cluster, current, task, workflow
from pytasks.testing import EagerTasks, eager

variable = contextvars.ContextVar("variable", default="unset")


@task
def add(x: int, y: int = 1):
    return x + y


@task
def count_down(n: int):
    if n:
        count_down.options(delay=60).submit(n - 1)


@task
def surroundings():
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        return variable.get(), pool.submit(current).result().id == current().id, asyncio.run(asyncio.sleep(0, "loop"))


@task
def clean_up(seconds: float):
    return current().parent


@task(on_abort=clean_up, timeout=0.001)
def slow(seconds: float):
    time.sleep(seconds)


@task
def interrupted():
    raise KeyboardInterrupt


@task(max_attempts=3)
def resumes():
    state = current().saved or {0: (0, b"x" * 100_000)}
    for n in range(state[0][0], 3):
        yield [n, current().attempt, len(state[0][1])]
        current().save({0: (n + 1, state[0][1])})
        if n < 2 and current().id:
            yield "after the checkpoint"
            raise OSError


@task
def saves_a_socket():
    with socket.socket() as connection:
        current().save([connection])


class EagerTest(EagerTasks, unittest.TestCase):
    def test_checkpoints(self):
        self.assertEqual(resumes.remote(), [[n, n + 1, 100_000] for n in range(3)])
        self.assertEqual(list(resumes()), [[n, 1, 100_000] for n in range(3)])
        self.assertRaisesRegex(TypeError, r"state\[0\] is a socket", saves_a_socket.remote)
        self.assertFalse(current().stopping)
        self.assertRaisesRegex(RuntimeError, "not stopping", current().move)

    def setUp(self):
        self.connect = mock.Mock(side_effect=AssertionError("a connection"))
        # The threads of earlier tests may still look for their nodes.
        earlier, real = set(threading.enumerate()) - {threading.current_thread()}, socket.socket.connect

        def connect(*args):
            return (real if threading.current_thread() in earlier else self.connect)(*args)

        patch = mock.patch.object(socket.socket, "connect", connect)
        patch.start()
        self.addCleanup(patch.stop)
        self.addCleanup(self.connect.assert_not_called)

    def test_record(self):
        add.options(delay="1h", tags="a").submit(1, y=2)
        count_down.submit(1)
        call, parent, child = self.tasks.calls
        self.assertEqual((call.type, call.args, call.result()), ("test_testing.main.add", {"x": 1, "y": 2}, 3))
        self.assertEqual((call.options, call.attempts), ({"delay": 3600, "tags": ["a"]}, 1))
        self.assertEqual((self.tasks.calls_of(count_down), child.parent), ([parent, child], parent.id))
        self.assertEqual([future.id for future in cluster.tasks(tag="a")], [call.id])
        self.assertEqual([future.args for future in cluster.tasks(parent=parent.id)], [{"n": 0}])

    def test_hold(self):
        with eager(run=False) as tasks:
            first, second, third = (add.submit(x) for x in range(3))
            self.assertTrue(second.cancel())
            self.assertEqual([call.status for call in tasks.calls], ["PENDING", "REVOKED", "PENDING"])
            tasks.run()
            self.assertEqual((first.done(), third.result(), list(add.map([5]))), (True, 3, [6]))
            held = add.submit(1)
        self.assertRaisesRegex(ClusterError, "has ended", held.result)
        self.assertEqual(self.tasks.calls, [])

    def test_after(self):
        later = add.options(after="first").submit(1)
        self.assertRaisesRegex(ClusterError, "waits for first", later.result)
        add.options(id="first").submit(2)
        self.assertTrue(later.done())

    def test_define(self):
        def charge(order: int):
            return "paid %d" % order

        with self.assertRaisesRegex(ClusterError, "has no code for billing.main.charge"):
            cluster.billing.main.charge.submit(1)
        self.tasks.define("billing.main.charge", charge)
        self.assertEqual(pytasks.Cluster("127.0.0.1:1").billing.main.charge.remote(1), "paid 1")
        self.assertRaises(TypeError, cluster.billing.main.charge.submit, "1")
        self.tasks.define("test_testing.main.add", lambda x: "replaced")
        self.assertEqual((add.remote(1), len(self.tasks.calls_of(add))), ("replaced", 1))

    def test_refused_call_fails_the_test(self):
        with self.assertRaisesRegex(ClusterError, "add was not submitted: x must be int"), eager():
            add.submit("1")

    def test_long_chains(self):
        count_down.submit(100)
        self.assertEqual([call.status for call in self.tasks.calls], ["SUCCESS"] * 101)
        count_down.submit(-1)
        self.assertIn("1000 times in a row", str(self.tasks.calls[-1].exception()))

    def test_surroundings_are_those_of_a_worker(self):
        async def caller():
            variable.set("set")
            return await surroundings.submit()

        with self.assertWarnsRegex(UserWarning, "tuple"):
            self.assertEqual(asyncio.run(caller()), ["unset", True, "loop"])
        self.assertEqual(current().id, "")

    def test_timeout_runs_the_handler(self):
        future = slow.submit(0.01)
        self.assertIsInstance(future.exception(), TimeoutError)
        self.assertEqual([call.result() for call in self.tasks.calls_of(clean_up)], [future.id])

    def test_interrupt_reaches_the_test(self):
        self.assertRaises(KeyboardInterrupt, interrupted.submit)

    def test_what_needs_a_cluster(self):
        with self.assertRaisesRegex(ClusterError, "cannot run workflows"), workflow("flow"):
            add.submit(add.submit(1))
        self.assertRaisesRegex(ClusterError, "cannot use schedules", list, cluster.schedules)
        self.assertRaisesRegex(ClusterError, "keeps no logs", add.submit(1).logs)
        self.assertRaisesRegex(RuntimeError, "starts no node", pytasks.local)
        with self.assertRaisesRegex(ClusterError, "pytasks.testing cannot"), pytasks.Executor() as pool:
            pool.submit(abs, -1).result(60)

    def test_order_of_bases(self):
        self.assertRaisesRegex(TypeError, "before the TestCase", type, "Wrong", (unittest.TestCase, EagerTasks), {})


if __name__ == "__main__":
    unittest.main()
