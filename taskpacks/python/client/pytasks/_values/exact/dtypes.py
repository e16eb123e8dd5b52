"""The dtypes of numpy as JSON: a text such as "<f8", or an object for one with fields or a shape."""

from __future__ import annotations

import re

from .tags import Library, Refused, expect, short

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

numpy: Any = Library("numpy")

SIMPLE = re.compile(r"([<>|](?:[biufcSUV]\d{1,10}|[Mm]8(?:\[[1-9]\d{0,8}[A-Za-z]{1,2}\]|\[[A-Za-z]{1,2}\])?)|[<>][qQ])")
LONG = ("g", "G")  # the characters of the dtypes whose format depends on the processor


def describe(dtype: Any) -> Any:
    if dtype.metadata:
        raise Refused("has a dtype with metadata: use its astype() with a plain dtype")
    if dtype.subdtype is not None:
        return {"base": describe(dtype.subdtype[0]), "shape": list(dtype.subdtype[1])}
    if dtype.names is not None:
        fields = [dtype.fields[name] for name in dtype.names]
        if any(field[2:] and type(field[2]) is not str for field in fields):
            raise Refused("has a field whose title is not a text: remove the title")
        return {
            "fields": [[name, describe(field[0]), *field[1:]] for name, field in zip(dtype.names, fields)],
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


def read(described: Any) -> Any:
    """Reverses describe. The dtype never has objects, whose bytes would be pointers."""
    if type(described) is str:
        if not SIMPLE.fullmatch(described) or described[1] in "SUV" and int(described[2:]) >= 1 << 29:
            raise ValueError("%s is not a dtype of plain data" % short(described))
        return numpy.dtype(described)
    if "long" in expect(described, dict):
        dtype = read(described["long"])
        if numpy.finfo(dtype.char).nmant != described["mantissa"]:
            raise ValueError("numpy.longdouble has another format on this machine; use float64")
        return dtype
    if "base" in described:
        return numpy.dtype((read(described["base"]), shape_of(described["shape"])))
    fields = [expect(field, list) for field in expect(described["fields"], list)]
    dtype = numpy.dtype({
        "names": [expect(field[0], str) for field in fields],
        "formats": [read(field[1]) for field in fields],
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
