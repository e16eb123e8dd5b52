"""Reads arguments that have tags. See pytasks._values."""

from __future__ import annotations

import inspect
from typing import Any, Callable, Dict, List, Optional, Set

from pytasks._calls.received import about_parts, as_json, exact_tree, is_plain, kind_of, tuples_in
from pytasks._values.annotations import read_annotation
from pytasks._values.converted import SCALARS, TAG
from pytasks._values.exact import DecodeError, decode

from ..base.errors import ArgumentError
from .declared import DeclaredReader, is_null

LOSSLESS = {"converted", "document", "escaped", "float", "int", "note", "numbers", "scalar", "scope", "shared", "str"}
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

    def read_once(self, tree: Any, messages: List[str], objects: Dict[Any, Any]) -> Any:
        """Is like read, but returns the value of an earlier argument if the caller has passed that object again."""
        is_joined = kind_of(tree) == "note" and "scope" in tree
        value = self.read(tree, messages, objects.setdefault("scope", {}) if is_joined else None)
        if kind_of(tree) != "note" or "object" not in tree:
            return value
        first = objects.setdefault(tree["object"], value)
        return first if type(first) is type(value) and self.adopt.matches(first) else value

    def read(self, tree: Any, messages: List[str], shared: Optional[Dict[int, object]]) -> Any:
        """Returns the value for the function. It adds a warning to messages if that lacks something."""
        kinds = kinds_in(tree, set())
        if not kinds:
            return self.from_json(tree) if self.from_json else tree
        if self.is_declared or self.is_exact:
            if LOST in kinds:
                messages.append(
                    "%s comes from JSON, and may differ from what the earlier step has returned: that is too large"
                    " or has no exact form. Use @task(exact=True) for that step." % self.title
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
            advice = "Give the parameter a type, or use @task(exact=True)."
            messages.append("%s is converted to JSON. %s" % (self.title, advice))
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
