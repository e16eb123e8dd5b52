"""Tests of the client with a fake node."""

import asyncio
import base64
import concurrent.futures
import contextlib
import datetime
import hashlib
import inspect
import io
import itertools
import json
import multiprocessing
import os
import pathlib
import pickle
import pydoc
import subprocess
import sys
import tempfile
import threading
import typing
import unittest
import unittest.mock

from fake import SCHEMA, Handler, Node

import pytasks
from pytasks._display.screens import display
from pytasks import TaskFailed, cluster, task
from pytasks._base import runtime
from pytasks._calls import cancel
from pytasks._transport import backoff
from pytasks._transport.connection import Response, split_lines
from pytasks._transport.nodes import Nodes
from pytasks._values.failures import failure_of

# A test may end before its tasks. Then the client must not look for their node: another test may get its port.
no_patience = unittest.mock.patch.object(backoff, "STREAM_PATIENCE", 0)


def setUpModule():
    no_patience.start()


def tearDownModule():
    no_patience.stop()


# The tasks of the fake node, as if this file were its pack.


@task(name="x.main.add")
def add(x: int, y: int = 1) -> int:
    return x + y


@task(name="x.main.two")
def two(a, b):
    pass


@task(name="x.main.fail")
def fail(type):
    pass


@task(name="x.main.wait")
def wait(n=1):
    pass


async def call_async(task, *args):
    return await task.submit(*args)


class ClientTest(unittest.TestCase):
    def setUp(self):
        self.node = Node()
        self.addCleanup(self.node.close)
        self.addCleanup(cancel.wait_for_cancelling)
        pytasks.connect(self.node.url, token="secret")

    def test_local(self):
        self.assertEqual(add(2), 3)
        self.assertEqual(self.node.requests, [])

    def test_remote(self):
        self.assertEqual(add.remote(2, y=3), 5)
        self.assertEqual(self.node.requests[0], ("POST", "/tasks/batch", "Bearer secret"))

    def test_stream(self):
        # The first answer breaks off, and then the task starts again.
        self.node.items = [b'{"item":1}\n{"item":2}\n', b'{"item":1}\n\n{"attempt":2}\n{"item":1}\n{"item":2}\n{"item":3}\n{"status":"SUCCESS"}\n']
        items = add.stream(1)
        self.assertEqual((next(items), items.attempt), (1, 1))
        self.assertEqual((list(items), items.attempt), ([2, 3], 2))

    def test_stream_fails(self):
        self.node.items = [b'{"item":1}\n{"status":"FAILURE","error":{"type":"ValueError","message":"no"}}\n']
        got = []
        with self.assertRaises(ValueError):
            for item in fail.submit("ValueError").items():
                got.append(item)
        self.assertEqual(got, [1])
        self.node.items = [b'\n{"status":"SUCCESS","code":"no_items","message":"This task did not return a list."}\n']
        with self.assertRaisesRegex(pytasks.ClusterError, "did not return a list"):
            list(add.stream(1))

    def test_stream_is_left(self):
        self.node.items = [b'{"item":1}\n{"item":2}\n']
        for item in wait.stream():
            break
        self.assertEqual([task["status"] for task in self.node.tasks.values()], ["REVOKED"])

    def test_celery(self):
        with self.assertRaisesRegex(TypeError, r"use add.submit\(...\), and its result\(\) instead of get\(\)"):
            add.delay(1, 2)

    def test_lines(self):
        piece = b"x" * 2000
        parts = iter([b"a", b"b\n\nc\nd", b"\n", *[piece] * 20_000, b"\nend", b""])  # slow if each part copies the line
        answer = unittest.mock.Mock(read1=lambda _: next(parts))
        response = Response(unittest.mock.Mock(), "", unittest.mock.Mock(), None, answer)
        self.assertEqual(list(split_lines(response.parts())), [[b"ab", b"", b"c"], [b"d"], [piece * 20_000], [b"end"]])

    def test_options(self):
        future = add.options(timeout="5m", max_attempts=3).options(gpu=1).submit(1)
        future.result()
        request = self.node.tasks[future.id]["request"]
        self.assertEqual(request, {
            "type": "x.main.add", "args": {"x": 1}, "timeout": 300, "retry": {"max_attempts": 3}, "gpu": 1,
        })
        noon = datetime.datetime(2030, 1, 2, 12, tzinfo=datetime.timezone(datetime.timedelta(hours=1)))
        future = add.options(expires=datetime.timedelta(minutes=2), deadline=noon).submit(1)
        request = self.node.tasks[future.id]["request"]
        self.assertEqual((request["expires"], request["deadline"]), (120, "2030-01-02T11:00:00+00:00"))
        with self.assertRaisesRegex(TypeError, "there is no option tiemout: use timeout$"):
            add.options(tiemout=1)

    def test_wrong_arguments(self):
        with self.assertRaisesRegex(TypeError, "x.main.add: missing a required argument: 'x'"):
            add.remote()
        with self.assertRaisesRegex(TypeError, "missing a required argument: 'x'; there is no argument 'xx'"):
            cluster.x.main.add.submit(xx=1)
        with self.assertRaisesRegex(TypeError, r"arguments\[\"x\"\] is a complex: use a list of two floats"):
            add.remote(1j)

    def test_nan(self):
        @task(name="x.main.add")
        def half(x: float, y: typing.Optional[float] = None):
            pass

        for value in (float("nan"), -float("inf")):
            with self.assertRaisesRegex(ValueError, "x is (nan|-inf), which JSON cannot represent: declare it as Optional"):
                half.submit(value)  # this node takes no tags
        half.submit(1.5, float("nan")).cancel()

    def test_gathers(self):
        futures = [add.submit(n) for n in range(3000)]
        self.assertEqual([future.result() for future in futures], list(range(1, 3001)))
        self.assertLess(self.node.count("/tasks/batch"), 300)

    def test_expected_tasks_share_a_batch(self):
        submitter = pytasks.cluster._queue.submitter
        with unittest.mock.patch("pytasks._calls.submitter.GATHER", 60):
            submitter.expect(300)
            futures = [add.submit(n) for n in range(300)]
            self.assertEqual([future.result() for future in futures], list(range(1, 301)))
        self.assertEqual(self.node.count("/tasks/batch"), 1)
        submitter.expect(300)  # they never come
        self.assertEqual([future.result() for future in [add.submit(1), add.submit(2)]], [2, 3])

    def test_one_wrong_task(self):
        futures = [add.submit(x) for x in (1, "bad", 2)]
        self.assertEqual((futures[0].result(), futures[2].result()), (2, 3))
        with self.assertRaisesRegex(TypeError, "x is wrong"):
            futures[1].result()

    def test_taken_ids(self):
        """Tasks that travel together do not fail because of each other."""
        named = add.options(id="order-1")
        named.remote(1)
        same = [named.submit(1) for _ in range(5)]
        twice = [add.options(id="order-2").submit(2) for _ in range(5)]
        others = [add.submit(n) for n in range(20)]
        wrong = named.submit(9)
        others += [add.submit(n) for n in range(20, 100)]
        self.assertEqual([future.result() for future in others], list(range(1, 101)))
        self.assertEqual([future.result() for future in same + twice], [2] * 5 + [3] * 5)
        with self.assertRaisesRegex(pytasks.ClusterError, "another task has this id"):
            wrong.result()
        self.assertEqual(len(self.node.tasks), 102)

    def test_failures(self):
        for name, base in ("ValueError", ValueError), ("KeyError", KeyError), ("UnicodeDecodeError", UnicodeError):
            with self.assertRaises(base) as caught:
                fail.remote(name)
            self.assertIsInstance(caught.exception, TaskFailed)
            self.assertEqual(str(caught.exception), "no")
            self.assertIn('File "x/main.py", line 3, in fail', str(caught.exception.__cause__))
        for name in "Custom", "SystemExit", "StopIteration", "print":
            with self.assertRaises(TaskFailed) as caught:
                fail.remote(name)
            self.assertIs(type(caught.exception), TaskFailed)
            self.assertEqual(caught.exception.type, name)
        copy = pickle.loads(pickle.dumps(fail.submit("OSError").exception()))
        self.assertIsInstance(copy, OSError)
        self.assertEqual((str(copy), copy.reason), ("no", "error"))

    def test_pages(self):
        """Futures and exceptions lead to the page of their task. Inside a task, the address may not work for others."""
        future = fail.submit("OSError")
        self.assertEqual(future.url, "%s/#task/%s" % (self.node.url, future.id))
        notes = ["See " + future.url] if sys.version_info >= (3, 11) else []
        for error in future.exception(), pickle.loads(pickle.dumps(future.exception())):
            self.assertEqual((error.url, getattr(error, "__notes__", [])), (future.url, notes))
        with unittest.mock.patch.object(runtime.runtime, "current", lambda: runtime.Call("id", 1, "n1")):
            self.assertFalse(hasattr(fail.submit("OSError").exception(), "__notes__"))
        with unittest.mock.patch("pytasks._base.submitted.RUN", "study"):
            self.assertFalse(hasattr(failure_of(future.exception()._task, future.url), "__notes__"))

    def test_nothing_runs_twice(self):
        self.node.faults = ["answer lost", 503, "drop", "half an answer"]
        self.assertEqual(add.remote(1), 2)
        self.assertEqual(len(self.node.tasks), 1)

    def test_other_nodes(self):
        other = Node()
        self.addCleanup(other.close)
        pytasks.connect(self.node.url + "," + other.url)
        self.node.close()
        self.assertEqual(add.remote(1), 2)
        self.assertEqual(len(other.tasks), 1)

    def test_learns_nodes(self):
        other = Node()
        self.addCleanup(other.close)
        self.node.others = [self.node.url, other.url]
        self.assertEqual(add.remote(1), 2)
        nodes = cluster._queue.nodes
        while other.url not in nodes.learned:
            with nodes.lock:
                pass
        self.node.close()
        self.assertEqual(add.remote(1), 2)
        self.assertEqual(len(other.tasks), 1)

    def test_learns_no_other_cluster(self):
        """A node behind a proxy reports its address on its own machine."""
        urls = ["http://127.0.0.1:8080", "http://localhost:8080", "https://192.0.2.3", "http://192.0.2.2:8080"]
        answer = unittest.mock.Mock(status=200)
        answer.finish.return_value = json.dumps({"nodes": [{"status": "alive", "http": url} for url in urls]})
        nodes = Nodes(["http://192.0.2.1"])
        nodes.preferred = "http://192.0.2.1"
        with unittest.mock.patch.object(nodes, "send", return_value=answer):
            nodes.ask_for_nodes()
        self.assertEqual(nodes.learned, ["http://192.0.2.2:8080"])

    def test_refused(self):
        self.node.faults = [401]
        with self.assertRaisesRegex(pytasks.ClusterError, "Set the environment variable PYTASKS_TOKEN"):
            add.remote(1)

    def test_no_node(self):
        self.node.close()
        with self.assertRaisesRegex(pytasks.ClusterError, "Cannot reach the node at %s.*PYTASKS_ADDR" % self.node.url):
            add.remote(1)
        errors = [future.exception() for future in [add.submit(x) for x in range(10)]]
        self.assertEqual(len(set(map(id, errors))), 10, "raising one must not change the traceback of another")

    def test_logs_lost_tasks(self):
        """If nobody has the future, the log says that a task was not submitted."""
        self.node.faults = [401]
        with self.assertLogs("pytasks") as logs:
            add.submit(1)
            cluster._queue.submitter.wait_until(lambda: not cluster._queue.submitter.gathered and not cluster._queue.submitter.sending)
            add.submit("bad")
            read = add.submit("bad")
            self.assertIsInstance(read.exception(), TypeError)
            del read
            add.remote(1)
        self.assertEqual(len(logs.output), 2)
        self.assertRegex(logs.output[0], "the task x.main.add was not submitted: Not now. Set the environment variable")
        self.assertRegex(logs.output[1], "the task x.main.add was not submitted: x is wrong")

    def test_wait(self):
        """A call gives up if no node can accept it for long."""
        pytasks.connect(self.node.url, wait=0.1)
        for status in 503, 429:  # no leader, and a full queue
            self.node.faults = [status] * 100
            with self.assertRaisesRegex(pytasks.ClusterError, "Not now."):
                add.remote(1)
        self.assertGreater(len(self.node.requests), 1)
        with self.assertRaisesRegex(ValueError, "wait: 'soon' is not a duration"):
            pytasks.connect(self.node.url, wait="soon")

    def test_may_not_send_code(self):
        """The error names the installed task."""
        unknown = pytasks.ClusterError("no", "", 422, [{"task": 0, "code": "unknown_release", "message": "no"}])
        forbidden = pytasks.ClusterError("This token lacks the `packs:write` scope.", "forbidden", 403)
        refused = unittest.mock.patch.object(cluster._queue.nodes, "request", side_effect=unknown)
        send = unittest.mock.patch("pytasks._calls.submitter.send_script", side_effect=forbidden)
        with refused, send, unittest.mock.patch("pytasks._calls.submitter.script_in"):
            with self.assertRaisesRegex(pytasks.ClusterError, "lacks the `packs:write`.*call cluster.x.main.add instead"):
                add.remote(1)

    @unittest.mock.patch("pytasks._calls.submitter.MAX_BATCH", 5)
    def test_no_leader(self):
        """The batches behind the first one fail with it, and do not wait again."""
        all_submitted = threading.Event()

        def request(*_, **__):
            all_submitted.wait(30)
            raise pytasks.ClusterError("There is no leader.", "no_leader", 503)

        with unittest.mock.patch.object(cluster._queue.nodes, "request", side_effect=request) as sent:
            futures = [add.submit(1) for _ in range(12)]
            all_submitted.set()
            for future in futures:
                self.assertRegex(str(future.exception(30)), "no leader")
        self.assertEqual(sent.call_count, 1)

    def test_without_fork(self):
        program = (
            "import os\ndel os.register_at_fork, os.fork, os.geteuid\nimport pytasks\n"
            "@pytasks.task(name='x.main.add')\ndef add(x): pass\nassert add.remote(1) == 2\n"
        )
        subprocess.run([sys.executable, "-c", program], env={**os.environ, "PYTASKS_ADDR": self.node.url}, check=True)

    def test_environment(self):
        pytasks.connect("")
        with tempfile.TemporaryDirectory() as folder:
            os.mkdir(folder + "/pytasks", 0o700)
            with open(folder + "/pytasks/local_%d" % self.node.server_port, "w") as file:
                file.write("local-token\n")
            environment = {"PYTASKS_ADDR": self.node.url, "XDG_RUNTIME_DIR": folder}
            with unittest.mock.patch.dict(os.environ, environment):
                os.environ.pop("PYTASKS_TOKEN", None)
                add.remote(1)
                os.environ["PYTASKS_TOKEN"] = "another"
                add.remote(1)
        tokens = [token for _, path, token in self.node.requests if path in ("/task", "/tasks/batch")]
        self.assertEqual(tokens, ["Bearer local-token", "Bearer another"])

    def test_local_token_of_a_node_that_starts(self):
        """A node takes connections before it writes its token, so it can get a request with its last one, or none."""
        for old, new in ("local-old", "local-new"), (None, "local-new"), ("local-same", "local-same"):
            with self.subTest(old=old), tempfile.TemporaryDirectory() as folder:
                os.mkdir(folder + "/pytasks", 0o700)
                file = pathlib.Path(folder, "pytasks", "local_%d" % self.node.server_port)
                if old:
                    file.write_text(old)

                def refuse(*args, file=file, new=new, error=Handler.error):
                    file.write_text(new)
                    error(*args)

                self.node.faults = [401]
                with unittest.mock.patch.dict(os.environ, XDG_RUNTIME_DIR=folder, PYTASKS_TOKEN=""):
                    pytasks.connect(self.node.url)
                    with unittest.mock.patch.object(Handler, "error", refuse):
                        if old == new:
                            self.assertRaises(pytasks.ClusterError, add.remote, 1)
                        else:
                            self.assertEqual(add.remote(1), 2)
                tokens = [token for _, path, token in self.node.requests if path in ("/task", "/tasks/batch")]
                self.assertEqual(tokens[-1], "Bearer " + new)

    def test_password(self):
        """The client logs in again when half of the token's time is over, whatever the clock here says."""
        pytasks.connect(self.node.url, user="ann", password="pässword")
        with unittest.mock.patch("time.time", return_value=5.0) as now:
            for now.return_value in 5.0, 1804.0, 1806.0, 1.0:
                add.remote(1)
        self.assertEqual(self.node.logins, 3)
        first = next(request for request in self.node.requests if request[1] == "/token")
        self.assertEqual(first[2], "Basic " + base64.b64encode("ann:pässword".encode()).decode())
        self.assertEqual(len({token for _, path, token in self.node.requests if path in ("/task", "/tasks/batch")}), 3)

    def test_password_file(self):
        pytasks.connect(self.node.url)
        with tempfile.NamedTemporaryFile("w") as file:
            file.write("secret\n")
            file.flush()
            with unittest.mock.patch.dict(os.environ, {"PYTASKS_PASSWORD_FILE": file.name, "PYTASKS_TOKEN": "expired"}):
                add.remote(1)
        login, submit = self.node.requests[:2]
        self.assertEqual(login, ("POST", "/token", "Basic " + base64.b64encode(b"admin:secret").decode()))
        self.assertRegex(submit[2], r"Bearer a\.")

    def test_rewritten_file(self):
        """The cluster gets the new content of a file, even if both versions have the same size and time."""
        with tempfile.TemporaryDirectory() as folder, unittest.mock.patch("pytasks._transport.transfer.has", return_value=True):
            path, file = folder + "/data", None
            for text in "a", "b":
                with open(path, "w") as out:
                    out.write(text)
                os.utime(path, (5, 5))
                file = file or pytasks.File(path)
                with unittest.mock.patch("time.time", return_value=5.0):
                    digest = cluster._queue.nodes.upload(file)["$file"]
                self.assertEqual(digest, hashlib.sha256(text.encode()).hexdigest())

    def test_future(self):
        future = wait.submit()
        self.assertEqual((future.status, future.running(), future.progress.text), ("STARTED", True, "half"))
        self.assertEqual((future.logs(), list(future.logs(follow=True))), ("one\ntwo\n", ["one", "two"]))
        self.assertEqual(future.stack(), "Thread MainThread\n")
        with self.assertRaises(concurrent.futures.TimeoutError):
            future.result(timeout=0.01)
        same = cluster.task(future.id)
        self.assertTrue(future.cancel())
        self.assertTrue(future.cancelled())
        with self.assertRaises(concurrent.futures.CancelledError):
            same.result()
        self.assertFalse(cluster.task(add.submit(1).id).cancel())
        with self.assertRaisesRegex(pytasks.ClusterError, "There is nothing at /task/nothing"):
            cluster.task("nothing")

    def test_tasks(self):
        """Another program finds the tasks of a sweep, with their arguments and results."""
        night = add.options(tags="night")
        list(night.map([1, 2, 3]))
        running = wait.options(tags="night").submit()
        failed = fail.options(tags="night").submit("ValueError")
        add.remote(7)
        self.assertEqual(failed.args, {"type": "ValueError"})

        found = list(cluster.tasks(tag="night"))
        self.assertEqual([run.args for run in found], [{"type": "ValueError"}, {}, {"x": 3}, {"x": 2}, {"x": 1}])
        self.assertEqual([run.done() for run in found], [True, False, True, True, True])
        self.assertIn("main.py", found[0].exception().traceback)
        self.assertEqual([run.result() for run in found[2:]], [4, 3, 2])
        found[1].cancel()
        with self.assertRaises(concurrent.futures.CancelledError):
            running.result()
        self.assertEqual([run.id for run in cluster.tasks(status="FAILURE")], [failed.id])
        self.assertEqual([run.args["x"] for run in cluster.tasks(tag="night", failed=False)], [3, 2, 1])
        self.assertEqual(len(list(cluster.tasks())), 6)

    def test_events(self):
        self.node.events = [{"id": 0}]
        events = cluster.events(status=["SUCCESS", "FAILURE"])
        self.node.events += [{"id": 1}, {"id": 2}]  # before the loop, but after the call
        self.node.faults = [503, "drop"]
        self.assertEqual([event["id"] for event in itertools.islice(events, 2)], [1, 2])
        self.assertEqual([event["id"] for event in itertools.islice(cluster.events(since="1h"), 3)], [0, 1, 2])
        self.assertEqual([event["id"] for event in itertools.islice(cluster.events(after="2"), 1)], [2])

    def test_same_task(self):
        future = wait.submit()
        futures = [cluster.task(future.id) for _ in range(10)]
        future.cancel()
        self.assertEqual(concurrent.futures.wait(futures, 30).not_done, set())

    def test_more_tasks_than_a_request_can_have(self):
        with unittest.mock.patch.multiple("pytasks._calls.watcher", MAX_IDS=10, MAX_STREAMS=1, TURN=0.1):
            pytasks.connect(self.node.url)
            long = [wait.submit() for _ in range(15)]
            short = [add.submit(n) for n in range(100)]
            self.assertEqual(concurrent.futures.wait(short, 30).not_done, set())
            for future in long:
                future.cancel()

    def test_as_completed(self):
        futures = [add.submit(n) for n in range(5)] + [wait.submit()]
        futures[-1].cancel()
        self.assertEqual(set(concurrent.futures.as_completed(futures, timeout=30)), set(futures))

    def test_map(self):
        self.assertEqual(list(add.map(range(100))), list(range(1, 101)))
        self.assertEqual(list(add.map([1, 2], [3, 4, 5])), [4, 6])
        self.assertEqual(list(add.map([(1, 2), {"x": 5}], unpack=True)), [3, 6])
        self.assertEqual(sorted(add.map(range(100), ordered=False)), list(range(1, 101)))
        self.assertEqual(list(itertools.islice(add.map(itertools.count(), window=10), 100)), list(range(1, 101)))
        self.assertLess(len(self.node.tasks), 500)

    def test_progress_bar(self):
        """The bar leaves its line before the program prints a result."""
        screen = io.StringIO()
        with unittest.mock.patch("sys.stderr", screen):
            for result in add.map([1, 2, 3], ordered=False, progress=True):
                display.update()
                screen.write("got\n")
        lines = [line.rstrip().rpartition("\r")[2] for line in screen.getvalue().split("\n")]
        self.assertEqual(lines[:3], ["got"] * 3)
        self.assertRegex(lines[3], r"^add-\w{8} \[#{20}\] 3/3 in ")

    def test_progress_of_a_task(self):
        class Screen(io.StringIO):
            def write(screen, text):
                if "0/1, next: 50% half" in text:
                    for id in list(self.node.tasks):
                        self.node.cancel(id)
                return super().write(text)

        for ordered in True, False:
            with unittest.mock.patch("sys.stderr", Screen()), unittest.mock.patch("pytasks._runs.run.TICK", 0.01):
                self.assertEqual(len(list(wait.map([1], ordered=ordered, progress=True, errors="return"))), 1)

    def test_interrupted_map(self):
        run = wait.map([0, 1, 1])
        self.assertEqual(next(run), "done")
        with unittest.mock.patch.object(run, "_next_future", side_effect=KeyboardInterrupt):
            with contextlib.redirect_stderr(io.StringIO()) as printed, self.assertRaises(KeyboardInterrupt):
                next(run)
        self.assertEqual(printed.getvalue(), "pytasks: cancels 2 calls; again() repeats what is missing\n")

    def test_map_arguments(self):
        self.assertEqual(list(add.map([1, 2], y=5)), [6, 7])
        self.assertEqual(list(add.map([(1,), {"x": 1, "y": 2}], unpack=True, y=5)), [6, 3])
        with self.assertRaisesRegex(TypeError, "unexpected keyword argument 'orderd'"):
            add.map([1], orderd=False)
        with self.assertRaisesRegex(TypeError, r"missing a required argument: 'b'. If \(1, 2\) .* unpack=True"):
            two.map([(1, 2)])

    def test_wrong_type(self):
        with self.assertRaisesRegex(TypeError, "^x must be int, not 'text'$"):
            add.remote("text")
        with self.assertRaisesRegex(TypeError, "^item 1 of map, counted from 0: x must be int, not 'text'$"):
            list(add.map([1, "text"]))

    def test_map_failures(self):
        run = fail.map(["ValueError", "KeyError"], errors="return")
        self.assertEqual([type(error).__name__ for error in run], ["ValueError", "KeyError"])
        self.assertEqual(list(fail.map(["ValueError"], errors="skip")), [])
        with self.assertRaises(ValueError):
            list(fail.map(["ValueError"]))

    def test_map_ends_with_its_first_failure(self):
        run = fail.map(["ValueError"] * 10, window=2)
        self.assertRaises(ValueError, next, run)
        self.assertEqual(list(run), [])
        self.assertLessEqual(len(self.node.tasks), 2)

    def test_map_with_wrong_argument(self):
        def items():
            yield 1
            with self.node.changed:
                self.node.changed.wait_for(lambda: self.node.tasks, 30)
            yield 1j

        with self.assertRaisesRegex(TypeError, "complex"):
            wait.map(items())
        with self.node.changed:
            self.assertTrue(self.node.changed.wait_for(
                lambda: [task["status"] for task in self.node.tasks.values()] == ["REVOKED"], 30
            ))

    def test_again(self):
        run = fail.map(["ValueError", "KeyError"], errors="return")
        self.assertEqual(len(list(run)), 2)
        self.node.repaired = True
        run = run.again()
        self.assertEqual((list(run), len(self.node.tasks)), (["done", "done"], 4))
        self.assertEqual((list(run.again()), len(self.node.tasks)), (["done", "done"], 4))

    def test_leaving_a_map(self):
        for _ in wait.map(range(5)):
            with self.node.changed:  # the client takes back what it has not sent, and the node never hears of it
                self.node.changed.wait_for(lambda: len(self.node.tasks) == 5, 30)
            break
        with self.node.changed:
            while sum(task["status"] == "REVOKED" for task in self.node.tasks.values()) < 4:
                self.node.changed.wait(30)

    def test_await(self):
        async def main():
            results = await asyncio.gather(*[add.submit(n) for n in range(3)])
            results += [result async for result in add.map(range(2))]
            future = wait.submit()
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(future, 0.05)
            self.assertEqual((future.status, future.cancelled()), ("STARTED", False))  # the task continues
            with self.assertRaises(ValueError):
                await fail.submit("ValueError")
            return results + [add.remote(6)]  # as in a notebook, whose loop runs all the time

        self.assertEqual(asyncio.run(main()), [1, 2, 3, 1, 2, 7])

    def test_cancelled_async_map(self):
        async def main():
            async for _ in wait.map(range(3)):
                pass

        with self.assertRaises(asyncio.TimeoutError):
            asyncio.run(asyncio.wait_for(main(), 0.1))  # it only returns when its threads have ended

    def test_waiting(self):
        """Inside a task, the node knows when the task waits for others."""
        def waiting():
            self.node.changed.release()
            return contextlib.nullcontext()

        soon = unittest.mock.patch("pytasks._calls.submitter.SOON", 0)
        soon.start()
        self.addCleanup(soon.stop)
        with unittest.mock.patch("pytasks._base.runtime.runtime.waiting", side_effect=waiting) as called:
            for call in (
                add.remote, lambda x: asyncio.run(call_async(add, x)), lambda x: list(add.map([x])),
                lambda x: add.submit(x).id, lambda x: add.submit(x) and runtime.end_call(),
            ):
                called.reset_mock()
                self.node.changed.acquire()  # so that it gets no tasks
                call(1)
                called.assert_called_once_with()

    def test_fork(self):
        future = add.submit(1)
        future.id
        later = wait.submit()
        later.id
        locked, forked = threading.Event(), threading.Event()

        def get_result():
            with future._condition:  # the thread that gets the results holds it for a moment
                locked.set()
                forked.wait(30)

        threading.Thread(target=get_result).start()
        self.assertTrue(locked.wait(30))
        child = os.fork()
        forked.set()
        if child == 0:
            status = 1
            try:
                status = 0 if future.result(30) == 2 and add.remote(2) == 3 and wait.submit().cancel() else 1
            finally:
                os._exit(status)
        self.assertEqual(os.waitpid(child, 0)[1], 0)
        self.assertEqual(add.remote(5), 6)
        later.cancel()

    def test_child_leaves_loops(self):
        """A child process that ends inside of a loop does not cancel the tasks of its parent."""
        self.node.items = [b'{"item":1}\n{"item":2}\n']
        loops = [wait.map([0, 1]), wait.stream()]
        self.assertEqual([next(loop) for loop in loops], ["done", 1])
        child = os.fork()
        if child == 0:
            try:
                loops.clear()
                for thread in threading.enumerate():
                    if thread.name == "pytasks cancel":
                        thread.join()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        self.assertNotIn("REVOKED", [task["status"] for task in self.node.tasks.values()])

    def test_exit(self):
        program = (
            "import atexit, pytasks\n@pytasks.task(name='x.main.add')\ndef add(x): pass\n"
            "atexit.register(lambda: [add.submit(x) for x in range(10)])\n"
            "for x in range(500): add.submit(x)\n"
        )
        environment = {**os.environ, "PYTASKS_ADDR": self.node.url}
        subprocess.run([sys.executable, "-c", program], env=environment, check=True)
        self.assertEqual(len(self.node.tasks), 510)

    def test_exit_of_child(self):
        child = multiprocessing.get_context("fork").Process(target=lambda: [add.submit(x) for x in range(500)])
        child.start()
        child.join()
        self.assertEqual(len(self.node.tasks), 500)

    def test_installed_tasks(self):
        function = cluster.x.main.add
        self.assertEqual(str(inspect.signature(function)), "(x: int, y: int = 1)")
        self.assertEqual((function.__name__, function.__doc__), ("add", "Does it."))
        self.assertEqual(cluster["x.main.add"].remote(1), 2)
        with self.assertRaisesRegex(TypeError, "the passed param x doesnt match the required type: int."):
            function.submit("text")
        with self.assertRaisesRegex(TypeError, "call add.remote"):
            function(1)
        with self.assertRaisesRegex(TypeError, r"use add.submit\(...\)"):
            function.delay(1)
        with self.assertRaisesRegex(AttributeError, "x.main has no task or module ad in the cluster; it has add, other"):
            cluster.x.main.ad.remote(1)
        with self.assertRaisesRegex(AttributeError, "x has no task or module man in the cluster; it has main"):
            cluster.x.man.add.remote(1)
        with self.assertRaisesRegex(AttributeError, "x.main is not a task; it has add, other"):
            cluster.x.main.remote(1)
        with self.assertRaisesRegex(AttributeError, "the cluster has no pack nothing"):
            cluster.nothing.main.add.remote(1)
        self.assertEqual(dir(cluster.x.main), ["add", "other"])
        self.assertIn("add(x: int, y: int = 1)\n    Does it.", pydoc.plain(pydoc.render_doc(function)))

    def test_installed_tasks_without_a_cluster(self):
        """A program can name tasks while the cluster is down."""
        pytasks.connect("http://127.0.0.1:1")
        function = cluster.x.main.add
        slow = function.options(timeout="5m")
        with self.assertRaisesRegex(pytasks.ClusterError, "Cannot reach"):
            function.remote(1)
        pytasks.connect(self.node.url)
        self.assertEqual((function.remote(1), slow.remote(2)), (2, 3))
        self.assertEqual(self.node.count("/packs/x"), 1)

    def test_new_release(self):
        """Variables with tasks take the parameters of a new release."""
        function = cluster.x.main.add
        function.remote(1)
        new = {**SCHEMA, "properties": {"x": {"type": "integer"}, "z": {"type": "string"}}}
        with unittest.mock.patch.dict(SCHEMA, new):
            function.remote(1, z="new")
            with self.assertRaisesRegex(TypeError, "unexpected keyword argument 'y'"):
                function.remote(1, y=1)
        # This time, the node finds out.
        renamed = {"properties": {"x2": {"type": "integer"}}, "required": ["x2"]}
        self.node.needs = "x2"
        with unittest.mock.patch.dict(SCHEMA, renamed):
            future = function.submit(1)
            self.assertEqual(future.exception(), None)
            self.assertEqual(self.node.tasks[future.id]["request"]["args"], {"x2": 1})

    def test_old_description(self):
        """The client asks again after a minute, and does without an answer if the cluster is down."""
        function = cluster.x.main.add
        function.remote(1)
        with unittest.mock.patch("pytasks._api.cluster.KEEP_PACK", 0):
            function.remote(1)
            self.assertEqual(self.node.count("/packs/x"), 2)
            self.node.faults = [503]
            self.assertEqual(function.remote(1), 2)


if __name__ == "__main__":
    unittest.main()
