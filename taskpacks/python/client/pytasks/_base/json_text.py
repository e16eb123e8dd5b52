"""Reads and writes JSON text with integers of any size. _values/plain.py knows the other types.

By default, Python refuses more than 4300 digits. That setting belongs to the program, so this converts them in
pieces."""

from __future__ import annotations

import json

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

PIECE = 600  # digits; a program cannot set a limit below 640


class JSONError(TypeError):
    """A value cannot be written as JSON."""


def loads(text: str | bytes, **options: Any) -> Any:
    """Does the same as json.loads, but reads integers of any size."""
    try:
        return json.loads(text, **options)
    except json.JSONDecodeError:
        raise
    except ValueError:
        return json.loads(text, parse_int=from_digits, **options)


def from_digits(text: str) -> int:
    if len(text) <= PIECE:
        return int(text)
    if text[0] == "-":
        return -from_digits(text[1:])
    low = len(text) // 2
    scale: int = 10**low
    return from_digits(text[:-low]) * scale + from_digits(text[-low:])


def to_digits(number: int) -> str:
    if number < 0:
        return "-" + to_digits(-number)
    digits = number.bit_length() * 3 // 10  # a few less than it has
    if digits < PIECE:
        return int.__repr__(number)
    high, low = divmod(number, 10 ** (digits // 2))
    return to_digits(high) + to_digits(low).zfill(digits // 2)


def dump_long(value: Any) -> str:
    """Returns the JSON for a value that consists of dicts, lists, strings, numbers and None."""
    if isinstance(value, dict):
        keys = [json.dumps(key if isinstance(key, str) else dump_long(key)) for key in value]
        return "{%s}" % ",".join("%s:%s" % (key, dump_long(inner)) for key, inner in zip(keys, value.values()))
    if isinstance(value, list):
        return "[%s]" % ",".join(map(dump_long, value))
    if isinstance(value, int) and not isinstance(value, bool):
        return to_digits(value)
    return json.dumps(value)
