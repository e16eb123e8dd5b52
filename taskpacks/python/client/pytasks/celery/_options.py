# mypy: disable-error-code="import"
"""Turns the options of a Celery message into those of a task of the cluster, and finds out how an application uses
queues and priorities."""

import bisect
import datetime
from typing import Any, Dict, Iterator, List, Mapping, Optional, Sequence, Set

from celery import Task
from celery.utils.time import maybe_iso8601

from .._adapter import NO_TIME_LIMIT, queue_tag

NORMAL, HIGHEST = 5, 9  # priorities of the cluster
EARLIEST = datetime.datetime(1970, 1, 2, tzinfo=datetime.timezone.utc)
CRASHES = ("crash", "memory")  # the reasons for which an attempt loses its process


def retries_after_crash(task: Any) -> bool:
    """Before Celery 5.7, an attribute with this name is the application's own."""
    return hasattr(Task, "retry_on_worker_lost") and bool(task.retry_on_worker_lost)


def for_message(
    meta: Mapping[str, Any], headers: Mapping[str, Any], properties: Mapping[str, Any], queue: Optional[str]
) -> Dict[str, Any]:
    """Returns the fields of POST /task for a message. meta is that of the task type."""
    # The priority is always set, because the cluster would raise that of a task which another one submits.
    options: Dict[str, Any] = {"priority": priority_of(meta.get("priorities"), properties.get("priority"))}
    if queue:
        options["tags"] = [queue_tag(queue)]
    if meta.get("queues"):
        options["where"] = meta["queues"].get(queue, {})
    hard_limit = (headers.get("timelimit") or (None,))[0]
    if hard_limit:
        options["timeout"] = timeout_of(hard_limit)
    eta, expires = read_time("eta", headers.get("eta")), read_time("expires", headers.get("expires"))
    if expires and eta and expires - eta < datetime.timedelta(milliseconds=2):
        eta, expires = None, EARLIEST  # it can never start; Celery revokes such a task, but the cluster refuses it
    if eta:
        options["eta"] = eta.isoformat()
    if expires:
        options["expires"] = expires.isoformat()
    return options


def priority_of(order: Optional[Mapping[str, Any]], priority: Any) -> int:
    """Returns the cluster's priority for one of Celery.

    order has either the "steps" of Redis, where 0 goes first, or the "max" of RabbitMQ, which goes first there. Both
    treat a message without a priority as 0. That becomes NORMAL if the other priorities leave room for it, so that the
    application neither pushes other packs aside nor waits behind them."""
    try:
        number = max(0, int(priority or 0))
    except (TypeError, ValueError, OverflowError):
        raise ValueError("priority=%r: use a whole number, such as 0 or 9" % (priority,)) from None
    if order and "max" in order:
        most: int = order["max"]
        if most > HIGHEST:
            return -(-min(number, most) * HIGHEST // most)  # rounded up, so that each priority beats none
        return min(NORMAL, HIGHEST - most) + min(number, most)
    steps = order["steps"] if order else (0, 3, 6, 9)
    rank = max(0, bisect.bisect(steps, min(number, HIGHEST)) - 1)
    return max(NORMAL, len(steps) - 1) - rank


def timeout_of(time_limit: Any) -> float:
    """Returns the timeout of an attempt in seconds. Without one, the node's --task-timeout would apply."""
    if not time_limit:
        return NO_TIME_LIMIT
    try:
        seconds = float(time_limit)
    except (TypeError, ValueError):
        seconds = -1
    if not seconds > 0:
        raise ValueError("time_limit=%r: use a number of seconds above 0, or None" % (time_limit,))
    return min(max(seconds, 0.001), NO_TIME_LIMIT)


def read_time(option: str, value: Any) -> Optional[datetime.datetime]:
    """Reads a time of a message. As in Celery, one without a time zone is in UTC."""
    if not value:
        return None
    try:
        moment: datetime.datetime = maybe_iso8601(value)
    except (TypeError, ValueError):
        raise ValueError("%s=%r: use a datetime" % (option, value)) from None
    if moment.utcoffset() is None:
        moment = moment.replace(tzinfo=datetime.timezone.utc)
    return max(moment, EARLIEST).astimezone(datetime.timezone.utc)


ORDERS = ("redis", "rabbitmq")


def priority_order(app: Any, options: Mapping[str, Any]) -> Dict[str, Any]:
    """Returns the order for _calls.options.priority_of. options are those of the pack.

    RabbitMQ ignores priorities unless a queue has a maximum, so an application without one has the order of Redis."""
    chosen = options.get("priorities")
    if chosen is not None and chosen not in ORDERS:
        raise ValueError('priorities = %r: use "redis" (0 goes first) or "rabbitmq" (0 goes last)' % (chosen,))
    most = highest_priority(app)
    if chosen == "rabbitmq" or most and not chosen:
        return {"max": most or HIGHEST}
    steps = (app.conf.broker_transport_options or {}).get("priority_steps") or (0, 3, 6, 9)
    return {"steps": sorted({min(max(0, int(step)), HIGHEST) for step in steps})}


def highest_priority(app: Any) -> int:
    """Returns the highest priority that the application has configured for RabbitMQ, or 0."""
    found = [(queue.queue_arguments or {}).get("x-max-priority") or queue.max_priority for queue in declared(app)]
    return max(int(number or 0) for number in found + [app.conf.task_queue_max_priority])


def declared(app: Any) -> List[Any]:
    return list(app.amqp.queues.values())


def routers(app: Any) -> Sequence[Any]:
    routes = app.conf.task_routes
    return routes if isinstance(routes, (list, tuple)) else [routes] if routes else []


def has_fixed_routes(app: Any) -> bool:
    """Reports whether task_routes has only tables. A function may choose differently for each call."""
    return all(isinstance(router, (Mapping, list, tuple)) for router in routers(app))


def route(app: Any, task: Any, options: Mapping[str, Any]) -> Dict[str, Any]:
    """Returns the options with which apply_async would send a task, with the queue as a name."""
    merged = {name: getattr(task, name, None) for name in ("queue", "priority", "expires", "time_limit")}
    merged.update(options)
    if has_fixed_routes(app):
        merged.update(app.amqp.router.route(dict(merged), task.name, task_type=task))  # which leaves out None
    merged["queue"] = name_of(merged.get("queue")) or app.conf.task_default_queue
    return merged


def known_queues(app: Any) -> Set[str]:
    """Returns the queues that settings and tasks name. Calls may name others."""
    queues = declared(app) + [getattr(task, "queue", None) for task in app.tasks.values()] + list(routed_queues(app))
    return {name for name in map(name_of, queues) if name}


def routed_queues(app: Any) -> Iterator[Any]:
    for router in routers(app):
        if isinstance(router, (Mapping, list, tuple)):
            for target in dict(router).values():
                yield target.get("queue") if isinstance(target, Mapping) else target


def name_of(queue: Any) -> Optional[str]:
    name: Optional[str] = getattr(queue, "name", queue)
    return name
