# mypy: disable-error-code="import"
"""Puts the arguments and the result of a Django task into JSON.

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

import enum
import json
import math
import re
import sys
from operator import attrgetter
from typing import Any, Dict, List, Mapping, Tuple

from django.utils.safestring import SafeString

from .._adapter import Call, bind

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
