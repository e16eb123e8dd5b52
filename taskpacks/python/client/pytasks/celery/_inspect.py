"""Answers the commands of app.control.inspect(). Each node appears as a worker with the name celery@NODE."""

from typing import Any, Callable, Dict, Iterator, List, Mapping, Optional, Tuple
from urllib.parse import urlencode

from . import _client
from ._options import read_time
from ._payload import KEY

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
    from ._messages import call_of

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
    from ._ids import cluster_id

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
