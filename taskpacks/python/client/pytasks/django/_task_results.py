# mypy: disable-error-code="import,misc"
"""Translates between the tasks of a cluster and Django's Task and TaskResult, with their arguments and results.

Django's normalize_json keeps some things that JSON or the cluster would change, such as NaN, keys that are numbers,
and members of TextChoices. An argument or a result that contains one becomes {"$django": TEXT}. All others stay as
they are.

The arguments have the names of the function's parameters. The one named $django, the envelope, has the rest:

    positional, rest    the arguments that the caller has passed by position, and the name of *args
    keywords            the order of the others
    args, kwargs        the arguments, if they do not fit the parameters
    backend, queue_name, priority, run_after, enqueued_at

A call without an envelope is from the command line, the API or a workflow."""

from __future__ import annotations

import bisect
import dataclasses
import enum
import json
import math
import re
import sys
from datetime import datetime, timezone
from operator import attrgetter
from typing import Any, Dict, List, Mapping, Optional, Tuple

from django.conf import settings
from django.tasks.base import TaskError, TaskResult, TaskResultStatus
from django.tasks.exceptions import TaskException
from django.utils.safestring import SafeString

from .._adapter import Call, Record, bind, describe_call
from .._base.signature import signature

KEY = "$django"
ELSEWHERE = "(in $django)"  # stands for a required argument that only the envelope has
MAX_DEPTH = 80  # the cluster accepts arguments with 100 levels, and the envelope adds some
SURROGATE = re.compile("[\ud800-\udfff]")


def encode(value: Any) -> Any:
    """Returns the JSON value for what normalize_json has returned."""
    return value if is_plain(value, MAX_DEPTH) else {KEY: json.dumps(tag(value))}


def decode(value: Any) -> Any:
    if isinstance(value, dict) and len(value) == 1 and isinstance(value.get(KEY), str):
        return json.loads(value[KEY], object_hook=untag)
    return value


def is_plain(value: Any, levels: int) -> bool:
    kind = type(value)
    if kind is list:
        return levels > 0 and all(is_plain(item, levels - 1) for item in value)
    if kind is dict:
        return levels > 0 and all(is_plain_key(key) and is_plain(item, levels - 1) for key, item in value.items())
    if kind is str:
        return bool(value.isascii() or not SURROGATE.search(value))
    return math.isfinite(value) if kind is float else value is None or kind in (int, bool)


def is_plain_key(key: Any) -> bool:
    """The cluster gives a meaning to some keys that begin with $, such as $file."""
    return type(key) is str and not key.startswith("$") and is_plain(key, 0)


def tag(value: Any) -> Any:
    """Returns a value in which each object is a tag."""
    if isinstance(value, list):
        return [tag(item) for item in value]
    if isinstance(value, dict):
        return {"dict": [[tag(key), tag(item)] for key, item in value.items()]}
    if isinstance(value, enum.Enum):
        return {"enum": [type(value).__module__, type(value).__qualname__, value]}
    if isinstance(value, SafeString):
        return {"safe": tag(str.__str__(value))}
    if isinstance(value, str) and SURROGATE.search(value):  # JSON would join two of them
        return {"hex": value.encode("utf-8", "surrogatepass").hex()}
    return value


def untag(tagged: Dict[str, Any]) -> Any:
    (kind, content), = tagged.items()
    if kind == "dict":
        return dict(content)
    if kind == "enum":
        return member_of(*content)
    if kind == "safe":
        return SafeString(content)
    return bytes.fromhex(content).decode("utf-8", "surrogatepass")


def member_of(module: str, name: str, value: Any) -> Any:
    """Returns the member of an enum, or only its value if this process lacks the class. It imports nothing, because
    whoever submits a task chooses the name."""
    try:
        cls = attrgetter(name)(sys.modules[module])
        return cls(value) if isinstance(cls, enum.EnumMeta) else value
    except (AttributeError, KeyError, ValueError):
        return value


def to_arguments(call: Call, args: List[Any], kwargs: Dict[str, Any], details: Mapping[str, Any]) -> Dict[str, Any]:
    """Returns the arguments of the cluster's task. details go into the envelope."""
    envelope, arguments = dict(details), None
    if all(map(is_plain_key, kwargs)):
        named = {name: encode(value) for name, value in kwargs.items()}
        arguments = bind(call, [encode(value) for value in args], named, envelope)
    if arguments is None:
        arguments = dict.fromkeys(call["required"], ELSEWHERE)
        envelope.update(args=encode(args), kwargs=encode(kwargs))
    elif len(kwargs) > 1:
        envelope["keywords"] = list(kwargs)
    return {**arguments, KEY: envelope}


def from_arguments(arguments: Mapping[str, Any], envelope: Mapping[str, Any]) -> Tuple[List[Any], Dict[str, Any]]:
    """Returns args and kwargs. If somebody has removed an argument before a retry, later ones become keywords."""
    if "args" in envelope:
        return decode(envelope["args"]), decode(envelope["kwargs"])
    order = [name for name in (*envelope.get("keywords", ()), *arguments) if name in arguments and name != KEY]
    kwargs = {name: decode(arguments[name]) for name in dict.fromkeys(order)}
    args: List[Any] = []
    for name in envelope.get("positional", ()):
        if name not in kwargs:
            return args, kwargs
        args.append(kwargs.pop(name))
    return args + [decode(value) for value in kwargs.pop(envelope.get("rest", KEY), ())], kwargs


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
