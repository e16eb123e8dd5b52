"""Reads trees with tags: for the caller of a task, and for its parameters."""

from __future__ import annotations

import copy
import os
import sys
import threading
import warnings

from .._base.json_text import JSONError, loads
from .._values.converted import SCALARS, TAG, convert
from .._values.plain import dump

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

PACKAGE = os.path.dirname(os.path.dirname(os.path.abspath(__file__))) + os.sep
shown: set[str] = set()  # the warnings that this process has given


def kind_of(tree: Any) -> Any:
    """Returns the kind of a tag, or None for anything else."""
    return tree[TAG] if type(tree) is dict and TAG in tree and next(iter(tree)) == TAG else None


def about_parts(tag: Any) -> dict[str, Any]:
    """Returns what a tag says about all parts of its value."""
    parts = tag.get("parts")
    return parts if type(parts) is dict else {}


def is_plain(tag: Any) -> bool:
    """Reports whether a tag says that its value has no further tags, which saves a walk through it."""
    return bool(tag.get("plain") or about_parts(tag).get("plain"))


def tuples_in(tag: Any) -> list[int]:
    """Returns the levels of a tag's value at which the lists were tuples."""
    depth = tag.get("depth", 0)
    levels = about_parts(tag).get("tuples", ()) if type(tag["value"]) not in SCALARS else ()
    return [level - depth for level in levels if level >= depth]


def each_part(tree: Any, read: Any) -> Any:
    """Returns a copy of a list or dict with read applied to the lists and dicts in it."""
    if type(tree) is list:
        return [inner if type(inner) in SCALARS else read(inner) for inner in tree]
    if type(tree) is dict:
        return {key: inner if type(inner) in SCALARS else read(inner) for key, inner in tree.items()}
    return tree


def readable(tree: Any) -> Any:
    """Returns what REST callers see, but with NaN and infinity. It downloads nothing."""
    kind = kind_of(tree)
    if kind is None:
        return each_part(tree, readable)
    if kind == "float":
        return float(tree["text"])
    return each_part(tree["value"], readable) if kind == "escaped" else readable(tree["value"])


def without_tags(request: str) -> str:
    """Returns the JSON of a call as an error shows it."""
    return str(dump(readable(loads(request)))) if '"%s"' % TAG in request else request


def as_json(tree: Any) -> Any:
    """Returns the value of a tree, converted to JSON but with NaN and infinity."""
    kind = kind_of(tree)
    if kind is None:
        return each_part(tree, as_json)
    if kind == "converted":
        return tree["value"] if is_plain(tree) else as_json(tree.get("json", tree["value"]))
    if kind == "float":
        return float(tree["text"])
    if kind == "escaped":
        return each_part(tree["value"], as_json)
    if "as" in tree or "lossy" in tree:
        from .._values.exact import DecodeError, decode

        try:
            return convert(decode(exact_tree(tree), missing=lambda name: None))
        except (DecodeError, JSONError):
            if type(tree["value"]) is dict and "preview" in tree["value"]:
                raise
    return as_json(tree["value"])


def exact_tree(tree: Any) -> Any:
    """Returns a tree with only the tags of pytasks._values.exact."""
    kind = kind_of(tree)
    if kind == "converted" and "parts" in tree and "exact" not in tree and "json" not in tree:
        inner = tree["value"] if is_plain(tree) else exact_tree(tree["value"])
        return {TAG: "tuples", "value": inner, "levels": tuples_in(tree), "plain": is_plain(tree)}
    if kind in ("converted", "note"):
        return exact_tree(tree.get("exact", tree.get("json", tree["value"])))
    if kind == "escaped":
        return {TAG: kind, "value": each_part(tree["value"], exact_tree)}
    return each_part(tree, exact_tree)


class Received:
    """A result, an item or the arguments of a task, which is read when the program first asks for it. In place of
    the tree, it may have the reason why there is none."""

    def __init__(self, tree: Any) -> None:
        self.lock = threading.Lock()
        self.value, self.is_read = tree, False  # guarded by lock
        self.messages: list[str] = []
        self.files: list[Any] = []  # notes for pytasks._checks.missed

    def load(self) -> None:
        """Reads the tree, and downloads its large parts."""
        with self.lock:
            if not self.is_read:
                if isinstance(self.value, Exception):
                    raise copy.copy(self.value)
                self.value, self.is_read = self.read(self.value), True

    def get(self) -> Any:
        """Returns the value, and gives its warnings in the caller's thread."""
        self.load()
        for notes in self.files:
            from .._checks.missed import change_in_task, messages_for_task

            self.messages += messages_for_task(notes)  # it returns each only once
            change = change_in_task(notes)
            if change:
                warn_without_error(change)
        for message in self.messages:
            warn_once(message)
        return self.value

    def read(self, tree: Any) -> Any:
        kind = kind_of(tree)
        if kind is None:
            return each_part(tree, self.read)
        if kind == "note":
            for message in tree.get("messages", ()):
                if type(message) is dict:
                    self.files.append(message)
                elif str(message) not in self.messages:
                    self.messages.append(str(message))
            return tree["value"] if is_plain(tree) else self.read(tree["value"])
        if kind in ("converted", "float"):
            return as_json(tree)
        from .._values.exact import decode

        return decode(exact_tree(tree), missing=self.lacks)

    def lacks(self, name: str) -> None:
        message = "this program has not loaded the class %s, so it gets only the data of instances: import it" % name
        if message not in self.messages:
            self.messages.append(message)


def warn_once(message: str) -> None:
    """Warns about a conversion, at the line of the program that has called this package."""
    if message in shown:
        return
    shown.add(message)
    warnings.warn("pytasks: " + message, UserWarning, program_line()[2])


def warn_without_error(message: str) -> None:
    """Is like warn_once, but only prints the warning under -W error: the call has succeeded, and the program may not
    need what the warning is about."""
    try:
        warn_once(message)
    except UserWarning as err:
        warnings.showwarning(err, UserWarning, *program_line()[:2])


def program_line() -> tuple[str, int, int]:
    """Returns the file and the line that have called this package, and their stacklevel for the caller."""
    frame, level = sys._getframe(), 0
    while frame.f_back is not None and frame.f_code.co_filename.startswith(PACKAGE):
        frame, level = frame.f_back, level + 1
    return frame.f_code.co_filename, frame.f_lineno, level
