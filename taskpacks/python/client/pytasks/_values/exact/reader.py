"""Walks a tree, and finds the binary data of its tags. writer.py says where that can be.

A tree may come from anyone who can call a task. So what it makes the reader allocate is bounded by the size of the tree
and its files."""

from __future__ import annotations

import binascii
import json

from ..files import File
from .tags import SCALARS, TAG, DecodeError, expect, short

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Collection

    from .tags import Tag

OF_PANDAS = ("column", "frame", "index", "pandas", "series")
READING = object()  # stands for a shared object while it is read


class NotFetched(Exception):
    """Carries the error of a download past the code that reports damaged tags."""


class Parts:
    """The content of a pack."""

    def __init__(self, content: memoryview) -> None:
        self.content, self.left = content, len(content)

    def take(self, start: int, size: int) -> memoryview:
        self.left -= expect(size, int)  # no byte is read twice
        if min(expect(start, int), size, self.left) < 0 or start + size > len(self.content):
            raise ValueError("its data is outside of its file")
        return self.content[start:start + size]


class Reader:
    """One walk through a tree."""

    def __init__(
        self, reader_for: Callable[[str], Callable[[Reader, Tag], Any]], classes: Collection[type],
        missing: Callable[[str], object] | None,
    ) -> None:
        self.reader_for, self.classes, self.missing = reader_for, classes, missing
        self.files: list[File] | None = None  # set inside a document
        self.overflow: Parts | None = None  # the pack of the document
        self.pack: Parts | None = None  # the pack of the frame, or else that of the document
        self.shared: dict[int, object] | None = None  # set inside a scope
        self.objects: list[Any] | None = None  # the trees of the shared objects, in a document

    def read_all(self, tree: Any) -> Any:
        try:
            return self.read(tree)
        except RecursionError:
            raise DecodeError("cannot read an exact value: it has too many levels") from None
        except NotFetched as err:
            failure = err.args[0]
        raise failure

    def read(self, tree: Any) -> Any:
        """Returns the value for a tree."""
        cls = type(tree)
        if cls is list:
            return tree[:] if SCALARS.issuperset(map(type, tree)) else list(map(self.read, tree))
        if cls is not dict:
            return tree
        if TAG not in tree or next(iter(tree)) != TAG:
            return self.fields(tree)
        kind = tree[TAG]
        try:
            return (STRUCTURE.get(kind) or self.reader_for(kind))(self, tree)
        except (DecodeError, NotFetched, RecursionError):
            raise
        except Exception as err:
            why = "%s is missing" % err if type(err) is KeyError else str(err) or type(err).__name__
            why = "%.300s" % why
            if kind in OF_PANDAS and "same version" not in why:
                why = why.rstrip(".") + ". If the sender has another pandas, use the same version on both sides"
            raise DecodeError("cannot read an exact value of the kind %s: %s" % (short(kind), why)) from err

    def fields(self, tree: Any) -> dict[str, Any]:
        """Returns the values for the members of a JSON object."""
        read = self.read
        return {key: inner if type(inner) in SCALARS else read(inner) for key, inner in expect(tree, dict).items()}

    def items(self, tree: Any) -> list[Any]:
        """Returns the value for a tree that must be a list."""
        return expect(self.read(tree), list)

    def content(self, made: Tag) -> memoryview:
        """Returns the binary data of a tag. It is writable, and nothing else uses it."""
        if "data" in made:
            return memoryview(bytearray(binascii.a2b_base64(expect(made["data"], str))))
        if "part" not in made:
            return self.fetch(made["value"]["file"])
        if self.pack is None:
            raise ValueError("its data is in a file that is missing")
        return self.pack.take(*made["part"])

    def unbundle(self, made: Tag, read: Callable[[Reader, Any], Any]) -> Any:
        """Calls read with the layout of a table, whose binary data is one pack."""
        inner = Parts(self.content(made))
        outer, self.pack = self.pack, inner
        value = read(self, made["layout"])
        self.pack = outer
        return value

    def fetch(self, tree: Any) -> memoryview:
        file = expect(self.read(tree), File)
        try:
            return memoryview(file._buffer())
        except Exception as err:
            raise NotFetched(err) from None


def read_document(outer: Reader, made: Tag) -> Any:
    if outer.files is not None:
        raise ValueError("it is inside another one")
    tree = json.loads(str(outer.content(made), "utf-8"))
    if made.get("plain"):
        return tree
    reader = Reader(outer.reader_for, outer.classes, outer.missing)
    reader.files = list(expect(made.get("files", []), list))
    if "pack" in made:
        reader.pack = reader.overflow = Parts(outer.fetch(made["pack"]))
    return reader.read(tree)


def read_file(reader: Reader, made: Tag) -> File:
    files: list[Any] = reader.files or []
    index = expect(made["value"], int)
    file, files[index] = files[index], None  # a file that is read many times would multiply the memory
    return expect(file, File)


def read_scope(reader: Reader, made: Tag) -> Any:
    outer = reader.shared, reader.objects
    reader.shared, reader.objects = {}, expect(made["objects"], list) if "objects" in made else None
    value = reader.read(made["value"])
    reader.shared, reader.objects = outer
    return value


def read_shared(reader: Reader, made: Tag) -> Any:
    if reader.shared is None:  # a workflow has taken this part out of a result
        return reader.read(made["value"])
    key = expect(made["id"], int)
    if key not in reader.shared:
        reader.shared[key] = READING
        pack, reader.pack = reader.pack, reader.overflow
        reader.shared[key] = reader.read(made["value"] if reader.objects is None else reader.objects[key])
        reader.pack = pack
    if reader.shared[key] is READING:
        raise ValueError("it contains itself")
    return reader.shared[key]


STRUCTURE = {"document": read_document, "file": read_file, "scope": read_scope, "shared": read_shared}
