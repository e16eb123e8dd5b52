"""The built-in types that JSON lacks."""

from __future__ import annotations

import binascii
import codecs
import io
import math
import sys

from .tags import expect, npy_data, npy_header, refuse, stand_in, tag

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Iterator

    from .reader import Reader
    from .tags import Tag
    from .writer import Writer

CHUNK = 1 << 20  # of a long value, in characters or bytes
NUMBERS = {"<f8": "d", "<i8": "q"}  # the type code of the module array for each dtype


def text_of(number: float) -> str:
    return "-nan" if number != number and math.copysign(1, number) < 0 else repr(number)


def write_float(writer: Writer, value: float) -> Tag:
    return stand_in("float", "float", None, text=text_of(value), truth=True)


def write_complex(writer: Writer, value: complex) -> Tag:
    real, imag = text_of(value.real), text_of(value.imag)
    return stand_in("complex", "any", repr(value), real=real, imag=imag, truth=bool(value))


def read_complex(reader: Reader, made: Tag) -> complex:
    return complex(float(expect(made["real"], str)), float(expect(made["imag"], str)))


def write_int(writer: Writer, value: int) -> Tag:
    data = value.to_bytes(value.bit_length() // 8 + 1, "little", signed=True)
    made = stand_in("int", "int", None, truth=True)
    return writer.store(made, [data], "value.bin", "integer of %d bits" % value.bit_length())


def write_str(writer: Writer, value: str) -> Tag:
    """Writes a text that is long or has surrogates."""
    parts = [value[start:start + CHUNK].encode("utf-8", "surrogatepass") for start in range(0, len(value), CHUNK)]
    preview = value[:200].encode("utf-8", "backslashreplace").decode()
    made = stand_in("str", "str", None, truth=bool(value))
    return writer.store(made, parts, "value.txt", preview)


def write_bytes(writer: Writer, value: bytes | bytearray) -> Tag:
    kind = type(value).__name__
    if writer.fits(len(value)):
        return tag(kind, writer.base64(value))
    made = stand_in(kind, "str", None, truth=bool(value))
    return writer.store(made, [value], "value.bin", "%d bytes" % len(value))


def drain(reader: Reader, made: Tag) -> Iterator[memoryview]:
    """Yields the data of a tag in chunks. If it is a whole mapped file, the memory of each goes back to the system, so
    that a copy does not need twice as much."""
    content = reader.content(made)
    mapping: Any = content.obj
    can_free = hasattr(mapping, "madvise") and "part" not in made
    for start in range(0, len(content), CHUNK):
        yield content[start:start + CHUNK]
        if can_free:
            mapping.madvise(sys.modules["mmap"].MADV_DONTNEED, start, min(CHUNK, len(content) - start))


def read_bytes(reader: Reader, made: Tag) -> bytes:
    if "as" not in made:
        return binascii.a2b_base64(expect(made["value"], str))
    copy = io.BytesIO()
    copy.writelines(drain(reader, made))
    return copy.getvalue()  # it takes over the buffer


def read_bytearray(reader: Reader, made: Tag) -> bytearray:
    copy = bytearray()
    for chunk in drain(reader, made) if "as" in made else [read_bytes(reader, made)]:
        copy += chunk
    return copy


def read_str(reader: Reader, made: Tag) -> str:
    text, decoder = "", codecs.getincrementaldecoder("utf-8")("surrogatepass")
    for chunk in drain(reader, made):
        text += decoder.decode(chunk)  # CPython extends it in place
    decoder.decode(b"", final=True)  # fails if the last character is incomplete
    return text


def write_numbers(writer: Writer, items: list[Any]) -> Tag | None:
    """Writes a long list as an array, if it has only floats or only integers of 64 bits."""
    types = set(map(type, items))
    if types not in ({float}, {int}):
        return None
    import array

    dtype = "<f8" if float in types else "<i8"
    try:
        numbers = array.array(NUMBERS[dtype], items)
    except OverflowError:
        return None
    if sys.byteorder == "big":
        numbers.byteswap()
    parts = [npy_header(dtype, (len(items),)), memoryview(numbers).cast("B")]
    made = stand_in("numbers", "list", None, dtype=dtype, length=len(items), truth=True)
    return writer.store(made, parts, "value.npy", "list of %d numbers" % len(items))


def read_numbers(reader: Reader, made: Tag) -> list[Any]:
    code, length = NUMBERS[made["dtype"]], expect(made["length"], int)
    data = npy_data(reader.content(made), npy_header(made["dtype"], (length,)), 8 * length)
    if sys.byteorder == "big":
        return memoryview(bytes(data)[::-1]).cast(code).tolist()[::-1]
    return data.cast(code).tolist()


def write_tuple(writer: Writer, value: tuple[Any, ...]) -> Tag:
    return tag("tuple", writer.write_list(list(value)))


def read_tuples(reader: Reader, made: Tag) -> Any:
    """Reads JSON in which all lists at some levels stand for tuples."""
    levels = {expect(level, int) for level in made["levels"]}
    last = max(levels, default=-1)

    def restore(value: Any, depth: int) -> Any:
        if depth > last or type(value) not in (list, dict):
            return value
        if type(value) is dict:
            return {key: restore(inner, depth + 1) for key, inner in value.items()}
        if depth + 1 == last:
            value = [tuple(inner) if type(inner) is list else inner for inner in value]
        elif depth < last:
            value = [restore(inner, depth + 1) for inner in value]
        return tuple(value) if depth in levels else value

    return restore(made["value"] if made.get("plain") else reader.read(made["value"]), 0)


def write_set(writer: Writer, value: set[Any] | frozenset[Any]) -> Tag:
    try:
        items = sorted(value)  # so that equal sets give equal JSON
    except Exception:
        items = list(value)
    return tag(type(value).__name__, writer.write_list(items))


def read_dict(reader: Reader, made: Tag) -> dict[Any, Any]:
    keys, values = reader.items(made["keys"]), expect(made["value"], dict).values()
    if len(keys) != len(values):
        raise ValueError("it has %d keys for %d values" % (len(keys), len(values)))
    return dict(zip(keys, map(reader.read, values)))


def write_range(writer: Writer, value: range) -> Tag:
    is_short = not value[1000:] and writer.fits(0)
    made = tag("range", writer.items(value)) if is_short else stand_in("range", "list", {"preview": "a long range"})
    made["range"] = writer.items((value.start, value.stop, value.step))
    return made


def write_slice(writer: Writer, value: slice) -> Tag:
    return stand_in("slice", "any", writer.items((value.start, value.stop, value.step)))


def refuse_view(writer: Writer, value: memoryview) -> Tag:
    raise refuse(value, ": use its tobytes()")


def once_if_large(write: Callable[[Writer, Any], Any]) -> Callable[[Writer, Any], Any]:
    """A large value that occurs many times is sent once, although it cannot change."""
    return lambda writer, value: writer.mutable(value, write) if len(value) > writer.small else write(writer, value)


WRITERS: dict[type, Callable[[Writer, Any], Any]] = {
    bytearray: lambda writer, value: writer.mutable(value, write_bytes),
    bytes: once_if_large(write_bytes),
    complex: write_complex,
    float: write_float,
    frozenset: write_set,
    int: write_int,
    list: write_numbers,
    memoryview: refuse_view,
    range: write_range,
    set: lambda writer, value: writer.mutable(value, write_set),
    slice: write_slice,
    str: once_if_large(write_str),
    tuple: write_tuple,
    type(...): lambda writer, value: stand_in("ellipsis", "any", "..."),
}
READERS: dict[str, Callable[[Reader, Tag], Any]] = {
    "bytearray": read_bytearray,
    "bytes": read_bytes,
    "complex": read_complex,
    "dict": read_dict,
    "ellipsis": lambda reader, made: ...,
    "escaped": lambda reader, made: reader.fields(made["value"]),
    "float": lambda reader, made: float(expect(made["text"], str)),
    "frozenset": lambda reader, made: frozenset(reader.items(made["value"])),
    "int": lambda reader, made: int.from_bytes(reader.content(made), "little", signed=True),
    "numbers": read_numbers,
    "range": lambda reader, made: range(*reader.items(made["range"])),
    "set": lambda reader, made: set(reader.items(made["value"])),
    "slice": lambda reader, made: slice(*reader.items(made["value"])),
    "str": read_str,
    "tuple": lambda reader, made: tuple(reader.items(made["value"])),
    "tuples": read_tuples,
}
