"""The trace and the option after, on clusters that take them and on those that do not."""

import sys
import types
import unittest
from unittest import mock

from fake import Handler
from with_node import TestWithNode, add

from pytasks import workflow

TRACE = "00-%s-%s-01" % ("0" * 31 + "a", "0" * 15 + "b")


class TracingTest(TestWithNode):
    def setUp(self):
        super().setUp()
        self.is_new, self.headers = True, []
        end_headers = Handler.end_headers

        def with_header(handler):
            self.headers.append((handler.path, handler.headers["traceparent"]))
            if self.is_new:
                handler.send_header("Pytasks-Values", "exact")
            end_headers(handler)

        self.patch("fake.Handler.end_headers", with_header)
        self.span = types.SimpleNamespace(is_valid=True, trace_id=10, span_id=11, trace_flags=1)
        trace = mock.Mock(**{"get_current_span.return_value.get_span_context.return_value": self.span})
        sys.modules["opentelemetry.trace"] = trace
        self.addCleanup(sys.modules.pop, "opentelemetry.trace")

    def test_each_call_has_its_own_trace(self):
        first, chosen = add.submit(1), add.options(traceparent="mine").submit(2)
        self.span.is_valid = False
        last = add.submit(3)
        self.assertEqual([self.sent(one).get("traceparent") for one in (first, chosen, last)], [TRACE, "mine", None])

    def test_workflow(self):
        with workflow("flow"):
            add.submit(1)
        self.assertIn(("/workflows", TRACE), self.headers)

    def test_after(self):
        first = add.submit(1)
        self.assertEqual(self.sent(add.options(after=[first, "other"]).submit(2))["after"], [first.id, "other"])
        self.assertRaisesRegex(TypeError, "use a TaskFuture, the id", add.options(after=[add]).submit, 1)

    def test_earlier_release(self):
        self.is_new = False
        self.assertNotIn("traceparent", self.sent(add.submit(1)))
        self.node.level = 2
        self.assertIn("Upgrade all of its nodes", str(add.options(after="other").submit(1).exception(60)))


if __name__ == "__main__":
    unittest.main()
