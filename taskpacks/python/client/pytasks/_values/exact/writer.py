"""Walks a value, and decides which parts stay in the tree and which go into files.

Binary data is base64 in its tag if it is small, and a File of its own if it is large. If that makes a tree too large,
too deep or too rich in files, the whole tree goes into a file, too: a document. The data that found no other place is
then in one more file, the document's pack."""

from __future__ import annotations

import binascii
import json
import math
import sys
from itertools import chain, compress, repeat
from operator import is_

from ..._base.json_text import JSONError
from ..files import File
from .tags import ALIGNMENT, RESERVED_KEYS, SCALARS, TAG, Refused, is_tag, is_unicode, plain, short, stand_in, tag

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Iterable, Sequence

    from .tags import Tag

    WriterFor = Callable[[type], Callable[["Writer", Any], Any]]

MAX_FILES = 1000  # the cluster's limit
OWN_FILES = 32  # how many parts of a value get a file of their own; a call may have many arguments
MAX_DEPTH = 80  # of JSON; the cluster takes 100 levels, and requests and tags add a few
MAX_INT = 1 << 14000  # Python converts at most 4300 digits, and takes quadratic time
MAX_REPEATED = 1 << 30  # of the JSON of a tree with shared objects, which can grow exponentially, in bytes
FEW = 24  # items; checking more of them in bulk is faster
TAG_SIZE = 60  # about the bytes that a tag adds to its value

# What measure_plain accepts.
PLAIN = SCALARS | {list, dict}
MAX_LEVELS = 8
MAX_TEXT = 1 << 14  # in characters; a longer text may deserve a file


class Records:
    """Stands for a list of dataclasses when a Writer asks for the function that writes it."""


class Pack:
    """The binary data of many tags in one file."""

    def __init__(self) -> None:
        self.parts: list[Any] = []
        self.size = 0

    def add(self, parts: Sequence[Any], size: int) -> list[int]:
        """Adds buffers without copying them, and returns their start and size."""
        gap = -self.size % ALIGNMENT if size >= ALIGNMENT else 0
        if gap:
            self.parts.append(bytes(gap))
        self.parts += parts
        self.size += gap + size
        return [self.size - size, size]


class Writer:
    """One walk through a value."""

    def __init__(self, writer_for: WriterFor, inline: int, shared: dict[int, object]) -> None:
        """shared has the mutable objects that an earlier walk has met twice, by id."""
        self.writer_for, self.inline, self.shared = writer_for, inline, shared
        self.small = inline // 64  # the most binary data that stays in its tag
        self.size = 0  # about the bytes of JSON so far
        self.files = 0  # how often the tree names a File
        self.depth = self.deepest = 0  # at least the levels of JSON
        self.has_placeholders = False
        self.overflow = Pack()  # the pack of the document
        self.pack: Pack | None = None  # set inside a frame, whose columns are in one file
        self.seen: dict[int, object] = {}  # keeps the objects alive, so that their ids stay unique
        self.open: set[int] = set()  # the objects that contain the current one
        self.repeated: dict[int, object] = {}
        self.tensors: dict[object, object] = {}  # the first one with each piece of memory
        self.shared_tags: dict[int, tuple[Tag, int, int, int]] = {}  # with the size, files and depth of each

    def write(self, value: Any) -> Any:
        """Returns the tree for a value."""
        cls = type(value)
        if cls is str:
            if len(value) <= self.inline and (value.isascii() or is_unicode(value)):
                self.size += len(value) + 3
                return value
        elif value is None or cls is bool or cls is int and abs(value) < MAX_INT or (
            cls is float and math.isfinite(value)
        ):
            self.size += 10
            return value
        elif cls is list:
            return self.mutable(value, Writer.write_list)
        elif cls is dict:
            return self.mutable(value, Writer.write_dict)
        elif cls is File:
            self.files += 1
            return value
        self.size += TAG_SIZE
        self.descend(3)
        try:
            return self.writer_for(cls)(self, value)
        except (Refused, RecursionError, MemoryError):
            raise
        except Exception as err:
            raise Refused("is a %s, and reading it raised %s" % (cls.__name__, short(err))) from err
        finally:
            self.depth -= 3

    def descend(self, levels: int) -> None:
        self.depth += levels
        if self.depth > self.deepest:
            self.deepest = self.depth

    def child(self, value: Any, step: str) -> Any:
        """Returns the tree for a part of the current value. step leads to it, such as ".index"."""
        try:
            return self.write(value)
        except Refused as err:
            raise err.inside(step)

    def mutable(self, value: Any, write: Callable[[Writer, Any], Any]) -> Any:
        """Calls write for an object whose identity matters, because a change shows wherever the object occurs."""
        key = id(value)
        if key in self.open:
            raise Refused("contains itself: replace the reference back with a key or an index")
        if key in self.shared:
            return self.write_shared(value, write)
        if key in self.seen:
            self.repeated[key] = value
            return None  # the next walk knows that it is shared
        self.seen[key] = value
        self.open.add(key)
        self.descend(1)
        tree = write(self, value)
        self.depth -= 1
        self.open.remove(key)
        return tree

    def write_shared(self, value: Any, write: Callable[[Writer, Any], Any]) -> Tag:
        """Every occurrence has the whole tree, so that the plain view is complete."""
        if id(value) in self.shared_tags:
            made, size, files, depth = self.shared_tags[id(value)]
            self.size += size
            self.files += files
            self.deepest = max(self.deepest, self.depth + depth)
            return made
        size, files, deepest, pack = self.size, self.files, self.deepest, self.pack
        self.pack, self.deepest = None, 0  # it may also occur outside of the frame
        self.descend(2)
        tree = write(self, value)
        self.depth -= 2
        made = tag("shared", tree, id=len(self.shared_tags))
        self.size += TAG_SIZE
        self.shared_tags[id(value)] = made, self.size - size, self.files - files, self.deepest - self.depth
        self.pack, self.deepest = pack, max(deepest, self.deepest)
        return made

    def write_list(self, items: list[Any]) -> Any:
        if len(items) * 10 > self.inline:
            numbers = self.writer_for(list)(self, items)
            if numbers is not None:
                return numbers
        if len(items) * TAG_SIZE > self.inline and hasattr(type(items[0]), "__dataclass_fields__"):
            records = self.writer_for(Records)(self, items)  # with a tag for each item, the list would be in a document
            if records is not None:
                return records
        return self.items(items)

    def items(self, items: Iterable[Any]) -> list[Any]:
        """Returns the trees for the items of a container."""
        if type(items) is not list:
            items = list(items)
        if len(items) > FEW and self.are_plain(items):
            return items
        trees: list[Any] = []
        try:
            for item in items:
                trees.append(self.write(item))
        except Refused as err:
            raise err.inside("[%d]" % len(trees))
        return trees

    def are_plain(self, items: list[Any]) -> bool:
        """Reports whether items need no tags, and counts them if so."""
        measured = measure_plain(items)
        if measured is None:
            return False
        size, depth, containers = measured
        if not (self.seen.keys().isdisjoint(containers) and self.shared.keys().isdisjoint(containers)):
            return False
        self.seen.update(containers)
        self.size += size
        self.deepest = max(self.deepest, self.depth + depth)
        return True

    def write_dict(self, mapping: dict[Any, Any]) -> Any:
        """Returns a dict, or a tag if the keys are not texts or would be taken for a tag or a file."""
        for key in mapping:
            if type(key) is not str or key == "$file" or not (key.isascii() or is_unicode(key)):
                return self.write_keyed(mapping)
            self.size += len(key) + 4
        if TAG not in mapping:
            return self.values(mapping)
        self.descend(1)
        made = tag("escaped", self.values(mapping))
        self.depth -= 1
        return made

    def values(self, mapping: dict[Any, Any]) -> dict[Any, Any]:
        """Returns the trees for the values of a dict, under the same keys."""
        if len(mapping) > FEW and self.are_plain(list(mapping.values())):
            return mapping
        trees = {}
        try:
            for key, value in mapping.items():
                trees[key] = self.write(value)
        except Refused as err:
            raise err.inside("[%s]" % (json.dumps(key) if type(key) is str else short(key)))
        return trees

    def write_keyed(self, mapping: dict[Any, Any]) -> Tag:
        self.size += TAG_SIZE
        self.descend(1)
        try:
            keys = self.items(mapping)
        except Refused as err:
            raise err.inside(".keys()")
        trees = self.values(mapping)
        self.depth -= 1
        named: dict[str, Any] = {}
        is_faithful = True
        for key, inner in zip(keys, trees.values()):
            name, is_usual = name_of_key(key)
            while name in named or name in RESERVED_KEYS:
                name, is_usual = "%s (%d)" % (name, len(named)), False
            named[name], is_faithful = inner, is_faithful and is_usual
            self.size += len(name) + 4
        return tag("dict", named, keys=keys) if is_faithful else stand_in("dict", "dict", named, keys=keys)

    def fits(self, size: int) -> bool:
        """Reports whether binary data of this size stays in its tag. Only then a readable value is worth making."""
        return self.pack is None and size <= self.small and self.size <= self.inline

    def store(self, made: Tag, parts: Sequence[Any], name: str, preview: str) -> Tag:
        """Adds binary data to a tag, and returns the tag. parts are buffers of bytes. The value of a stand-in becomes
        the preview, with the file if the data gets one."""
        size = sum(map(len, parts))
        if "as" in made:
            made["value"] = {"preview": preview}
        if "as" not in made or size == 0 or self.fits(size):
            made["data"] = self.base64(b"".join(parts))
        elif self.pack is None and size > self.small and self.files < OWN_FILES:
            self.files += 1
            made["value"] = {"preview": preview, "file": File._of_buffers(parts, name)}
        else:
            made["part"] = (self.pack or self.overflow).add(parts, size)
        return made

    def base64(self, data: Any) -> str:
        self.size += len(data) * 4 // 3
        return binascii.b2a_base64(data, newline=False).decode()

    def readable(self, kind: str, json_kind: str, value: Any) -> Tag:
        """Returns a tag whose value is the plain view of value, or a stand-in if that is not short."""
        try:
            writer, tree = walk(value, self.inline, self.writer_for)
        except Refused:
            return stand_in(kind, json_kind, None)
        if writer.files or writer.needs_document():
            return stand_in(kind, json_kind, None)
        self.size += writer.size
        self.deepest = max(self.deepest, self.depth + writer.deepest)
        view = plain(tree)
        if TAG in repr(view):
            return stand_in(kind, json_kind, None)
        return tag(kind, view, lossy=True) if type(view) in (list, dict) else tag(kind, view)

    def bundle(self, kind: str, describe: Callable[[], Any], view: Callable[[], Any] | None, preview: str) -> Tag:
        """Returns the tag for a table, whose binary data is one pack. describe writes its parts, and returns their
        layout. view returns the readable list, which only a small table has."""
        pack, outer, size = Pack(), self.pack, self.size
        self.pack = pack
        self.descend(4)
        layout = describe()
        self.depth -= 4
        self.pack = outer
        if view is not None and self.fits(pack.size + self.size - size):
            made = self.readable(kind, "list", view())
        else:
            made = stand_in(kind, "list", None)
        made["layout"] = layout
        return self.store(made, pack.parts, kind + ".bin", preview)

    def needs_document(self) -> bool:
        too_many = self.files > OWN_FILES and bool(self.shared_tags)
        return self.size > self.inline or bool(self.overflow.parts) or self.deepest > MAX_DEPTH or too_many


def name_of_key(tree: Any) -> tuple[str, bool]:
    """Returns the readable name for a key of a dict, and whether it is the one that a conversion to JSON gives."""
    if type(tree) is int:
        return str(tree), True
    key, is_exact = plain(tree), not (is_tag(tree) and "as" in tree)
    if type(key) is str:
        return key, is_exact
    return json.dumps(key, default=short), is_exact and type(key) in SCALARS


def walk(value: object, inline: int, writer_for: WriterFor) -> tuple[Writer, Any]:
    writer = Writer(writer_for, inline, {})
    tree = writer.write(value)
    while writer.repeated:
        writer = Writer(writer_for, inline, {**writer.shared, **writer.repeated})
        tree = writer.write(value)
    return writer, tree


def write(
    value: object, name: str, inline: int | None, writer_for: WriterFor, seen: list[dict[int, object]] | None = None
) -> Any:
    """Returns the tree for a whole value."""
    try:
        writer, tree = walk(value, sys.maxsize if inline is None else inline, writer_for)
        if seen is not None:
            seen.append({**writer.seen, **writer.shared} if writer.shared else writer.seen)
        if writer.needs_document() and inline is not None:
            if not writer.has_placeholders:
                return document(writer, tree)
            writer, tree = walk(value, sys.maxsize, writer_for)  # the cluster must see them to fill them in
        if writer.shared_tags:
            if writer.size > MAX_REPEATED:
                raise Refused("repeats its parts too often: pass each part once")
            tree = tag("scope", tree)
            for made, *_ in writer.shared_tags.values() if writer.has_placeholders else ():
                made["id"] = -1 - made["id"]  # the results that the cluster fills in have ids from 0
        check_files(writer.files)
        return tree
    except Refused as err:
        why = "%s%s %s" % (name, err.path, err)
    except RecursionError:
        why = "it has too many levels"
    raise JSONError("the %s cannot be sent exactly: %s" % (name, why))


def check_files(count: int) -> None:
    if count > MAX_FILES:
        raise Refused("has more than %d files: put them into an archive" % MAX_FILES)


def document(writer: Writer, tree: Any) -> Tag:
    """Moves a tree into a file. There, each shared object occurs once, and a File is an index into a list."""
    outer = tree
    while is_tag(outer) and "as" not in outer and outer[TAG] != "escaped":
        outer = outer["value"]
    json_kind = outer.get("as", "dict") if is_tag(outer) else type(outer).__name__
    if json_kind not in ("list", "dict", "str", "int", "float"):
        json_kind = "any"
    has_items = type(outer) in (list, dict) and not is_tag(outer)
    preview = "%s of %d items" % (json_kind, len(outer)) if has_items else "a large value"
    if writer.shared_tags:
        objects = [made["value"] for made, *_ in writer.shared_tags.values()]
        for made, *_ in writer.shared_tags.values():
            made["value"] = None
        tree = tag("scope", tree, objects=objects)
    files: list[File] = []

    def refer(file: File) -> Tag:
        files.append(file)
        return tag("file", len(files) - 1)

    text = json.dumps(tree, separators=(",", ":"), ensure_ascii=False, check_circular=False, default=refer)
    file = File._of_buffers([text.encode()], "value.json")
    made = stand_in("document", json_kind, {"preview": preview, "file": file})
    if has_items and type(tree) in (list, dict) and not is_tag(tree):
        made["truth"] = bool(tree)
    if files:
        made["files"] = files
    if writer.overflow.parts:
        made["pack"] = File._of_buffers(writer.overflow.parts, "value.bin")
    if '{"%s":' % TAG not in text:
        made["plain"] = True
    check_files(len(files) + 1 + ("pack" in made))
    return made


def measure_plain(level: list[Any]) -> tuple[int, int, dict[int, object]] | None:
    """Returns about the size of the items as JSON, their depth, and the lists and dicts in them by id. Returns None if
    a part may need a tag. It checks one level of nesting at a time, without Python code for each item."""
    size = 0
    containers: dict[int, object] = {}
    for depth in range(MAX_LEVELS):
        types = list(map(type, level))
        present = set(types)
        if not present <= PLAIN:
            return None
        texts, ints, floats, lists, dicts = (
            [] if cls not in present else level if len(present) == 1
            else list(compress(level, map(is_, types, repeat(cls))))
            for cls in (str, int, float, list, dict)
        )
        keys = list(chain.from_iterable(dicts))
        if not set(map(type, keys)) <= {str}:
            return None
        names = set(keys)
        if not (RESERVED_KEYS.isdisjoint(names) and are_texts(names) and are_texts(texts) and are_finite(ints, floats)):
            return None
        size += sum(map(len, chain(texts, keys))) + 3 * (len(texts) + len(keys)) + 10 * (len(level) - len(texts))
        count = len(containers) + len(lists) + len(dicts)
        for group in lists, dicts:
            containers.update(zip(map(id, group), group))
        if len(containers) != count:
            return None  # one occurs twice
        if not lists and not dicts:
            return size, depth, containers
        level = [*chain.from_iterable(lists), *chain.from_iterable(map(dict.values, dicts))]
    return None


def are_texts(texts: Any) -> bool:
    return max(map(len, texts), default=0) <= MAX_TEXT and (all(map(str.isascii, texts)) or all(map(is_unicode, texts)))


def are_finite(ints: list[int], floats: list[float]) -> bool:
    try:
        return math.isfinite(sum(floats) + sum(ints, 0.0))
    except OverflowError:
        return False
