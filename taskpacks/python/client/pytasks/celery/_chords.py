# mypy: disable-error-code="import"
"""Joins chords: a task waits in the cluster for the members of the header, and then sends the body."""

import json
from typing import Any, Dict, Iterable, Iterator, List, Mapping, Set

from celery import states
from celery.exceptions import ChordError
from celery.result import ResultSet

from .._adapter import Record
from . import _attempt, _internals, _messages, _options, _outcomes, _publish, _waiting
from ._client import log
from ._messages import KEY

MAX_AFTER = 100_000  # tasks that one task can wait for

Shape = Any  # the id of a member, or a list of shapes for a group whose results the body gets as a list

being_sent: Dict[str, Any] = {}  # the backend, the members and the body of chords, by the id of the header


def shape_of(result: Any) -> Shape:
    return [shape_of(member) for member in result.results] if isinstance(result, ResultSet) else str(result.id)


def ids_in(shape: Shape) -> Iterator[str]:
    if isinstance(shape, list):
        for inner in shape:
            yield from ids_in(inner)
    else:
        yield shape


def begin(backend: Any, group_id: str, members: Any, body: Any) -> None:
    """Notes a chord whose header is about to be sent. JOIN follows as late as possible: if a member cannot be sent, no
    task should be left waiting for it."""
    if _internals.is_lazy(members):
        _internals.after_groups(after_header)
        members = None
    being_sent[group_id] = backend, members, body


def before_last_member(group_id: str) -> None:
    backend, members, body = being_sent.get(group_id, (None, None, None))
    if members is not None:
        del being_sent[group_id]
        submit_join(backend, group_id, [shape_of(member) for member in members], body)


def after_header(group_id: Any, result: Any) -> None:
    if group_id in being_sent:
        backend, _, body = being_sent.pop(group_id)
        submit_join(backend, group_id, list(ids_in(shape_of(result))), body)


def submit_join(backend: Any, group_id: str, shapes: List[Shape], body: Any) -> None:
    app, client = backend.app, backend.cluster
    ids = list(dict.fromkeys(map(_attempt.target_of, ids_in(shapes))))
    parent = app.current_worker_task
    serializer = body.options.get("serializer") or getattr(app.tasks.get(body.task), "serializer", None)
    envelope = {
        "group": group_id, "members": shapes, "awaited": min(len(ids), MAX_AFTER),
        "body": _messages.dump_payload(body, serializer or app.conf.task_serializer),
        "root_id": parent and (parent.request.root_id or parent.request.id),
        "priority": body.options.get("priority"),
    }
    id = _messages.id_beside(group_id, "chord")
    _publish.add_context(envelope, id, _attempt.new_key(id))
    known = _publish.internal_task(client, app, _publish.JOIN)
    task = {"type": known.name, "id": id, "args": {KEY: envelope}, "after": ids[:MAX_AFTER]}
    _publish.submit(client, {**task, "priority": _options.HIGHEST}, known, id)


def join(app: Any, accept: Any, arguments: Mapping[str, Any]) -> str:
    """Runs the task JOIN. Returns its result, which is the id of the body."""
    envelope, backend = arguments[KEY], app.backend
    with _attempt.Attempt(envelope) as attempt:
        body = app.signature(_messages.load_payload(envelope["body"], accept))
        members = Members(backend, envelope)
        members.read(envelope["members"])
        last = max(members.records, key=lambda id: members.records[id].get("finished_at", ""), default=None)
        request = {
            "id": last, "root_id": envelope["root_id"] or last, "delivery_info": {"priority": envelope["priority"]},
        }
        with _internals.as_current_task(app, request):  # with Redis, the member that finishes last sends the body
            send_body(attempt, body, members)
    return json.dumps(body.id)


def send_body(attempt: _attempt.Attempt, body: Any, members: "Members") -> None:
    try:
        values = members.values(attempt.envelope["members"])
        try:
            body.delay(values)
        except Exception as err:
            raise ChordError("Callback error: %r" % err) from err
    except Exception as err:
        log.error("Chord %r raised: %r", attempt.envelope["group"], err)
        error = err if isinstance(err, ChordError) else ChordError("Join error: %r" % err)
        attempt.called = leave_out_errbacks(body, members.called())
        _internals.fail_chord(members.backend, body, error)
        release_chords(members.backend, [body, *(body.options.get("chain") or ())], error)


def leave_out_errbacks(body: Any, called: Set[str]) -> List[str]:
    """Removes the errbacks that a chord in the header has called: Celery copies them there. Returns the digests of
    these and of the others."""
    errbacks = body.options.get("link_error") or []
    errbacks = [errbacks] if isinstance(errbacks, dict) else errbacks
    digests = [_messages.derived_id(errback["task"], list(errback["args"]), errback["kwargs"]) for errback in errbacks]
    if called:
        body.options["link_error"] = [errback for errback, digest in zip(errbacks, digests) if digest not in called]
    return sorted(called.union(digests))


class Members:
    """The results of a header."""

    def __init__(self, backend: Any, envelope: Mapping[str, Any]) -> None:
        self.backend, self.envelope = backend, envelope
        self.records: Dict[str, Record] = {}  # by the id in Celery
        self.outcomes: Dict[str, _outcomes.Outcome] = {}

    def read(self, shapes: List[Shape]) -> None:
        """Reads the members, and those that they have added. It ends the attempt if it has to wait for more."""
        client = self.backend.cluster
        while shapes:
            ids = {_attempt.target_of(id): id for id in ids_in(shapes) if id not in self.records}
            known = self.envelope["awaited"] - len(self.records)
            if len(ids) > known:
                self.wait_for(list(ids)[known:known + MAX_AFTER])
            shapes = []
            for record in filter(None, _waiting.records(client, ids)):
                self.records[ids[record["id"]]] = record
            for id in ids.values():
                record = self.records[id]
                self.outcomes[id] = _waiting.outcome_of(client, record) if "status" in record else _outcomes.NOTHING
                shapes += self.outcomes[id].get("added", ())

    def wait_for(self, ids: List[str]) -> None:
        envelope = {**self.envelope, "awaited": self.envelope["awaited"] + len(ids)}
        kept = [record["id"] for record in self.records.values()][:MAX_AFTER - len(ids)]  # from being deleted
        again = {"args": {KEY: envelope}, "after": ids + kept}
        raise _attempt.Ended({"type": "Waiting", "message": "the header has %d more tasks" % len(ids), "again": again})

    def called(self) -> Set[str]:
        return {digest for outcome in self.outcomes.values() for digest in outcome.get("called", ())}

    def values(self, shapes: List[Shape]) -> List[Any]:
        values: List[Any] = []
        for shape in shapes:
            if isinstance(shape, list):
                values.append(self.values(shape))
            else:
                values.append(self.value(shape))
                values += self.values(self.outcomes[shape].get("added", []))
        return values

    def value(self, id: str) -> Any:
        outcome = self.outcomes[id]
        if outcome["state"] not in states.READY_STATES:
            raise ChordError("Dependency %s has ended without a result" % id)
        value = _outcomes.load_value(self.backend, outcome["result"])
        if outcome["state"] in states.PROPAGATE_STATES:
            cause = self.backend.exception_to_python(value)
            raise ChordError("Dependency %s raised %r" % (id, cause)) from cause
        return value


def release_chords(backend: Any, signatures: Iterable[Mapping[str, Any]], error: BaseException) -> None:
    """Fails the tasks that will never be sent, but that a chord waits for. Celery misses those in nested canvases and
    behind revoked tasks, and their chords would stay in the queue forever."""
    attempt = _attempt.current()
    for signature in signatures:
        for leaf in last_tasks(signature):
            id = leaf["options"].get("task_id")
            if id and leaf["options"].get("chord") and not (attempt and id in attempt.stored):
                backend.store_result(id, error, states.FAILURE)


def parts_of(signature: Mapping[str, Any]) -> List[Any]:
    """Returns the signatures in a chain, a group or a chord, in the order in which they run."""
    kind, kwargs = signature.get("subtask_type"), signature.get("kwargs") or {}
    if kind not in ("chain", "group", "chord"):
        return []
    tasks = kwargs["header" if kind == "chord" else "tasks"]
    parts = [tasks] if isinstance(tasks, dict) else list(tasks)
    return parts + [kwargs["body"]] if kind == "chord" and kwargs.get("body") else parts


def last_tasks(signature: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
    """Yields the tasks whose results are the result of a signature."""
    kind = signature.get("subtask_type")
    if kind not in ("chain", "group", "chord"):
        yield signature
    for part in parts_of(signature)[0 if kind == "group" else -1:]:
        yield from last_tasks(part)


def give_ids(signatures: Iterable[Any], *seed: object) -> None:
    """Gives ids to the tasks in signatures that have none. A repeated attempt gives the same, so the cluster notices
    when it sends them again."""
    for index, signature in enumerate(signatures):
        if signature.get("subtask_type") in ("chain", "group", "chord"):
            give_ids(parts_of(signature), *seed, index)
        elif signature.get("subtask_type") != "chunks":
            signature.setdefault("options", {}).setdefault("task_id", _messages.derived_id(*seed, index))
