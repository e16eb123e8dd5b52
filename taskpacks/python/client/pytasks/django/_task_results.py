# mypy: disable-error-code="import,misc"
"""Translates between the tasks of a cluster and Django's Task and TaskResult."""

from __future__ import annotations

import bisect
import dataclasses
from datetime import datetime, timezone
from typing import Any, Dict, List, Mapping, Optional

from django.conf import settings
from django.tasks.base import TaskError, TaskResult, TaskResultStatus
from django.tasks.exceptions import TaskException

from .._adapter import Record, describe_call
from .._base.signature import signature
from ._task_values import KEY, decode, from_arguments

# The lowest priority of Django for each of the cluster's priorities 1 to 9. So 0 becomes 5, the default of both.
PRIORITY_STEPS = (-99, -49, -24, -9, 0, 1, 10, 50, 100)
CLASS_PATH = "class_path"  # the field of an error's exception with the name that Django gives its class
STATUSES = {
    "STARTED": TaskResultStatus.RUNNING, "SUCCESS": TaskResultStatus.SUCCESSFUL,
    "FAILURE": TaskResultStatus.FAILED, "REVOKED": TaskResultStatus.FAILED,
}


class TaskAborted(TaskException):
    """The class in TaskResult.errors if the function has not raised the error itself. For example, the task was
    cancelled, or its process or node has died."""

    __module__ = "pytasks.django.tasks"


def priority_of(priority: int) -> int:
    return bisect.bisect(PRIORITY_STEPS, priority)


def class_path(cls: type) -> str:
    return "%s.%s" % (cls.__module__, cls.__qualname__)


def call_of(task: Any) -> Dict[str, Any]:
    return describe_call(task.func, skip=int(task.takes_context))


def new_result(task: Any, id: str, args: Any, kwargs: Any, enqueued_at: Optional[datetime]) -> Any:
    """Returns the TaskResult of a task that has not started. It refuses values that Django does not support."""
    return TaskResult(
        task=task, id=id, status=TaskResultStatus.READY, enqueued_at=enqueued_at, started_at=None, finished_at=None,
        last_attempted_at=None, args=args, kwargs=kwargs, backend=task.backend, errors=[], worker_ids=[],
    )


def update(frozen: Any, **fields: Any) -> None:
    for name, value in fields.items():
        object.__setattr__(frozen, name, value)


def changed(task: Any, **fields: Any) -> Any:
    """Is like Task.using, but does not validate: the settings may have lost a queue since a task was enqueued."""
    copy = object.__new__(type(task))
    update(copy, **{**{field.name: getattr(task, field.name) for field in dataclasses.fields(task)}, **fields})
    return copy


def details_of(result: Any) -> Dict[str, Any]:
    """Returns the fields of the envelope that result_of reads."""
    task = result.task
    details = {
        "backend": result.backend, "queue_name": task.queue_name, "priority": int(task.priority),
        "enqueued_at": result.enqueued_at.astimezone(timezone.utc).isoformat(),
    }
    return details if task.run_after is None else {**details, "run_after": task.run_after.isoformat()}


def envelope_of(task: Any, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns the envelope, or makes one that says which of the arguments cannot be keywords."""
    if isinstance(arguments.get(KEY), dict):
        return dict(arguments[KEY])
    call = call_of(task)
    if call["rest"] in arguments:
        return {"positional": call["positional"], "rest": call["rest"]}
    params = signature(task.func).parameters
    return {"positional": [name for name in call["positional"] if params[name].kind == params[name].POSITIONAL_ONLY]}


def result_of(task: Any, record: Record, aliases: List[str]) -> Any:
    """Returns the TaskResult for a record with its args. Its backend is the one that has enqueued it if that is one of
    aliases, and otherwise the first of these."""
    envelope = envelope_of(task, record["args"])
    task = changed(
        task, backend=envelope["backend"] if envelope.get("backend") in aliases else aliases[0],
        run_after=datetime.fromisoformat(envelope["run_after"]) if "run_after" in envelope else None,
        **{name: envelope[name] for name in ("queue_name", "priority") if name in envelope},
    )
    enqueued_at = read_time(envelope.get("enqueued_at") or record["created_at"], None)
    result = new_result(task, record["id"], *from_arguments(record["args"], envelope), enqueued_at)
    update(result, status=STATUSES.get(record["status"], TaskResultStatus.READY))
    add_attempts(result, record)
    if result.is_finished:
        update(result, finished_at=read_time(record["finished_at"], result.last_attempted_at or enqueued_at))
    if result.status == TaskResultStatus.SUCCESSFUL:
        update(result, _return_value=decode(record.get("result")))
    elif result.status == TaskResultStatus.FAILED:
        result.errors.append(error_of(record.get("reason", ""), record.get("error") or {}))
    return result


def add_attempts(result: Any, record: Record) -> None:
    attempts = {attempt["attempt"]: attempt for attempt in record.get("attempts") or ()}
    result.errors.extend(error_of(attempt["reason"], attempt) for attempt in attempts.values())
    if record.get("attempt") and record.get("node"):
        attempts.setdefault(record["attempt"], record)
    for attempt in attempts.values():
        start = attempt.get("started_at") or attempt.get("assigned_at") or record["created_at"]
        moment = read_time(start, result.last_attempted_at or result.enqueued_at)
        update(result, started_at=result.started_at or moment, last_attempted_at=moment)
        result.worker_ids.append(attempt["node"])


def error_of(reason: str, error: Mapping[str, Any]) -> Any:
    path = (error.get("exception") or {}).get(CLASS_PATH)
    if path:
        return TaskError(exception_class_path=path, traceback=error.get("traceback", ""))
    path = class_path(TaskAborted)
    summary = ": ".join(filter(None, (path, reason, error.get("message"))))
    return TaskError(exception_class_path=path, traceback="%s%s\n" % (error.get("traceback", ""), summary))


def read_time(text: str, earliest: Optional[datetime]) -> datetime:
    """Returns a time in the form of timezone.now(). earliest keeps times in order if they come from several clocks."""
    moment = datetime.fromisoformat(text)
    moment = moment.astimezone(timezone.utc) if settings.USE_TZ else moment.astimezone().replace(tzinfo=None)
    return moment if earliest is None else max(moment, earliest)
