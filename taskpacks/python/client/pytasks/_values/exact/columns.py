"""The columns and indexes of pandas. A column is an array of numpy, or an extension array that consists of some."""

from __future__ import annotations

from . import arrays, times
from .dtypes import numpy
from .tags import Library, Refused, expect, refuse, short

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from .reader import Reader
    from .writer import Writer

pandas: Any = Library("pandas")

MASKED = ("BooleanArray", "FloatingArray", "IntegerArray")
WRAPPERS = ("DatetimeArray", "NumpyExtensionArray", "PandasArray", "TimedeltaArray")  # of one array of numpy
MAX_RANGE = 1 << 24  # of a RangeIndex that pandas may turn into an array: the levels and categories


def is_own(cls: type) -> bool:
    return cls.__module__.partition(".")[0] == "pandas"


def values_of(holder: Any) -> Any:
    """Returns the column of a series or an index, without copying it."""
    return holder.to_numpy() if isinstance(holder.dtype, numpy.dtype) else holder.array


def unchanged(holder: Any, column: Any) -> Any:
    """Returns a series or index that was made from a column. Older versions of pandas convert some dtypes silently."""
    if holder.dtype != column.dtype:
        raise ValueError("this pandas lacks the dtype %s; use the same version on both sides" % column.dtype)
    return holder


def write_column(writer: Writer, column: Any) -> Any:
    writer.size += 200
    writer.descend(5)
    layout = describe_column(writer, column)
    writer.depth -= 5
    return layout


def describe_column(writer: Writer, column: Any) -> Any:
    if type(column) is numpy.ndarray:
        return {"sort": "numpy", "values": arrays.write_data(writer, column)}
    dtype, name = column.dtype, type(column).__name__ if is_own(type(column)) else ""
    if name == "Categorical":
        return {
            "sort": "categorical", "values": arrays.write_data(writer, column.codes), "ordered": bool(dtype.ordered),
            "categories": write_index(writer, dtype.categories, is_level=True),
        }
    if name in MASKED:
        values, mask = arrays.write_data(writer, column._data), arrays.write_data(writer, column._mask)
        return {"sort": name, "values": values, "mask": mask}
    if name == "DatetimeArray" and column.tz is not None:
        values = arrays.write_data(writer, column.tz_convert(None).to_numpy())
        return {"sort": "zoned", "values": values, "zone": times.describe_zone(column.tz)}
    if name in WRAPPERS:
        return {"sort": "wrapped", "values": arrays.write_data(writer, numpy.asarray(column))}
    if name == "PeriodArray":
        values = arrays.write_data(writer, column.asi8)
        return {"sort": "period", "values": values, "freq": write_freq(writer, dtype.freq)}
    if name == "IntervalArray":
        left, right = write_index(writer, column.left), write_index(writer, column.right)
        return {"sort": "interval", "left": left, "right": right, "closed": column.closed}
    if name and isinstance(dtype, pandas.StringDtype):
        values = arrays.write_data(writer, column.to_numpy(object, na_value=None))
        return {"sort": "string", "values": values, "storage": dtype.storage, "nan": dtype.na_value is not pandas.NA}
    advice = "use sparse.to_dense()" if name == "SparseArray" else "use astype() with a dtype of numpy or pandas"
    raise Refused("has the dtype %s: %s" % (dtype, advice))


def read_array(reader: Reader, tree: Any, kinds: str, ndim: int = 1) -> Any:
    array = expect(reader.read(tree), numpy.ndarray)
    if array.ndim != ndim or array.dtype.kind not in kinds:
        raise ValueError("a column has the dtype %s and the shape %s" % (array.dtype, array.shape))
    return array


def read_column(reader: Reader, layout: Any) -> Any:
    sort = layout["sort"]
    if sort == "numpy":
        return read_array(reader, layout["values"], "biufcmMOSV")
    if sort == "wrapped":
        values = read_array(reader, layout["values"], "biufcmMOS")
        return unchanged(pandas.Series(values, dtype=values.dtype, copy=False), values).array
    if sort == "categorical":
        dtype = pandas.CategoricalDtype(read_index(reader, layout["categories"], True), expect(layout["ordered"], bool))
        return pandas.Categorical.from_codes(read_array(reader, layout["values"], "i"), dtype=dtype)
    if sort in MASKED:
        values, mask = read_array(reader, layout["values"], "biuf"), read_array(reader, layout["mask"], "b")
        return getattr(pandas.arrays, sort)(values, mask)
    if sort == "zoned":
        values = read_array(reader, layout["values"], "M")
        index = unchanged(pandas.DatetimeIndex(values), values)
        return index.tz_localize("UTC").tz_convert(times.zone_of(layout["zone"])).array
    if sort == "period":
        dtype = pandas.PeriodDtype(read_freq(reader, layout["freq"]))
        return pandas.arrays.PeriodArray(read_array(reader, layout["values"], "i"), dtype=dtype)
    if sort == "interval":
        left, right = read_index(reader, layout["left"], True), read_index(reader, layout["right"], True)
        return pandas.arrays.IntervalArray.from_arrays(left, right, expect(layout["closed"], str))
    if sort == "string":
        values = read_array(reader, layout["values"], "O")
        if not set(map(type, values.tolist())) <= {str, type(None), numpy.str_}:
            raise ValueError("a column of texts has other items")
        return pandas.array(values, string_dtype(expect(layout["storage"], str), layout["nan"]))
    raise ValueError("%s is not a sort of column" % short(sort))


def write_lone_array(writer: Writer, column: Any) -> Any:
    """Writes a column that is not part of a table. Only then does its frequency count."""
    layout = write_column(writer, column)
    if isinstance(column, (pandas.arrays.DatetimeArray, pandas.arrays.TimedeltaArray)) and column.freq is not None:
        layout["step"] = write_freq(writer, column.freq)
    return layout


def read_lone_array(reader: Reader, layout: Any) -> Any:
    column = read_column(reader, layout)
    if "step" in layout:
        column._freq = read_freq(reader, layout["step"])
    return column


def string_dtype(storage: str, has_nan: bool) -> Any:
    """pandas keeps texts in Arrow if pyarrow happens to be installed, so the sender's storage is only a wish."""
    try:
        return pandas.StringDtype(storage, **({"na_value": numpy.nan} if has_nan else {}))
    except ImportError:
        return string_dtype("python", has_nan)
    except TypeError:
        raise ValueError("the dtype str needs pandas 2.3; use the same version of pandas on both sides") from None


def write_freq(writer: Writer, offset: Any) -> Any:
    """Describes an offset by its class, because the names of frequencies differ between versions of pandas."""
    if offset is None:
        return None
    name, options = type(offset).__name__, {key: value for key, value in offset.kwds.items() if key != "calendar"}
    if getattr(pandas.offsets, name, None) is not type(offset) or (
        type(offset)(offset.n, offset.normalize, **options) != offset
    ):
        raise Refused("has the frequency %s, which cannot be described: use one of pandas.offsets" % short(offset))
    trees = writer.write_dict(options)
    return {"type": name, "n": int(offset.n), "normalize": bool(offset.normalize), "options": trees}


def read_freq(reader: Reader, layout: Any) -> Any:
    if layout is None:
        return None
    cls = vars(pandas.offsets).get(layout["type"])
    if not isinstance(cls, type) or not issubclass(cls, pandas.offsets.BaseOffset):
        raise ValueError("%s is not an offset of pandas" % short(layout["type"]))
    options = reader.fields(layout["options"])
    if any(type(option) is range for option in options.values()):
        raise ValueError("an option of its frequency is a range")
    return cls(expect(layout["n"], int), expect(layout["normalize"], bool), **options)


def write_index(writer: Writer, index: Any, is_level: bool = False) -> Any:
    if not is_own(type(index)):
        raise refuse(index, ", a subclass of Index: use pandas.Index() of its values")
    writer.descend(3)
    layout: dict[str, Any] = {"names": writer.child(list(index.names), ".names")}
    if isinstance(index, pandas.RangeIndex):
        if is_level and len(index) > MAX_RANGE:
            raise Refused("has a RangeIndex of more than %d items as a level: use an index of integers" % MAX_RANGE)
        layout["range"] = [int(index.start), int(index.stop), int(index.step)]
    elif isinstance(index, pandas.MultiIndex):
        layout["levels"] = [write_index(writer, level, is_level=True) for level in index.levels]
        layout["codes"] = [arrays.write_data(writer, numpy.asarray(codes)) for codes in index.codes]
        layout["sortorder"] = writer.write(index.sortorder)
    else:
        layout["column"] = write_column(writer, values_of(index))
        if isinstance(index, (pandas.DatetimeIndex, pandas.TimedeltaIndex)):
            layout["freq"] = write_freq(writer, index.freq)
    writer.depth -= 3
    return layout


def read_index(reader: Reader, layout: Any, is_level: bool = False) -> Any:
    names = reader.items(layout["names"])
    if "levels" in layout:
        levels = [read_index(reader, level, is_level=True) for level in expect(layout["levels"], list)]
        codes = [read_array(reader, tree, "i") for tree in expect(layout["codes"], list)]
        return pandas.MultiIndex(levels, codes, reader.read(layout["sortorder"]), names)
    name, = names
    if "range" in layout:
        index = pandas.RangeIndex(*(expect(number, int) for number in layout["range"][:3]), name=name)
        if len(index) > MAX_RANGE and is_level:
            raise ValueError("a level of its index is too long")
        return index
    column = read_column(reader, layout["column"])
    index = unchanged(pandas.Index(column, dtype=column.dtype, name=name, copy=False, tupleize_cols=False), column)
    if layout.get("freq") is not None:
        # The public setter would compute all dates again, which is slow for business days.
        index._data._freq = read_freq(reader, layout["freq"])
    return index
