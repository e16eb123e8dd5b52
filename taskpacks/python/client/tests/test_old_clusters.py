"""Calls that need tags or settings, on clusters that may not take them."""

import array
import contextlib
import gc
import hashlib
import io
import math
import unittest
import warnings
import weakref

from fake import Handler
from with_node import TestWithNode, add

import pytasks
from pytasks import ClusterError, task
from pytasks._base import notices
from pytasks._calls import received
from pytasks._calls.submission import Submission


@task(name="x.main.wait", exact=True)
def exact(value):
    pass


class TagsTest(TestWithNode):
    def setUp(self):
        super().setUp()
        self.has_tags = False
        end_headers = Handler.end_headers

        def with_header(handler):
            if self.has_tags:
                handler.send_header("Pytasks-Values", "exact")
            end_headers(handler)

        self.patch("fake.Handler.end_headers", with_header)
        self.node.level = 2

    def test_first_call_that_needs_tags_asks(self):
        self.has_tags, value = True, [(1,)]
        futures = [exact.submit(value), exact.submit(value)]
        value.clear()
        for future in futures:
            self.assertEqual(self.sent(future)["args"], {"value": [{"$pytasks": "tuple", "value": [1]}]})
        self.assertEqual(self.node.count("/whoami"), 1)

    def test_plain_call_does_not_ask(self):
        self.assertEqual((add.remote(1), self.node.count("/whoami")), (2, 0))

    def test_old_cluster_gets_json_until_it_is_upgraded(self):
        received.shown.clear()
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            self.assertEqual(self.sent(add.submit(1, math.inf))["args"], {"x": 1, "y": None})
        self.assertIn("arrives as null", str([str(warning.message) for warning in caught]))
        self.assertIn("Upgrade all of its nodes", str(exact.submit((1,)).exception(60)))
        self.has_tags = True
        self.assertIn("$pytasks", self.sent(exact.submit((1,)))["args"]["value"])

    def test_proxy_that_removes_the_header(self):
        for self.node.level in 3, 4, None:  # without a level, the node does not show /cluster
            received.shown.clear()
            with warnings.catch_warnings(record=True) as caught:
                warnings.simplefilter("always")
                errors = [call.exception(60) for call in (exact.submit((1,)), add.options(after=["a"]).submit(1))]
                self.sent(add.submit(1, math.inf))
            for text in map(str, [*errors, caught[0].message]):
                self.assertIn("Let your proxy pass the header Pytasks-Values", text)
                self.assertNotIn("upgrade", text.lower())

    def test_future_has_the_error_if_no_node_answers(self):
        self.node.close()
        for future in add.submit(math.inf), exact.submit((1,)), exact.submit(bytes(1 << 20)):
            self.assertIsInstance(future.exception(60), ClusterError)
            self.assertIn("Cannot reach", str(future.exception()))

    def test_calls_fail_together_if_no_node_answers(self):
        self.patch("pytasks._transport.nodes.ASK_AFTER", 3600)
        ask = self.patch("pytasks._transport.features.ask", side_effect=ClusterError("Cannot reach the node"))
        futures = [exact.submit((n,)) for n in range(3)]
        errors = [*exact.map([(1,), (2,)], errors="return"), *(future.exception() for future in futures)]
        self.assertEqual((list(map(str, errors)), ask.call_count), (["Cannot reach the node"] * 5, 1))
        ask.side_effect = lambda nodes: setattr(nodes, "has_tags", True)
        self.assertIn("$pytasks", self.sent(exact.submit((1,)))["args"]["value"])

    def test_uploaded_value_needs_no_garbage_collection(self):
        gc.disable()
        self.addCleanup(gc.enable)
        self.patch("fake.Handler.do_POST", lambda handler: handler.answer(200, {"$file": digest}))
        content = array.array("B", b"a")
        digest, is_kept = hashlib.sha256(content).hexdigest(), weakref.ref(content)
        pytasks.cluster._queue.nodes.upload(pytasks.File._of_buffers([content], "value.bin"))
        del content
        self.assertIsNone(is_kept())

    def test_node_catches_up_for_a_user_who_may_only_submit(self):
        handle = Handler.do_GET

        def get(handler):
            if handler.path == "/cluster":
                return handler.error(403, "forbidden", "No.")
            if handler.path == "/schedules":
                self.has_tags = True
                handler.answer(200, {"schedules": []})
            else:
                handle(handler)

        self.patch("fake.Handler.do_GET", get)
        self.assertTrue(pytasks.cluster._queue.nodes.takes_tags())

    def test_settings_that_the_user_may_not_send(self):
        batch = Handler.batch

        def refuse(handler, tasks, fault):
            if any("$settings" in call["args"] and call["type"] == "x.main.add" for call in tasks):
                return handler.error(403, "forbidden", "This call of x.main.add sets variables of the script, so ...")
            batch(handler, tasks, fault)

        self.patch("fake.Handler.batch", refuse)
        settings = {"$settings": {"values": {"__main__:STEPS": {"id": "a"}}}}
        calls = [("add", {"x": 1, **settings}), ("add", {"x": 2}), ("wait", settings)]
        notices._told.clear()
        with contextlib.redirect_stderr(io.StringIO()) as printed:
            futures = [pytasks.cluster._submit(Submission.of({"type": "x.main." + n, "args": a})) for n, a in calls]
            self.assertEqual([self.sent(future)["args"] for future in futures], [{"x": 1}, {"x": 2}, settings])
        self.assertRegex(printed.getvalue(), "^pytasks: add uses STEPS, which may differ .* packs:write\n$")


if __name__ == "__main__":
    unittest.main()
