"""What writing and reading have in common: the form of a tag, its plain view, the errors, and the headers of .npy
files, which need no numpy.

A .npy header is a Python literal. It is never parsed: the tag has the same facts as JSON, and the reader checks that
the file begins with the header that follows from them."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, TypeVar

    T = TypeVar("T")
    Tag = Dict[str, Any]

TAG = "$pytasks"
INLINE = 1 << 20  # the most JSON that stays in a tree by default, in bytes
RESERVED_KEYS = frozenset((TAG, "$file"))
SCALARS = frozenset((type(None), bool, int, float, str))


class DecodeError(ValueError):
    """An exact value is damaged, or needs a class or library that this program lacks."""


class Refused(Exception):
    """A value has no exact form. The message continues a sentence that begins with the value's path."""

    path = ""

    def inside(self, step: str) -> Refused:
        """Adds a step, such as [3], to the start of the path."""
        self.path = step + self.path
        return self


class Library:
    """Stands for a module such as numpy, and imports it at its first use. A program that hides a module of the
    standard library imports all of pytasks, which must not load them."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, name: str) -> Any:
        found = getattr(__import__(self._name, fromlist=("__name__",)), name)
        setattr(self, name, found)
        return found


def tag(kind: str, value: Any, **fields: Any) -> Tag:
    return {TAG: kind, "value": value, **fields}


def stand_in(kind: str, json_kind: str, value: Any, **fields: Any) -> Tag:
    """Returns a tag whose value only stands for JSON of json_kind."""
    return {TAG: kind, "value": value, "as": json_kind, **fields}


def is_tag(tree: Any) -> bool:
    return type(tree) is dict and TAG in tree and next(iter(tree)) == TAG


def plain(tree: Any) -> Any:
    """Returns the readable JSON of a tree: each tag is replaced by its value."""
    kind = None
    while kind != "escaped" and is_tag(tree):  # the value of that kind only looks like a tag
        kind, tree = tree[TAG], tree.get("value")
    if type(tree) is dict:
        return {key: inner if type(inner) in SCALARS else plain(inner) for key, inner in tree.items()}
    if type(tree) is list:
        return [inner if type(inner) in SCALARS else plain(inner) for inner in tree]
    return tree


def is_unicode(text: str) -> bool:
    """Reports whether a text has no surrogates, which JSON would join or replace."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def expect(value: Any, cls: type[T]) -> T:
    """Returns a part of a tag, which must have the type cls."""
    if type(value) is not cls:
        raise TypeError("expected %s, found %s" % (cls.__name__, type(value).__name__))
    return value


def refuse(value: object, advice: str) -> Refused:
    name = type(value).__name__
    return Refused("is %s %s%s" % ("an" if name[:1] in "AEIOUaeiou" else "a", name, advice))


def short(value: object) -> str:
    """Returns the start of a value's repr."""
    try:
        text = repr(value)
    except Exception:
        text = "<%s>" % type(value).__name__
    return text if len(text) <= 60 else text[:57] + "..."


DecodeError.__module__ = "pytasks"


ALIGNMENT = 64  # of the data, in bytes


def npy_header(descr: object, shape: tuple[int, ...], is_fortran: bool = False) -> bytes:
    """Returns all that comes before the data. descr is the dtype as numpy describes it, such as "<f8"."""
    text = ascii({"descr": descr, "fortran_order": is_fortran, "shape": shape}).encode()
    version, width = (1, 2) if len(text) < 65000 else (2, 4)
    text += b" " * (-(len(text) + width + 9) % ALIGNMENT) + b"\n"
    return b"\x93NUMPY" + bytes((version, 0)) + len(text).to_bytes(width, "little") + text


def npy_data(content: memoryview, start: bytes, size: int) -> memoryview:
    """Returns the data of a file, which must consist of the header start and size more bytes."""
    if len(content) != len(start) + size or content[:len(start)] != start:
        raise ValueError("its .npy data does not match its dtype and shape")
    return content[len(start):]
