"""Says what kind of thing a variable holds: a name from a library, a small constant, a secret, or a resource."""

from __future__ import annotations

import collections
import enum
import gc
import hashlib
import io
import itertools
import math
import os
import pathlib
import pickle
import re
import sys
import types
from typing import Any, Container, Iterable, Iterator, NamedTuple

from .._base.conventions import portable
from .._base.secret_names import looks_secret
from .._source.sources import UNSET, is_own
from .._values.reductions import pickler_class
from .._values.tensors import is_dense
from .pickling import SHARING
from .reach import ATOMS, attributes_of
from .texts import MAX_ITEMS
from .views import address_of, is_array, owner_of

MAX_LITERAL = 10_000  # characters
# The packages whose objects are tools if they cannot be pickled. Those of the second kind have settings, too.
TOOLS = frozenset("""
    asyncio concurrent contextvars csv ctypes h5py io netCDF4 random rich socket ssl structlog tables thread threading
    tqdm
""".split())
CLIENTS = frozenset("""
    aiohttp anthropic boto3 botocore fastapi flask grpc http httpx jinja2 openai psycopg psycopg2 pymongo pymysql redis
    sqlalchemy urllib3
""".split())


def reference_to(value: object) -> tuple[str, str] | None:
    """Returns the module and the dotted name by which another process finds a module, function or class."""
    if isinstance(value, types.ModuleType):
        return value.__name__, ""
    if not callable(value):
        return None
    names = (getattr(value, key, None) for key in ("__qualname__", "__name__", "_name"))  # polars.col has them all
    name = next((name for name in names if isinstance(name, str) and name), None)
    if name is None:
        return None
    # random.random is a method of a hidden object, and numpy.sqrt does not know its module.
    homes = getattr(value, "__module__", None), type(getattr(value, "__self__", value)).__module__
    for home in filter(None, homes):
        for module, path in (home, name), (home, name.rpartition(".")[2]), (home.partition(".")[0], name):
            found: object = sys.modules.get(module)
            for step in path.split("."):
                found = getattr(found, step, None)
            if found is value:
                return module, path
    return None


def is_namespace(value: object) -> bool:
    return (type(value).__module__, type(value).__name__) in (
        ("argparse", "Namespace"), ("types", "SimpleNamespace"), ("optparse", "Values"),
    )


def literal(value: Any) -> str | None:
    """Returns an expression that gives a small, simple value back, whatever variables there are. Otherwise None."""
    room = MAX_LITERAL

    def write(value: Any) -> str:
        nonlocal room
        kind = type(value)
        room -= len(value) + 2 if kind in (str, bytes) else value.bit_length() // 3 + 1 if kind is int else 2
        if room < 0:
            raise ValueError
        if kind is float and not math.isfinite(value):
            return "(1e999 - 1e999)" if math.isnan(value) else "1e999" if value > 0 else "-1e999"
        if kind is complex and not math.isfinite(abs(value)):
            raise ValueError
        if kind in ATOMS:
            return repr(value)
        if kind is dict:
            return "{%s}" % ", ".join("%s: %s" % (write(key), write(item)) for key, item in value.items())
        if kind is set:
            return "{%s}" % (", ".join(sorted(map(write, value))) or "*()")
        if kind in (list, tuple):
            text = ", ".join(map(write, value))
            return "[%s]" % text if kind is list else "(%s%s)" % (text, "," * (len(value) == 1))
        if kind is range:
            return '__import__("builtins").%r' % (value,)
        if kind in (pathlib.PosixPath, pathlib.WindowsPath):
            return '__import__("pathlib").Path(%r)' % portable(value)
        raise ValueError

    try:
        return write(value)
    except (ValueError, RecursionError, OverflowError):
        return None


def is_immutable(value: object) -> bool:
    if type(value) in (tuple, frozenset):
        return all(map(is_immutable, value))  # type: ignore[call-overload]
    return type(value) in ATOMS or isinstance(value, (range, pathlib.PurePath, re.Pattern))


def is_proxy(value: object) -> bool:
    """Reports whether an object stands for another, as Flask's request and Django's settings do. Merely looking at it,
    even with isinstance, may run code or fail."""
    return any("__class__" in vars(base) for base in type(value).__mro__[:-1])


def is_per_process(value: object) -> bool:
    """Reports whether a copy of a value would be wrong or useless: a logger, or a marker such as object()."""
    kind = type(value)
    if kind is object or kind.__module__ in ("logging", "dataclasses", "loguru._logger") or value is os.environ:
        return True
    return kind.__module__.startswith("pytasks") and kind.__name__ != "File"


def package_of(value: Any) -> str:
    """Returns the top-level package of a module, function or class, or of the class of any other value."""
    if issubclass(type(value), types.ModuleType):
        name = attributes_of(value).get("__name__")
    else:
        is_code = issubclass(type(value), (type, types.FunctionType, types.BuiltinFunctionType))
        name = getattr(value if is_code else type(value), "__module__", "")
    top = str(name).partition(".")[0]
    return top if top.startswith("__") else top.lstrip("_")  # sqlite3 has its native code in _sqlite3


def is_tool(value: object, packages: Container[str] = TOOLS) -> bool:
    """Reports whether a value is a lock, a socket or the like. It holds none of the program's data."""
    if is_per_process(value) or package_of(type(value)) not in packages:
        return is_per_process(value)
    return type(value).__name__ != "Event" and fingerprint(value) is None


def is_shared_object(value: object) -> bool:
    """Reports whether a value is made to connect processes."""
    if type(value).__module__ == "mmap":
        return "ACCESS_READ" not in repr(value) and "ACCESS_COPY" not in repr(value)
    modules = [cls.__module__ for cls in type(value).__mro__]
    modules.append(type(attributes_of(value).get("_wrapper")).__module__)  # that is where a RawArray has its memory
    return not SHARING.isdisjoint(modules) and type(value).__name__ != "Namespace"


def is_generator(value: object) -> bool:
    kind = type(value)
    is_named = kind.__name__ in ("Random", "RandomState", "Generator")
    return is_named and ("random" in kind.__module__.split(".") or kind.__module__ == "torch._C")


def secret_in(name: str, value: Any, depth: int = 0) -> str:
    """Returns the name of the part of a value that looks like a password or holds the environment, or ""."""
    if isinstance(value, (str, bytes)):
        text = value[:MAX_LITERAL] if isinstance(value, str) else value[:MAX_LITERAL].decode("latin-1")
        if looks_secret(name.rpartition(".")[2], text):
            return name
        if len(text) >= 8 and depth <= 2:
            return name if any(len(other) >= 8 and other in text for other in secret_variables().values()) else ""
        return ""
    if depth > 4 or type(value) in ATOMS or callable(value) or isinstance(value, types.ModuleType):
        return ""
    if isinstance(value, (list, tuple, set, frozenset)):
        parts = [(name, item) for item, _ in zip(value, range(MAX_ITEMS))]
        parts = list(zip((name + "." + field for field in getattr(value, "_fields", ())), value)) or parts
    else:
        members = value if isinstance(value, dict) else attributes_of(value)
        if isinstance(members.get("PATH"), str) and members["PATH"] == os.environ.get("PATH"):
            return name
        parts = [("%s.%s" % (name, key), item) for (key, item), _ in zip(members.items(), range(MAX_ITEMS))]
    depth += 1 if len(parts) < 50 else 3  # a large table is no place for settings, so it gets the quick test
    return next(filter(None, (secret_in(part, item, depth) for part, item in parts)), "")


def has_secret_option(argv: list[str]) -> bool:
    words = [part for word in argv for part in word.split("=", 1)]
    return any(secret_in(name.strip("-").replace("-", "_"), text) for name, text in zip(words, words[1:]))


def has_path(value: object) -> bool:
    return isinstance(value, os.PathLike) or isinstance(value, str) and os.path.isabs(value)


def has_environment(value: object) -> bool:
    return isinstance(value, dict) and value.get("PATH", UNSET) == os.environ.get("PATH")


def secret_variables() -> dict[str, str]:
    """Returns the environment variables that look like secrets."""
    return {name: text for name, text in os.environ.items() if looks_secret(name, text)}


class Fingerprint(NamedTuple):
    digest: bytes
    size: int  # in bytes


class Hasher(io.RawIOBase):
    def __init__(self) -> None:
        self.hash, self.size = hashlib.sha256(), 0

    def write(self, data: Any) -> int:
        view = data.raw() if isinstance(data, pickle.PickleBuffer) else memoryview(data)
        self.hash.update(view)
        self.size += view.nbytes
        return view.nbytes


def fingerprint(value: object) -> Fingerprint | None:
    """Returns something that changes when a value does, or None if it cannot be pickled. The pickle goes nowhere."""
    hasher = Hasher()
    try:
        pickler_class()(hasher, 5).dump(value)
    except Exception:
        return None
    return Fingerprint(hasher.hash.digest(), hasher.size)


def snapshot(value: object) -> bytes | None:
    """Is like fingerprint, for small values."""
    try:
        return pickle.dumps(value, 5) if pickler_class() is pickle.Pickler else getattr(fingerprint(value), "digest")
    except Exception:
        return None


# ---- What variables have in common, and what copying each of them by itself would lose ----

MAX_PARTS = 5000  # how many objects of a value are looked at
CONTAINERS = (list, tuple, set, frozenset, collections.deque)
NAMED = (type, types.FunctionType, types.ModuleType, enum.Enum)  # these travel by name


def parts_of(value: object, wanted: Container[int] = (), is_deep: bool = False) -> Iterator[Any]:
    """Yields a value and the objects in it, the outer ones first. Only with is_deep does it look into the objects of
    libraries. It leaves out numbers and texts, unless their ids are wanted."""
    todo, seen = collections.deque([value]), {id(value)}
    is_open: dict[type, bool] = {}
    room = MAX_PARTS
    while todo:
        part: Any = todo.popleft()
        kind = type(part)
        if kind in ATOMS and id(part) not in wanted or issubclass(kind, NAMED):
            continue
        yield part
        if room <= 0:
            continue
        if kind not in is_open:
            is_open[kind] = is_record(kind)
        inside = list(attributes_of(part).values()) if is_open[kind] else []
        inside += gc.get_referents(part)[:MAX_ITEMS] if is_deep and not issubclass(kind, (dict, *CONTAINERS)) else []
        inside += itertools.islice(items_of(part), MAX_ITEMS)
        room -= len(inside)
        for item in inside:
            if (type(item) not in ATOMS or id(item) in wanted) and id(item) not in seen:
                seen.add(id(item))
                todo.append(item)


def items_of(value: Any) -> Iterable[object]:
    """Returns the items of a container. It runs no code of a subclass."""
    if issubclass(type(value), dict):
        return dict.values(value)
    base: Any = next((base for base in CONTAINERS if issubclass(type(value), base)), None)
    items: Iterable[object] = base.__iter__(value) if base else ()
    return items


def is_record(kind: type) -> bool:
    """Reports whether the program chooses the attributes of a class's instances."""
    if kind.__module__ == "builtins":
        return False
    scope = getattr(sys.modules.get(kind.__module__), "__dict__", None)
    return kind.__name__.endswith("Namespace") or scope is not None and is_own(scope)


def memory_of(value: object, is_deep: bool = False) -> set[int]:
    """Returns the ids of the things in a value that can change. Views of one array have the same."""
    found = set()
    for part in parts_of(value, is_deep=is_deep):
        kind = type(part)
        if is_array(part) or is_dense(part):
            owner = owner_of(part)
            found.add(id(owner))
            if is_dense(owner):  # a tensor does not know the array that it was made from, so addresses must tell
                found.add(owner.untyped_storage().data_ptr() or id(owner))
            elif is_array(owner) and owner.size:
                found.add(address_of(owner))
        elif kind.__module__.partition(".")[0] == "pandas":
            arrays = getattr(attributes_of(part).get("_mgr"), "blocks", ())
            found.update(id(owner_of(block.values)) for block in arrays)
        elif issubclass(kind, (list, dict, set, bytearray, collections.deque)):
            found.add(id(part))
        elif attributes_of(part) and is_record(kind):
            found.add(id(part))
    return found
