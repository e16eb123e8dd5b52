"""Exact values: JSON in which tags stand for what JSON lacks. docs/reference/values.md describes the format.

writer.py and reader.py walk a value or a tree, and decide what goes into files. kinds.py lists the types, and the other
modules each know a family of them. A family is imported when its first value comes."""

from __future__ import annotations

from functools import partial

from . import kinds
from .reader import Reader
from .tags import INLINE, DecodeError, plain
from .writer import write

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Collection

__all__ = ["DecodeError", "decode", "encode", "plain"]


def encode(
    value: object, name: str = "result", inline: int | None = INLINE, seen: list[dict[int, object]] | None = None,
    is_current: Callable[[], bool] | None = None,
) -> Any:
    """Returns a value as a tree of lists, dicts, scalars and Files. If a part would not come back the same, it raises
    a JSONError with the path of that part, which begins with name.

    JSON of more than about inline bytes goes into a File, and so does binary data of a 64th of that. With None, all
    stays in the tree. The tree and its Files use the memory of value, so send them before value changes.

    It adds a dict to seen: the parts whose identity it would keep, by id. is_current reports whether the reader knows
    the tags of cluster level 5; without it, that is taken for granted."""
    writer_for: Any = kinds.writer_for if is_current is None else partial(kinds.writer_for_older, is_current)
    return write(value, name, inline, writer_for, seen)


def decode(
    tree: Any, classes: Collection[type] = (), missing: Callable[[str], object] | None = None,
    shared: dict[int, object] | None = None,
) -> Any:
    """Reverses encode. It raises DecodeError for a tree that it cannot read, and passes on the errors of downloads.

    For a class that this program has not loaded, it takes the one with the same qualified name in classes. Without one,
    that is an error, too. But if missing is set, it is called with the name of the class, and the instance becomes a
    dict of its fields, a tuple, or the value of an enum's member.

    Trees from inside one scope have their common objects in the same dict shared."""
    reader = Reader(kinds.reader_for, classes, missing)
    reader.shared = shared
    return reader.read_all(tree)
