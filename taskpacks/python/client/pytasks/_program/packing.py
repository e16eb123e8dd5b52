"""Writes the value of a setting as data. state.unpack reads it.

    {"value": TREE}                                 an exact value
    {"name": [MODULE, NAME]}                        a module, function or class
    {"new": [MODULE, NAME], "attributes": {...}}    a plain object, such as the result of parse_args
    {"list": [...]}, {"tuple": [...]}, {"dict": [[KEY, VALUE], ...]}    containers with such things in them
    {"marker": [MODULE, NAME]}                      an object from markers.py
    {"variable": NAME}                              an environment variable that the task gets as a secret"""

from __future__ import annotations

import sys
from typing import AbstractSet, Any, Callable

from .._base.json_text import JSONError
from .._source.cells import Scope
from .._source.main_block import is_own
from .._values import exact
from .contents import parts_of
from .markers import Markers
from .reach import MAX_ITEMS, attributes_of
from .values import fingerprint, is_namespace, reference_to, secret_in

MAX_DEPTH = 8
INLINE = 8 << 10  # bytes; larger values go into a file, which all calls share


class NotData(Exception):
    """A value cannot travel. The argument is the name of the part that cannot."""


class Secret(NotData):
    pass


class Packer:
    def __init__(self, main: Scope, is_sent: Callable[[Scope], bool]) -> None:
        """main is the scope of the script."""
        self.main, self.is_sent = main, is_sent
        self.names_code = False  # whether a value names a function or class of the project
        self.markers: Markers = {}
        self.left_out: list[NotData] = []  # attributes of namespaces

    def pack(self, name: str, value: Any, attributes: AbstractSet[str] | None = None, depth: int = 0) -> dict[str, Any]:
        """attributes are those that the code reads, if it reads nothing else of the value."""
        if is_namespace(value):
            return self.pack_namespace(name, value, attributes, depth)
        secret = secret_in(name, value)
        if secret:
            raise Secret(secret)
        if id(value) in self.markers:
            module, inner = self.markers[id(value)]
            return {"marker": ["__main__" if module == self.main["__name__"] else module, inner]}
        kind = type(value)
        is_open = depth < MAX_DEPTH and kind in (list, tuple, dict) and len(value) <= MAX_ITEMS
        try:
            if not (is_open and self.has_marker(value)):
                return {"value": exact.encode(value, name, INLINE)}
        except JSONError:
            pass
        if reference_to(value) or getattr(value, "__module__", None) == self.main["__name__"] and callable(value):
            return {"name": self.name_of(name, value)}
        if is_open:
            if kind is dict:
                return {"dict": [[self.pack(name, part, None, depth + 1) for part in pair] for pair in value.items()]}
            return {kind.__name__: [self.pack(name, item, None, depth + 1) for item in value]}
        if depth < MAX_DEPTH and self.is_plain(kind):
            parts = {key: self.pack(name + "." + key, item, None, depth + 1) for key, item in vars(value).items()}
            return {"new": self.name_of(name, kind), "attributes": parts}
        raise NotData(name)

    def has_marker(self, value: object) -> bool:
        """Ignores large values, which must remain in one piece to become a file."""
        if not self.markers or not any(id(part) in self.markers for part in parts_of(value, self.markers)):
            return False
        content = fingerprint(value)
        return content is None or content.size < INLINE

    def pack_anyway(self, name: str, value: object) -> dict[str, Any]:
        return {"value": exact.encode(value, name, INLINE)}

    def pack_namespace(self, name: str, value: Any, used: AbstractSet[str] | None, depth: int) -> dict[str, Any]:
        """Leaves out the options that the task does not read, so that --verbose does not defeat the cache."""
        parts, members = {}, attributes_of(value)
        for key, item in members.items():
            if used is None or key in used or not used <= members.keys():
                try:
                    parts[key] = self.pack(name + "." + key, item, None, depth + 1)
                except NotData as err:
                    self.left_out.append(err)
        return {"new": [type(value).__module__, type(value).__name__], "attributes": parts}

    def name_of(self, name: str, value: Any) -> list[str]:
        is_here = getattr(value, "__module__", "") == self.main["__name__"]
        if is_here and self.main.get(getattr(value, "__name__", "")) is value:
            self.names_code = True
            return ["__main__", value.__name__]
        module, inner = reference_to(value) or ("", "")
        scope = getattr(sys.modules.get(module), "__dict__", None)
        if scope is None or is_own(scope) and not self.is_sent(scope):
            raise NotData(name)
        self.names_code |= is_own(scope)
        return ["__main__" if scope is self.main else module, inner]

    def is_plain(self, cls: type) -> bool:
        """Reports whether a class is from the project, and its instances are nothing but their __dict__."""
        scopes = [getattr(sys.modules.get(base.__module__), "__dict__", {}) for base in cls.__mro__[:-1]]
        special = {"__slots__", "__new__", "__reduce__", "__reduce_ex__", "__getstate__", "__del__"}
        return bool(scopes) and all(
            (base.__module__ == self.main["__name__"] or self.is_sent(scope)) and special.isdisjoint(vars(base))
            for base, scope in zip(cls.__mro__, scopes)
        )
