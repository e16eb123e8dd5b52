"""Installs the project shop, and calls the tasks that it imports from there."""

import gzip
import http.server
import json
import os
import pathlib
import queue
import shutil
import subprocess
import sys
import threading
import unittest
import uuid

import sentry_sdk

from pytasks import ClusterError, TaskFailed, cluster

sys.path.insert(0, "shop")
from shop import tasks  # noqa: E402

KINDS = tasks.plain, tasks.threaded, tasks.waits, tasks.shared
events = queue.Queue()


class Sentry(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        for line in (gzip.decompress(body) if self.headers["Content-Encoding"] == "gzip" else body).splitlines():
            if "pytasks.task_id" in json.loads(line).get("tags", ()):
                events.put(json.loads(line))
            for span in json.loads(line).get("items", ()):  # version 3 sends spans instead of transactions
                if "pytasks.task_id" in span.get("attributes", ()):
                    tags = {name: attribute["value"] for name, attribute in span["attributes"].items()}
                    events.put({"tags": tags, "contexts": {"trace": span}})
        self.send_response(200)
        self.end_headers()

    def log_message(self, *args):
        pass


def events_until(wanted):
    """Returns the events up to the one for which wanted is true."""
    found = [events.get(timeout=60)]
    while not wanted(found[-1]):
        found.append(events.get(timeout=60))
    return found


def install(folder, *flags):
    command = [os.environ["PYTASKS_BIN"], "pack", "install", folder, "--addr", os.environ["PYTASKS_ADDR"], *flags]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def python(code, folder, **env):
    done = subprocess.run([sys.executable, "-c", code], cwd=folder, env={**os.environ, **env}, capture_output=True)
    return (done.stdout + done.stderr).decode()


def setUpModule():
    server = http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ.get("SENTRY_PORT", 0))), Sentry)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    pathlib.Path("shop/shop/dsn.txt").write_text("http://key@127.0.0.1:%d/1" % server.server_port)
    install("shop")


class ImportedTest(unittest.TestCase):
    def test_calls_the_pack(self):
        info = tasks.plain.submit().info()
        self.assertEqual((info["type"], info["release"].startswith("script")), ("shop.tasks.plain", False))
        self.assertRaisesRegex(TypeError, "breaks", tasks.plain.submit, breaks=1)

    def test_not_installed(self):
        out = python("from shop.tasks import plain; plain.submit()", "shop", PYTASKS_APPLICATION="staging")
        self.assertIn("the cluster has no pack staging. Run `pytasks pack install .`", out)

    def test_copy_without_pyproject(self):
        shutil.copytree("shop/shop", "deployed/shop")
        with open("deployed/shop/tasks.py", "a") as file:
            file.write("@task\ndef new(): pass\n")
        code = "from shop.tasks import *; print(plain.remote()); new.submit()"
        out = python(code, "deployed", PYTASKS_APPLICATION="shop")
        self.assertIn("'hooked': True", out)
        self.assertIn("The installed release of shop has no task shop.tasks.new", out)

    def test_project_without_options_is_a_script_until_installed(self):
        name = "p" + uuid.uuid4().hex[:8]
        os.makedirs("%s/%s" % (name, name))
        pathlib.Path(name, "pyproject.toml").write_text('[project]\nname = "%s"\nversion = "1"\n' % name)
        pathlib.Path(name, name, "jobs.py").write_text("from pytasks import *\n@task\ndef f(): return current().type\n")
        code = "from %s.jobs import f; print(f.options(priority=1).remote())" % name
        self.assertEqual(python(code, name), "jobs.main.f\n")
        install(name)
        self.assertEqual(python(code, name), name + ".jobs.f\n")


class OptionsTest(unittest.TestCase):
    def test_after(self):
        id = uuid.uuid4().hex
        later = tasks.child.options(after=[id, tasks.child.submit()]).submit()
        self.assertEqual((later.status, later.info()["after_count"]), ("SCHEDULED", 2))
        tasks.child.options(id=id).submit()
        later.result(60)

    def test_on_abort(self):
        future = tasks.sleeps.options(delay=600).submit(1)
        self.assertEqual((future.info()["on_abort"], future.info()["priority"]), ("shop.tasks.clean_up", 0))
        future.cancel()
        self.assertEqual([handler.result(60) for handler in cluster.tasks(parent=future.id)], [future.id])


class WorkerTest(unittest.TestCase):
    def test_hooks_and_broken_connections(self):
        for task in [*KINDS, tasks.own_loop]:
            for alias in "default", "kept":
                with self.subTest(task=task.__name__, alias=alias):
                    for result in task.map([alias] * 8, breaks=True):
                        self.assertEqual((result["hooked"], result["starts"], result["was_open"]), (True, True, False))

    def test_working_connection_is_kept(self):
        self.assertTrue(any([result["was_open"] for result in tasks.plain.map(["kept"] * 40)]))
        self.assertFalse(any(result["was_open"] for result in tasks.plain.map(["default"] * 10)))

    def test_failing_hook(self):
        for task in KINDS:
            with self.assertRaisesRegex(PermissionError, "not this one") as caught:
                task.options(id="refused-" + uuid.uuid4().hex).remote()
            self.assertIn("in remember", caught.exception.traceback)

    def test_failing_start_hook(self):
        os.mkdir("broken")
        pathlib.Path("broken/main.py").write_text(
            "from pytasks import *\n@on_worker_start\ndef connect_db(): 1 / 0\n@task\ndef f(): pass\n"
        )
        install("broken")
        with self.assertRaisesRegex((TaskFailed, ClusterError), "start hook connect_db has failed: ZeroDivisionError"):
            cluster.broken.main.f.submit().result(60)


class SentryTest(unittest.TestCase):
    def test_reports_each_failure_once(self):
        for task in KINDS:
            with self.subTest(task=task.__name__):
                retried = task.options(max_attempts=1).submit(error="retry")
                retried.exception()
                failed = task.submit(error="broken")
                found = events_until(lambda e: e["tags"].get("pytasks.task_id") == failed.id and "exception" not in e)
                ids = retried.id, failed.id
                errors = [e for e in found if "exception" in e and e["tags"]["pytasks.task_id"] in ids]
                self.assertEqual([e["exception"]["values"][-1]["value"] for e in errors], ["broken"])
                mechanism = errors[0]["exception"]["values"][-1]["mechanism"]
                self.assertEqual((mechanism["type"], mechanism["handled"]), ("pytasks", False))
                self.assertEqual(errors[0]["tags"]["pytasks.task"], "shop.tasks." + task.__name__)
                self.assertEqual([tag for tag in errors[0]["tags"] if "own." in tag], ["own." + failed.id[-8:]])

    def test_trace_reaches_children(self):
        sentry_sdk.init(
            pathlib.Path("shop/shop/dsn.txt").read_text(), traces_sample_rate=1.0, auto_enabling_integrations=False
        )
        with getattr(sentry_sdk, "start_transaction", sentry_sdk.start_span)(name="request") as request:
            future = tasks.parent.submit()
        own, of_child, child, latest = future.result()
        self.assertEqual(own, "00-%s-%s-01" % (request.trace_id, request.span_id))
        trace = events_until(lambda event: event["tags"].get("pytasks.task_id") == future.id)[-1]["contexts"]["trace"]
        self.assertEqual((trace["trace_id"], trace["parent_span_id"]), (request.trace_id, request.span_id))
        self.assertEqual(of_child, "00-%s-%s-01" % (request.trace_id, trace["span_id"]))
        self.assertEqual((cluster.task(child).parent, latest), (future.id, True))


if __name__ == "__main__":
    unittest.main()
