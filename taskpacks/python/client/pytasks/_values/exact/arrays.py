"""The arrays and scalars of numpy. The data of an array is a .npy file that uses the array's own memory."""

from __future__ import annotations

import binascii
import math

from . import cells, dtypes, npy
from .dtypes import numpy
from .tags import expect, refuse, stand_in

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from .reader import Reader
    from .tags import Tag
    from .writer import Writer

SUBCLASSES = ("matrix", "recarray")  # those that add no state to an array
JSON_KINDS = {"f": "float", "i": "int", "u": "int", "S": "str", "U": "str"}


def list_of(array: Any) -> Any:
    """Returns the Python values of an array or scalar."""
    if array.dtype.kind in "Mm" and numpy.datetime_data(array.dtype)[0] in ("ns", "ps", "fs", "as"):
        array = array.astype(array.dtype.kind + "8[us]")  # otherwise, they would be integers
    elif array.dtype.char in dtypes.LONG:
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
    described, is_fortran = dtypes.describe(array.dtype), bool(array.flags.fnc)
    made = readable(writer, "ndarray", array)
    made.update(dtype=described, shape=list(array.shape))
    if is_fortran:
        made["fortran"] = True
    parts: list[Any] = [npy.header(dtypes.descr_of(array.dtype), array.shape, is_fortran)]
    if array.nbytes:
        flat = numpy.ascontiguousarray(array.T if is_fortran else array).reshape(-1)
        parts.append(memoryview(flat.view(numpy.uint8)))
    return writer.store(made, parts, "array.npy", preview_of(array))


def read_data(reader: Reader, made: Tag) -> Any:
    dtype, shape, is_fortran = dtypes.read(made["dtype"]), dtypes.shape_of(made["shape"]), "fortran" in made
    if dtype.subdtype is not None:
        raise ValueError("its dtype has a shape")
    header = npy.header(dtypes.descr_of(dtype), shape, is_fortran)
    data = npy.data_of(reader.content(made), header, math.prod(shape) * dtype.itemsize)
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
        return {**layout, "cells": cells.write(writer, array.astype(object, copy=False).ravel(order))}

    if writer.pack is not None:  # it is a column, or in a cell
        return stand_in("objects", "list", None, columns=describe())
    view = array.tolist if array.ndim and is_short(writer, array) else None
    return writer.bundle("objects", describe, view, preview_of(array))


def read_objects(reader: Reader, made: Tag) -> Any:
    def read(reader: Reader, layout: Any) -> Any:
        array = cells.read(reader, layout["cells"]).reshape(dtypes.shape_of(layout["shape"]), order=layout["order"])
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
    described = dtypes.describe(dtype)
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
    dtype, data = dtypes.read(made["dtype"]), binascii.a2b_base64(expect(made["data"], str))
    if len(data) != dtype.itemsize or dtype.subdtype is not None or dtype.kind in "SU":
        raise ValueError("its data does not match its dtype")
    return numpy.ndarray((), dtype, bytearray(data))[()]


def write_dtype(writer: Writer, dtype: Any) -> Tag:
    return stand_in("dtype", "any", str(dtype), dtype="O" if dtype == object else dtypes.describe(dtype))


def read_dtype(reader: Reader, made: Tag) -> Any:
    return numpy.dtype(object) if made["dtype"] == "O" else dtypes.read(made["dtype"])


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
        return write_dtype
    return write_scalar if issubclass(cls, numpy.generic) else None


READERS: dict[str, Callable[[Reader, Tag], Any]] = {
    "dtype": read_dtype,
    "masked": lambda reader, made: numpy.ma.masked if "constant" in made else reader.unbundle(made, read_masked),
    "ndarray": lambda reader, made: finish(read_data(reader, made), made),
    "objects": lambda reader, made: finish(read_objects(reader, made), made),
    "scalar": read_scalar,
}
