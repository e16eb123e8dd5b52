"""Names an object by the way from a global variable to it, so that a worker can find its own copy."""

from __future__ import annotations

import collections
import contextlib
import gc
import itertools
import sys
from types import FunctionType, MemberDescriptorType
from typing import Any, Container, Dict, Iterable, List, Tuple

from .._base.module_names import module_for
from .._source.sources import is_own, own_scopes

MAX_SEARCHED = 100_000  # items of containers, and attributes
KEYS = (str, int, bytes, float, bool)
MARK = "<place>"
CACHE_NAME = "_lru_cache_wrapper"

Place = Tuple[Any, ...]  # MARK, a module, a variable, and then each key, index or attribute


def members_of(value: Any) -> Any:
    """Returns a dict or a sequence with the parts of a value. It runs none of the value's code."""
    kind = type(value)
    if issubclass(kind, (dict, list, tuple, collections.deque)):
        return value
    if issubclass(kind, type):
        return dict(vars(value)) if is_own(getattr(sys.modules.get(value.__module__), "__dict__", {})) else ()
    members: dict[str, Any] = {}
    with contextlib.suppress(AttributeError, TypeError):
        members.update(object.__getattribute__(value, "__dict__") if not issubclass(kind, type(sys)) else {})
    for base in (base for base in kind.__mro__ if "__slots__" in vars(base)):
        for name, slot in vars(base).items():
            with contextlib.suppress(AttributeError):  # it is empty
                members.update({name: slot.__get__(value)} if type(slot) is MemberDescriptorType else {})
    return members


def roots() -> list[tuple[Place, Any]]:
    """Returns the global variables of the program that have parts or may be compared by identity."""
    main = getattr(module_for("__main__"), "__dict__", None)
    return [
        ((MARK, "__main__" if scope is main else scope["__name__"], name), value)
        for scope in own_scopes() for name, value in list(scope.items())
        if not name.startswith("__") and gc.is_tracked(value) and not issubclass(type(value), type(sys))
    ]


def places_of(ids: Container[int], start: list[tuple[Place, Any]]) -> Dict[int, List[Place]]:
    """Returns all places of the objects with some ids. A worker may have only one of their variables."""
    found: Dict[int, List[Place]] = {}
    todo, room, seen = collections.deque(start), MAX_SEARCHED, set()
    while todo:
        place, value = todo.popleft()
        if id(value) in ids:
            found.setdefault(id(value), []).append(place)
        if room > 0 and (place[:3], id(value)) not in seen:
            seen.add((place[:3], id(value)))
            members = members_of(value)
            items = dict.items(members) if isinstance(members, dict) else enumerate(members)
            pairs = list(itertools.islice(items, room))
            todo += (((*place, key), part) for key, part in pairs if gc.is_tracked(part) and type(key) in KEYS)
            room -= len(pairs)
    return found


def is_place(value: object) -> bool:
    return type(value) is tuple and len(value) > 2 and type(value[0]) is str and value[0] == MARK


def object_at(place: Place) -> object:
    """Returns None if this process has nothing there."""
    value: Any = getattr(module_for(place[1]), "__dict__", {})
    for step in place[2:]:
        members = members_of(value)
        if isinstance(members, dict):
            value = dict.get(members, step)
        else:
            value = members[step] if type(step) is int and step < len(members) else None
    return value


def holds_any(values: Iterable[Any], ids: Container[int]) -> bool:
    """Reports whether one of some objects is anywhere in some values, even where it has no place."""
    todo, seen = list(values), set()
    while todo:
        value = todo.pop()
        kind = type(value)
        if id(value) in ids:
            return True
        if id(value) in seen or issubclass(kind, (type, type(sys), FunctionType)) or kind.__name__ == CACHE_NAME:
            continue
        seen.add(id(value))
        is_array = kind.__name__ == "ndarray" and value.dtype == object  # it hides its items from the collector
        todo += (part for part in (value.flat if is_array else gc.get_referents(value)) if type(part) not in KEYS)
    return False
