"""Needs a node with one CPU that has this project installed. See backend_test.go."""

import asyncio
import logging
import os
import subprocess
import time
from datetime import datetime, timedelta
from pathlib import Path

from django.conf import settings
from django.core import checks
from django.tasks import default_task_backend
from django.tasks import task as django_task
from django.tasks.exceptions import InvalidTaskBackend, TaskResultDoesNotExist, TaskResultMismatch
from django.test import SimpleTestCase, override_settings
from django.utils import timezone
from django.utils.safestring import mark_safe

import pytasks
from pytasks.django.tasks import NotInstalled, TaskAborted

from . import tasks

logging.getLogger("django.tasks").disabled = True


@django_task
def not_installed():
    pass


def cli(*args):
    command = [os.environ["PROGRAM"], *args, "--addr", os.environ["PYTASKS_ADDR"]]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def record(result):
    return default_task_backend.client.record(result.id, with_args=True)


def wait(result, statuses=("SUCCESSFUL", "FAILED")):
    deadline = time.monotonic() + 180
    while result.status not in statuses:
        assert time.monotonic() < deadline, record(result)
        time.sleep(0.02)
        result.refresh()
    return result


def with_options(**options):
    return override_settings(TASKS={**settings.TASKS, "default": {**settings.TASKS["default"], "OPTIONS": options}})


def exact(value):
    """Describes a value with its types and its order."""
    if isinstance(value, (list, dict)):
        return type(value), [exact(item) for item in (map(list, value.items()) if isinstance(value, dict) else value)]
    return type(value), ascii(value)


def outcome(result):
    errors = [(error.exception_class_path, error.traceback.splitlines()[-1]) for error in result.errors]
    return result.status, exact([result.args, result.kwargs, result._return_value]), errors, result.attempts


class LikeImmediateBackend(SimpleTestCase):
    def compare(self, task, *args, **kwargs):
        want = task.using(backend="local").enqueue(*args, **kwargs)
        got = task.get_result(wait(task.enqueue(*args, **kwargs)).id)
        self.assertEqual(outcome(got), outcome(want))

    def test_values(self):
        deep = []
        for _ in range(120):
            deep = [deep]
        values = [
            None, True, {}, "", 1.0, -0.0, 1e22, 5e-324, 2**53 + 1, -10**400, float("nan"), [float("-inf")],
            (1, (2,)), range(3), b"bytes", bytearray(b"a"), "\0<é\u2028😀", "\ud83d\ude00\udc00", deep,
            {"z": 1, "a": {"y": 2, "b": 3}}, {1: "a", "1": "b", None: 1.5, 2.5: False}, {b"key": 1},
            {"$file": "a"}, {"$pytasks": "tuple"}, {"$django": "[]"}, '{"$file": "a"}', "x" * 2_000_000,
            [tasks.Size.LARGE], {tasks.Size.LARGE: mark_safe("<b>")},
        ]
        for value in values:
            with self.subTest(ascii(value)[:60]):
                self.compare(tasks.echo, value)

    def test_arguments(self):
        for task, args, kwargs in [
            (tasks.add, [1], {}), (tasks.add, [], {"b": 1, "a": 2}), (tasks.add, [], {}), (tasks.add, [1, 2, 3], {}),
            (tasks.add, [1], {"a": 1}), (tasks.add, [1], {"c": 1}), (tasks.show, [1, {2: 3}], {"z": 1, "a": 2}),
            (tasks.show, [], {"args": 1}), (tasks.show, [], {"$django": 1, "$settings": 2}),
            (tasks.show, [], {"": 1, "**": 2, "a b": 3}),
        ]:
            with self.subTest(task=task.name, args=args, kwargs=kwargs):
                self.compare(task, *args, **kwargs)

    def test_unsupported_arguments(self):
        for value, error in (datetime.now(), TypeError), ({1}, TypeError), (b"\xff", ValueError):
            with self.subTest(value), self.assertRaisesMessage(error, "Unsupported"):
                tasks.echo.enqueue(value)

    def test_failures(self):
        for how in "raise", "exit", "result":
            with self.subTest(how):
                self.compare(tasks.fail, how)

    def test_async_tasks(self):
        self.assertEqual(wait(tasks.query.enqueue("select 1, 2")).return_value, [1, 2])
        error, = wait(tasks.query.enqueue("nonsense")).errors
        self.assertEqual(error.exception_class_path, "django.db.utils.OperationalError")

    def test_signals(self):
        for task, argument in (tasks.add, 1), (tasks.fail, "raise"), (tasks.query, "select 1"), (tasks.query, None):
            with self.subTest(task=task.name, argument=argument):
                result = wait(task.enqueue(argument))
                got = tasks.events_of.call(result.id) + wait(tasks.events_of.enqueue(result.id)).return_value
                self.assertEqual([event[:3] for event in got], [
                    ["task_enqueued", "Backend", "READY"], ["task_started", "Backend", "RUNNING"],
                    ["task_finished", "Backend", result.status],
                ])
                self.assertEqual(got[-1][3] != "None", result.status == "FAILED", got)


class Results(SimpleTestCase):
    def test_fields(self):
        result = tasks.add.enqueue(2, b=3)
        self.assertEqual((result.status, result.attempts, result.started_at), ("READY", 0, None))
        enqueued_at = result.enqueued_at
        wait(result)
        self.assertEqual((result.return_value, result.worker_ids), (5, [record(result)["node"]]))
        self.assertTrue(enqueued_at == result.enqueued_at <= result.started_at <= result.finished_at)
        self.assertEqual(result.started_at, result.last_attempted_at)
        self.assertEqual(tasks.add.get_result(result.id), result)
        self.assertEqual({name: record(result)["args"][name] for name in "ab"}, {"a": 2, "b": 3})
        with self.assertRaises(TaskResultMismatch):
            tasks.echo.get_result(result.id)

    async def test_async_interface(self):
        result = await tasks.add.aenqueue(2)
        while not result.is_finished:
            await asyncio.sleep(0.02)
            await result.arefresh()
        self.assertEqual((await tasks.add.aget_result(result.id)).return_value, 3)

    def test_unknown_ids(self):
        for id in "123", 123, None, "", "..", "a/../b?c", "é", "x" * 128, "x" * 500:
            with self.subTest(id), self.assertRaises(TaskResultDoesNotExist):
                default_task_backend.get_result(id)

    def test_task_of_the_command_line(self):
        cli("run", "shop.jobs.join", "separator=+", 'parts=["a","b"]', "--id", "joined", "--wait")
        result = default_task_backend.get_result("joined")
        self.assertEqual((result.task.name, result.args, result.return_value), ("join", ["+", "a", "b"], "a+b"))

    def test_context(self):
        result = wait(tasks.context_of.using(priority=-7).enqueue("a"))
        self.assertEqual(result.return_value, [result.id, 1, "RUNNING", ["a"], -7, "default"])

    def test_traceback(self):
        error, = wait(tasks.fail.enqueue("raise")).errors
        self.assertIn('raise Order.Missing("no order")', error.traceback)

    def test_crash(self):
        result = wait(tasks.fail.enqueue("crash"))
        self.assertEqual([error.exception_class for error in result.errors], [TaskAborted])
        self.assertIn("crash", result.errors[0].traceback)
        self.assertEqual(result.attempts, 1)

    def test_priorities_and_cancelling(self):
        blocker = wait(tasks.hang.enqueue(), ["RUNNING"])
        self.assertEqual((blocker.attempts, blocker.finished_at), (1, None))
        priorities = [-100, -50, -25, -10, -1, 0, 1, 10, 50, 100]
        results = [tasks.add.using(priority=priority).enqueue(1) for priority in priorities]
        self.assertEqual([record(result)["priority"] for result in results], list(range(10)))
        cli("task", "cancel", blocker.id)
        self.assertIn("cancelled", wait(blocker).errors[0].traceback)
        self.assertLessEqual(wait(results[-1]).started_at, wait(results[0]).started_at)

    def test_run_after(self):
        for use_tz in True, False:
            with self.subTest(use_tz), override_settings(USE_TZ=use_tz):
                later = tasks.add.using(run_after=timezone.now().replace(microsecond=0) + timedelta(hours=1))
                result = later.get_result(later.enqueue(1).id)
                self.assertEqual((result.status, result.task, result.attempts), ("READY", later, 0))
                self.assertEqual(datetime.fromisoformat(record(result)["due_at"]), later.run_after.astimezone())
                past = wait(tasks.add.using(run_after=timezone.now().replace(year=4)).enqueue(1))
                self.assertLessEqual(past.finished_at, timezone.now())

    def test_queues(self):
        with self.assertLogs("pytasks.django", "WARNING"):
            waiting = tasks.add.using(queue_name="video").enqueue(1)
        self.assertEqual((record(waiting)["where"], record(waiting)["tags"]), ({"gpu": "yes"}, ["queue:video"]))
        self.assertEqual(record(tasks.context_of.enqueue(""))["where"], {"mail": "yes"})
        self.assertFalse(record(tasks.context_of.using(queue_name="default").enqueue("")).get("where"))

    def test_aliases(self):
        result = wait(tasks.usually_local.using(backend="second").enqueue())
        self.assertNotEqual(result.return_value, os.getpid())
        self.assertEqual(default_task_backend.get_result(result.id).backend, "second")

    def test_api_key(self):
        key = cli("apikey", "add", "web", "--allow", "shop.*").strip()
        with with_options(ADDRESS=os.environ["PYTASKS_ADDR"], API_KEY=key):
            self.assertEqual(wait(tasks.add.enqueue(1)).return_value, 2)
        with with_options(API_KEY=key[:-4] + "0000"), self.assertRaises(pytasks.ClusterError) as caught:
            tasks.add.enqueue(1)
        self.assertEqual(caught.exception.status, 401)

    def test_task_that_enqueues(self):
        parent = wait(tasks.enqueue_add.enqueue(4))
        child = wait(tasks.add.get_result(parent.return_value))
        self.assertEqual((child.return_value, record(child)["parent"]), (5, parent.id))


class Mistakes(SimpleTestCase):
    def test_not_installed(self):
        with self.assertRaisesMessage(NotInstalled, "the cluster has no task orders.tests.not_installed"):
            not_installed.enqueue()
        with with_options(PACK="other"), self.assertRaisesMessage(NotInstalled, "the pack other has no task"):
            tasks.add.enqueue(1)

    def test_unreachable(self):
        address = os.environ["UNUSED_ADDR"]
        with with_options(ADDRESS=address, WAIT=0):
            self.assertEqual(checks.run_checks(), [])
            with self.assertRaisesMessage(pytasks.ClusterError, address):
                tasks.add.enqueue(1)

    def test_invalid_options(self):
        for options, message in [
            ({"address": "a"}, "'address' is not an option"), ({"PACK": 1}, "PACK must be a str"),
            ({"USER": "ann"}, "needs a password"), ({"WAIT": -1}, "0 seconds or more"), ({"WAIT": []}, "WAIT must be"),
            ({"ADDRESS": "redis://node"}, "redis://node"), ({"API_KEY": "a", "PASSWORD": "b"}, "either API_KEY"),
        ]:
            with self.subTest(options), with_options(**options):
                problem, = checks.run_checks()
                self.assertIn(message, problem.msg)
                with self.assertRaisesMessage(InvalidTaskBackend, message):
                    tasks.add.enqueue(1)


class Upgrade(SimpleTestCase):
    """It changes the installed pack, so it has to run last."""

    def test_new_release_with_concurrency(self):
        waiting = tasks.version.using(queue_name="video").enqueue()
        with_old_name = tasks.echo.using(queue_name="video").enqueue("b")
        source = Path(tasks.__file__)
        source.write_text(source.read_text().replace("VERSION = 1", "VERSION = 2")
                          .replace("echo(value):\n    return value", "echo(renamed):\n    return renamed"))
        cli("pack", "install", ".", "--concurrency", "4")
        self.assertEqual(wait(tasks.echo.enqueue("a")).return_value, "a")
        cli("node", "label", record(wait(tasks.add.enqueue(1)))["node"], "gpu=yes")
        self.assertEqual((wait(waiting).return_value, wait(with_old_name).return_value), (2, "b"))
        first, second = tasks.meet.enqueue(), tasks.meet.enqueue()
        self.assertEqual(wait(first).return_value, wait(second).return_value)
        self.assertEqual(wait(tasks.query.enqueue("select 1")).return_value, [1])
        self.assertIs(wait(tasks.fail.enqueue("exit")).errors[0].exception_class, SystemExit)
