"""Finds out how an application uses queues and priorities."""

from typing import Any, Dict, Iterator, List, Mapping, Optional, Sequence, Set

from ._options import HIGHEST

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
