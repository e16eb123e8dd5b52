# mypy: disable-error-code="import"
"""Submits the messages of Celery as tasks, and the results that are stored for an id from outside of its task."""

import time
from typing import Any, Dict, Optional, Tuple

from celery import states

from .._adapter import Record, TaskType
from .._base import runtime
from .._base.forms import parse_time
from .._transport.tracing import TRACEPARENT, current_traceparent
from . import _attempt, _groups, _messages, _options, _outcomes
from ._client import Client, Refused, log
from ._messages import KEY
from ._outcomes import FINISHED, Outcome

# The types that every pack has beside the tasks of its application, without the name of the pack.
STORE, JOIN, ABORT = "celery.store_result", "celery.join_chord", "celery.handle_abort"
KEEP_REVOKED = 3 * 3600  # how long the workers of Celery remember a revoked id, in seconds
MAX_TRIES = 5  # for an id that others take again and again


def publish(client: Client, message: _messages.Message) -> None:
    """Returns when the task for a message is on disk."""
    name, id = message.headers["task"], str(message.headers["id"])
    attempt = _attempt.current()
    if attempt and id == attempt.id and not attempt.replacement and attempt.task_id == attempt.call_id:
        if attempt.next_message is None and client.find(name).name == runtime.current().type:
            attempt.next_message = message
            return
    key = _attempt.new_key(id)
    known = client.find(name)
    in_run = _groups.options_for(client.nodes, message.headers.get("group"))
    try:
        submit(client, {**to_task(message, known, id, key), **in_run}, known, id)
    except Refused as err:
        if err.code not in ("invalid_task", "unknown_type") or known in client.types(fresh=True).get(name, ()):
            raise
        known = client.find(name)  # a new release has other parameters
        submit(client, {**to_task(message, known, id, key), **in_run}, known, id)


def to_task(message: _messages.Message, known: TaskType, id: str, key: str) -> Dict[str, Any]:
    task = _options.for_message(known.meta, message.headers, message.properties, message.queue)
    arguments = _messages.to_arguments(message, known.meta["call"])
    task.update(type=known.name, id=_attempt.target_of(id), args=arguments)
    add_context(arguments[KEY], id, key)
    if task["id"] != id:
        arguments[KEY]["id"] = id
    traceparent = str(message.headers.get("traceparent") or current_traceparent())
    if TRACEPARENT.fullmatch(traceparent):
        task["traceparent"] = traceparent
    attempt = _attempt.current()
    # Errbacks and the tasks that on_success sends may read the result, which exists only when the attempt has ended.
    if attempt and attempt.outcome and _outcomes.is_ready(attempt.outcome) and not attempt.replacement:
        task["after"] = [attempt.task_id]
    return task


def add_context(envelope: Dict[str, Any], id: str, key: str) -> None:
    envelope["key"] = key
    aliases = _attempt.inherited_aliases(id)
    if aliases:
        envelope["aliases"] = aliases


def try_submit(client: Client, task: Dict[str, Any], known: TaskType) -> Optional[Record]:
    """Submits a task. If another one has its id, it returns that instead."""
    for _ in range(MAX_TRIES):
        try:
            client.submit(task, known)
            return None
        except Refused as err:
            if err.code != "id_taken":
                raise
        other = client.record(task["id"], with_args=True, is_latest=True)
        if other is not None:
            envelope = other["args"].get(KEY)
            is_same = isinstance(envelope, dict) and envelope.get("key") == task["args"][KEY]["key"]
            return None if is_same else other
    raise Refused("a task of another user has the id %s: choose another task_id" % task["id"])


def submit(client: Client, task: Dict[str, Any], known: TaskType, celery_id: str) -> None:
    """Submits a task whose id may be in use. As with Redis, it runs again unless it was revoked, and its result
    replaces any other than a success."""
    other = try_submit(client, task, known)
    if other is not None and is_revoked(other):
        log.warning("discarding %s[%s], because that id was revoked", known.meta["name"], celery_id)
        return
    if other is not None and is_replaceable(other) and remove(client, other):
        other = try_submit(client, task, known)
    if other is not None:
        envelope = task["args"][KEY]
        envelope["id"] = celery_id
        tags = [*task.get("tags", ()), "reused-id"]  # for _control.revoke
        try_submit(client, {**task, "id": _messages.id_beside(task["id"], envelope["key"]), "tags": tags}, known)


def is_revoked(record: Record) -> bool:
    """Reports whether somebody has revoked the id of a task. The tag is from _control.reserve."""
    if record.get("reason") not in ("cancelled", "run_cancelled") and "revoked" not in record["tags"]:
        return False
    return "finished_at" not in record or time.time() - parse_time(record["finished_at"]) < KEEP_REVOKED


def is_stored(record: Record) -> bool:
    """Reports whether a task only holds a result."""
    return str(record["type"]).partition(".")[2] == STORE


def outcome_of(record: Record) -> Outcome:
    """Is _outcomes.of_record for a record with its args."""
    return dict(record["args"][KEY]["outcome"]) if is_stored(record) else _outcomes.of_record(record)


def is_replaceable(record: Record) -> bool:
    if record["status"] not in FINISHED and not is_stored(record):
        return False
    outcome = outcome_of(record)
    return outcome["state"] != states.SUCCESS or not _outcomes.is_ready(outcome)


def remove(client: Client, record: Record) -> bool:
    """Deletes a task that has finished, or that only holds a result. Returns False if another task needs it."""
    steps = [("DELETE", "")] if record["status"] in FINISHED else [("POST", "/cancel"), ("DELETE", "")]
    for method, action in steps:
        try:
            client.request(method, "/task/%s%s" % (record["id"], action))
        except Refused as err:
            if err.code in ("conflict", "unfinished"):
                return False
            if err.code not in ("not_found", "finished"):
                raise
    return True


def internal_task(client: Client, app: Any, name: str) -> TaskType:
    """Returns STORE or JOIN in the pack of an application."""
    known = client.find("celery.accumulate", app)
    return known._replace(name="%s.%s" % (known.pack, name))


def store(client: Client, app: Any, celery_id: str, outcome: Outcome, error: Dict[str, str]) -> None:
    """Stores an outcome for an id other than that of the running task. error describes it if it is an exception.

    A result gets a task with that id, which those that wait for it notice. If the id belongs to a task that has no
    result, or if this is no result yet, it goes to a task beside it."""
    id = _attempt.target_of(celery_id)
    if outcome["state"] in states.READY_STATES:
        other = put(client, app, id, outcome, error, replace=False)
        if other is None:
            return
        before = outcome_of(other)
        # A second failure adds nothing, and the record of a task that has failed itself says more.
        if _outcomes.is_ready(before) and before["state"] in (states.SUCCESS, outcome["state"]):
            return
        if not is_stored(other) and not _outcomes.is_ready(before):
            id, outcome = beside_task(client, id, outcome)
    else:
        id, outcome = beside_task(client, id, outcome)
    if put(client, app, id, outcome, error, replace=True) is not None:
        raise Refused("cannot store a result for %s, because other tasks wait for the one that it has" % celery_id)


def beside_task(client: Client, id: str, outcome: Outcome) -> Tuple[str, Outcome]:
    """Returns where and how to store a state that counts until the task has a newer one."""
    record = client.record(id)
    own = _outcomes.of_record(record) if record else _outcomes.NOTHING
    if "follows" in own:
        return beside_task(client, own["follows"], outcome)
    return _messages.id_beside(id, "state"), {**outcome, "over": _outcomes.position(own, record)} if record else outcome


def put(
    client: Client, app: Any, id: str, outcome: Outcome, error: Dict[str, str], replace: bool
) -> Optional[Record]:
    """Submits a task that holds an outcome. If another one keeps the id, it returns that."""
    known = internal_task(client, app, STORE)
    envelope = {"outcome": outcome, "error": error, "key": _attempt.new_key(id)}
    task = {"type": known.name, "id": id, "args": {KEY: envelope}, "priority": _options.HIGHEST}
    other = try_submit(client, task, known)
    for _ in range(MAX_TRIES if replace else 0):
        if other is None or not remove(client, other):
            break
        other = try_submit(client, task, known)
    return other
