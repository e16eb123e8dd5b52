"""Names and previews of calls, for the dashboard. They never call the __repr__ of a program, which may take long."""

from __future__ import annotations

import functools
import itertools
import re
from typing import Any, Iterable, Sequence

MAX_NAME = 100
MAX_PREVIEW = 300
MAX_TEXT = 60
MAX_ITEMS = 6
BRACKETS: dict[type, str] = {list: "[%s]", tuple: "(%s)", set: "{%s}", frozenset: "{%s}"}
SHORT_REPRS = ("datetime", "decimal", "fractions", "pathlib", "uuid")  # modules


def name_of(function: Any) -> str:
    """Returns the name of a function, of the function in a partial, or of the class of another callable."""
    while isinstance(function, functools.partial):
        function = function.func
    name = getattr(function, "__qualname__", None) or getattr(function, "__name__", None)
    return (name if isinstance(name, str) else type(function).__qualname__).rpartition("<locals>.")[2]


def preview_call(function: Any, values: Sequence[Any], keywords: Sequence[str] = ()) -> str:
    return "%s(%s)" % (shorten(name_of(function), MAX_NAME), preview_arguments(values, keywords))


failed: list[tuple[int, str]] = []  # on a worker: see note_failed


def note_failed(position: int, function: Any, values: Sequence[Any], keywords: Sequence[str] = ()) -> None:
    """Tells the worker which call has failed in a function that makes several, and how many had succeeded."""
    failed[:] = [(position, preview_call(function, values, keywords))]


def type_name(name: str) -> str:
    """Returns what a name becomes in the type of a task."""
    return re.sub(r"[^\w.<>]", "_", name).encode()[-MAX_NAME:].decode(errors="ignore") or "_"


def preview_arguments(values: Sequence[Any], keywords: Sequence[str] = ()) -> str:
    """keywords are the names of the last values."""
    names = [""] * (len(values) - len(keywords)) + [name + "=" for name in keywords]
    return shorten(", ".join(name + preview(value) for name, value in zip(names[:20], values)), MAX_PREVIEW)


def preview(value: Any, depth: int = 2) -> str:
    cls = type(value)
    try:
        if cls is str or cls is bytes:
            return shorten(repr(value[:MAX_TEXT]), MAX_TEXT)
        if cls in (int, float, bool, complex, range, type(None)) or cls.__module__.partition(".")[0] in SHORT_REPRS:
            return shorten(repr(value), MAX_TEXT)
        if depth and cls in BRACKETS:
            return BRACKETS[cls] % join(preview(item, depth - 1) for item in value)
        if depth and cls is dict:
            return "{%s}" % join("%s: %s" % (preview(key, 0), preview(item, depth - 1)) for key, item in value.items())
        fields = getattr(cls, "__dataclass_fields__", None) or getattr(cls, "_fields", None)
        if depth and fields:
            inner = join("%s=%s" % (name, preview(getattr(value, name), depth - 1)) for name in fields)
            return "%s(%s)" % (cls.__name__, inner)
        if hasattr(cls, "shape") and (hasattr(cls, "ndim") or cls.__module__.startswith(("polars.", "pyarrow."))):
            if cls.__module__ in ("numpy", "torch") and not value.shape:
                return shorten(str(value), MAX_TEXT)
            return "<%s %s>" % (cls.__name__, " x ".join(map(str, value.shape)))
        if callable(value):
            return name_of(value)
    except Exception:
        pass  # for example, an integer has too many digits
    return "<%s>" % cls.__name__


def join(items: Iterable[str]) -> str:
    first = list(itertools.islice(items, MAX_ITEMS + 1))
    return ", ".join(first[:MAX_ITEMS] + ["..."] * (len(first) > MAX_ITEMS))


def shorten(text: str, length: int) -> str:
    return text if len(text) <= length else text[:length - 3] + "..."
