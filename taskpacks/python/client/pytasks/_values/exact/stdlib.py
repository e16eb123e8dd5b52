"""The containers, numbers and names of the standard library. Each function imports the module that it needs."""

from __future__ import annotations

import collections
import sys
import types

from ..._base import runtime
from .tags import expect, refuse, short, stand_in, tag

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from .reader import Reader
    from .tags import Tag
    from .writer import Writer

# What a defaultdict may call for a missing key.
FACTORIES: dict[str, Any] = {
    cls.__name__: cls for cls in (
        bool, bytearray, bytes, complex, dict, float, frozenset, int, list, set, str, tuple,
        collections.Counter, collections.OrderedDict, collections.deque,
    )
}
PATHS = ("PosixPath", "PurePosixPath", "PureWindowsPath", "WindowsPath")
ADDRESSES = tuple("IPv%d%s" % (version, sort) for version in (4, 6) for sort in ("Address", "Interface", "Network"))


def write_mapping(writer: Writer, value: Any) -> Tag:
    if type(value) is collections.OrderedDict and list(vars(value)) == ["_metadata"]:  # the versions of torch's layers
        metadata = writer.child(vars(value)["_metadata"], "._metadata")
        return tag("state_dict", writer.write_dict(dict(value.items())), metadata=metadata)
    if getattr(value, "__dict__", None):
        raise refuse(value, " with attributes of its own: pass them separately")
    return tag(type(value).__name__, writer.write_dict(dict(value.items())))


def mapping_of(reader: Reader, made: Tag) -> dict[Any, Any]:
    return expect(reader.read(made["value"]), dict)


def read_state_dict(reader: Reader, made: Tag) -> Any:
    value = collections.OrderedDict(mapping_of(reader, made))
    vars(value)["_metadata"] = reader.read(made["metadata"])
    return value


def write_defaultdict(writer: Writer, value: Any) -> Tag:
    factory = value.default_factory
    if factory is not None and FACTORIES.get(getattr(factory, "__name__", "")) is not factory:
        raise refuse(value, " that calls %s: use a built-in type as its factory, or use dict() of it" % short(factory))
    return {**write_mapping(writer, value), "factory": factory and factory.__name__}


def read_defaultdict(reader: Reader, made: Tag) -> Any:
    factory = None if made["factory"] is None else FACTORIES[made["factory"]]
    return collections.defaultdict(factory, mapping_of(reader, made))


def write_deque(writer: Writer, value: Any) -> Tag:
    return tag("deque", writer.write_list(list(value)), maxlen=value.maxlen)


def write_namespace(writer: Writer, value: Any) -> Tag:
    return tag("namespace", writer.write_dict(vars(value)))


def write_array(writer: Writer, value: Any) -> Tag:
    data = memoryview(value).cast("B") if value else b""
    made = stand_in("array", "list", None)
    if writer.fits(len(data)):
        made = writer.readable("array", "list", value.tolist())
    made.update(code=value.typecode, itemsize=value.itemsize, order=sys.byteorder)
    return writer.store(made, [data], "value.bin", "array of %d items" % len(value))


def read_array(reader: Reader, made: Tag) -> Any:
    import array

    value = array.array(expect(made["code"], str))
    if value.itemsize != made["itemsize"]:
        raise ValueError("the items of the type code %s have another size on this machine" % value.typecode)
    value.frombytes(reader.content(made))
    if made["order"] != sys.byteorder:
        value.byteswap()
    return value


def write_decimal(writer: Writer, value: Any) -> Tag:
    text = str(value)
    writer.size += len(text)
    if not value.is_finite():
        return stand_in("decimal", "any", None, text=text, truth=True)
    return tag("decimal", text) if value else tag("decimal", text, truth=False)


def read_decimal(reader: Reader, made: Tag) -> Any:
    import decimal

    # The program's own context may turn a malformed text into NaN.
    return decimal.Decimal(expect(made.get("text", made["value"]), str), decimal.Context())


def write_fraction(writer: Writer, value: Any) -> Tag:
    return stand_in("fraction", "any", writer.items((value.numerator, value.denominator)), truth=bool(value))


def read_fraction(reader: Reader, made: Tag) -> Any:
    import fractions

    numerator, denominator = reader.items(made["value"])
    return fractions.Fraction(expect(numerator, int), expect(denominator, int))


def write_uuid(writer: Writer, value: Any) -> Tag:
    return tag("uuid", str(value)) if value.is_safe.value is None else tag("uuid", str(value), safe=value.is_safe.value)


def read_uuid(reader: Reader, made: Tag) -> Any:
    import uuid

    return uuid.UUID(expect(made["value"], str), is_safe=uuid.SafeUUID(made.get("safe")))


def write_path(writer: Writer, value: Any) -> Tag:
    if type(value).__name__ == "WindowsPath":
        from ..._base.conventions import portable

        return tag("path", writer.write(portable(value)), type="PosixPath")
    return tag("path", writer.write(str(value)), type=type(value).__name__)


def read_path(reader: Reader, made: Tag) -> Any:
    import pathlib

    cls, text = one_of(pathlib, PATHS, made["type"]), expect(reader.read(made["value"]), str)
    may_differ = not isinstance(pathlib.Path(), cls) or any(index.names for index in runtime.indexes)
    if issubclass(cls, pathlib.Path) and may_differ:
        from ..paths import arrived

        return arrived(made["type"], text)
    return cls(text)


def read_address(reader: Reader, made: Tag) -> Any:
    import ipaddress

    return one_of(ipaddress, ADDRESSES, made["type"])(expect(made["value"], str))


def one_of(module: Any, names: tuple[str, ...], name: str) -> Any:
    if name not in names:
        raise ValueError("%s is not one of its types" % short(name))
    return getattr(module, name)


def mutable(write: Callable[[Writer, Any], Any]) -> Callable[[Writer, Any], Any]:
    return lambda writer, value: writer.mutable(value, write)


def writer_for(cls: type) -> Callable[[Writer, Any], Any] | None:
    package = cls.__module__.partition(".")[0]
    if getattr(sys.modules.get(package), cls.__name__, None) is not cls:
        return None
    return WRITERS.get("%s.%s" % (package, cls.__name__))


WRITERS: dict[str, Callable[[Writer, Any], Any]] = {
    "array.array": mutable(write_array),
    "collections.Counter": mutable(write_mapping),
    "collections.OrderedDict": mutable(write_mapping),
    "collections.defaultdict": mutable(write_defaultdict),
    "collections.deque": mutable(write_deque),
    "decimal.Decimal": write_decimal,
    "fractions.Fraction": write_fraction,
    "types.SimpleNamespace": mutable(write_namespace),
    "uuid.UUID": write_uuid,
    **{"pathlib." + name: write_path for name in PATHS},
    **{"ipaddress." + name: lambda _, value: tag("ip", str(value), type=type(value).__name__) for name in ADDRESSES},
}
READERS: dict[str, Callable[[Reader, Tag], Any]] = {
    "Counter": lambda reader, made: collections.Counter(mapping_of(reader, made)),
    "OrderedDict": lambda reader, made: collections.OrderedDict(mapping_of(reader, made)),
    "array": read_array,
    "decimal": read_decimal,
    "defaultdict": read_defaultdict,
    "deque": lambda reader, made: collections.deque(reader.items(made["value"]), made["maxlen"]),
    "fraction": read_fraction,
    "ip": read_address,
    "namespace": lambda reader, made: types.SimpleNamespace(**mapping_of(reader, made)),
    "path": read_path,
    "state_dict": read_state_dict,
    "uuid": read_uuid,
}
