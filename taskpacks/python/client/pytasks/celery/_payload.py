# mypy: disable-error-code="import"
"""Puts what a serializer has written into the JSON of a task: as it is if that changes nothing, otherwise as text."""

import base64
import itertools
import json
import re
from typing import Any, Collection, Dict, Optional, Union

from kombu import serialization

KEY = "$celery"  # holds what Celery needs, in the arguments and in the result of a task
JSON = "application/json"
MAX_DEPTH = 80  # the cluster accepts arguments with 100 levels, and the adapter adds some
RESERVED = re.compile(r'"\$(?:celery|file|pytasks|settings)"|\\ud[89a-f]')  # and halves of characters
NO_BRACKET = re.compile(r'"(?:[^"\\]|\\.)*"|[^][{}"]+')

Payload = Dict[str, Any]  # has "value", or "type" and "encoding" with "text" or "base64"
Data = Union[str, bytes]


def pack(content_type: str, encoding: str, data: Data) -> Payload:
    if content_type == JSON:
        try:
            return {"value": plain(data if isinstance(data, str) else data.decode())}
        except ValueError:
            pass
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


def dump(value: Any, serializer: str) -> Payload:
    return pack(*serialization.dumps(value, serializer=serializer))


def load(payload: Payload, accept: Optional[Collection[str]]) -> Any:
    """Decodes a payload. It raises ContentDisallowed unless its content type is in accept."""
    return serialization.loads(data_of(payload), payload.get("type", JSON), payload.get("encoding"), accept=accept)
