"""The dtypes, arrays and scalars of numpy. A dtype is a text such as "<f8", or an object if it has fields or a shape.
The data of an array is a .npy file that uses the array's own memory.

The items of an array of objects are cells, such as a column of texts with some None or nan. Texts, floats and dates go
into the current pack in bulk, without Python code for each. Only other items are tags."""

from __future__ import annotations

import binascii
import datetime
import itertools
import math
import re

from .tags import Library, Refused, expect, npy_data, npy_header, refuse, short, stand_in

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from .reader import Reader
    from .tags import Tag
    from .writer import Writer

numpy: Any = Library("numpy")

SIMPLE = re.compile(r"([<>|](?:[biufcSUV]\d{1,10}|[Mm]8(?:\[[1-9]\d{0,8}[A-Za-z]{1,2}\]|\[[A-Za-z]{1,2}\])?)|[<>][qQ])")
LONG = ("g", "G")  # the characters of the dtypes whose format depends on the processor


def describe_dtype(dtype: Any) -> Any:
    if dtype.metadata:
        raise Refused("has a dtype with metadata: use its astype() with a plain dtype")
    if dtype.subdtype is not None:
        return {"base": describe_dtype(dtype.subdtype[0]), "shape": list(dtype.subdtype[1])}
    if dtype.names is not None:
        fields = [dtype.fields[name] for name in dtype.names]
        if any(field[2:] and type(field[2]) is not str for field in fields):
            raise Refused("has a field whose title is not a text: remove the title")
        return {
            "fields": [[name, describe_dtype(field[0]), *field[1:]] for name, field in zip(dtype.names, fields)],
            "itemsize": dtype.itemsize, "aligned": dtype.isalignedstruct, "record": dtype.type is numpy.record,
        }
    if dtype.hasobject and dtype.kind == "O":
        raise Refused("has a field of objects: use a DataFrame, or one array for each field")
    if dtype.isbuiltin == 2 or not SIMPLE.fullmatch(dtype.str):
        raise Refused("has the dtype %s: use its astype() with a standard dtype" % dtype)
    if dtype.char in LONG:
        return {"long": dtype.str, "mantissa": int(numpy.finfo(dtype.char).nmant)}
    if dtype.char in "qQ" and numpy.dtype(dtype.str).char != dtype.char:
        return dtype.str[0] + dtype.char  # numpy.longlong is a class of its own beside numpy.int64
    return dtype.str


def read_dtype(described: Any) -> Any:
    """Reverses describe. The dtype never has objects, whose bytes would be pointers."""
    if type(described) is str:
        if not SIMPLE.fullmatch(described) or described[1] in "SUV" and int(described[2:]) >= 1 << 29:
            raise ValueError("%s is not a dtype of plain data" % short(described))
        return numpy.dtype(described)
    if "long" in expect(described, dict):
        dtype = read_dtype(described["long"])
        if numpy.finfo(dtype.char).nmant != described["mantissa"]:
            raise ValueError("numpy.longdouble has another format on this machine; use float64")
        return dtype
    if "base" in described:
        return numpy.dtype((read_dtype(described["base"]), shape_of(described["shape"])))
    fields = [expect(field, list) for field in expect(described["fields"], list)]
    dtype = numpy.dtype({
        "names": [expect(field[0], str) for field in fields],
        "formats": [read_dtype(field[1]) for field in fields],
        "offsets": [expect(field[2], int) for field in fields],
        "titles": [expect(field[3], str) if field[3:] else None for field in fields],
        "itemsize": expect(described["itemsize"], int),
    }, align=expect(described["aligned"], bool))
    # numpy's own check of the offsets can overflow.
    if any(not 0 <= field[1] <= dtype.itemsize - field[0].itemsize for field in dtype.fields.values()):
        raise ValueError("a field of its dtype is outside of the item")
    return numpy.dtype((numpy.record, dtype)) if described["record"] else dtype


def shape_of(described: Any) -> tuple[int, ...]:
    shape = tuple(expect(length, int) for length in expect(described, list))
    if len(shape) > 64 or min(shape, default=0) < 0:
        raise ValueError("%s is not a shape" % short(shape))
    return shape


def descr_of(dtype: Any) -> Any:
    """Returns the dtype for the header of a .npy file."""
    try:
        return dtype.str if dtype.names is None else dtype.descr
    except ValueError:  # the format cannot describe fields that overlap or are out of order
        return dtype.str


OTHER, TEXT, FLOAT, NONE, DATE = range(5)
SORTS = {str: TEXT, float: FLOAT, type(None): NONE, datetime.date: DATE}
FEW = 32  # so many items are not worth sorting
CHUNK = 4096  # texts that are joined at a time, which limits the memory for copies
SAMPLE = 1000  # texts that tell whether a column repeats a few of them


def add(writer: Writer, data: Any) -> list[int]:
    assert writer.pack is not None
    writer.size += 20
    return writer.pack.add([data], len(data))


def numbers(reader: Reader, part: Any, dtype: str) -> Any:
    return numpy.frombuffer(reader.content({"part": part}), dtype)


def write_cells(writer: Writer, array: Any) -> Any:
    items = array.tolist()
    if len(items) <= FEW:
        return {"items": writer.items(items)}
    if set(map(type, items)) == {str}:
        return {"texts": write_texts(writer, items)}
    sorts = bytes(map(SORTS.get, map(type, items), itertools.repeat(OTHER)))
    sort = numpy.frombuffer(sorts, "u1")
    try:
        others = writer.items(array[sort == OTHER].tolist())
    except Refused as err:  # its path begins with the index among the others
        index, _, rest = err.path[1:].partition("]")
        err.path = "[%d]%s" % (numpy.flatnonzero(sort == OTHER)[int(index)], rest)
        raise
    return {
        "sorts": add(writer, sorts),
        "items": others,
        "texts": write_texts(writer, array[sort == TEXT].tolist()),
        "floats": add(writer, memoryview(array[sort == FLOAT].astype("<f8").view("u1"))),
        "dates": add(writer, numpy.fromiter(map(datetime.date.toordinal, array[sort == DATE]), "<i4").tobytes()),
    }


def read_cells(reader: Reader, layout: Any) -> Any:
    if "sorts" not in layout:
        return read_texts(reader, layout["texts"]) if "texts" in layout else array_of(reader.items(layout["items"]))
    sort = numbers(reader, layout["sorts"], "u1")
    array = numpy.empty(len(sort), object)  # full of None
    for wanted, items in (
        (OTHER, array_of(reader.items(layout["items"]))),
        (TEXT, read_texts(reader, layout["texts"])),
        (FLOAT, numbers(reader, layout["floats"], "<f8")),
        (DATE, numbers(reader, layout["dates"], "<i4").astype("m8[D]") + numpy.datetime64("0000-12-31")),
    ):
        places = numpy.flatnonzero(sort == wanted)
        if len(places) != len(items):
            raise ValueError("it has %d items for %d places" % (len(items), len(places)))
        array[places] = items.astype(object, copy=False)
    return array


def array_of(items: list[Any]) -> Any:
    array = numpy.empty(len(items), object)
    for index, item in enumerate(items):  # assigning all at once would unpack the items that are sequences
        array[index] = item
    return array


def write_texts(writer: Writer, texts: list[str]) -> Any:
    layout: dict[str, Any] = {}
    if len(texts) > SAMPLE and len(set(texts[::len(texts) // SAMPLE])) < SAMPLE // 2:
        codes = dict(zip(dict.fromkeys(texts), itertools.count()))
        dtype = "u1" if len(codes) <= 256 else "<u4"
        data = numpy.fromiter(map(codes.__getitem__, texts), dtype, len(texts))
        layout.update(codes=add(writer, memoryview(data.view("u1"))), wide=dtype != "u1")
        texts = list(codes)
    layout["chunks"] = chunks = []
    for start in range(0, len(texts), CHUNK):
        chunk = texts[start:start + CHUNK]
        joined = "\0".join(chunk)
        if joined.count("\0") == len(chunk) - 1:
            chunks.append({"part": add(writer, joined.encode("utf-8", "surrogatepass"))})
        else:  # a text contains the separator
            chunks.append({"items": writer.items(chunk)})
    return layout


def read_texts(reader: Reader, layout: Any) -> Any:
    texts: list[str] = []
    for chunk in expect(layout["chunks"], list):
        if "items" in chunk:
            texts += [expect(text, str) for text in reader.items(chunk["items"])]
        else:
            texts += str(reader.content({"part": chunk["part"]}), "utf-8", "surrogatepass").split("\0")
    array = numpy.empty(len(texts), object)
    array[:] = texts
    return array[numbers(reader, layout["codes"], "<u4" if layout["wide"] else "u1")] if "codes" in layout else array


SUBCLASSES = ("matrix", "recarray")  # those that add no state to an array
JSON_KINDS = {"f": "float", "i": "int", "u": "int", "S": "str", "U": "str"}


def list_of(array: Any) -> Any:
    """Returns the Python values of an array or scalar."""
    if array.dtype.kind in "Mm" and numpy.datetime_data(array.dtype)[0] in ("ns", "ps", "fs", "as"):
        array = array.astype(array.dtype.kind + "8[us]")  # otherwise, they would be integers
    elif array.dtype.char in LONG:
        with numpy.errstate(all="ignore"):
            array = array.astype(float if array.dtype.kind == "f" else complex)
    return array.tolist()


def is_short(writer: Writer, array: Any) -> bool:
    """Reports whether an array gets a readable value. An empty array may still have many rows."""
    return writer.fits(max(array.nbytes, 4 * math.prod(length or 1 for length in array.shape)))


def preview_of(array: Any) -> str:
    return "array of %.80s with shape %s" % (array.dtype, array.shape)


def readable(writer: Writer, kind: str, array: Any) -> Tag:
    json_kind = "list" if array.ndim else JSON_KINDS.get(array.dtype.kind, "any")
    if not is_short(writer, array):
        return stand_in(kind, json_kind, None)
    made = writer.readable(kind, json_kind, list_of(array))
    if made["value"] is None:  # nan or NaT
        return stand_in(kind, json_kind, None, text=str(array)[:60])
    return made


def write_data(writer: Writer, array: Any) -> Tag:
    """Writes the items of an array, with its dtype, shape and order."""
    if array.dtype.kind in "OT":
        return write_objects(writer, array)
    described, is_fortran = describe_dtype(array.dtype), bool(array.flags.fnc)
    made = readable(writer, "ndarray", array)
    made.update(dtype=described, shape=list(array.shape))
    if is_fortran:
        made["fortran"] = True
    parts: list[Any] = [npy_header(descr_of(array.dtype), array.shape, is_fortran)]
    if array.nbytes:
        flat = numpy.ascontiguousarray(array.T if is_fortran else array).reshape(-1)
        parts.append(memoryview(flat.view(numpy.uint8)))
    return writer.store(made, parts, "array.npy", preview_of(array))


def read_data(reader: Reader, made: Tag) -> Any:
    dtype, shape, is_fortran = read_dtype(made["dtype"]), shape_of(made["shape"]), "fortran" in made
    if dtype.subdtype is not None:
        raise ValueError("its dtype has a shape")
    header = npy_header(descr_of(dtype), shape, is_fortran)
    data = npy_data(reader.content(made), header, math.prod(shape) * dtype.itemsize)
    if not dtype.itemsize and math.prod(shape) > 1 << 20:
        raise ValueError("it has too many empty items")
    array = numpy.ndarray(shape, dtype, data, order="F" if is_fortran else "C")
    return array.copy("K") if "data" in made or not array.flags.aligned else array


def write_objects(writer: Writer, array: Any) -> Tag:
    order, extra = "F" if array.flags.fnc else "C", {}
    if array.dtype.kind == "T":  # the StringDType of numpy 2
        extra = {"coerce": array.dtype.coerce}
        if hasattr(array.dtype, "na_object"):
            extra["na_object"] = array.dtype.na_object

    def describe() -> Any:
        layout = {"shape": list(array.shape), "order": order}
        if extra:
            layout["strings"] = writer.write_dict(extra)
        return {**layout, "cells": write_cells(writer, array.astype(object, copy=False).ravel(order))}

    if writer.pack is not None:  # it is a column, or in a cell
        return stand_in("objects", "list", None, columns=describe())
    view = array.tolist if array.ndim and is_short(writer, array) else None
    return writer.bundle("objects", describe, view, preview_of(array))


def read_objects(reader: Reader, made: Tag) -> Any:
    def read(reader: Reader, layout: Any) -> Any:
        array = read_cells(reader, layout["cells"]).reshape(shape_of(layout["shape"]), order=layout["order"])
        if "strings" not in layout:
            return array
        if not {cls.__name__ for cls in set(map(type, array.flat))} <= {"str", "float", "NoneType", "NAType"}:
            raise ValueError("its items are not texts")
        return array.astype(numpy.dtypes.StringDType(**reader.fields(layout["strings"])))

    return read(reader, made["columns"]) if "columns" in made else reader.unbundle(made, read)


def write_array(writer: Writer, array: Any) -> Tag:
    made = write_data(writer, array.view(numpy.ndarray))
    if type(array) is not numpy.ndarray:
        made["type"] = type(array).__name__
    if not array.flags.writeable:
        made["readonly"] = True
    return made


def finish(array: Any, made: Tag) -> Any:
    if made.get("type") in SUBCLASSES:
        array = array.view(getattr(numpy, made["type"]))
    if "readonly" in made:
        array.flags.writeable = False
    return array


def write_masked(writer: Writer, array: Any) -> Tag:
    def describe() -> Any:
        return {
            "data": writer.child(array.data, ".data"),
            "mask": None if array.mask is numpy.ma.nomask else write_data(writer, numpy.asarray(array.mask)),
            "fill": writer.child(array._fill_value, ".fill_value"),  # reading fill_value would set it
            "hard": bool(array.hardmask),
        }

    view = (lambda: list_of(array)) if array.ndim and is_short(writer, array) else None
    return writer.bundle("masked", describe, view, "masked " + preview_of(array))


def read_masked(reader: Reader, layout: Any) -> Any:
    data, mask = reader.read(layout["data"]), reader.read(layout["mask"])
    if not isinstance(data, numpy.ndarray) or mask is not None and expect(mask, numpy.ndarray).shape != data.shape:
        raise ValueError("its mask does not fit its data")
    if data.dtype.names is not None and mask is None or data.dtype.itemsize > max(data.nbytes, 1 << 20):
        raise ValueError("its dtype does not fit its data")
    masked = numpy.ma
    array = masked.MaskedArray(data, masked.nomask if mask is None else mask, hard_mask=expect(layout["hard"], bool))
    fill = reader.read(layout["fill"])
    if fill is not None and not isinstance(fill, (numpy.ndarray, numpy.generic)):
        raise ValueError("its fill value is not one of numpy")
    array._fill_value = fill  # the setter would convert it
    return array


def write_scalar(writer: Writer, value: Any) -> Tag:
    dtype = value.dtype
    described = describe_dtype(dtype)
    if dtype.kind in "SU":  # an array would drop zeros at the end
        text = str.__str__(value[:]) if dtype.kind == "U" else bytes(memoryview(value))
        return {**writer.readable("scalar", "str", text), "item": writer.write(text)}
    made = readable(writer, "scalar", value)
    made.update(dtype=described, data=writer.base64(value.tobytes()))
    if dtype.kind in "fc":
        made["truth"] = bool(value)
    return made


def read_scalar(reader: Reader, made: Tag) -> Any:
    if "item" in made:
        item = reader.read(made["item"])
        return numpy.str_(item) if type(item) is str else numpy.bytes_(expect(item, bytes))
    dtype, data = read_dtype(made["dtype"]), binascii.a2b_base64(expect(made["data"], str))
    if len(data) != dtype.itemsize or dtype.subdtype is not None or dtype.kind in "SU":
        raise ValueError("its data does not match its dtype")
    return numpy.ndarray((), dtype, bytearray(data))[()]


def write_lone_dtype(writer: Writer, dtype: Any) -> Tag:
    return stand_in("dtype", "any", str(dtype), dtype="O" if dtype == object else describe_dtype(dtype))


def read_lone_dtype(reader: Reader, made: Tag) -> Any:
    return numpy.dtype(object) if made["dtype"] == "O" else read_dtype(made["dtype"])


def refuse_memmap(writer: Writer, array: Any) -> Tag:
    raise refuse(array, ", whose file stays on this machine: use numpy.asarray() of it to send its content")


def writer_for(cls: type) -> Callable[[Writer, Any], Any] | None:
    if cls is numpy.ndarray or cls.__name__ in SUBCLASSES:
        return lambda writer, array: writer.mutable(array, write_array)
    if cls.__name__ == "MaskedArray":
        return lambda writer, array: writer.mutable(array, write_masked)
    if cls.__name__ == "MaskedConstant":
        return lambda writer, value: stand_in("masked", "any", None, constant=True)
    if cls is numpy.memmap:
        return refuse_memmap
    if issubclass(cls, numpy.dtype):
        return write_lone_dtype
    return write_scalar if issubclass(cls, numpy.generic) else None


READERS: dict[str, Callable[[Reader, Tag], Any]] = {
    "dtype": read_lone_dtype,
    "masked": lambda reader, made: numpy.ma.masked if "constant" in made else reader.unbundle(made, read_masked),
    "ndarray": lambda reader, made: finish(read_data(reader, made), made),
    "objects": lambda reader, made: finish(read_objects(reader, made), made),
    "scalar": read_scalar,
}
