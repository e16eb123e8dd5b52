"""Gives a declared parameter the exact value that its caller has passed, if that has the declared type.

Other values are converted as if they had come as JSON. That happens part by part: for tuple[ndarray, float] and the
argument (array, 1), only the 1 is converted. A worker loads this file only for arguments with tags."""

from __future__ import annotations

import collections
import collections.abc as abc
import copy
import typing
from typing import Any, Callable, Dict, List, Optional, Tuple

from pytasks._source import hints
from pytasks._values.converted import convert, convert_outside

from .kinds import fits
from .types import TypeReader

Convert = Optional[Callable[[Any], Any]]
Pair = Tuple[Dict[str, Any], Any]


class Adopter:
    """Converts exact values to one type."""

    def __init__(self, matches: Callable[[Any], bool], change: Callable[[Any], Any], outer: Any = ()) -> None:
        """change gets the values that do not match. outer is the class of a container."""
        self.matches, self.change, self.outer = matches, change, outer

    def __call__(self, value: Any) -> Any:
        return value if self.matches(value) else self.change(value)


ANYTHING = Adopter(lambda value: True, lambda value: value)


class DeclaredReader(TypeReader):
    """Reads hints. Instead of a function for JSON, each pair has an Adopter."""

    def __init__(self, is_exact: bool) -> None:
        super().__init__(strict=False, is_exact=is_exact)
        self.classes: List[type] = []  # all that the hint names
        self.parts: List[Adopter] = []  # of the hints inside the one that is being read

    def read(self, hint: Any) -> Pair:
        outer, self.parts = self.parts, []
        try:
            kind, change = super().read(hint)
            adopter = self.adopter_for(hint, kind, change, self.parts)
        finally:
            self.parts = outer
        outer.append(adopter)
        return kind, adopter

    def read_once(self, hint: Any, read: Callable[[], Pair], inner: Callable[[List[Any]], Pair]) -> Pair:
        def inside(whole: List[Any]) -> Pair:
            kind, change = inner(whole)
            if isinstance(hints.split(hint)[0], type):
                return kind, change
            return kind, Adopter(lambda value: bool(whole[1].matches(value)), lambda value: whole[1](value))

        pair: Pair = super().read_once(hint, read, inside)
        return pair

    def adopter_for(self, hint: Any, kind: Dict[str, Any], change: Convert, parts: List[Adopter]) -> Adopter:
        origin, args = hints.split(hint)
        if isinstance(change, Adopter):  # the hint stands for another one
            return change
        if origin is typing.Union and kind["kind"] != "any":
            return union(kind, change, parts, type(None) in args)
        if origin is typing.Literal:
            members = [(type(member), member) for member in args]
            return Adopter(lambda value: (type(value), value) in members, as_json(kind, change))
        if kind["kind"] == "null":
            return Adopter(lambda value: value is None, as_json(kind, change))
        if not isinstance(origin, type) or origin is object or origin is typing.Any:
            return ANYTHING
        self.classes.append(origin)
        if kind["kind"] == "any" and change is None:
            return ANYTHING
        if issubclass(origin, dict) and hasattr(origin, "__total__"):  # a TypedDict has no instances
            return Adopter(lambda value: False, by_parts(dict, change), dict)
        if parts and origin.__module__ in ("builtins", "collections", "collections.abc"):
            return container(origin, args, change, parts)
        if origin is float and self.is_exact:
            origin = (float, int)
        is_record = kind["kind"] == "object"
        return Adopter(
            lambda value: isinstance(value, origin) and not is_wrong_text(value, origin) and has_dtype(value, change),
            by_parts(dict, change) if is_record else as_json(kind, change), dict if is_record else (),
        )


def has_dtype(value: Any, change: Convert) -> bool:
    """Reports whether an array has the dtype that NDArray[...] declares. All other values have it."""
    dtype = getattr(change, "declared_dtype", None)
    return dtype is None or bool(value.dtype.type is dtype)


def is_wrong_text(value: Any, origin: Any) -> bool:
    return isinstance(value, (str, bytes)) and origin in (abc.Sequence, abc.Collection, abc.Iterable)


def container(origin: type, args: Tuple[Any, ...], change: Convert, parts: List[Adopter]) -> Adopter:
    is_mapping = issubclass(origin, abc.Mapping)

    def matches(value: Any) -> bool:
        if not isinstance(value, origin) or is_wrong_text(value, origin):
            return False
        items: Any = value
        if is_mapping:
            return all(map(parts[0].matches, items)) and all(map(parts[-1].matches, items.values()))
        if origin is tuple and args and args[-1] is not Ellipsis:
            return len(items) == len(parts) and all(part.matches(item) for part, item in zip(parts, items))
        return parts[0] is ANYTHING or all(map(parts[0].matches, items))

    def change_parts(value: Any) -> Any:
        is_deque = origin is collections.deque and type(value).__name__ == "deque"
        if all(part is ANYTHING for part in parts):
            value = convert(value)
        elif is_mapping and isinstance(value, abc.Mapping) and all(map(parts[0].matches, value)):
            changed = {key: parts[-1](inner) for key, inner in value.items()}
            if type(value) in (collections.defaultdict, collections.OrderedDict) and isinstance(value, origin):
                made: Any = copy.copy(value)  # keeps the factory
                made.update(changed)
                return made
            return changed if isinstance(changed, origin) else getattr(change, "make")(changed)
        elif is_deque:
            return collections.deque(map(parts[0], value), value.maxlen)
        return by_parts(dict if is_mapping else list, change)(value)

    return Adopter(matches, change_parts, origin if is_mapping else (origin, list, tuple))


def union(kind: Dict[str, Any], change: Convert, members: List[Adopter], has_none: bool) -> Adopter:
    def matches(value: Any) -> bool:
        return has_none and value is None or any(member.matches(value) for member in members)

    def change_member(value: Any) -> Any:
        if has_none and is_null(value, kind):
            return None
        similar = members if len(members) == 1 else [member for member in members if isinstance(value, member.outer)]
        return similar[0](value) if len(similar) == 1 else as_json(kind, change)(value)

    return Adopter(matches, change_member)


def is_null(value: Any, kind: Dict[str, Any]) -> bool:
    """Reports whether a value becomes null as JSON, such as pandas' NA, or NaN where no float is declared."""
    if hasattr(type(value), "__len__"):
        return False
    try:
        value = convert_outside(value)
    except TypeError:
        return False
    return value is None or type(value) is float and value - value != 0 and not fits(kind, value, False)


def by_parts(cls: type, change: Convert) -> Callable[[Any], Any]:
    """Returns a function that makes a value a list or a dict, and leaves its parts to their own Adopters."""
    def change_parts(value: Any) -> Any:
        outside = convert_outside(value)
        if type(outside) is not cls:
            raise ValueError("%.100r is not a %s" % (value, cls.__name__))
        return change(outside) if change else outside

    return change_parts


def as_json(kind: Dict[str, Any], change: Convert) -> Callable[[Any], Any]:
    """Returns a function that converts a whole value. It checks the type, because the node cannot look into files."""
    def change_whole(value: Any) -> Any:
        try:
            plain = convert(value)
        except TypeError:
            plain = value
        if not fits(kind, plain, None) and kind["kind"] != "literal":
            raise ValueError("%.100r does not fit the type %s" % (value, kind["kind"]))
        return change(plain) if change else plain

    return change_whole
