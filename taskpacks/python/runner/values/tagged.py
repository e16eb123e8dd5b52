"""Reads arguments that have tags: see pytasks._values. A declared parameter gets the exact value that its caller has
passed, if that has the declared type.

Other values are converted as if they had come as JSON. That happens part by part: for tuple[ndarray, float] and the
argument (array, 1), only the 1 is converted. A worker loads this file only for arguments with tags."""

from __future__ import annotations

import collections
import collections.abc as abc
import copy
import inspect
import sys
import typing
from typing import Any, Callable, Dict, List, Optional, Set, Tuple

from pytasks._calls.received import about_parts, as_json, exact_tree, is_plain, kind_of, tuples_in
from pytasks._source import hints
from pytasks._values.annotations import read_annotation
from pytasks._values.converted import SCALARS, TAG, convert, convert_outside
from pytasks._values.exact import DecodeError, decode

from ..base.errors import ArgumentError
from .kinds import fits
from .types import TypeReader

LOSSLESS = {"converted", "document", "escaped", "float", "int", "note", "numbers", "scalar", "scope", "shared", "str"}
MAX_MESSAGES = 20  # that a task passes on
LOST = "$lost"  # among the kinds of a tree if a step has converted a part, and the original is not there


class TaggedParameter:
    """A parameter that gets exact values."""

    def __init__(
        self, task: str, parameter: inspect.Parameter, hint: Any, is_exact: bool,
        from_json: Optional[Callable[[Any], Any]],
    ) -> None:
        self.title = "the argument %s of %s" % (parameter.name, task)
        self.is_exact, self.from_json, self.takes_none = is_exact, from_json, parameter.default is None
        self.is_declared = parameter.annotation is not parameter.empty and (
            read_annotation(str(parameter.annotation)).is_declared
        )
        reader = DeclaredReader(is_exact)
        self.kind, self.adopt = reader.read(hint)
        self.classes = reader.classes

    def read_once(self, tree: Any, messages: List[str], objects: Dict[Any, Any], is_step: bool) -> Any:
        """Is like read, but returns the value of an earlier argument if the caller has passed that object again."""
        is_joined = kind_of(tree) == "note" and "scope" in tree
        value = self.read(tree, messages, objects.setdefault("scope", {}) if is_joined else None, is_step)
        if kind_of(tree) != "note" or "object" not in tree:
            return value
        first = objects.setdefault(tree["object"], value)
        return first if type(first) is type(value) and self.adopt.matches(first) else value

    def read(self, tree: Any, messages: List[str], shared: Optional[Dict[int, object]], is_step: bool) -> Any:
        """Returns the value for the function. It adds a warning to messages if that lacks something."""
        kinds = kinds_in(tree, set())
        if not kinds:
            return self.from_json(tree) if self.from_json else tree
        if "note" in kinds and not is_step:  # a step gets the originals, to which those warnings do not apply
            pass_on_messages(tree, messages)
        if self.is_declared or self.is_exact:
            if LOST in kinds:
                messages.append(
                    "%s comes from JSON, and may differ from what the earlier step has returned: that is too large"
                    " or has no exact form. With @task(exact=True), that step sends it or says why not." % self.title
                )
            known = len(messages)
            value = self.decode(tree, messages, shared)
            if self.takes_none and not self.adopt.matches(value) and is_null(value, self.kind):
                return None
            try:
                return self.adopt(value)
            except (TypeError, ValueError) as err:
                if len(messages) == known:
                    raise
                raise ValueError("%s, because %s" % (err, messages[-1])) from None
        if kinds - LOSSLESS:  # a caller would have converted it, so it is from a step of a workflow
            advice = "" if LOST in kinds else " Give the parameter a type, or use @task(exact=True)."
            messages.append("%s is converted to JSON.%s" % (self.title, advice))
        return as_json(tree)

    def decode(self, tree: Any, messages: List[str], shared: Optional[Dict[int, object]]) -> Any:
        def lacks(name: str) -> None:
            message = "%s has an instance of %s, which the pack lacks: it gets only the data." % (self.title, name)
            if message not in messages:
                messages.append(message)

        # A declared type can take the data of a class that only the caller has.
        missing = lacks if self.is_declared else None
        try:
            return decode(exact_tree(tree), classes=self.classes, missing=missing, shared=shared)
        except DecodeError as err:
            if self.is_exact:
                raise
            messages.append("%s is converted to JSON: %s." % (self.title, err))
        return as_json(tree)


def kinds_in(tree: Any, found: Set[str]) -> Set[str]:
    """Adds the kinds of all tags in a tree to found, and returns that."""
    if kind_of(tree) is not None:
        found.add(str(kind_of(tree)))
    if kind_of(tree) == "converted":
        if "exact" not in tree and (tree.get("lost") or about_parts(tree).get("lost")):
            found.add(LOST)
        if tuples_in(tree):
            found.add("tuple")
        if is_plain(tree):
            return kinds_in(tree.get("exact"), found)
    if kind_of(tree) == "escaped":
        tree = tree["value"]
    for inner in tree.values() if type(tree) is dict else tree if type(tree) is list else ():
        if type(inner) not in SCALARS:
            kinds_in(inner, found)
    return found


def pass_on_messages(tree: Any, messages: List[Any]) -> None:
    """Adds the warnings in the results of other tasks to those of this one, because no program may read those."""
    if kind_of(tree) == "note":
        new = [message for message in tree.get("messages", ()) if message not in messages]
        messages += new[:max(0, MAX_MESSAGES - len(messages))]
    if kind_of(tree) == "escaped":
        tree = tree["value"]
    elif kind_of(tree) is not None and is_plain(tree):
        return
    for inner in tree.values() if type(tree) is dict else tree if type(tree) is list else ():
        if type(inner) not in SCALARS:
            pass_on_messages(inner, messages)


def items_in(tree: Any) -> List[Any]:
    """Returns the trees of the items of a list that is inside tags."""
    heir = None
    while kind_of(tree) is not None and "as" not in tree:
        if "parts" in tree:
            heir = {TAG: tree[TAG], "value": None, "parts": tree["parts"], "depth": tree.get("depth", 0) + 1}
        tree = tree["value"]
    if type(tree) is not list:
        raise ArgumentError("the values for *args are too large together: pass them as one list")
    return [{**heir, "value": inner} for inner in tree] if heir else tree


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
            return Adopter(lambda value: (type(value), value) in members, via_json(kind, change))
        if kind["kind"] == "null":
            return Adopter(lambda value: value is None, via_json(kind, change))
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
        if type(origin).__name__ == "tensortype":  # programs write FloatTensor for any precision and device
            origin = sys.modules["torch"].Tensor
        is_record = kind["kind"] == "object"
        return Adopter(
            lambda value: isinstance(value, origin) and not is_wrong_text(value, origin) and has_dtype(value, change),
            by_parts(dict, change) if is_record else via_json(kind, change), dict if is_record else (),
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
        return similar[0](value) if len(similar) == 1 else via_json(kind, change)(value)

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


def via_json(kind: Dict[str, Any], change: Convert) -> Callable[[Any], Any]:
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
