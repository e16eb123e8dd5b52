"""The client repeats nothing in vain or without a pause, leaves no future pending, and its cost stays the same."""

import concurrent.futures
import decimal
import gc
import json
import queue
import random
import sys
import tempfile
import threading
import time
import unittest
import unittest.mock

from with_node import TestWithNode, add, wait

import pytasks
from pytasks import ClusterError, File, cluster, workflow
from pytasks._base import json_text
from pytasks._calls import watcher
from pytasks._transport.transfer import Content
from pytasks._values import plain


class TimeOfTest:
    """Replaces the module time with a clock. Threads of earlier tests may still repeat requests: they keep time."""

    def __init__(self, clock):
        self.clock, self.earlier = clock, set(threading.enumerate()) - {threading.current_thread()}

    def __getattr__(self, name):
        return getattr(time if threading.current_thread() in self.earlier else self.clock, name)


class Loops(TestWithNode):
    def setUp(self):
        super().setUp()
        self.pauses = []
        self.clock = unittest.mock.Mock(monotonic=self.now, sleep=self.pauses.append)
        self.patch("pytasks._transport.backoff.time", TimeOfTest(self.clock))

    def now(self):
        return sum(self.pauses)

    def test_batch_that_never_fits(self):
        self.node.max_batch = 7
        self.assertEqual(list(add.map(range(200))), list(range(1, 201)))
        self.assertEqual([task["args"]["x"] for task in self.node.tasks.values()], list(range(200)))

    def test_batch_with_unknown_outcome_is_not_split_at_once(self):
        self.node.faults = [(503, "unknown"), (429, "queue_full")]
        cluster._queue.nodes.request("GET", "/packs/x", divisible=True)
        self.assertEqual(self.node.count("/packs/x"), 3)

    def test_full_queue(self):
        self.node.faults = [(429, "queue_full")] * 40
        with self.assertLogs("pytasks") as logs:
            self.assertEqual(add.remote(1), 2)
        self.assertEqual((len(self.pauses), len(logs.output)), (40, 1))

    def test_other_limits_end(self):
        self.node.faults = [(429, "too_many_requests")] * 100
        pytasks.connect(self.node.url, user="ann", password="wrong")
        with self.assertRaisesRegex(ClusterError, "Not now"):
            add.remote(1)

    def test_results_that_never_arrive(self):
        self.patch("pytasks._transport.backoff.STREAM_PATIENCE", 5)
        for answer in b"", b'{"id":"cut off', b'{"code":"no_leader","message":"no"}\n':
            self.node.wait_answers = [answer] * 100
            self.assertRegex(str(add.submit(1).exception(30)), "breaks every time")
            self.assertGreater(len(self.node.wait_answers), 80)

    def test_results_after_broken_answers(self):
        self.node.wait_answers = [b"", b'{"id":"cut off', b'{"code":"token_expired","message":"no"}\n']
        self.assertEqual(add.remote(1), 2)
        self.assertEqual(self.pauses, [0.05, 0.1, 0.2])

    def test_answer_of_another_program(self):
        self.node.wait_answers = [b"<html>\n"]
        self.assertRegex(str(add.submit(1).exception(30)), "not from a pytasks node")

    def test_items_that_never_arrive(self):
        self.patch("pytasks._transport.backoff.STREAM_PATIENCE", 5)
        self.node.items = [b'{"item":1}\n'] * 100
        items = add.stream(1)
        self.assertEqual(next(items), 1)
        self.assertRaisesRegex(ClusterError, "breaks every time", next, items)
        self.assertGreater(len(self.node.items), 80)

    def test_events_without_waiting(self):
        def pause(seconds):
            self.node.events.append({"id": 0})

        self.clock.sleep = pause
        self.assertEqual(next(cluster.events()), {"id": 0})
        self.assertEqual(self.node.count("/events"), 3)

    def test_workflow_without_waiting(self):
        with workflow("w") as flow:
            add.submit(1)
        answers = [{"status": status, "steps": []} for status in ("STARTED", "STARTED", "SUCCESS")]
        with unittest.mock.patch.object(flow, "_ask", side_effect=answers):
            self.assertEqual((flow.wait(), len(self.pauses)), ("SUCCESS", 2))


class Values(TestWithNode):
    def test_long_integers(self):
        draw = random.Random(1)
        for bits in 1, 1990, 2010, 14_000, 14_400, 50_000:
            for number in draw.getrandbits(bits), -draw.getrandbits(bits), 10 ** (bits // 3):
                value = {"a": [number, True, None, 1.5, "1"]}
                text = '{"a":[%s,true,null,1.5,"1"]}' % decimal.Decimal(number)
                self.assertTrue(plain.encode(value) == text and json_text.loads(text) == value, bits)

    def test_long_integer_as_result_and_item(self):
        digits = b"1" + b"0" * 5000
        self.node.wait_answers = [b'{"id":"a","status":"SUCCESS","result":%s}\n' % digits]
        self.node.items = [b'{"item":%s}\n{"status":"SUCCESS"}\n' % digits]
        future = add.options(id="a").submit(1)
        self.assertTrue([future.result(30)] == list(future.items()) == [10**5000])

    def test_refused_long_integer(self):
        self.node.faults = [(403, "forbidden")]
        self.assertEqual(add.submit(10**5000).exception(30).status, 403)

    def test_unreadable_result_fails_only_its_future(self):
        deep = b"[" * 200_000 + b"]" * 200_000
        self.node.wait_answers = [
            b'{"id":"a","status":"SUCCESS","result":%s}\n{"id":"b","status":"SUCCESS"}\n'
            b'{"id":"c","status":"SUCCESS","result":3}\n' % deep
        ]
        futures = [pytasks.TaskFuture(cluster._queue, id=id) for id in "abc"]
        cluster._queue.watcher.add(futures)
        self.assertRegex(str(futures[0].exception(30)), "cannot read the result")
        self.assertIsInstance(futures[1].exception(30), KeyError)
        self.assertEqual(futures[2].result(30), 3)

    def test_too_large(self):
        self.node.max_body = 50_000
        for size in 60_000, 900_000, 20_000_000:
            futures = [add.submit(1), wait.submit("x" * size), add.submit(2)]
            self.assertRegex(str(futures[1].exception(30)), "x.main.wait is too large.* 50000 bytes.*pytasks.File")
            self.assertEqual((futures[0].result(30), futures[2].result(30)), (2, 3))
        with self.assertRaisesRegex(ClusterError, "50000 bytes"), workflow("w"):
            wait.submit("x" * 20_000_000)
        with tempfile.NamedTemporaryFile() as file:
            file.truncate(20_000_000)
            with self.assertRaisesRegex(ClusterError, "50000 bytes"):
                wait.submit(File(file.name))

    def test_large_body_that_fits(self):
        self.assertEqual(len(self.sent(wait.submit("x" * 3_000_000))["args"]["n"]), 3_000_000)

    def test_proxy_that_ignores_expect(self):
        self.patch("pytasks._transport.connection.CONSENT_TIMEOUT", 0.01)
        self.patch("fake.Handler.handle_expect_100", return_value=True)
        self.test_large_body_that_fits()

    def test_file_that_shrinks(self):
        with tempfile.NamedTemporaryFile() as file:
            with self.assertRaisesRegex(ValueError, "it has become shorter"):
                cluster._queue.nodes.open("POST", "/files", Content(file.name, 100), {"Content-Length": "100"})

    def test_small_limit_for_bodies(self):
        self.node.max_body = 1000
        self.assertEqual(list(add.map(range(3))), [1, 2, 3])
        futures = [pytasks.TaskFuture(cluster._queue, id="%0100d" % n) for n in range(30)]
        cluster._queue.watcher.add(futures)
        self.assertEqual({future.exception(30).status for future in futures}, {404})


class Callbacks(TestWithNode):
    def test_of_a_dropped_future(self):
        called = queue.Queue()
        future = wait.submit()
        id = future.id
        future.add_done_callback(called.put)
        del future
        add.remote(1)
        gc.collect()
        self.node.cancel(id)
        self.assertEqual(called.get(timeout=30).id, id)

    def after(self, first, callback):
        """Runs a callback in the thread that finishes a future."""
        added = threading.Event()
        post = cluster._queue.submitter.post
        with unittest.mock.patch.object(cluster._queue.submitter, "post", lambda batch: added.wait(30) and post(batch)):
            add.submit(first).add_done_callback(callback)
            added.set()
            self.flush()

    def test_that_waits_for_a_task(self):
        results = queue.Queue()
        for first in 1, "bad":
            for call in lambda: add.remote(5), lambda: sum(add.map([5])), lambda: add.submit(5).id and 6:
                self.after(first, lambda future: results.put((future.exception() is None, call())))
                self.assertEqual(results.get(timeout=30), (first == 1, 6))

    def test_that_exits(self):
        log = self.patch("pytasks._calls.future.log")
        for first in 1, "bad":
            self.after(first, lambda future: sys.exit(future.exception()))
            self.assertEqual(add.submit(1).result(30), 2)
        self.assertTrue(log.exception.called)


class Cost(TestWithNode):
    def submit_many(self):
        futures = []
        for _ in range(8):
            futures += [wait.submit() for _ in range(400)]
            self.flush()
        return futures

    def test_dropped_futures(self):
        self.submit_many()
        future = add.submit(1)
        self.flush()  # a direct call would not involve the watcher
        future.result(30)
        with cluster._queue.watcher.lock:
            self.assertLessEqual(sum(len(stream.watches) for stream in cluster._queue.watcher.streams), 400)

    def test_kept_futures(self):
        kept = self.submit_many()
        for _ in range(20):
            future = add.submit(1)
            future.result(30)
            asked = max(len(ids) for ids in self.node.waits if future.id in ids)
            self.assertLessEqual(asked, watcher.FEW_IDS + 1)
        for future in kept:
            self.node.cancel(future.id)
        self.assertEqual(concurrent.futures.wait(kept, 30).not_done, set())


class Tokens(TestWithNode):
    def test_refused_token_is_replaced_once(self):
        pytasks.connect(self.node.url, user="ann", password="right")
        add.remote(1)
        self.node.faults = [401]
        self.assertEqual((add.submit(1).result(30), self.node.logins), (2, 2))
        self.node.faults = [401, None, 401]
        self.assertEqual((add.submit(1).exception(30).status, self.node.logins), (401, 3))

    def test_token_is_renewed_while_waiting(self):
        claims = json.dumps({"iat": time.time() - 3000, "exp": time.time() + 600})
        old = "a.%s.b" % plain.simplify_bytes(claims.encode())
        pytasks.connect(self.node.url, token=old)
        add.remote(1)
        add.remote(1)
        tokens = [token for _, path, token in self.node.requests if path in ("/task", "/tasks/batch", "/token")]
        self.assertEqual([token == "Bearer " + old for token in tokens], [True, True, False])


if __name__ == "__main__":
    unittest.main()
