"""Checks what becomes of Celery's settings, without a cluster."""

import datetime
import importlib
import pathlib
import sys
import tempfile
import textwrap
import threading
import time
import types
import unittest
from unittest import mock

import celery
from celery import Celery, bootsteps, signals
from celery.beat import BeatLazyFunc, SchedulingError
from celery.exceptions import SoftTimeLimitExceeded
from celery.schedules import crontab, schedule
from kombu import Queue

from pytasks.celery import _beat, _describe, _options, _settings, _worker


def job(*args, **kwargs):
    pass


class Application:
    """An application with one task, as a pack."""

    def __init__(self, settings=None, options=None, **task_options):
        self.app = Celery("shop", broker="pytasks://", backend="pytasks://", set_as_current=False)
        self.app.conf.update(settings or {})
        self.task = self.app.task(job, name="shop.job", shared=False, **task_options)
        self.pack = types.SimpleNamespace(options=options or {}, describing=True, type_name=lambda name: name)
        self.app.finalize()
        _describe.prepare(self.app)

    def spec(self, name="shop.job"):
        return _describe.spec_options(self.app, self.app.tasks[name], self.pack)

    def warnings(self):
        return "\n".join(_describe.warnings(self.app, self.pack))


def periodic(when, settings=None, **entry):
    return Application({"beat_schedule": {"a b": {"task": "shop.job", "schedule": when, **entry}}, **(settings or {})})


def headers_of_entry():
    return periodic(60).spec()["schedules"][0]["args"]["$celery"]["options"]["headers"]


def report_source(code, settings, is_imported=True):
    """Returns what the install says about a package named locks."""
    with tempfile.TemporaryDirectory() as folder, mock.patch("sys.path", [folder, *sys.path]):
        pathlib.Path(folder, "locks").mkdir()
        pathlib.Path(folder, "locks/__init__.py").write_text("def connect():\n" + textwrap.indent(code, "    "))
        if is_imported:
            importlib.import_module("locks")
        try:
            lines = _settings.report_sources(Application(settings).app)
        finally:
            sys.modules.pop("locks", None)
    return "\n".join(lines)


class Tasks(unittest.TestCase):
    def test_priorities_keep_the_order_of_the_broker(self):
        for settings, options, want in (
            ({}, {}, "5555444333222"),
            ({"broker_transport_options": {"priority_steps": list(range(10))}}, {}, "9987654321000"),
            ({}, {"priorities": "rabbitmq"}, "0012345678999"),
            ({"task_queue_max_priority": 3}, {}, "5567888888888"),
            ({"task_queues": [Queue("celery", queue_arguments={"x-max-priority": 10})]}, {}, "0012345678999"),
            ({"task_queue_max_priority": 3}, {"priorities": "redis"}, "5555444333222"),
        ):
            meta = Application(settings, options).spec()["meta"]
            got = [_options.for_message(meta, {}, {"priority": p}, None)["priority"] for p in [None, *range(12)]]
            self.assertEqual("".join(map(str, got)), want, (settings, options))

    def test_time_without_a_zone_is_utc(self):
        options = _options.for_message({}, {"eta": "2030-01-02T03:04:05"}, {}, None)
        self.assertEqual(options["eta"], "2030-01-02T03:04:05+00:00")

    def test_time_limit(self):
        self.assertEqual(Application({"task_time_limit": 30}).spec()["timeout"], 30e9)
        self.assertEqual(Application({"task_time_limit": 30}, time_limit=1.5).spec()["timeout"], 1.5e9)

    def test_rates(self):
        for given, want in (("10/m", "10/m"), (2, "2/s"), ("0.5/s", "30/m"), ("100/h", "100/h"), ("7", "7/s"),
                            ("0.5/h", "1/7200000ms"), ("0/s", None), (None, None)):
            self.assertEqual(Application(rate_limit=given).spec().get("limit", {}).get("rate"), want)
        self.assertNotIn("limit", Application({"worker_disable_rate_limits": True}, rate_limit="1/s").spec())

    def test_redelivery(self):
        for settings, options, want in (
            ({}, {}, []),
            ({"task_reject_on_worker_lost": True}, {}, []),
            ({"task_acks_late": True}, {}, ["worker_lost"]),
            ({"task_annotations": {"*": {"acks_late": True}}}, {}, ["worker_lost"]),
            ({"task_acks_late": True, "task_reject_on_worker_lost": True}, {}, ["crash", "memory", "worker_lost"]),
            ({"task_acks_late": True}, {"concurrency": 8}, ["crash", "memory", "worker_lost"]),
        ):
            self.assertEqual(Application(settings, options).spec()["retry_on"], want, settings)

    def test_separate_option_for_timeouts(self):
        for options, want in (
            ({"acks_on_failure_or_timeout": False}, celery.VERSION >= (5, 5)),
            ({"acks_on_timeout": False}, celery.VERSION >= (5, 5)),
            ({"acks_on_timeout": True, "acks_on_failure_or_timeout": False}, False),
        ):
            self.assertEqual("timeout" in Application(acks_late=True, **options).spec()["retry_on"], want, options)

    def test_retry_on_worker_lost(self):
        crashes = ["crash", "memory"] if celery.VERSION >= (5, 7) else []
        for settings, options, want in (
            ({}, {}, crashes),
            ({"task_acks_late": True}, {}, crashes + ["worker_lost"]),
            ({}, {"concurrency": 8}, []),
        ):
            self.assertEqual(Application({"task_retry_on_worker_lost": True, **settings}, options).spec()["retry_on"],
                             want, (settings, options))

    def test_concurrency(self):
        threads = {"worker_pool": "threads", "worker_concurrency": 50}
        for settings, options, want in ((threads, {}, 50), (threads, {"concurrency": 7}, 7),
                                        ({"worker_concurrency": 50}, {}, None)):
            self.assertEqual(Application(settings, options).spec().get("concurrency"), want)

    def test_bad_values_name_their_setting(self):
        for application, want in (
            (Application(rate_limit="10/week"), "shop.job: rate_limit='10/week'"),
            (Application(rate_limit="0.01/h"), "at least one a day"),
            (Application(time_limit=-1), "shop.job: time_limit=-1"),
            (Application({"task_default_priority": "high"}), "shop.job: priority='high'"),
            (Application(options={"priorities": "sqs"}), "priorities = 'sqs'"),
            (Application(options={"queues": {"video": "gpu"}}), "labels of the nodes"),
            (Application(options={"queues": {"video": {"gpu": "a b"}}}), "labels of the nodes"),
            (Application({"worker_pool": "gevent", "worker_concurrency": 10**6}), "worker_concurrency"),
            (periodic("daily"), r"beat_schedule\['a b'\]"),
            (periodic(60, args=[object()]), r"beat_schedule\['a b'\] cannot be sent"),
        ):
            self.assertRaisesRegex(ValueError, want, application.spec)

    def test_soft_limit_interrupts_only_its_own_thread(self):
        outcomes = []

        def work():
            try:
                with _worker.soft_time_limit(0.01):
                    while True:
                        time.sleep(0.01)
            except SoftTimeLimitExceeded:
                outcomes.append("interrupted")

        thread = threading.Thread(target=work, daemon=True)
        with _worker.soft_time_limit(600):
            thread.start()
            thread.join(180)
        self.assertEqual(outcomes, ["interrupted"])


class Schedules(unittest.TestCase):
    def test_times(self):
        for when, want in (
            (crontab(), "* * * * *"),
            (crontab(minute="*/15", hour="8-18", day_of_week="mon-fri"), "*/15 8-18 * * 1-5"),
            (crontab(minute="5-59/20", hour="22-1", day_of_week="sat,sun"), "5-45/20 0,1,22,23 * * 0,6"),
            (crontab(0, 0, day_of_month="*/2", day_of_week=1, month_of_year="*/3"), "0 0 */2 */3 &1"),
            (crontab(0, 0, day_of_month="1-31", day_of_week=1), "0 0 * * 1"),
            (90, "@every 90s"), (1.5, "@every 1500ms"), (datetime.timedelta(days=2), "@every 48h"),
        ):
            found, = periodic(when).spec()["schedules"]
            self.assertEqual((found["name"], found["cron"]), ("a-b", want))

    def test_other_times_are_left_to_beat(self):
        february_30 = crontab(0, 0, day_of_month=30)
        february_30.month_of_year = {2}  # since Celery 5.7, the constructor refuses it
        for application, want in (
            (periodic(type("Lunar", (schedule,), {})(60)), "is a Lunar"),
            (periodic(0.5), "less than a second"),
            (periodic(60, relative=True), "relative"),
            (periodic(crontab(nowfun=datetime.datetime.now)), "nowfun"),
            (periodic(february_30), "never due"),
            (periodic(crontab(), {"enable_utc": False}), "local time"),
        ):
            self.assertNotIn("schedules", application.spec())
            self.assertRegex(application.warnings(), "'a b', because .*%s.*celery beat" % want)

    def test_entries_that_differ_between_runs_are_sent_by_a_task(self):
        for application in (
            periodic(60, args=[BeatLazyFunc(time.time)]),
            periodic(60, options={"countdown": 5}),
            periodic(60, {"task_routes": [lambda *args, **kwargs: None]}),
        ):
            self.assertNotIn("schedules", application.spec())
            self.assertEqual(len(application.spec(_beat.SENDER)["schedules"]), 1)

    def test_hooks_that_come_with_the_start_of_beat(self):
        signals.beat_init.connect(job)
        self.addCleanup(signals.beat_init.disconnect, job)
        self.assertEqual(len(periodic(60).spec(_beat.SENDER)["schedules"]), 1)

    def test_entry_has_no_name_without_django_celery_beat(self):
        self.assertNotIn("periodic_task_name", headers_of_entry())

    def test_backend_whose_results_do_not_expire_gets_the_cleanup_of_beat(self):
        application = Application({"result_backend": "celery.backends.base:KeyValueStoreBackend"})
        self.assertEqual(application.spec("celery.backend_cleanup")["schedules"][0]["cron"], "0 4 * * *")
        self.assertNotIn("schedules", Application().spec("celery.backend_cleanup"))

    def test_names_stay_different(self):
        names = ["a b", "a.b", "a-b", "日", "月", "x" * 99, "x" * 100]
        found = _beat.schedule_names(names)
        self.assertEqual(len(set(found.values())), len(names))
        for name in found.values():
            self.assertRegex(name, "^[A-Za-z0-9_-]{1,64}$")


class Install(unittest.TestCase):
    def test_settings_that_work_are_not_mentioned(self):
        settings = {"task_acks_late": True, "worker_pool": "threads", "worker_concurrency": 4, "result_expires": 86400,
                    "worker_prefetch_multiplier": 4, "broker_transport_options": {"wait": 5}}
        self.assertEqual(Application(settings, {"priorities": "redis"}).warnings(), "")

    def test_warnings(self):
        for settings, want in (
            ({}, "priority 0 goes first, as with Redis"),
            ({"task_queue_max_priority": 9}, "priority 0 goes last, as with RabbitMQ"),
            ({"worker_concurrency": 8}, "worker_concurrency has no effect: .*--cpus"),
            ({"worker_pool": "threads", "task_time_limit": 9}, "enforces time limits"),
            ({"worker_pool": "gevent"}, "tasks run in threads"),
            ({"result_expires": 60}, "result_expires has no effect: .*--keep-finished"),
            ({"redis_password": "hunter2", "redis_db": 1}, "redis_db, redis_password have no effect"),
            ({"broker_transport_options": {"visibility_timeout": 9}}, r"'visibility_timeout'\] has no effect"),
            ({"task_routes": {"shop.*": {"queue": "mail"}}}, r"\(mail\) share all nodes"),
            ({"task_default_rate_limit": "1/s"}, "shop.job applies to the whole cluster"),
            ({"beat_scheduler": "django_celery_beat.schedulers:DatabaseScheduler"}, "keep `celery beat` running"),
            ({"result_backend": "cache+memory://hunter2"}, "result_backend is not pytasks://"),
        ):
            got = Application(settings).warnings()
            self.assertRegex(got, want)
            self.assertNotIn("hunter2", got)

    def test_code_that_takes_the_broker_for_redis(self):
        add_on = 'Redis(app.conf.get("lock_url") or app.conf["BROKER_URL"])'
        for code, settings, want in (
            (add_on, {}, "locks takes broker_url for the URL of Redis.*set lock_url"),
            (add_on, {"lock_url": "pytasks://"}, "set lock_url"),
            (add_on, {"lock_url": "redis://cache"}, "^$"),
            ("redis.Redis.from_url(settings.CELERY_RESULT_BACKEND)", {}, "locks takes result_backend"),
            ("redis.from_url(settings.CACHE_URL), Celery(broker=settings.CELERY_BROKER_URL)", {}, "^$"),
            ('app.conf.broker_url = get("redis_url")', {}, "^$"),
        ):
            self.assertRegex(report_source(code, settings), want, (code, settings))
            as_scheduler = report_source(code, {**settings, "beat_scheduler": "locks.Scheduler"}, is_imported=False)
            self.assertRegex(as_scheduler, want, (code, settings))

    def test_code_that_tests_the_scheme(self):
        for code, line in (
            ('if CELERY_BROKER_URL.startswith("redis://"): pass', 2),
            ('return settings.BROKER_URL.startswith(("amqp", "pyamqp"))', 2),
            ('return "sqs://" not in conf["broker_url"]', 2),
            ('url = config.get("celery", "broker")\nscheme = urlparse(url).scheme\nreturn scheme in ["rediss"]', 4),
            ('return re.match("^redis", app.conf.broker_read_url)', 2),
            ('return BROKER_URL.startswith("redis") or BROKER_URL.startswith("pytasks")', None),
            ('BROKER_URL = get("url", "redis://cache")\nreturn CACHE_URL.startswith("redis://")', None),
            ('return BROKER_URL is None  # instead of BROKER_URL.startswith("redis://")', None),
        ):
            want = "^locks tests the scheme of the broker's URL in line %d:" % line if line else "^$"
            self.assertRegex(report_source(code, {}), want, code)

    def test_unknown_names_of_celery(self):
        """A name that the lists lack stands for one that a later Celery adds."""
        known = {
            "KNOWN_SETTINGS": set(_settings.KNOWN_SETTINGS) - {"task_acks_late", "task_ignore_result"},
            "KNOWN_OPTIONS": set(_settings.KNOWN_OPTIONS) - {"acks_late", "max_retries", "track_started", "trail"},
        }
        application = Application({"task_acks_late": True, "task_own": 1}, {"priorities": "redis"},
                                  track_started=True, max_retries=9, own_option=1)
        self.assertEqual(application.warnings(), "")
        with mock.patch.multiple(_settings, **known):
            self.assertEqual([line.partition(",")[0] for line in application.warnings().splitlines()], [
                "pytasks does not know the setting task_acks_late",
                "pytasks does not know the option max_retries of shop.job",
                "pytasks does not know the option track_started of shop.job",
            ])

    def test_bootsteps(self):
        application = Application()
        application.app.steps["worker"].add(type("Probe", (bootsteps.Step,), {"__module__": "shop"}))
        self.assertIn("bootsteps", application.warnings())


@unittest.skipIf(celery.VERSION < (5, 3), "the add-ons beside such an old Celery lack these features")
class WithAddOns(unittest.TestCase):
    """It runs last, because they cannot be unloaded."""

    def test_sentry_sees_each_run(self):
        import sentry_sdk
        from sentry_sdk.integrations.celery import CeleryIntegration

        sent = []

        class Recording(celery.Task):
            def apply_async(self, args=None, kwargs=None, **options):
                if sent:
                    raise OSError("no node")
                sent.append(options["headers"])
                return self.AsyncResult("first")

        class Nowhere(sentry_sdk.Transport):
            def capture_envelope(self, envelope):
                pass

        sentry_sdk.init(transport=Nowhere, default_integrations=False,
                        integrations=[CeleryIntegration(monitor_beat_tasks=True)])
        self.assertNotIn("schedules", periodic(60).spec())
        entries = {"stock": {"task": "shop.job", "schedule": 60}}
        send = Application({"beat_schedule": entries}, base=Recording).app.tasks[_beat.SENDER]
        self.assertEqual(send("stock"), "first")
        self.assertEqual(sent[0]["sentry-monitor-slug"], "stock")
        with self.assertLogs("celery.beat"):
            self.assertRaisesRegex(SchedulingError, "no node", send, "stock")

    def test_django_celery_beat_names_the_entry(self):
        import django
        from django.conf import settings

        settings.configure(INSTALLED_APPS=["django_celery_beat"], USE_TZ=True)
        django.setup()
        self.assertEqual(headers_of_entry()["periodic_task_name"], "a b")


if __name__ == "__main__":
    unittest.main()
