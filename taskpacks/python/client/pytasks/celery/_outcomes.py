# mypy: disable-error-code="import"
"""Puts the states that Celery stores into the record of a task, and reads them from it.

An outcome is a dict with the state, the result as a payload, and some of these:

    traceback, children     as in Celery
    extended                a payload with the fields of result_extended
    hidden                  the task ignores its result, but its chord needs it
    added                   what the task has added to its chord
    called                  digests of the errbacks that the failure of a chord has called
    history, number         the latest states before this one, and their order, for on_message
    over                    for a state from outside of its task: the position of the task's own state before it
    follows                 the id of the task that has replaced this one

The outcome of a task is in its result, its error or its progress. A plain result stands for SUCCESS with that value."""

import json
from typing import Any, Dict, List, Mapping, Optional

from celery import exceptions, states

from . import _messages
from ._messages import JSON, KEY

FINISHED = ("SUCCESS", "FAILURE", "REVOKED")  # in the cluster
MAX_EXCEPTION = 19 << 10  # the cluster keeps 20 KiB about an exception
MAX_SHORTENED = 1000  # characters of the message that stands for a larger exception
END_OF_ATTEMPT = 1 << 50

Outcome = Dict[str, Any]

NOTHING: Outcome = {"state": states.PENDING}


def dump_value(backend: Any, value: Any) -> _messages.Payload:
    """Serializers other than JSON get a dict, as they do from Celery's own backends."""
    return _messages.dump_payload(value if backend.content_type == JSON else {"result": value}, backend.serializer)


def load_value(backend: Any, payload: Optional[_messages.Payload]) -> Any:
    """Like Celery, it decodes only with the result_serializer, whatever else accept_content allows. But results that
    no serializer has written, such as those of the command line's calls, are JSON."""
    if payload is None:
        return None
    if payload.get("type", JSON) == JSON:
        return _messages.load_payload(payload, {JSON})
    is_accepted = backend.accept is None or backend.content_type in backend.accept
    return _messages.load_payload(payload, {backend.content_type} if is_accepted else ())["result"]


def of_exception(state: str, cls: type, *args: Any) -> Outcome:
    described = {"exc_type": cls.__name__, "exc_message": list(args), "exc_module": cls.__module__}
    return {"state": state, "result": {"value": described}}


def to_result(outcome: Outcome) -> str:
    """Returns the result of a task, as JSON."""
    rest = dict(outcome)
    if "value" not in rest.get("result", ()):
        return json.dumps({KEY: rest})
    value = rest.pop("result")["value"]
    return json.dumps(value if rest == {"state": states.SUCCESS} else {"value": value, KEY: rest})


def to_frame(outcome: Outcome, error: Mapping[str, Any]) -> Dict[str, Any]:
    """Returns an error frame with an outcome. It leaves out what does not fit, the least important first."""
    outcome = {name: value for name, value in outcome.items() if name != "traceback"}
    described = {**(error.get("exception") or {}), "celery": outcome}
    if len(json.dumps(described)) > MAX_EXCEPTION:
        described = {"celery": outcome}
    for name in ("history", "extended", "children", "added"):
        if name in outcome and len(json.dumps(described)) > MAX_EXCEPTION:
            del outcome[name]
    if len(json.dumps(described)) > MAX_EXCEPTION:
        original = outcome["result"].get("value")
        shortened = {"exc_type": error["type"], "exc_module": error.get("module")}
        if isinstance(original, dict):
            shortened = {name: original.get(name) for name in shortened}
        text = error["message"][:MAX_SHORTENED].encode("utf-8", "replace").decode()
        outcome["result"] = {"value": {**shortened, "exc_message": [text + "... (shortened by pytasks)"]}}
    return {**error, "exception": described}


def of_record(record: Mapping[str, Any]) -> Outcome:
    """Returns the outcome of a task of the cluster, which need not have finished."""
    status, error = record["status"], record.get("error") or {}
    if status == "SUCCESS":
        result = record["result"]
        if not isinstance(result, dict) or not isinstance(result.get(KEY), dict):
            return {"state": states.SUCCESS, "result": {"value": result}}
        return {**result[KEY], "result": {"value": result["value"]}} if "value" in result else dict(result[KEY])
    if status == "REVOKED":
        return of_exception(states.REVOKED, exceptions.TaskRevokedError, why_revoked(record))
    progress = (record.get("progress") or {}).get("data")
    if isinstance(progress, dict) and KEY in progress:
        return dict(progress[KEY])
    if status == "FAILURE" and record.get("reason") in ("timeout", "deadline"):
        limit = record.get("timeout") or 0
        return of_exception(states.FAILURE, exceptions.TimeLimitExceeded, int(limit) if limit % 1 == 0 else limit)
    if status == "FAILURE" and record.get("reason") != "error":
        return of_exception(states.FAILURE, exceptions.WorkerLostError, error.get("message") or record.get("reason"))
    outcome = (error.get("exception") or {}).get("celery")
    if outcome is None and status == "FAILURE" and error.get("message", "").endswith("no task type " + record["type"]):
        outcome = of_exception(states.FAILURE, exceptions.NotRegistered, record["type"])  # a new release lacks it
    if outcome is None and status == "FAILURE":  # the message never reached the task, or Celery did not run it
        cls = type(error.get("type") or "Exception", (), {"__module__": module_of(error)})
        outcome = of_exception(states.FAILURE, cls, error.get("message", ""))
    if outcome is None:
        return NOTHING
    return {**outcome, "traceback": error.get("traceback") or None} if "result" in outcome else dict(outcome)


def module_of(error: Mapping[str, Any]) -> str:
    """Guesses where the class of an exception is. If it is not there, Celery makes one with its name."""
    name = error.get("type") or ""
    return "celery.exceptions" if hasattr(exceptions, name) else "builtins"


def why_revoked(record: Mapping[str, Any]) -> str:
    if record.get("reason") == "expired" and "revoked" not in record["tags"]:  # see _control.reserve
        return "expired"
    return "terminated" if record.get("assigned_at") else "revoked"


def position(outcome: Outcome, record: Mapping[str, Any]) -> List[int]:
    """Returns the place of a task's own state among all that it has had. Clocks of different machines could not tell
    whether a state from outside is newer."""
    return list(outcome.get("number") or (record["attempt"] - (record["status"] == "STARTED"), END_OF_ATTEMPT))


def is_ready(outcome: Outcome) -> bool:
    return outcome["state"] in states.READY_STATES and not outcome.get("hidden")


def to_meta(backend: Any, id: str, outcome: Outcome, record: Optional[Mapping[str, Any]] = None) -> Dict[str, Any]:
    """Returns what a result backend returns for a task."""
    if outcome.get("hidden") or "result" not in outcome:
        return {"status": states.PENDING, "result": None, "task_id": id}
    record = record or {}
    meta = {
        "status": outcome["state"], "result": load_value(backend, outcome["result"]), "task_id": id,
        "traceback": outcome.get("traceback"), "children": list(outcome.get("children", ())),
        "date_done": record.get("finished_at") if is_ready(outcome) else None,
    }
    if record.get("parent"):
        meta["parent_id"] = record["parent"]
    meta.update(load_value(backend, outcome.get("extended")) or ())
    decoded: Dict[str, Any] = backend.meta_from_decoded(meta)
    return decoded
