# mypy: disable-error-code="import"
"""Answers Celery's remote control commands from the cluster's API, because there are no workers to ask."""

import functools
import sys
from typing import Any, Callable, Dict, List, Mapping, Optional
from urllib.parse import quote, urlencode

from celery import current_app, signals
from celery.app.control import Control
from celery.utils.time import rate

from .._adapter import queue_tag
from . import _client, _inspect
from ._options import EARLIEST

STOP_SIGNALS = ("TERM", "KILL", "INT", "QUIT", "15", "9", "2", "3")

# What to use instead of the commands that the cluster does not have.
INSTEAD = {
    "add_consumer": "give nodes the labels of the queue with `pytasks node label`",
    "cancel_consumer": "use `pytasks limit pause` or `pytasks node drain`",
    "active_queues": "every node takes every queue, except those under `queues` in [tool.pytasks]",
    "shutdown": "use `pytasks node drain`, and stop the node",
    "pool_restart": "install the application again",
    "pool_grow": "change --cpus of the nodes",
    "pool_shrink": "change --cpus of the nodes",
    "autoscale": "change --cpus of the nodes",
    "time_limit": "set time_limit on the task, and install the application again",
    "enable_events": "use `pytasks events` or the dashboard",
    "disable_events": "use `pytasks events` or the dashboard",
    "revoked": "use `pytasks task ls --status REVOKED`",
    "revoke_by_stamped_headers": "revoke the tasks by their ids",
}


def install() -> None:
    """Takes over the commands of applications whose broker is the cluster. Other applications are not affected."""
    broadcast = Control.broadcast
    if hasattr(broadcast, "asks_cluster"):
        return

    @functools.wraps(broadcast)
    def ask_cluster(control: Any, *args: Any, **kwargs: Any) -> Any:
        if _client.uses_pytasks(control.app):
            return answer(control.app, *args, **kwargs)
        return broadcast(control, *args, **kwargs)

    purge = Control.purge

    @functools.wraps(purge)
    def purge_cluster(control: Any, connection: Any = None) -> Any:
        if _client.uses_pytasks(control.app):
            return purge_queue(None, control.app)
        return purge(control, connection)

    setattr(ask_cluster, "asks_cluster", True)
    Control.broadcast = ask_cluster
    Control.purge = Control.discard_all = purge_cluster
    signals.worker_init.connect(refuse_worker)
    signals.beat_init.connect(adjust_beat)


def refuse_worker(sender: Any, **_: Any) -> None:
    module = sys.modules.get("celery.worker.worker")  # the cluster's workers also send this signal
    if module and isinstance(sender, module.WorkController) and _client.uses_pytasks(sender.app):
        # Celery only logs other exceptions of a receiver.
        raise SystemExit(
            "`celery worker` has nothing to do, because the broker is pytasks://: the nodes run the tasks. "
            "Install the application with `pytasks pack install . --celery MODULE:APP`."
        )


def adjust_beat(sender: Any, **_: Any) -> None:
    if _client.uses_pytasks(sender.app):
        from ._beat import leave_entries_to_cluster

        leave_entries_to_cluster(sender.scheduler)


def answer(
    app: Any, command: str, arguments: Optional[Mapping[str, Any]] = None, destination: Any = None,
    connection: Any = None, reply: bool = False, timeout: Any = None, limit: Optional[int] = None,
    callback: Optional[Callable[[Any], Any]] = None, channel: Any = None, pattern: Any = None, matcher: Any = None,
    **more_arguments: Any,
) -> Optional[List[Dict[str, Any]]]:
    """Does what Control.broadcast does, with one reply for each node."""
    given = {**(arguments or {}), **more_arguments}
    if command in _inspect.COMMANDS:
        replies = _inspect.COMMANDS[command](app, given)
    elif command in ("revoke", "terminate", "rate_limit"):
        if command != "rate_limit":
            terminate = command == "terminate" or given.get("terminate")
            outcome = revoke(app, given["task_id"], terminate, given.get("signal"))
        elif destination or pattern:
            raise ValueError("a rate limit applies to the whole cluster: leave out destination and pattern")
        else:
            outcome = set_rate_limit(app, given["task_name"], given["rate_limit"])
        replies = dict.fromkeys(_inspect.worker_names(app) if reply else (), {"ok": outcome})
    else:
        instead = INSTEAD.get(command, "see `pytasks help`")
        raise NotImplementedError("pytasks does not support Celery's command %r: %s" % (command, instead))
    if not reply:
        return None
    wanted = [destination] if isinstance(destination, str) else destination
    chosen = [{name: value} for name, value in replies.items() if not wanted or name in wanted][:limit or None]
    if callback:
        for one in chosen:
            callback(one)
    return chosen


def revoke(app: Any, task_ids: Any, terminate: Any, signal: Any) -> str:
    """Revokes tasks. Without terminate, one that is running continues, but is not retried."""
    from ._ids import beside, cluster_id

    name = str(getattr(signal, "name", signal or "TERM")).upper().replace("SIG", "")
    if terminate and name not in STOP_SIGNALS:
        raise ValueError("signal=%r: the cluster stops a task in one way, by raising TaskStopped in it and then "
                         "killing its process; leave out signal" % (signal,))
    ids = [task_ids] if isinstance(task_ids, str) or not hasattr(task_ids, "__iter__") else list(task_ids)
    ids = [str(id) for id in ids if id is not None and id != ""]
    for id in [*map(cluster_id, ids), *_inspect.namesakes(app, ids)]:
        if not cancel(app, id, terminate):
            reserve(app, id)
            if not cancel(app, id, terminate):
                raise _client.Refused("the task %s belongs to another user, so you cannot revoke it" % id)
        while terminate and cancel(app, beside(id, "replacement"), terminate):  # see Task.replace
            id = beside(id, "replacement")
    return "tasks %s flagged as revoked" % ", ".join(ids)


def cancel(app: Any, id: str, terminate: Any) -> bool:
    """Cancels a task unless it has finished, and reports whether it exists."""
    try:
        _client.broker_of(app).request("POST", "/task/%s/cancel%s" % (id, "" if terminate else "?running=finish"))
    except _client.Refused as err:
        if err.code not in ("finished", "not_found"):
            raise
        return bool(err.code == "finished")
    return True


def reserve(app: Any, id: str) -> None:
    """Takes an id that nobody has submitted yet, such as that of a later step of a chain, with a task that has already
    expired. The transport drops a message whose id belongs to such a task."""
    from ._messages import arguments_for

    name = "celery.accumulate"  # every application has it
    task = {
        "type": _client.broker_of(app).find(name, app).name, "id": id, "args": arguments_for(app, name, (), {}, {}),
        "expires": EARLIEST.isoformat(), "tags": ["revoked"], "on_abort": "none",
    }
    try:
        _client.broker_of(app).request("POST", "/task", task)
    except _client.Refused as err:
        if err.code != "id_taken":  # the real task has arrived meanwhile
            raise


def set_rate_limit(app: Any, name: str, rate_limit: Any) -> str:
    """Sets the limit of a task type. It applies in addition to the rate_limit in the code."""
    from ._describe import rate_of

    type, _, meta = _client.broker_of(app).find(name, app)
    text = rate_of(rate_limit)
    if "rate" in meta and (text is None or rate(rate_limit) > meta["rate"]):
        raise ValueError("%s has a lower rate_limit in its code, which cannot be raised at run time: change it there, "
                         "and install the application again" % name)
    _client.broker_of(app).request("PUT", "/limits/" + quote(type, safe=""), {"rate": text})
    return "new rate limit set successfully" if text else "rate limit disabled successfully"


def purge_queue(queue: Optional[str], app: Any = current_app) -> int:
    """Revokes the application's tasks that wait for a node, and returns their number. None means all queues. Tasks with
    a later eta stay, as they do in Celery's workers."""
    count = 0
    for type in _inspect.names_of(app):  # the pack's other tasks record outcomes
        query = {"type": type, "status": "PENDING", "running": "finish", **({"tag": queue_tag(queue)} if queue else {})}
        while True:
            page = _client.broker_of(app).request("POST", "/tasks/cancel?" + urlencode(query))
            count += page["cancelled"]
            if not page.get("next_cursor"):
                break
            query["cursor"] = page["next_cursor"]
    return count
