"""Uses the installed application. The node has two CPUs, and the label scanner=yes."""

import datetime
import os
import subprocess
import sys
import tempfile
import time
import unittest
import uuid

from celery.exceptions import TaskRevokedError, TimeLimitExceeded, WorkerLostError

import office
from office import app, echo
from pytasks import cluster

PATIENCE = 180
LATER = 3600


def record(result):
    return cluster.task(result.id).info()


def wait_until(condition):
    end = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < end, "waited too long"
        time.sleep(0.02)


def cli(*args):
    command = [os.environ["PROGRAM"], *args, "--addr", os.environ["PYTASKS_ADDR"]]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


class Case(unittest.TestCase):
    def later(self, task=echo, **options):
        result = task.apply_async(**{"countdown": LATER, **options})
        self.addCleanup(result.revoke)
        return result

    def running(self, **kwargs):
        """Returns a task that runs until the other one is revoked."""
        gate = self.later()
        result = office.wait_for.delay(gate.id, **kwargs)
        wait_until(lambda: result.state == "WAITING")
        return result, gate

    def assert_revoked(self, result):
        with self.assertRaises(TaskRevokedError):
            result.get(PATIENCE)
        self.assertEqual(record(result)["status"], "REVOKED")


class Options(Case):
    def test_log_names_a_file_in_the_project(self):
        result = office.export.delay()
        result.get(PATIENCE)
        self.assertRegex(cli("task", "logs", result.id), "private copy of the project.*: media/report.csv")

    def test_eta(self):
        eta = datetime.datetime(2099, 1, 2, 3, 4, 5, tzinfo=datetime.timezone(datetime.timedelta(hours=2)))
        found = record(self.later(countdown=None, eta=eta))
        self.assertEqual((found["status"], found["due_at"][:19]), ("SCHEDULED", "2099-01-02T01:04:05"))
        self.assertEqual(echo.apply_async([1], countdown=0.01).get(PATIENCE), 1)

    def test_expired_tasks_never_start(self):
        for options in ({"expires": -1}, {"expires": 60, "countdown": LATER}, {"expires": 0.05, "queue": "plots"}):
            with self.subTest(options):
                result = echo.apply_async(**options)
                self.assert_revoked(result)
                self.assertEqual(record(result)["attempt"], 0)

    def test_priority(self):
        self.assertEqual([record(self.later(priority=p))["priority"] for p in (None, 0, 3, 9)], [5, 5, 4, 2])

    def test_the_nodes_timeout_does_not_apply(self):
        self.assertGreater(record(self.later())["timeout"], 365 * 24 * 3600)

    def test_time_limits(self):
        self.assertEqual(office.tidy_up.delay().get(PATIENCE), "tidied up")
        with self.assertRaises(TimeLimitExceeded):
            office.sleep.apply_async(time_limit=0.2).get(PATIENCE)

    def test_rate_limit_from_an_annotation(self):
        self.assertEqual(record(self.later(office.mail))["limit"]["rate"], "10/s")

    def test_queues(self):
        scanned = office.scan.delay()
        self.assertEqual(scanned.get(PATIENCE), "scanned")
        self.assertEqual(record(scanned)["where"], {"scanner": "yes"})
        elsewhere = office.scan.apply_async(queue="letters")
        self.assertEqual(elsewhere.get(PATIENCE), "scanned")
        self.assertFalse(record(elsewhere).get("where"))

    def test_only_reject_on_worker_lost_repeats_a_task_that_has_killed_its_process(self):
        early, late, rejecting = [app.send_task("office." + name) for name in ("early", "late", "rejecting")]
        for result in (early, late):
            self.assertRaises(WorkerLostError, result.get, PATIENCE)
        self.assertEqual(rejecting.get(PATIENCE), "survived")


class Control(Case):
    def test_revoke_a_list(self):
        results = [self.later(), self.later()]
        finished = echo.delay(1)
        finished.get(PATIENCE)
        app.control.revoke([result.id for result in results + [finished]])
        for result in results:
            self.assert_revoked(result)
        self.assertEqual(record(finished)["status"], "SUCCESS")

    def test_revoke_lets_a_running_task_finish(self):
        result, gate = self.running()
        result.revoke()
        gate.revoke()
        self.assertEqual(result.get(PATIENCE), "done")

    def test_revoke_prevents_the_retry_of_a_running_task(self):
        result, gate = self.running(then_retry=True)
        result.revoke()
        gate.revoke()
        self.assert_revoked(result)

    def test_terminate(self):
        result, _ = self.running()
        self.assertRaisesRegex(ValueError, "leave out signal", result.revoke, terminate=True, signal="SIGUSR1")
        result.revoke(terminate=True, signal="SIGKILL")
        self.assert_revoked(result)

    def test_terminate_a_task_that_has_replaced_itself(self):
        result = office.delegate.delay(self.later().id)
        wait_until(lambda: list(cluster.tasks(type="office.wait_for", status="STARTED")))
        result.revoke(terminate=True)
        self.assert_revoked(result)
        wait_until(lambda: not list(cluster.tasks(type="office.wait_for", status="STARTED")))

    def test_revoke_all_tasks_with_a_reused_id(self):
        for id in ("reminder-1", "reminder-1", "reminder-1:x", "reminder-1:x", "r" * 128, "r" * 128):
            self.later(office.stamp, task_id=id)
        app.control.revoke(["reminder-1", "r" * 128])
        waiting = [task.id for task in cluster.tasks(type="office.stamp", status="SCHEDULED")]
        self.assertEqual([id[:12] for id in waiting], ["reminder-1:x"] * 2)

    def test_revoke_in_a_task(self):
        result = self.later()
        office.revoke.delay(result.id).get(PATIENCE)
        self.assert_revoked(result)

    def test_revoke_a_later_step_of_a_chain(self):
        gate = self.later()
        last = (office.wait_for.s(gate.id) | echo.s()).delay()
        app.control.revoke(last.id)
        gate.revoke()
        self.assertEqual(last.parent.get(PATIENCE), "done")
        self.assert_revoked(last)

    def test_revoke_before_the_call(self):
        for id in (str(uuid.uuid4()), "an id with spaces/" + str(uuid.uuid4())):
            app.control.revoke(id)
            self.assertRaises(TaskRevokedError, echo.apply_async(task_id=id).get, PATIENCE)

    def test_inspect(self):
        result, gate = self.running(then_retry=False)
        waiting = self.later(countdown=None, queue="plots", args=[7])
        inspect = app.control.inspect()

        def find(replies, id):
            return next(one for one in replies["celery@n1"] if one.get("request", one)["id"] == id)

        active = find(inspect.active(), result.id)
        self.assertEqual([active[key] for key in ("name", "args", "kwargs", "hostname")],
                         ["office.wait_for", [gate.id], {"then_retry": False}, "celery@n1"])
        self.assertGreater(active["time_start"], 0)
        self.assertEqual(find(inspect.reserved(), waiting.id)["delivery_info"]["routing_key"], "plots")
        self.assertTrue(find(inspect.scheduled(), gate.id)["eta"])
        self.assertEqual(inspect.query_task(result.id, "unknown")["celery@n1"][result.id][0], "active")
        self.assertIn("office.echo", inspect.registered()["celery@n1"])
        self.assertEqual(inspect.stats()["celery@n1"]["pool"]["max-concurrency"], 2)
        self.assertEqual(app.control.ping(), [{"celery@n1": {"ok": "pong"}}])
        self.assertIsNone(app.control.inspect(["celery@other"]).ping())

    def test_purge_takes_only_tasks_that_wait_for_a_node(self):
        (result, gate), waiting = self.running(), [echo.apply_async(queue="plots") for _ in range(2)]
        self.assertEqual(app.control.purge(), 2)
        for one in waiting:
            self.assert_revoked(one)
        self.assertEqual([record(one)["status"] for one in (result, gate)], ["STARTED", "SCHEDULED"])

    def test_rate_limit(self):
        app.control.rate_limit("office.scan", "7/m")
        self.assertIn("7/m", cli("limit", "ls"))
        app.control.rate_limit("office.scan", 0)
        self.assertNotIn("7/m", cli("limit", "ls"))
        self.assertRaisesRegex(ValueError, "cannot be raised", app.control.rate_limit, "office.mail", "100/s")

    def test_other_commands_say_what_to_use(self):
        self.assertRaisesRegex(NotImplementedError, "node drain", app.control.shutdown)
        self.assertRaisesRegex(NotImplementedError, "'conf'", app.control.inspect().conf)

    def test_celery_worker_refuses_to_start(self):
        worker = subprocess.run([sys.executable, "-m", "celery", "-A", "office", "worker"], capture_output=True,
                                text=True, timeout=PATIENCE)
        self.assertNotEqual(worker.returncode, 0)
        self.assertIn("pytasks pack install", worker.stderr)


class Beat(Case):
    def run_schedule(self, name):
        return app.AsyncResult(cluster.schedules.run("office." + name).id)

    def test_entry_with_arguments_and_options(self):
        self.assertRegex(cli("schedule", "get", "office.friday-the-13th"), r"(?s)0 9 13 \* &5.*Europe/Berlin")
        for _ in range(2):
            run = self.run_schedule("friday-the-13th")
            self.assertEqual(run.get(PATIENCE), 13)
        found = record(run)
        self.assertEqual([found[key] for key in ("type", "where", "priority", "expires")],
                         ["office.echo", {"scanner": "yes"}, 2, 600])

    def test_add_periodic_task(self):
        self.assertEqual(self.run_schedule("hourly").get(PATIENCE), "hourly")

    def test_entry_whose_task_has_its_own_apply_async(self):
        sent = self.run_schedule("stamped").get(PATIENCE)
        self.assertEqual(app.AsyncResult(sent).get(PATIENCE), "from apply_async")

    def test_celery_beat_sends_only_the_other_entries(self):
        from celery import beat, signals

        def submitted():
            return {task.id for name in ("office.echo", "office.stamp") for task in cluster.tasks(type=name)}

        with tempfile.TemporaryDirectory() as folder:
            service = beat.Service(app, schedule_filename=os.path.join(folder, "beat"))
            monitored, apply_entry = [], service.scheduler.apply_entry

            def monitor(entry, producer=None):
                monitored.append(entry.name)
                apply_entry(entry, producer)

            service.scheduler.apply_entry = monitor
            signals.beat_init.send(sender=service)
            before = submitted()
            for entry in list(service.scheduler.schedule.values()):
                service.scheduler.apply_entry(entry)
            service.sync()
        sent = submitted() - before
        self.assertEqual([app.AsyncResult(id).get(PATIENCE) for id in sent], ["beat"])
        self.assertEqual(monitored, ["often"])


class Sharing(Case):
    """It runs last, because it installs another release."""

    def test_more_tasks_than_cpus(self):
        cli("pack", "install", ".", "--concurrency", "5")
        started = [self.running() for _ in range(5)]
        for result, gate in started:
            gate.revoke()
            self.assertEqual(result.get(PATIENCE), "done")
        self.assertEqual(record(result)["concurrency"], 5)


if __name__ == "__main__":
    unittest.main()
