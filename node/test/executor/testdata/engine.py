"""What all ways to make calls have in common: their futures, how short calls travel, cancelling, and waiting."""

import asyncio
import concurrent.futures
import dataclasses
import json
import os
import pathlib
import queue
import tempfile
import time
import unittest
import uuid
from concurrent.futures.process import BrokenProcessPool

import pytasks
from pytasks import File, task

SLOTS = 8  # of the node


@dataclasses.dataclass
class Point:
    x: int


@task
def nothing():
    pass


def wait_at(gate):
    while gate and not list(pytasks.cluster.tasks(tag=gate)):
        time.sleep(0.02)


def step(value, gate=""):
    wait_at(gate)
    if value == "crash":
        os._exit(1)
    if value == "grow":
        held = b"x" * (600 << 20)
        time.sleep(60)
        return len(held)
    return 1 / value if value == 0 else value


def task_id(*_):
    return pytasks.current().id


@task(exact=True)
def give(value, gate=""):
    return step(value, gate)


@task
def describe(point: Point, more: list, file: File) -> list:
    return [type(point).__name__, point.x, more, file.read_text()]


@task
def chance(_=None):
    return uuid.uuid4().hex


@task(cpu=SLOTS)
def parent(way: str) -> int:
    future, finished = give.submit(7), queue.Queue()
    if way == "as_completed":
        next(concurrent.futures.as_completed([future]))
    elif way == "wait":
        concurrent.futures.wait([future])
    elif way == "callback":
        future.add_done_callback(finished.put)
        finished.get()
    elif way == "wrap_future":
        async def main():
            await asyncio.wrap_future(future)

        asyncio.run(main())
    elif way == "spinning":
        while not future.done():
            pass
    elif way == "status":
        while future.status != "SUCCESS":
            pass
    elif way == "id":
        id, future = future.id, None
        while not pytasks.cluster.task(id).done():
            time.sleep(0.05)
        future = pytasks.cluster.task(id)
    while not future.done():
        time.sleep(0.01)
    return future.result()


class Case(unittest.TestCase):
    def setUp(self):
        self.tag, self.gate = uuid.uuid4().hex, uuid.uuid4().hex
        self.addCleanup(self.open_gate)

    def pool(self, *args, **options):
        pool = pytasks.Executor(*args, tags=[self.tag], **options)
        self.addCleanup(pool.shutdown)
        self.addCleanup(pool.terminate_workers)
        return pool

    def open_gate(self):
        nothing.options(tags=[self.gate], cpu=0.001).submit().id

    def statuses(self):
        return sorted(task.status for task in pytasks.cluster.tasks(tag=self.tag))

    def wait_for(self, statuses):
        while self.statuses() != statuses:
            time.sleep(0.02)


class MixedFutures(Case):
    def test_a_pool_takes_the_future_of_a_task(self):
        pool, point = self.pool(), give.submit(Point(3), self.gate)
        futures = [pool.submit(repr, point), pool.submit(repr, {"in": [point]})]
        mapped = pool.map(repr, [point, 4])
        self.open_gate()
        point.result().x = 5  # too late for the calls so far
        self.assertEqual([future.result() for future in futures], ["Point(x=3)", "{'in': [Point(x=3)]}"])
        self.assertEqual((list(mapped), pool.submit(repr, point).result()), (["Point(x=3)", "4"], "Point(x=5)"))

    def test_a_task_takes_the_future_of_a_pool(self):
        point, number = self.pool().submit(step, Point(3), self.gate), give.submit(4, self.gate)
        with tempfile.TemporaryDirectory() as folder:
            path, more = pathlib.Path(folder, "in.txt"), [number, self.pool().submit(abs, -1)]
            path.write_text("then")
            future = describe.submit(point, more, File(path))
            more.append("later")
        last = give.submit([future])
        self.assertEqual((future.running(), future.status), (False, "SCHEDULED"))
        self.open_gate()
        point.result().x = 5
        self.assertEqual(last.result(), [["Point", 3, [4, 1], "then"]])

    def test_a_map_of_a_task_takes_them(self):
        pool = self.pool()
        results = give.map([pool.submit(abs, -n) for n in range(1, 4)], gate=pool.submit(str))
        self.assertEqual(list(results), [1, 2, 3])

    def test_failures_and_cancellations_cross_over(self):
        pool = self.pool(1)
        failing, unsent = pool.submit(step, 0, self.gate), pool.submit(abs, 1)
        failed, cancelled = pool.submit(abs, give.submit(failing)), pool.submit(abs, give.submit(unsent))
        own = give.submit(failing)
        self.assertEqual((unsent.cancel(), own.cancel()), (True, True))
        self.open_gate()
        self.assertRaises(ZeroDivisionError, failed.result)
        unread = give.submit(failing)
        self.assertEqual(give.options(after=[own, unread]).remote(2), 2)
        self.assertEqual((own.status, unread.status, unread.exception()), ("REVOKED", "FAILURE", failing.exception()))
        self.assertRaises(concurrent.futures.CancelledError, cancelled.result)
        self.assertRaises(ZeroDivisionError, pool.submit(abs, give.submit(0)).result)

    def test_a_named_run_reuses_a_result_only_with_its_inputs(self):
        def start():
            pytasks._runs.names.named.clear()
            with pytasks.run(self.tag), pytasks.Executor() as pool:
                futures = [chance.submit()]
                futures += [chance.submit(futures[0]), pool.submit(task_id, futures[0])]
                futures.append(chance.submit(futures[2]))
                return futures[0].id, [future.result() for future in futures]

        id, before = start()
        self.assertEqual(start(), (id, before))
        pytasks.cluster._queue.nodes.request("DELETE", "/task/" + id)
        self.assertFalse(set(start()[1]) & set(before))


class ShortCalls(Case):
    def warm(self, submit):
        for _ in range(3):
            concurrent.futures.wait([submit(step, 1) for _ in range(50)])

    def test_they_share_tasks(self):
        pool = self.pool()
        futures = [pool.submit(function, n) for n in range(1, 1001) for function in (task_id, step)]
        self.assertEqual([future.result() for future in futures[1::2]], list(range(1, 1001)))
        # How many share one depends on the load of the machine. The client's test_engine.py checks the sizes.
        self.assertLess(len({future.result() for future in futures[::2]}), 900)

    def test_a_limit_counts_each_call(self):
        pool = self.pool(limit={"key": self.tag, "running": 1})
        self.assertEqual(len({future.result() for future in [pool.submit(task_id) for _ in range(100)]}), 100)

    def together(self, pool, *calls):
        """Submits calls of step that wait for the only worker."""
        self.warm(pool.submit)
        gate = uuid.uuid4().hex
        pool.submit(wait_at, gate)
        futures = [pool.submit(step, *call) for call in calls]
        nothing.options(tags=[gate]).submit()
        return futures

    def test_each_has_its_own_outcome(self):
        first, failed, last = self.together(self.pool(1), [1], [0], [[3]])
        self.assertEqual((first.result(), type(failed.exception()), last.result()), (1, ZeroDivisionError, [3]))

    def test_a_call_takes_the_result_of_one(self):
        pool = self.pool(1)
        first, slow = self.together(pool, [[1]], [2, self.gate])
        while not first._sent and not first.done():  # with a task of its own, the cluster would pass its result on
            time.sleep(0.001)
        both = self.pool().submit(repr, [first, slow])
        first.result().append("later")
        self.open_gate()
        self.assertEqual(both.result(), "[[1], 2]")

    def counts(self):
        run = json.loads(pytasks.cluster._queue.nodes.read("GET", "/runs/" + self.tag))
        return {name: count for name, count in run["calls"].items() if count}

    def wait_for_counts(self, **want):
        end = time.monotonic() + 60
        while self.counts() != want and time.monotonic() < end:
            time.sleep(0.05)
        self.assertEqual(self.counts(), want)

    def test_a_slow_one_holds_up_no_other(self):
        before, slow, after = self.together(self.pool(1, run=self.tag), [1], [2, self.gate], [3])
        self.assertEqual(before.result(), 1)
        while not slow.running():
            time.sleep(0.02)
        self.assertEqual((slow.cancel(), after.cancel()), (False, True))  # after waits for the worker again
        self.wait_for_counts(total=154, done=152, running=1, cancelled=1)
        self.open_gate()
        self.assertEqual(slow.result(), 2)
        self.wait_for_counts(total=154, done=153, cancelled=1)

    def test_the_others_go_on_after_one_is_cancelled(self):
        pool = self.pool(run=self.tag, cpu=SLOTS)
        self.warm(pool.submit)
        blocker = give.options(cpu=SLOTS - 0.5).submit(1, self.gate)
        while not blocker.running():
            time.sleep(0.02)
        futures = [pool.submit(step, n) for n in range(1, 201)]
        while not (shared := [f for f in futures if f._sent and len(f._sent.calls) > 1 and f._sent.future.id]):
            time.sleep(0.02)
        self.assertTrue(shared[0].cancel())
        self.open_gate()
        self.assertEqual([one.cancelled() or one.result() for one in futures], [
            one is shared[0] or n for n, one in enumerate(futures, 1)
        ])
        self.wait_for_counts(total=350, done=349, cancelled=1)

    def test_only_the_call_fails_that_runs_out_of_memory(self):
        first, failed, last = self.together(self.pool(1, run=self.tag, memory="300MB"), [1], ["grow"], [3])
        self.assertEqual((first.result(), failed.exception().reason, last.result()), (1, "memory", 3))
        self.wait_for_counts(total=154, done=153, failed=1)

    def test_a_crash_fails_only_its_call_of_a_pool(self):
        with pytasks.Pool(1, run=self.tag) as pool:
            pool.map(step, range(1, 200))
            pool.apply_async(wait_at, [self.gate])
            first, crashed, last = (pool.apply_async(step, [value]) for value in (1, "crash", 3))
            self.open_gate()
            self.assertRaises(BrokenProcessPool, crashed.get)
            self.assertEqual((first.get(), last.get()), (1, 3))
        self.wait_for_counts(total=203, done=202, failed=1)


class Cancelling(Case):
    def test_a_call_that_waits_for_its_input(self):
        pool = self.pool()
        first = pool.submit(step, 1, self.gate)
        second = pool.submit(abs, first)
        third, other = pool.submit(abs, second), pool.submit(abs, first)
        self.wait_for(["SCHEDULED"] * 3 + ["STARTED"])
        self.assertEqual((first.running(), first.cancel()), (True, False))
        self.assertEqual((second.running(), second.cancel()), (False, True))
        self.assertRaises(concurrent.futures.CancelledError, third.result)
        self.open_gate()
        self.assertEqual((other.result(), self.statuses()), (1, ["REVOKED", "REVOKED", "SUCCESS", "SUCCESS"]))

    def test_a_call_that_waits_for_a_node(self):
        future = self.pool(gpu=64).submit(abs, 1)
        self.wait_for(["PENDING"])
        self.assertEqual((future.running(), future.cancel(), self.statuses()), (False, True, ["REVOKED"]))

    def test_a_call_that_shares_a_waiting_task(self):
        pool = self.pool(1, cpu=SLOTS)
        ShortCalls.warm(self, pool.submit)
        release, hog = uuid.uuid4().hex, give.options(cpu=SLOTS - 1, priority=9)
        hog.remote(1)  # its priority counts only once the leader knows that the node has its code
        first = pool.submit(wait_at, self.gate)
        futures = [pool.submit(step, n) for n in range(1, 51)]
        while not first.running():
            time.sleep(0.02)
        hog.submit(1, release).id
        self.open_gate()
        first.result()
        while "PENDING" not in self.statuses():
            self.assertFalse(futures[-1].done(), "the calls have not waited")
            time.sleep(0.02)
        self.assertEqual([future.cancel() for future in futures[1:-1]], [True] * 48)
        nothing.options(tags=[release]).submit()
        self.assertEqual([futures[0].result(), futures[1].cancelled(), futures[-1].result()], [1, True, 50])

    def test_shutdown_cancels_a_chain_and_lets_the_running_call_finish(self):
        for workers in None, 2:
            self.setUp()
            pool = self.pool(workers)
            futures = [pool.submit(step, 1, self.gate)]
            for _ in range(5):
                futures.append(pool.submit(abs, futures[-1]))
            self.wait_for(["SCHEDULED"] * 5 + ["STARTED"])
            pool.shutdown(wait=False, cancel_futures=True)
            concurrent.futures.wait(futures[1:])
            self.open_gate()
            self.assertEqual((futures[0].result(), [future.cancelled() for future in futures[1:]]), (1, [True] * 5))


class Waiting(Case):
    def test_each_way_lends_the_cpus(self):
        for way in "as_completed", "wait", "callback", "wrap_future", "id", "polling", "spinning", "status":
            self.assertEqual(parent.submit(way).result(120), 7, way)


if __name__ == "__main__":
    unittest.main()
