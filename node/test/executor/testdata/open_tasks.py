"""Short calls that go to open tasks. Each of the three nodes has one slot."""

import collections
import json
import os
import time
import unittest
import unittest.mock
import uuid
from concurrent.futures.process import BrokenProcessPool

import pytasks
from pytasks._executor import lanes
from pytasks._values.failures import ClusterError

seen = collections.Counter()


@pytasks.task
def twice(n: int) -> int:
    return 2 * n


def step(what, value=None):
    if what == "fail":
        raise ValueError(value)
    if what == "crash":
        os._exit(1)
    if what == "sleep":
        time.sleep(value)
    if what == "print":
        print(value)
    if what == "print and wait":
        print(value, flush=True)
        time.sleep(60)
    if what == "count":
        seen[value] += 1
        return seen[value]
    if what == "large":
        return bytes(value)
    if what == "subtask":
        return twice.remote(value)
    return pytasks.current().id if what == "id" else value


def request(method, path, body=None, token=None):
    headers = {"Authorization": "Bearer " + token} if token else None
    data = None if body is None else json.dumps(body).encode()
    return pytasks.cluster._queue.nodes.request(method, path, data, headers)


def eventually(condition):
    end = time.monotonic() + 60
    while not (found := condition()):
        assert time.monotonic() < end, "it has not happened"
        time.sleep(0.05)
    return found


class OpenTasks(unittest.TestCase):
    def setUp(self):
        # On a busy machine, no call is quick and no node is near.
        for name, value in ("_executor.dispatch.FAR", 60), ("_engine.calls.QUICK", 60), ("_executor.lanes.PAUSE", 0.05):
            patch = unittest.mock.patch("pytasks." + name, value)
            patch.start()
            self.addCleanup(patch.stop)
        self.tag, self.calls = uuid.uuid4().hex, 0
        self.pool = pytasks.Executor(tags=[self.tag])
        self.addCleanup(self.pool.shutdown)

    def call(self, *args):
        self.calls += 1
        return self.pool.submit(step, *args)

    def open(self):
        """Returns the id of an open task that has just run a call."""
        dispatcher = self.pool._session.dispatcher
        while True:
            before, id = dispatcher.carried, self.call("id").result()
            if dispatcher.carried > before:
                return id

    def tasks(self):
        return request("GET", "/task?limit=1000&tag=" + self.tag)["items"]

    def is_idle(self):
        return all(task["status"] in ("SUCCESS", "FAILURE", "REVOKED") for task in self.tasks())

    def check_counts(self, failed=0):
        self.pool.shutdown()
        want = {"total": self.calls, "done": self.calls - failed, **({"failed": failed} if failed else {})}
        path = "/runs/" + self.tasks()[0]["run"]
        eventually(lambda: {name: n for name, n in request("GET", path)["calls"].items() if n} == want)
        eventually(lambda: request("GET", path)["status"] == ("FAILURE" if failed else "SUCCESS"))

    def test_calls_share_a_task_that_ends_when_they_do(self):
        id = self.open()
        self.assertEqual([self.call("same", n).result() for n in range(200)], list(range(200)))
        eventually(self.is_idle)
        self.assertLess(len(self.tasks()), 150)
        self.assertEqual([request("GET", "/task/" + id)[field] for field in ("open", "status")], [True, "SUCCESS"])
        with self.assertRaisesRegex(ClusterError, "cannot run again"):
            request("POST", "/task/%s/retry" % id)
        self.check_counts()
        bars = request("GET", "/runs/%s/timeline" % self.tasks()[0]["run"])
        self.assertEqual(sum(span["calls"] for row in bars["workers"] for span in row["spans"]), self.calls)

    def test_a_failure_is_in_the_log_with_its_arguments(self):
        def fails_there():
            self.open()
            with self.assertRaisesRegex(ValueError, "no luck"):
                self.call("fail", "no luck").result()
            failures.append(request("GET", "/task?status=FAILURE&tag=" + self.tag)["items"][0]["id"])
            return request("GET", "/task/" + failures[-1]).get("open")

        failures = []
        eventually(fails_there)
        task = request("GET", "/task/" + failures[-1])
        self.assertEqual((task["error"]["type"], task["args"]["call"]), ("ValueError", "'fail', 'no luck'"))
        self.check_counts(failed=len(failures))
        again = request("POST", "/task/%s/retry?wait=60" % task["id"])
        self.assertEqual((again["error"]["message"], again.get("open")), (task["error"]["message"], None))

    def test_unusual_calls_get_the_outcome_of_the_task(self):
        for args, want in (("sleep", 1.3), 1.3), (("large", 1 << 20), bytes(1 << 20)), (("subtask", 4), 8):
            self.open()
            self.assertEqual(self.call(*args).result(), want)
        self.check_counts()

    def test_a_crash_breaks_the_pool(self):
        self.open()
        self.assertRaises(BrokenProcessPool, self.call("crash").result)

    def test_the_log_has_what_calls_print(self):
        self.open()
        with unittest.mock.patch("sys.stdout") as stdout:
            self.call("print", self.tag).result()
        stdout.write.assert_called_once_with(self.tag + "\n")
        self.assertEqual(sum(self.tag in pytasks.cluster.task(task["id"]).logs() for task in self.tasks()), 1)

    def test_a_terminal_shows_the_first_output_of_a_long_call(self):
        with unittest.mock.patch("sys.stdout") as stdout, unittest.mock.patch("pytasks._runs.run.is_watched"):
            with unittest.mock.patch("pytasks._executor.live.is_terminal"):
                self.open()
                future = self.call("print and wait", self.tag)
                eventually(lambda: unittest.mock.call(self.tag + "\n") in stdout.write.call_args_list)
                self.assertFalse(future.done())
                self.pool.terminate_workers()

    def test_a_call_runs_if_the_pool_does_not_know_the_slots_yet(self):
        self.open()
        eventually(self.is_idle)
        self.pool._session.dispatcher.slots = 0
        self.assertEqual(self.call("same", 1).result(60), 1)

    def test_a_future_is_an_argument(self):
        self.open()
        first, second = self.call("same", 1), self.call("same", 2)
        self.assertEqual((self.call("same", [first, second]).result(), twice.remote(self.call("same", 3))), ([1, 2], 6))

    def test_a_call_runs_once_if_a_request_or_its_answer_is_lost(self):
        exchange = lanes.Lanes.exchange

        def lose(self, path, body):
            is_lost = '"args"' in body
            lost.extend([path] * is_lost)
            reply = {} if is_lost and part == "request" else exchange(self, path, body)
            return {} if is_lost else reply

        for part in "request", "answer":
            lost = []
            while not lost:
                self.open()
                with unittest.mock.patch.object(lanes.Lanes, "exchange", lose):
                    mark = uuid.uuid4().hex
                    with unittest.mock.patch("sys.stdout"):
                        self.assertEqual(self.call("print", mark).result(), mark)
                eventually(self.is_idle)
                logs = [pytasks.cluster.task(task["id"]).logs() for task in self.tasks()]
                self.assertEqual("".join(logs).count(mark), 1, part)
        self.check_counts()

    def test_a_busy_pool_lets_other_tasks_in(self):
        self.open()
        other = twice.options(priority=9).submit(1)
        while not other.done():
            self.assertEqual(list(self.pool.map(step, ["sleep"] * 6, [0.01] * 6)), [0.01] * 6)

    def test_a_rate_limits_single_calls(self):
        path = "/limits/" + request("GET", "/task/" + self.open())["type"]
        request("PUT", path, {"rate": "1000/s"})
        self.addCleanup(request, "DELETE", path)
        eventually(self.is_idle)
        before = len(self.tasks())
        self.assertEqual([self.call("same", n).result() for n in range(20)], list(range(20)))
        self.assertEqual(len(self.tasks()), before + 20)

    def test_a_call_that_waits_for_a_slot_can_be_cancelled(self):
        self.open()
        with pytasks.Executor() as others:
            hogs = [others.submit(time.sleep, 60) for _ in range(3)]
            eventually(lambda: all(hog.running() for hog in hogs))
            future = self.call("count", "never")
            eventually(lambda: any(task["status"] == "PENDING" for task in self.tasks()))
            self.assertEqual((future.running(), future.cancel()), (False, True))
            eventually(self.is_idle)
            others.terminate_workers()

    def test_cancelling_the_run_stops_its_calls(self):
        self.open()
        request("POST", "/runs/%s/cancel" % self.tasks()[0]["run"], {})
        eventually(lambda: self.call("same").exception())

    def test_only_the_owner_sends_requests(self):
        id, name = self.open(), "u" + self.tag[:8]
        request("POST", "/users", {"name": name, "password": self.tag, "scopes": ["admin"]})
        token = request("POST", "/token", {"user": name, "password": self.tag})["token"]
        ordinary = twice.submit(1).id
        for path, body, token, status in [
            (id, {"number": 9999, "args": {}}, token, 403), (ordinary, {}, None, 409), ("missing", {}, None, 404),
            (id, {"args": {}}, None, 400), (id, {"number": 1, "args": 5}, None, 400), (id, {"number": -1}, None, 400),
            (id, {"number": 1, "args": {"a": "a" * 70_000}}, None, 413),
        ]:
            with self.assertRaises(ClusterError) as caught:
                request("POST", "/task/%s/requests" % path, body, token)
            self.assertEqual(caught.exception.status, status, str(body)[:50])
        with self.assertRaisesRegex(ClusterError, "open"):
            request("POST", "/task", {"type": "test.main.add", "args": {"x": 1, "y": 2}, "open": True})


class Maps(unittest.TestCase):
    def test_a_long_call_holds_up_no_other(self):
        tag = uuid.uuid4().hex
        with pytasks.Executor(tags=[tag]) as pool:
            work = [0] * 2000 + [60] + [0] * 10
            results = pool.map(step, ["sleep"] * len(work), work)
            self.assertEqual(next(results), 0)
            state = pool._session.engine.state
            eventually(lambda: not state.first() and [task.calls[-1].number for task in list(state.tasks)] == [2000])
            path = "/runs/" + request("GET", "/task?tag=" + tag)["items"][0]["run"]
            eventually(lambda: sum(request("GET", path)["calls"].values()) == 2 * len(work))  # with the total
            pool.terminate_workers()


if __name__ == "__main__":
    unittest.main()
