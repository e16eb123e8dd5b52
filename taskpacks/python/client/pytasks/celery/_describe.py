# mypy: disable-error-code="import"
"""Turns the settings of a Celery task into those of a task type."""

import os
from fractions import Fraction
from typing import Any, Dict, List, Optional

import celery
from celery.utils.time import rate

from .._adapter import queue_labels, shorten
from . import _beat, _options
from ._options import CRASHES, priority_of, timeout_of

MAX_ATTEMPTS = 100
MAX_CONCURRENCY = 10_000
MAX_LIMIT_KEY = 128
DAY = 24 * 3600
SHARED_POOLS = ("thread", "gevent", "eventlet")  # parts of the names of pools that run many tasks in one process


def prepare(app: Any) -> None:
    """Adds the tasks that the schedules of the application need. Call it before you list the tasks."""
    _beat.add_sender(app)


def spec_options(app: Any, task: Any, pack: Any) -> Dict[str, Any]:
    """Returns the fields of the task's Spec that follow from its settings. Celery has already applied the defaults of
    the application and task_annotations to the task, except for the time limits."""
    meta: Dict[str, Any] = {"name": task.name, "priorities": _options.priority_order(app, pack.options)}
    labels = queue_labels(pack.options)
    if labels:
        meta["queues"] = labels
    concurrency = concurrency_of(app, pack)
    try:
        routed = _options.route(app, task, {})
        spec: Dict[str, Any] = {
            "release": "latest",
            "timeout": round(timeout_of(task.time_limit or app.conf.task_time_limit) * 1e9),
            "priority": priority_of(meta["priorities"], routed["priority"]),
            **retry_policy(task, concurrency),
        }
        limit = None if app.conf.worker_disable_rate_limits else rate_of(task.rate_limit)
    except (ValueError, celery.exceptions.QueueNotFound) as err:
        raise ValueError("task %s: %s" % (task.name, err)) from None
    if limit:
        spec["limit"] = {"key": shorten(pack.type_name(task.name), MAX_LIMIT_KEY), "rate": limit}
        meta["rate"] = rate(task.rate_limit)
    if labels.get(routed["queue"]):
        spec["where"] = labels[routed["queue"]]
    if concurrency > 1:
        spec["concurrency"] = concurrency
    schedules = _beat.schedules_of(app, task, meta) if pack.describing else {}
    if schedules:
        spec["schedules"] = list(schedules.values())
        meta["beat"] = list(schedules)
    return {**spec, "meta": meta}


def retry_policy(task: Any, concurrency: int) -> Dict[str, Any]:
    """Returns after which failures a broker would deliver the task again. Retries that the task asks for do not
    depend on this."""
    is_unlock = task.name == "celery.chord_unlock"  # it runs no code of the application, and a chord depends on it
    # The attempt after a crash only tells Celery about it, which decides whether the task runs again.
    is_retried = _options.retries_after_crash(task) and concurrency == 1
    if not task.acks_late and not is_unlock:
        return {"retry_on": list(CRASHES), "max_attempts": MAX_ATTEMPTS} if is_retried else {"retry_on": []}
    reasons: List[str] = []
    # If tasks share a process, that process is what Celery calls the worker, and its messages return to the queue.
    if task.reject_on_worker_lost or concurrency > 1 or is_unlock or is_retried:
        reasons += CRASHES
    acks_on_timeout = getattr(task, "acks_on_timeout", task.acks_on_failure_or_timeout)  # new in Celery 5.7
    if not acks_on_timeout and celery.VERSION[:2] >= (5, 5):
        reasons.append("timeout")
    return {"retry_on": reasons + ["worker_lost"], "max_attempts": MAX_ATTEMPTS if reasons else 1}


def rate_of(rate_limit: Any) -> Optional[str]:
    """Returns a rate limit of Celery as the cluster writes it, or None if there is no limit."""
    try:
        per_day = Fraction(rate(rate_limit) * DAY).limit_denominator(1000)
    except (KeyError, TypeError, ValueError, OverflowError):
        per_day = Fraction(-1)
    if per_day == 0 and not rate(rate_limit):
        return None
    if per_day < 1:
        raise ValueError('rate_limit=%r: use a rate of at least one a day, such as "10/m"' % (rate_limit,))
    for unit, seconds in (("s", 1), ("m", 60), ("h", 3600)):
        count = per_day * seconds / DAY
        if count.denominator == 1:
            return "%d/%s" % (count.numerator, unit)
    return "%d/s" % round(per_day / DAY) if per_day > 1000 * DAY else "1/%dms" % round(1000 * DAY / per_day)


def concurrency_of(app: Any, pack: Any) -> int:
    """Returns how many tasks share a process."""
    number, source = pack.options.get("concurrency"), "concurrency"
    if number is None and has_shared_pool(app):
        number, source = app.conf.worker_concurrency or os.cpu_count(), "worker_concurrency"
    if number is None:
        return 1
    if not str(number).isdigit() or not 1 <= int(number) <= MAX_CONCURRENCY:
        raise ValueError("%s = %r: use a number from 1 to %d" % (source, number, MAX_CONCURRENCY))
    return int(number)


def has_shared_pool(app: Any) -> bool:
    return any(name in str(app.conf.worker_pool).lower() for name in SHARED_POOLS)


def warnings(app: Any, pack: Any) -> List[str]:
    """Returns what the install tells the user about the application."""
    from . import _settings

    lines = _settings.report(app, pack.options, has_shared_pool(app))
    return lines + _beat.report(app) + _settings.report_sources(app)
