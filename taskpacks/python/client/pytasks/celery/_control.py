# mypy: disable-error-code="import"
"""Answers Celery's remote control commands from the cluster's API, because there are no workers to ask. For
app.control.inspect(), each node appears as a worker with the name celery@NODE."""

import functools
import sys
from typing import Any, Callable, Dict, Iterator, List, Mapping, Optional, Tuple
from urllib.parse import quote, urlencode

from celery import current_app, signals
from celery.app.control import Control
from celery.utils.time import rate

from .._adapter import queue_tag
from . import _client
from ._messages import KEY, arguments_for, call_of, cluster_id, id_beside
from ._options import EARLIEST, read_time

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
    if command in COMMANDS:
        replies = COMMANDS[command](app, given)
    elif command in ("revoke", "terminate", "rate_limit"):
        if command != "rate_limit":
            terminate = command == "terminate" or given.get("terminate")
            outcome = revoke(app, given["task_id"], terminate, given.get("signal"))
        elif destination or pattern:
            raise ValueError("a rate limit applies to the whole cluster: leave out destination and pattern")
        else:
            outcome = set_rate_limit(app, given["task_name"], given["rate_limit"])
        replies = dict.fromkeys(worker_names(app) if reply else (), {"ok": outcome})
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
    name = str(getattr(signal, "name", signal or "TERM")).upper().replace("SIG", "")
    if terminate and name not in STOP_SIGNALS:
        raise ValueError("signal=%r: the cluster stops a task in one way, by raising TaskStopped in it and then "
                         "killing its process; leave out signal" % (signal,))
    ids = [task_ids] if isinstance(task_ids, str) or not hasattr(task_ids, "__iter__") else list(task_ids)
    ids = [str(id) for id in ids if id is not None and id != ""]
    for id in [*map(cluster_id, ids), *namesakes(app, ids)]:
        if not cancel(app, id, terminate):
            reserve(app, id)
            if not cancel(app, id, terminate):
                raise _client.Refused("the task %s belongs to another user, so you cannot revoke it" % id)
        while terminate and cancel(app, id_beside(id, "replacement"), terminate):  # see Task.replace
            id = id_beside(id, "replacement")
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
    for type in names_of(app):  # the pack's other tasks record outcomes
        query = {"type": type, "status": "PENDING", "running": "finish", **({"tag": queue_tag(queue)} if queue else {})}
        while True:
            page = _client.broker_of(app).request("POST", "/tasks/cancel?" + urlencode(query))
            count += page["cancelled"]
            if not page.get("next_cursor"):
                break
            query["cursor"] = page["next_cursor"]
    return count


PAGE = 1000
REUSED_ID = "reused-id"  # the tag from _publish.submit
STATES = {"STARTED": "active", "PENDING": "reserved", "SCHEDULED": "scheduled", "RETRY": "scheduled"}

Record = Dict[str, Any]
Replies = Dict[str, Any]  # by the name of the worker


def pack_of(app: Any) -> str:
    return _client.broker_of(app).find("celery.accumulate", app).pack  # every application has that task


def names_of(app: Any) -> Dict[str, str]:
    """Returns the names in Celery of the application's task types."""
    types, pack = _client.broker_of(app).types(fresh=True), pack_of(app)
    return {type.name: name for name, found in types.items() for type in found if type.pack == pack}


def live_nodes(app: Any) -> Dict[str, Record]:
    return {
        "celery@" + node["name"]: node
        for node in _client.broker_of(app).request("GET", "/nodes")["nodes"] if node["status"] == "alive"
    }


def worker_names(app: Any) -> List[str]:
    """Returns at least one name: a caller who may not list the nodes sees the cluster as one worker."""
    try:
        return sorted(live_nodes(app)) or ["celery@cluster"]
    except _client.Refused as err:
        if err.status != 403 and err.code != "token_missing":
            raise
        return ["celery@cluster"]


def namesakes(app: Any, ids: List[str]) -> List[str]:
    """Returns the ids in the cluster of unfinished tasks that were sent with one of these ids while it was in use."""
    wanted, found = set(ids), listed(app, {"status": list(STATES), "tag": REUSED_ID})
    envelopes = ((record["id"], record["args"].get(KEY)) for record in found)
    return [id for id, envelope in envelopes if isinstance(envelope, dict) and str(envelope.get("id")) in wanted]


def records(app: Any, statuses: List[str], only_newest: bool = False) -> Iterator[Record]:
    return listed(app, {"type": pack_of(app) + ".*", "status": statuses}, only_newest)


def listed(app: Any, filters: Mapping[str, Any], only_newest: bool = False) -> Iterator[Record]:
    query = {**filters, "fields": "args", "limit": PAGE}
    while True:
        page = _client.broker_of(app).request("GET", "/task?" + urlencode(query, doseq=True))
        yield from page["items"]
        if only_newest or not page.get("next_cursor"):
            return
        query["cursor"] = page["next_cursor"]


def requests(app: Any, found: Iterator[Record], safe: Any = False) -> Dict[str, List[Tuple[Record, Record]]]:
    """Returns each record with what a worker says about its request. Tasks that wait have no node yet, so they appear
    under the first worker."""
    replies: Dict[str, List[Tuple[Record, Record]]] = {name: [] for name in worker_names(app)}
    first = next(iter(replies))
    names = names_of(app)
    for record in found:
        if record["type"] not in names:
            continue
        is_running = record["status"] == "STARTED"
        worker = "celery@" + record["node"] if is_running else first
        id, args, kwargs = call_of(app, record)
        if safe and not isinstance(args, str):
            args, kwargs = repr(tuple(args)), repr(kwargs)
        queue = next((tag[len("queue:"):] for tag in record.get("tags") or () if tag.startswith("queue:")), None)
        started = read_time("started_at", record.get("started_at") or record.get("assigned_at")) if is_running else None
        replies.setdefault(worker, []).append((record, {
            "id": id, "name": names[record["type"]], "type": names[record["type"]], "hostname": worker,
            "args": args, "kwargs": kwargs,
            "time_start": started and started.timestamp(), "acknowledged": is_running, "worker_pid": None,
            "delivery_info": {"exchange": "", "routing_key": queue, "priority": None, "redelivered": False},
        }))
    return replies


def active(app: Any, given: Mapping[str, Any]) -> Replies:
    found = requests(app, records(app, ["STARTED"]), given.get("safe"))
    return {worker: [request for _, request in pairs] for worker, pairs in found.items()}


def reserved(app: Any, given: Mapping[str, Any]) -> Replies:
    """Lists the newest PAGE tasks that wait for a node. Celery's workers also know only a part of the queue."""
    found = requests(app, records(app, ["PENDING"], only_newest=True))
    return {worker: [request for _, request in pairs] for worker, pairs in found.items()}


def scheduled(app: Any, given: Mapping[str, Any]) -> Replies:
    def eta_of(record: Record) -> Optional[str]:
        due = read_time("due_at", record.get("due_at"))
        return due.isoformat() if due else None

    return {
        worker: [{"eta": eta_of(task), "priority": task.get("priority"), "request": request} for task, request in pairs]
        for worker, pairs in requests(app, records(app, ["SCHEDULED", "RETRY"])).items()
    }


def query_task(app: Any, given: Mapping[str, Any]) -> Replies:
    def unfinished() -> Iterator[Record]:
        for id in given.get("ids") or ():
            record = _client.broker_of(app).record(cluster_id(id), with_args=True)
            if record and record["status"] in STATES:
                yield record

    return {
        worker: {request["id"]: [STATES[record["status"]], request] for record, request in pairs}
        for worker, pairs in requests(app, unfinished()).items()
    }


def registered(app: Any, given: Mapping[str, Any]) -> Replies:
    if given.get("taskinfoitems"):
        raise NotImplementedError("pytasks knows only the names of the registered tasks: call registered() without "
                                  "arguments")
    names = sorted(name for name in names_of(app).values() if not name.startswith("celery."))
    return {worker: list(names) for worker in worker_names(app)}


def ping(app: Any, given: Mapping[str, Any]) -> Replies:
    return {worker: {"ok": "pong"} for worker in worker_names(app)}


def stats(app: Any, given: Mapping[str, Any]) -> Replies:
    return {
        worker: {"pool": {"implementation": "pytasks", "max-concurrency": node.get("slots")}}
        for worker, node in live_nodes(app).items()
    }


COMMANDS: Dict[str, Callable[[Any, Mapping[str, Any]], Replies]] = {
    command.__name__: command for command in (active, reserved, scheduled, query_task, registered, ping, stats)
}
