"""What a task costs the client, in requests and in calls of Python functions.

The limits are about a tenth above the counts. A feature that needs more should cost only the tasks that use it."""

import collections
import gc
import inspect
import itertools
import socket
import sys
import threading
import unittest

from test_direct import WithDirectCalls
from with_node import add, wait

from pytasks import cluster
from pytasks._base import interruptible
from pytasks._calls import submitter
from pytasks._calls.arguments import Parameters


class Counts(WithDirectCalls):
    def setUp(self):
        super().setUp()
        cluster._queue.nodes.has_tags = True
        self.calls = []
        self.functions = {"installed": cluster.x.main.add, "decorated": add}
        threading.setprofile(self.choose_thread)
        self.addCleanup(threading.setprofile, None)
        for function in self.functions.values():
            function.remote(1)

    def choose_thread(self, *_):
        sys.setprofile(self.note if threading.current_thread().name.startswith("pytasks") else None)

    def note(self, frame, event, _):
        if event == "call":
            self.calls.append(frame.f_code.co_name)

    def check(self, work, tasks, max_calls, posts):
        self.flush()
        gc.collect()  # or the futures of earlier tests would count, when they are freed
        self.calls.clear()
        self.node.requests.clear()
        sys.setprofile(self.note)
        try:
            results = work(range(tasks))
        finally:
            sys.setprofile(None)
        self.assertEqual(results, list(range(1, tasks + 1)))
        self.assertEqual([path for _, path, _ in self.node.requests], posts)
        self.assertLessEqual(len(self.calls) / tasks, max_calls, collections.Counter(self.calls).most_common(30))

    def test_many_tasks(self):
        def work(numbers):
            futures = [self.functions[name].submit(x) for x in numbers]
            futures[-1].result()
            return [future.result() for future in futures]

        for name, max_calls in ("installed", 83), ("decorated", 120):
            self.check(work, 1000, max_calls, ["/tasks/batch", "/tasks/wait"])

    def test_one_call(self):
        for name, max_calls in ("installed", 118), ("decorated", 153):
            self.check(lambda numbers: list(map(self.functions[name].remote, numbers)), 50, max_calls, ["/task"] * 50)

    def test_ids_are_sent_once(self):
        kept = []
        for count in range(1, 11):
            kept += [wait.submit() for _ in range(150)]
            self.flush()
            with self.node.changed:
                self.node.changed.wait_for(lambda: len(self.node.waits) >= count, 30)
        self.assertEqual(sum(map(len, self.node.waits)), len(kept))


class Wakeups(WithDirectCalls):
    def test_calls_in_a_row_wake_no_thread(self):
        self.patch("pytasks._calls.submitter.TICK", 3600)
        del self.submitter.wait_for_work
        for _ in range(100 * submitter.STREAK):  # the thread may win the race for some of them
            if not self.submitter.is_ticking:
                add.remote(1)
        waiters = list(self.submitter.changed._waiters)
        self.assertEqual([add.remote(1) for _ in range(20)], [2] * 20)
        self.assertEqual((len(waiters), list(self.submitter.changed._waiters)), (1, waiters))

    def test_results_gather_only_if_none_has_arrived(self):
        ours, theirs = socket.socketpair()
        with ours, theirs, interruptible.HTTPResponse(ours) as response:
            theirs.sendall(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\n")
            response.begin()
            self.assertEqual((response.read1(9), response.is_drained()), (b"a", False))
            self.assertEqual((response.read1(9), response.is_drained()), (b"b", True))
            theirs.sendall(b"1\r\nc")
            self.assertEqual((response.is_drained(), response.read1(9), response.is_drained()), (False, b"c", True))
            theirs.sendall(b"\r\n1\r\nd\r\n0\r\n\r\n")
            self.assertEqual(response.read(), b"d")


class Shapes(unittest.TestCase):
    def test_bind_agrees_with_the_signature(self):
        def outcome(bind):
            try:
                return list(bind().items())
            except TypeError as err:
                return str(err)

        names = [some for count in range(4) for some in itertools.permutations("abcd", count)]
        for function in lambda a, b=1, c=2: 0, lambda a=0, /, b=1, *, c: 0, lambda a=0, /, b=1, *c, **d: 0:
            signature = inspect.signature(function)
            parameters = Parameters.of_function("t", signature, False)
            for count, some, start in itertools.product(range(5), names, (0, 10)):
                args, named = tuple(range(start, start + count)), {name: name + str(start) for name in some}
                want = outcome(lambda: signature.bind(*args, **named).arguments)
                self.assertEqual(outcome(lambda: parameters.bind(args, named)), want, (signature, args, named))


if __name__ == "__main__":
    unittest.main()
