# mypy: disable-error-code="import"
"""Turns beat_schedule into schedules of the pack, and keeps `celery beat` from sending the same entries."""

import datetime
import logging
import re
import sys
from typing import Any, Collection, Dict, Iterator, List, Mapping, Optional

from celery import Task, schedules, signals

from .._adapter import digest, shorten
from . import _client, _internals, _options
from ._messages import arguments_for
from ._options import for_message

SENDER = "celery.send_periodic"  # the task that sends the entries which a schedule cannot submit by itself
CLEANUP = "celery.backend_cleanup"
NOT_TASKS = ("celery.chain", "celery.chunks")  # they are registered, but no worker can run them
MAX_NAME = 64
LONGEST_MONTH = {2: 29, 4: 30, 6: 30, 9: 30, 11: 30}  # of those that never have 31 days
MAX_INLINE = 32_000  # characters of arguments that a schedule holds itself

# The options that mean the same for every run.
FIXED_OPTIONS = {"queue", "priority", "expires", "time_limit", "soft_time_limit", "serializer", "ignore_result"}

log = logging.getLogger("celery.beat")


class Unsupported(Exception):
    """The cluster cannot keep the times of an entry. The message says why."""


def table_of(app: Any) -> Dict[Any, Any]:
    """Returns beat_schedule, which includes the entries of add_periodic_task, with the entry that beat adds itself."""
    table, url = dict(app.conf.beat_schedule or {}), app.backend_cls or app.conf.result_backend
    if url and not _client.is_our_url(url) and app.conf.result_expires and not app.backend.supports_autoexpire:
        table.setdefault(CLEANUP, {"task": CLEANUP, "schedule": schedules.crontab(0, 4), "options": {"expires": 43200}})
    return table


def entries(app: Any) -> Iterator[Any]:
    from celery.beat import ScheduleEntry

    for name, fields in table_of(app).items():
        try:
            entry = ScheduleEntry(**dict(fields, name=name, app=app))
        except (AttributeError, TypeError, ValueError) as err:
            raise ValueError("beat_schedule[%r] is invalid: %s" % (name, err)) from None
        if not isinstance(entry.task, str) or entry.schedule is None:
            raise ValueError("beat_schedule[%r] needs a schedule, and the name of a task" % (name,))
        yield entry


def add_sender(app: Any) -> None:
    """Registers SENDER. It also exists if no entry needs it, because a run of the previous release may be waiting."""
    if not table_of(app) or SENDER in app.tasks:
        return

    def send_periodic(name: str) -> Optional[str]:
        """Sends an entry of beat_schedule, as celery beat would, and returns the id of its task."""
        for entry in entries(app):
            if str(entry.name) == name:
                return getattr(send(app, entry), "id", None)
        raise LookupError("beat_schedule no longer has the entry %r" % name)

    app.task(send_periodic, name=SENDER, base=Task, shared=False, lazy=False, serializer=app.conf.task_serializer)


def send(app: Any, entry: Any) -> Any:
    """Sends an entry through apply_entry, where monitors such as Sentry Crons have their hooks. That method neither
    returns the result nor raises the error, so this function does."""
    from celery.beat import Scheduler

    outcomes: List[Any] = [None]

    class Sender(Scheduler):  # type: ignore[misc]
        def apply_async(self, *args: Any, **options: Any) -> Any:
            try:
                outcomes.append(super().apply_async(*args, **options))
            except Exception as err:
                outcomes.append(err)
                raise
            return outcomes[-1]

    entry.options = options_of(entry)
    Sender(app, lazy=True).apply_entry(entry)
    if isinstance(outcomes[-1], Exception):
        raise outcomes[-1]
    return outcomes[-1]


def options_of(entry: Any) -> Dict[str, Any]:
    """Returns a copy of the options of an entry, with the header that the scheduler of django_celery_beat adds."""
    headers = dict(entry.options.get("headers") or {})
    if "django_celery_beat.models" in sys.modules:
        headers["periodic_task_name"] = str(entry.name)
    return {**entry.options, "headers": headers} if headers else dict(entry.options)


def schedules_of(app: Any, task: Any, meta: Mapping[str, Any]) -> Dict[str, Dict[str, Any]]:
    """Returns the schedules that submit a task, by the digests of the names of their entries."""
    table = table_of(app)
    if task.name != SENDER and all(
        isinstance(one, dict) and one.get("task") != task.name for one in table.values()
    ):
        return {}
    found = {}
    names = schedule_names([str(name) for name in table])
    for entry in entries(app):
        name, is_direct = str(entry.name), is_fixed(app, entry)
        if task.name != (entry.task if is_direct else SENDER):
            continue
        try:
            schedule: Dict[str, Any] = {"name": names[name], **times_of(app, entry.schedule)}
        except Unsupported:
            continue
        args, kwargs, options = (entry.args or (), entry.kwargs, options_of(entry)) if is_direct else ((name,), {}, {})
        try:
            routed = _options.route(app, task, options)
            schedule["args"] = arguments_for(app, task.name, args, kwargs, options)
            schedule["options"] = for_message(meta, {"timelimit": [routed["time_limit"]]}, routed, routed["queue"])
        except Exception as err:  # serializers raise what they like
            raise ValueError("beat_schedule[%r] cannot be sent: %s" % (name, err)) from None
        if is_direct and routed["expires"]:
            schedule["options"]["expires"] = routed["expires"]
        found[digest(name)] = schedule
    return found


def is_fixed(app: Any, entry: Any) -> bool:
    """Reports whether every run of an entry sends the same message, without running code of the application."""
    from celery.beat import BeatLazyFunc

    task = app.tasks.get(entry.task)
    if task is None or task.name in NOT_TASKS or type(task).apply_async is not Task.apply_async:
        return False
    expires = entry.options.get("expires", task.expires)
    values = list(entry.args or ()) + list(entry.kwargs.values())
    return (
        set(entry.options) <= FIXED_OPTIONS
        and (expires is None or isinstance(expires, (int, float)) and expires >= 0.001)
        and not any(isinstance(value, BeatLazyFunc) for value in values)
        and len(repr(values)) <= MAX_INLINE
        and _options.has_fixed_routes(app)
        and not signals.before_task_publish.has_listeners(task.name)
        and not signals.after_task_publish.has_listeners(task.name)
        and not _internals.has_beat_hooks()
    )


def schedule_names(names: List[str]) -> Dict[str, str]:
    """Returns a valid name of a schedule for each name of an entry."""
    plain = {name: re.sub(r"[^A-Za-z0-9_-]+", "-", name).strip("-") for name in names}
    taken = list(plain.values())
    return {
        name: shorten(text if text == name or text and taken.count(text) == 1 else text + "-" + digest(name), MAX_NAME)
        for name, text in plain.items()
    }


def times_of(app: Any, schedule: Any) -> Dict[str, str]:
    """Returns the fields of a schedule that say when it runs. It raises Unsupported if there are none."""
    if type(schedule) not in (schedules.schedule, schedules.crontab):
        raise Unsupported("its schedule is a %s" % type(schedule).__name__)
    if schedule.nowfun is not None:
        raise Unsupported("its schedule has a nowfun")
    if type(schedule) is schedules.crontab:
        times = {"cron": cron_of(schedule), "timezone": zone_of(app)}
        # The cluster never makes up for a time later than the application allows, but it may skip one sooner.
        return times if app.conf.get("beat_cron_starting_deadline") is None else {**times, "missed": "skip"}
    if schedule.relative:
        raise Unsupported("its interval is relative")
    milliseconds = round(schedule.run_every / datetime.timedelta(milliseconds=1))
    if milliseconds < 1000:
        raise Unsupported("its interval is less than a second")
    units = (("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1))
    return {"cron": next("@every %d%s" % (milliseconds // n, unit) for unit, n in units if milliseconds % n == 0)}


def cron_of(crontab: Any) -> str:
    minute, hour = field_of(crontab.minute, 0, 59), field_of(crontab.hour, 0, 23)
    day, month = field_of(crontab.day_of_month, 1, 31), field_of(crontab.month_of_year, 1, 12)
    weekday = field_of(crontab.day_of_week, 0, 6)
    if all(min(crontab.day_of_month) > LONGEST_MONTH.get(number, 31) for number in crontab.month_of_year):
        raise Unsupported("its crontab is never due")
    if day != "*" and weekday != "*":
        weekday = "&" + weekday  # Celery wants both days to fit, but cron only one
    return " ".join((minute, hour, day, month, weekday))


def field_of(numbers: Collection[int], first: int, last: int) -> str:
    """Writes a set of numbers as a field of a cron expression."""
    ordered = sorted(numbers)
    if not ordered:
        raise Unsupported("its crontab is never due")
    if len(ordered) == last - first + 1:
        return "*"
    if len(ordered) > 2 and ordered == list(range(ordered[0], ordered[-1] + 1, ordered[1] - ordered[0])):
        step = ordered[1] - ordered[0]
        is_whole = step > 1 and ordered[0] == first and ordered[-1] + step > last
        return ("*" if is_whole else "%d-%d" % (ordered[0], ordered[-1])) + ("/%d" % step if step > 1 else "")
    return ",".join(map(str, ordered))


def zone_of(app: Any) -> str:
    if not app.conf.timezone:
        if not app.conf.enable_utc:
            raise Unsupported("it uses the local time of a machine (set timezone instead)")
        return "UTC"
    zone = app.timezone
    name = "UTC" if zone is datetime.timezone.utc else getattr(zone, "key", None) or getattr(zone, "zone", None)
    if not name:
        raise Unsupported('its time zone has no name such as "Europe/Berlin"')
    return str(name)


def report(app: Any) -> List[str]:
    """Returns what the user must know about periodic tasks."""
    lines = []
    for entry in entries(app):
        try:
            times_of(app, entry.schedule)
        except Unsupported as err:
            lines.append("the cluster does not run the periodic task %r, because %s; keep `celery beat` running, "
                         "which sends only such entries" % (entry.name, err))
        if entry.task not in app.tasks or entry.task in NOT_TASKS:
            lines.append("the periodic task %r names %s, which is not a task of this application"
                         % (entry.name, entry.task))
    if has_own_scheduler(app):
        lines.append("the cluster runs the entries of beat_schedule as they are in the code; for others in the "
                     "database of django_celery_beat or in another beat_scheduler, keep `celery beat` running")
    return lines


def has_own_scheduler(app: Any) -> bool:
    # A project that has django_celery_beat among its applications often names it only in `celery beat --scheduler`.
    is_standard = re.search(r"\bcelery\.beat\b", str(app.conf.beat_scheduler))
    return not is_standard or "django_celery_beat.models" in sys.modules


def leave_entries_to_cluster(scheduler: Any) -> None:
    """Makes a scheduler of `celery beat` skip the entries that the installed pack runs. It asks each time that one is
    due, so beat needs no restart after an install."""
    apply_async, apply_entry = scheduler.apply_async, scheduler.apply_entry
    skipped = scheduler.app.AsyncResult("skipped")

    def is_skipped(entry: Any) -> bool:
        types = _client.types_for(scheduler.app, fresh=True)
        if any(digest(str(entry.name)) in types[name][1].get("beat", ()) for name in (entry.task, SENDER)
               if name in types):
            log.info("Scheduler: Not sending %s, because it is a schedule of the cluster", entry.name)
            return True
        return False

    def apply_entry_unless_installed(entry: Any, producer: Any = None) -> None:
        """Keeps monitors from announcing a run that never comes. Some schedulers call only apply_async."""
        try:
            if not is_skipped(entry):
                apply_entry(entry, producer=producer)
        except Exception:
            log.exception("Scheduler: Cannot send %s", entry.name)

    def apply_unless_installed(entry: Any, producer: Any = None, advance: bool = True, **options: Any) -> Any:
        if is_skipped(entry):
            if advance:
                scheduler.reserve(entry)
            return skipped
        return apply_async(entry, producer=producer, advance=advance, **options)

    scheduler.apply_async, scheduler.apply_entry = apply_unless_installed, apply_entry_unless_installed
