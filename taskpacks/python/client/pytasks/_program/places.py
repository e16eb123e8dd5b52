"""Names an object by the way from a global variable to it, so that a worker can find its own copy."""

from __future__ import annotations

import collections
import gc
import itertools
import sys
from typing import Any, Container, Dict, List, Tuple

from .._base.module_names import module_for
from .._source.sources import is_own, own_scopes

MAX_SEARCHED = 100_000  # items of containers, and attributes
KEYS = (str, int, bytes, float, bool)
MARK = "<place>"

Place = Tuple[Any, ...]  # MARK, a module, a variable, and then each key, index or attribute


def members_of(value: Any) -> Any:
    """Returns the dict or the sequence that has the parts of a value, or () if the program does not choose them."""
    kind = type(value)
    if issubclass(kind, (dict, list, tuple, collections.deque)):
        return value
    owner = value if issubclass(kind, type) else kind
    scope = getattr(sys.modules.get(owner.__module__), "__dict__", {})
    if not (is_own(scope) or kind.__name__.endswith("Namespace")):
        return ()
    return dict(vars(value)) if owner is value else getattr(value, "__dict__", {})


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
