"""The items of a flat array of objects, such as a column of texts with some None or nan.

Texts, floats and dates go into the current pack in bulk, without Python code for each. Only other items are tags."""

from __future__ import annotations

import datetime
import itertools

from .dtypes import numpy
from .tags import Refused, expect

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from .reader import Reader
    from .writer import Writer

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


def write(writer: Writer, array: Any) -> Any:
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


def read(reader: Reader, layout: Any) -> Any:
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
