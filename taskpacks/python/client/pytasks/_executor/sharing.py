"""Finds the objects that several calls of a map have in common, and that a call may change.

A local pool pickles a chunk in one piece. So its calls share one copy of such an object, and the results depend on
where chunks begin."""

from __future__ import annotations

import copyreg
import functools
import itertools
import types
from typing import Any, Dict, Iterable, Iterator, List

from .._values.files import File
from .by_value import cells_of
from .pickling import ATOMS, MAX_APART, is_atom

DEPTH = 3  # how far below an argument it looks
WIDTH = 20  # at so many items of each container
SAMPLE = 256  # and at so many calls
PICKLING = ("__reduce__", "__reduce_ex__", "__getstate__")
NAMED = (type, types.FunctionType, types.ModuleType)
FIXED = (str, bytes, range, frozenset, type, types.ModuleType, File)


def changeable(value: Any, depth: int = DEPTH) -> Iterator[Any]:
    """Yields the objects in a value that a call may change."""
    cls: Any = type(value)
    if cls in ATOMS or isinstance(value, FIXED):
        return
    parts: Iterable[Any]
    if isinstance(value, types.FunctionType):
        is_by_value = "<" in value.__qualname__  # the others travel by name
        parts = [*(value.__defaults__ or ()), *cells_of(value).values()] if is_by_value else ()
    elif cls in (types.MethodType, types.BuiltinMethodType):
        parts = [value.__self__]
    elif cls is functools.partial:
        parts = [value.func, *value.args, *value.keywords.values()]
    elif isinstance(value, tuple):
        parts = value
    else:
        if cls.__hash__ in (None, object.__hash__):  # a class that hashes its content promises that it stays
            yield value
        parts = value.values() if cls is dict else value if cls is list else getattr(value, "__dict__", {}).values()
    for part in itertools.islice(parts, WIDTH) if depth else ():
        if type(part) not in ATOMS:
            yield from changeable(part, depth - 1)


def members(value: Any, depth: int = DEPTH) -> Iterator[Any]:
    """Yields the objects in small containers that a pickle of the value is sure to have, the innermost first."""
    cls: Any = type(value)
    parts: Any = ()
    if cls is functools.partial:
        parts = [value.func, *value.args, *value.keywords.values()]
    elif isinstance(value, types.MethodType):
        parts = [value.__self__]
    elif cls not in copyreg.dispatch_table and not isinstance(value, NAMED) and all(
        getattr(cls, name, None) is getattr(object, name, None) for name in PICKLING
    ):
        state = value if isinstance(value, (tuple, list, dict)) else getattr(value, "__dict__", ())
        parts = state.values() if type(state) is dict else state if isinstance(state, tuple) or cls is list else ()
    for part in parts if depth and len(parts) <= WIDTH else ():
        if not is_atom(part) and not isinstance(part, NAMED):
            yield from members(part, depth - 1)
            yield part


def has_state(function: Any) -> bool:
    return any(True for _ in changeable(function))


def shared_by(calls: Iterable[Iterable[Any]]) -> List[Any]:
    """Returns some of the changeable objects that are among the arguments of more than one call."""
    seen: Dict[int, Any] = {}
    shared: Dict[int, Any] = {}
    for arguments in itertools.islice(calls, SAMPLE):
        found = {id(obj): obj for argument in arguments for obj in changeable(argument)}
        shared.update({key: obj for key, obj in found.items() if key in seen})
        seen.update(found)
    return list(shared.values())[:MAX_APART]
