# mypy: disable-error-code="import"
"""Turns a message of Celery into the id and the arguments of a task, and back. What a serializer has written goes into
the task's JSON as it is if that changes nothing, otherwise as text.

The arguments have the names of the function's parameters. The one named $celery, the envelope, has the rest:

    positional, rest    the arguments that the caller has passed by position, and the name of *args
    args, kwargs        the arguments, if they do not fit the parameters
    body                the whole message as a payload, if it is not plain JSON
    embed               callbacks, errbacks, chain and chord
    options             headers, properties and delivery_info, without the usual values
    key                 differs for each message, so that a repeated request differs from a reused id
    id                  the id in Celery, if the task has another one
    aliases             the ids in the cluster for tasks that others have replaced themselves with

_attempt.py adds what a task keeps between its attempts. A call without an envelope is not from Celery."""

import base64
import contextlib
import itertools
import json
import re
import uuid
from typing import Any, Collection, Dict, Mapping, NamedTuple, Optional, Sequence, Tuple, Union

import kombu
from celery.exceptions import InvalidTaskError
from celery.utils.saferepr import saferepr
from kombu import compression, serialization
from kombu.utils import json as kombu_json

from .. import _adapter
from .._adapter import Call, bind
from .._base.signature import signature
from ._options import route

VALID_ID = re.compile(r"(?!\.+$)[A-Za-z0-9._:-]{1,128}")
NAMESPACE = uuid.UUID("0f6c1d1e-52b4-4f0b-9d43-6a8e3c7b21d5")


def cluster_id(celery_id: object) -> str:
    """Returns the id of the task in the cluster. It is the same, unless the cluster does not accept that."""
    text = str(celery_id)
    return text if VALID_ID.fullmatch(text) else derived_id(text)


def derived_id(*parts: object) -> str:
    """Returns a UUID that is always the same for the same parts."""
    return str(uuid.uuid5(NAMESPACE, ascii(parts)))


def id_beside(celery_id: object, purpose: str) -> str:
    """Returns the id of another task that belongs to an id, such as its replacement."""
    return cluster_id("%s:%s" % (celery_id, purpose))


KEY = "$celery"  # holds what Celery needs, in the arguments and in the result of a task
JSON = "application/json"
MAX_DEPTH = 80  # the cluster accepts arguments with 100 levels, and the adapter adds some
RESERVED = re.compile(r'"\$(?:celery|file|pytasks|settings)"|\\ud[89a-f]')  # and halves of characters
NO_BRACKET = re.compile(r'"(?:[^"\\]|\\.)*"|[^][{}"]+')

Payload = Dict[str, Any]  # has "value", or "type" and "encoding" with "text" or "base64"
Data = Union[str, bytes]


def pack_payload(content_type: str, encoding: str, data: Data) -> Payload:
    if content_type == JSON:
        with contextlib.suppress(ValueError):
            return {"value": plain(data if isinstance(data, str) else data.decode())}
    return opaque(content_type, encoding, data)


def opaque(content_type: str, encoding: str, data: Data) -> Payload:
    if isinstance(data, str) and data.isascii():
        return {"type": content_type, "encoding": encoding, "text": data}
    raw = data.encode("utf-8", "surrogatepass") if isinstance(data, str) else data
    return {"type": content_type, "encoding": encoding, "base64": base64.b64encode(raw).decode()}


def plain(text: str) -> Any:
    """Parses JSON. It raises a ValueError if the cluster would refuse the value, or read it in its own way."""
    if text.count("[") + text.count("{") > MAX_DEPTH and depth_of(text) > MAX_DEPTH:
        raise ValueError("too many levels")
    value = json.loads(text)
    written = json.dumps(value, allow_nan=False)
    if written != text:  # another library may write numbers that a float cannot hold, such as 1.10
        json.loads(text, parse_float=check_float)
    found = set(RESERVED.findall(written))
    if any(part.startswith('"') for part in found):
        raise ValueError("a reserved key")
    if found:
        json.dumps(value, ensure_ascii=False).encode()  # fails for a surrogate without its partner
    return value


def check_float(text: str) -> None:
    if repr(float(text)) != text:
        raise ValueError("not a float")


def depth_of(text: str) -> int:
    return max(itertools.accumulate(1 if char in "[{" else -1 for char in NO_BRACKET.sub("", text)), default=0)


def data_of(payload: Payload) -> Data:
    """Returns what the serializer has written."""
    if "value" in payload:
        return json.dumps(payload["value"])
    return str(payload["text"]) if "text" in payload else base64.b64decode(payload["base64"])


def dump_payload(value: Any, serializer: str) -> Payload:
    return pack_payload(*serialization.dumps(value, serializer=serializer))


def load_payload(payload: Payload, accept: Optional[Collection[str]]) -> Any:
    """Decodes a payload. It raises ContentDisallowed unless its content type is in accept."""
    return serialization.loads(data_of(payload), payload.get("type", JSON), payload.get("encoding"), accept=accept)


ELSEWHERE = "(in $celery)"  # stands for a required argument that only the envelope has
MAX_DECOMPRESSED = 16 << 10  # a compressed message up to this size, in bytes, is stored readable
NO_EMBED = dict.fromkeys(("callbacks", "errbacks", "chain", "chord"))
USUAL_HEADERS = {
    "lang": "py", "retries": 0, "timelimit": [None, None], "ignore_result": False, "replaced_task_nesting": 0,
    "stamps": {}, "stamped_headers": None,
    **dict.fromkeys(("shadow", "eta", "expires", "group", "group_index", "parent_id")),
}
USUAL_PROPERTIES = {"delivery_mode": 2, "priority": 0}
USUAL_DELIVERY = {"exchange": "", "routing_key": "celery"}


class Message(NamedTuple):
    """What Celery publishes."""

    body: Data
    content_type: str
    encoding: str
    headers: Dict[str, Any]
    properties: Dict[str, Any]
    delivery: Dict[str, Any]  # exchange and routing_key
    queue: Optional[str] = None


def describe_call(task: Any) -> Dict[str, Any]:
    """Returns the parameters of a task. None is required unless Celery checks that, too."""
    run = getattr(task, "_orig_run", task.run)  # without the wrapper of autoretry_for
    return _adapter.describe_call(run, bool(task.typing and hasattr(task, "__header__")))


def to_arguments(message: Message, call: Call) -> Dict[str, Any]:
    """Returns the arguments of the task for a message."""
    headers, body = dict(message.headers), message.body
    if "compression" in headers and message.content_type == JSON and len(body) <= MAX_DECOMPRESSED:
        body = compression.decompress(body, headers.pop("compression"))
    # Applications set argsrepr to keep secrets off the screen.
    is_secret = any(message.properties.get(name) is not None for name in ("argsrepr", "kwargsrepr"))
    if is_secret or "compression" in headers:
        payload = opaque(message.content_type, message.encoding, as_bytes(body))
    else:
        payload = pack_payload(message.content_type, message.encoding, body)
    arguments: Optional[Dict[str, Any]] = None
    if "value" in payload:
        args, kwargs, embed = payload["value"]
        envelope: Dict[str, Any] = {}
        arguments = bind(call, args, kwargs, envelope)
        if arguments is None:
            envelope.update(args=args, kwargs=kwargs)
        if embed != NO_EMBED:
            envelope["embed"] = without(embed, NO_EMBED)
        headers.pop("argsrepr", None)
        headers.pop("kwargsrepr", None)
    else:
        envelope = {"body": payload}
    options = unusual_options(message, headers)
    if options:
        envelope["options"] = options
    if arguments is None:
        arguments = dict.fromkeys(call["required"], ELSEWHERE)
    arguments[KEY] = envelope
    return arguments


def as_bytes(data: Data) -> bytes:
    return data.encode() if isinstance(data, str) else data


def without(values: Mapping[str, Any], usual: Mapping[str, Any]) -> Dict[str, Any]:
    return {name: value for name, value in values.items() if name not in usual or usual[name] != value}


def unusual_options(message: Message, headers: Dict[str, Any]) -> Any:
    """Returns the field options of the envelope: an object, or its text if the cluster cannot take that as it is."""
    id = headers.pop("id")
    del headers["task"]
    properties = without(message.properties, USUAL_PROPERTIES)
    properties.pop("reply_to", None)  # only the backend rpc:// reads it
    if properties.get("correlation_id") == id:
        del properties["correlation_id"]
    if headers.get("root_id") == id:
        del headers["root_id"]
    parts = {
        "headers": without(headers, USUAL_HEADERS), "properties": properties,
        "delivery": without(message.delivery, USUAL_DELIVERY),
    }
    text = kombu_json.dumps({name: part for name, part in parts.items() if part})  # as Redis gets them
    try:
        return plain(text)
    except ValueError:
        return text


def arguments_for(
    app: Any, name: str, args: Sequence[Any], kwargs: Optional[Mapping[str, Any]], options: Mapping[str, Any]
) -> Dict[str, Any]:
    """Returns the arguments for a schedule. options are those of apply_async. Each run gets its id from the cluster."""
    task = app.tasks[name]
    limits = {limit: options.get(limit) or getattr(task, limit) for limit in ("time_limit", "soft_time_limit")}
    links = {
        field: [links] if isinstance(links, dict) else links
        for field, links in (("callbacks", options.get("link")), ("errbacks", options.get("link_error")))
    }
    headers, _, body, _ = app.amqp.as_task_v2(
        "", name, tuple(args), dict(kwargs or {}), shadow=options.get("shadow"), origin="beat",
        ignore_result=options.get("ignore_result", task.ignore_result), **limits, **links,
    )
    content_type, encoding, data = serialization.dumps(body, options.get("serializer") or task.serializer)
    routed = route(app, task, options)
    message = Message(
        data, content_type, encoding, {**headers, **(options.get("headers") or {})},
        {"priority": routed["priority"] or 0}, {"exchange": "", "routing_key": routed["queue"]},
    )
    return to_arguments(message, describe_call(task))


def envelope_of_plain_call(app: Any, task: Any, call: Call, arguments: Mapping[str, Any]) -> Dict[str, Any]:
    """Returns the envelope for a call from the command line, the API or a workflow."""
    routed = route(app, task, {})
    envelope: Dict[str, Any] = {"plain": True}
    parameters = signature(task.run).parameters.values() if call["positional"] else ()
    names = [p.name for p in parameters if p.kind == p.POSITIONAL_ONLY and p.name in arguments]
    if call["rest"] in arguments:
        names, envelope["rest"] = call["positional"], call["rest"]
    envelope["positional"] = names
    envelope["options"] = {
        "headers": {"ignore_result": bool(task.ignore_result)}, "properties": {"priority": routed["priority"] or 0},
        "delivery": {"routing_key": routed["queue"]},
    }
    return envelope


def body_of(arguments: Mapping[str, Any], envelope: Mapping[str, Any]) -> Payload:
    if "body" in envelope:
        return dict(envelope["body"])
    if "args" in envelope:
        args, kwargs = envelope["args"], envelope["kwargs"]
    else:
        kwargs = {name: value for name, value in arguments.items() if name != KEY}
        names = envelope.get("positional", ())
        while names and names[-1] not in kwargs and "rest" not in envelope:  # somebody has edited the arguments
            names = names[:-1]
        try:
            args = [kwargs.pop(name) for name in names] + (kwargs.pop(envelope["rest"]) if "rest" in envelope else [])
        except KeyError as err:
            raise InvalidTaskError("the argument %s is missing, but later ones have to follow it" % err) from None
    return {"value": [args, kwargs, {**NO_EMBED, **envelope.get("embed", {})}]}


def options_of(envelope: Mapping[str, Any]) -> Dict[str, Any]:
    options = envelope.get("options", {})
    return dict(kombu_json.loads(options if isinstance(options, str) else json.dumps(options)))


def to_message(
    app: Any, name: str, id: str, arguments: Mapping[str, Any], envelope: Mapping[str, Any], accept: Any
) -> Any:
    """Returns the kombu.Message that a worker of Celery would get. It has decoded its payload, or raised an error if
    accept does not allow that."""
    options, body = options_of(envelope), body_of(arguments, envelope)
    headers = app.amqp.as_task_v2(id, name, origin="pytasks", argsrepr="", kwargsrepr="").headers
    headers.update(options.get("headers", ()), id=id, task=name)
    delivery = {**USUAL_DELIVERY, **options.get("delivery", {})}
    properties: Dict[str, Any] = {"correlation_id": id, "reply_to": ""}
    properties.update(USUAL_PROPERTIES, **options.get("properties", {}))
    message = kombu.Message(
        data_of(body), content_type=body.get("type", JSON), content_encoding=body.get("encoding", "utf-8"),
        headers=headers, properties=properties, delivery_info=delivery, accept=accept,
    )
    if message.errors:
        raise message.errors[0][1]
    args, kwargs, _ = message.payload
    if "value" in body:
        headers["argsrepr"] = saferepr(tuple(args), app.amqp.argsrepr_maxsize)
        headers["kwargsrepr"] = saferepr(kwargs, app.amqp.kwargsrepr_maxsize)
    return message


def call_of(app: Any, record: Mapping[str, Any]) -> Tuple[str, Any, Any]:
    """Returns the id, args and kwargs of a task of the cluster. Only JSON is decoded: anybody may have submitted the
    task. Other arguments are texts that describe them."""
    arguments = record.get("args") or {}
    envelope = arguments.get(KEY) or {}
    id = envelope.get("id", record["id"])
    try:
        args, kwargs, _ = to_message(app, "", id, arguments, envelope, {JSON}).payload
    except Exception:
        options = envelope.get("options") if isinstance(envelope, dict) else None
        headers = options.get("headers", {}) if isinstance(options, dict) else {}
        args, kwargs = headers.get("argsrepr", "(...)"), headers.get("kwargsrepr", "{...}")
    return id, args, kwargs
