"""The columns, indexes, frames, series and scalars of pandas. A column is an array of numpy, or an extension array that
consists of some. All columns and indexes of a frame are in one file."""

from __future__ import annotations

from . import arrays, times
from .arrays import numpy
from .tags import Library, Refused, expect, refuse, short, stand_in, tag

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from .reader import Reader
    from .tags import Tag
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
        filled = column.to_numpy(dtype.numpy_dtype, na_value=dtype.numpy_dtype.type(0))
        values, mask = arrays.write_data(writer, filled), arrays.write_data(writer, column.isna())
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
    if has_freq(column) and column.freq is not None:
        layout["step"] = write_freq(writer, column.freq)
    return layout


def read_lone_array(reader: Reader, layout: Any) -> Any:
    column = read_column(reader, layout)
    if "step" in layout and has_freq(column):
        set_freq(column, read_freq(reader, layout["step"]))
    return column


def has_freq(column: Any) -> bool:
    """From pandas 3.1 on, only an index of times has a frequency."""
    return isinstance(column, (pandas.arrays.DatetimeArray, pandas.arrays.TimedeltaArray)) and hasattr(column, "freq")


def set_freq(holder: Any, freq: Any) -> None:
    """Sets the frequency of an index or an array."""
    try:
        holder.freq = freq
    except ValueError:
        # pandas keeps frequencies that its setter refuses, such as days after tz_convert. That has no public way.
        for part in holder, getattr(holder, "array", holder):
            part._freq = freq
        if holder.freq != freq:
            raise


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
        set_freq(index, read_freq(reader, layout["freq"]))
    return index


WIDE = 100  # columns; pandas warns about a frame that has more separate arrays
MAX_CELLS = 4096  # of a table with a readable value


def describe_common(writer: Writer, table: Any) -> dict[str, Any]:
    """Describes what frames and series have in common."""
    layout = {"index": describe_axis(writer, table.index, ".index")}
    if table.attrs:
        layout["attrs"] = writer.child(dict(table.attrs), ".attrs")
    if hasattr(type(table), "flags") and not table.flags.allows_duplicate_labels:
        layout["unique"] = True
    return layout


def describe_axis(writer: Writer, index: Any, step: str) -> Any:
    try:
        return write_index(writer, index)
    except Refused as err:
        raise err.inside(step)


def finish(reader: Reader, table: Any, layout: Any) -> Any:
    if "attrs" in layout:
        table.attrs = expect(reader.read(layout["attrs"]), dict)
    if "unique" in layout:
        table.flags.allows_duplicate_labels = False
    return table


def series_of(column: Any, index: Any) -> Any:
    if len(column) != len(index):
        raise ValueError("it has a column of %d items for %d rows" % (len(column), len(index)))
    return unchanged(pandas.Series(column, index, column.dtype, copy=False), column)


def is_matrix(frame: Any) -> bool:
    """Reports whether a frame travels as one array. Its order then stays, which affects the rounding of sums."""
    dtypes = set(frame.dtypes.tolist())
    if len(dtypes) != 1 or not all(isinstance(dtype, numpy.dtype) and dtype.kind in "biufc" for dtype in dtypes):
        return False
    return frame.shape[1] > WIDE or getattr(getattr(frame, "_mgr", None), "nblocks", 1) == 1


def write_frame(writer: Writer, frame: Any) -> Tag:
    def describe() -> Any:
        layout = {**describe_common(writer, frame), "columns": describe_axis(writer, frame.columns, ".columns")}
        if is_matrix(frame):
            return {**layout, "matrix": arrays.write_data(writer, frame.to_numpy())}
        layout["data"] = []
        for name, series in frame.items():
            try:
                layout["data"].append(write_column(writer, values_of(series)))
            except Refused as err:
                raise err.inside("[%s]" % short(name))
        return layout

    def records() -> Any:
        names, columns = frame.columns.tolist(), [series.tolist() for _, series in frame.items()]
        return [dict(zip(names, row)) for row in zip(*columns)]

    preview = "DataFrame of %d rows and %d columns: %s" % (*frame.shape, short(frame.columns[:10].tolist()))
    return writer.bundle("frame", describe, records if frame.size <= MAX_CELLS else None, preview)


def read_frame(reader: Reader, layout: Any) -> Any:
    index, names = read_index(reader, layout["index"]), read_index(reader, layout["columns"])
    if "matrix" in layout:
        frame = pandas.DataFrame(read_array(reader, layout["matrix"], "biufc", 2), index, names, copy=False)
        return finish(reader, frame, layout)
    rows = pandas.RangeIndex(len(index))
    columns = [series_of(read_column(reader, column), rows) for column in expect(layout["data"], list)]
    frame = pandas.DataFrame(dict(enumerate(columns)), rows, copy=len(columns) > WIDE)
    frame.index, frame.columns = index, names
    return finish(reader, frame, layout)


def write_series(writer: Writer, series: Any) -> Tag:
    def describe() -> Any:
        column, name = write_column(writer, values_of(series)), writer.child(series.name, ".name")
        return {**describe_common(writer, series), "column": column, "name": name}

    preview = "Series of %d items of %s" % (len(series), series.dtype)
    return writer.bundle("series", describe, list_view(series), preview)


def read_series(reader: Reader, layout: Any) -> Any:
    series = series_of(read_column(reader, layout["column"]), read_index(reader, layout["index"]))
    series.name = reader.read(layout["name"])
    return finish(reader, series, layout)


def list_view(value: Any) -> Callable[[], Any] | None:
    return (lambda: list(value)) if len(value) <= MAX_CELLS else None


def write_alone(kind: str, write: Callable[[Writer, Any], Any]) -> Callable[[Writer, Any], Any]:
    """Returns the writer for an index or a column that is not part of a table."""
    def write_once(writer: Writer, value: Any) -> Tag:
        preview = "%s of %d items" % (type(value).__name__, len(value))
        return writer.bundle(kind, lambda: write(writer, value), list_view(value), preview)

    return lambda writer, value: writer.mutable(value, write_once)


def write_timestamp(writer: Writer, value: Any) -> Tag:
    made = tag("pandas", value.isoformat(), type="Timestamp", time=writer.write(value.asm8))
    if value.tzinfo is not None:
        made["zone"] = times.describe_zone(value.tzinfo)
    elif value.fold:
        made["fold"] = True
    return made


def read_timestamp(reader: Reader, made: Tag) -> Any:
    value = pandas.Timestamp(expect(reader.read(made["time"]), numpy.datetime64))
    if "zone" in made:
        value = value.tz_localize("UTC").tz_convert(times.zone_of(made["zone"]))
    if value.isoformat() != made["value"]:
        raise ValueError("%s is %s here; update the time zone database" % (made["value"], value.isoformat()))
    return value.replace(fold=1) if "fold" in made else value


def write_timedelta(writer: Writer, value: Any) -> Tag:
    return tag("pandas", value.total_seconds(), type="Timedelta", time=writer.write(value.asm8), truth=bool(value))


def write_period(writer: Writer, value: Any) -> Tag:
    return tag("pandas", str(value), type="Period", ordinal=int(value.ordinal), freq=write_freq(writer, value.freq))


def write_interval(writer: Writer, value: Any) -> Tag:
    return stand_in("pandas", "any", writer.items((value.left, value.right)), type="Interval", closed=value.closed)


def write_offset(writer: Writer, value: Any) -> Tag:
    return stand_in("pandas", "any", short(value), type="offset", freq=write_freq(writer, value))


def write_dtype(writer: Writer, dtype: Any) -> Tag:
    """A dtype travels as an empty column of it, unless it leaves a part open for the data to decide."""
    made = stand_in("pandas", "any", str(dtype), type="dtype")
    if isinstance(dtype, pandas.CategoricalDtype) and dtype.categories is None:
        return {**made, "ordered": dtype.ordered}
    if isinstance(dtype, pandas.IntervalDtype) and dtype.closed is None:
        return {**made, "subtype": writer.child(dtype.subtype, ".subtype")}
    return {**made, "empty": writer.write(pandas.array([], dtype))}


def read_dtype(reader: Reader, made: Tag) -> Any:
    if "ordered" in made:
        return pandas.CategoricalDtype(None, made["ordered"])
    if "subtype" in made:
        return pandas.IntervalDtype(reader.read(made["subtype"]))
    return reader.read(made["empty"]).dtype


def read_scalar(reader: Reader, made: Tag) -> Any:
    name = made["type"]
    if name in ("NA", "NaT"):
        return getattr(pandas, name)
    if name == "Timestamp":
        return read_timestamp(reader, made)
    if name == "Timedelta":
        return pandas.Timedelta(expect(reader.read(made["time"]), numpy.timedelta64))
    if name == "Period":
        return pandas.Period(ordinal=expect(made["ordinal"], int), freq=read_freq(reader, made["freq"]))
    if name == "Interval":
        left, right = reader.items(made["value"])
        return pandas.Interval(left, right, made["closed"])
    if name == "offset":
        return read_freq(reader, made["freq"])
    if name == "dtype":
        return read_dtype(reader, made)
    if name == "FrozenList":
        return pandas.core.indexes.frozen.FrozenList(reader.items(made["value"]))
    if name == "PrettyDict":
        return pandas.io.formats.printing.PrettyDict(expect(reader.read(made["value"]), dict))
    raise ValueError("%s is not one of its types" % short(name))


def writer_for(cls: type) -> Callable[[Writer, Any], Any] | None:
    if issubclass(cls, pandas.Index):
        return write_alone("index", write_index)
    if issubclass(cls, pandas.api.extensions.ExtensionArray):
        return write_alone("column", write_lone_array)
    if issubclass(cls, pandas.api.extensions.ExtensionDtype):
        return write_dtype
    if issubclass(cls, pandas.offsets.BaseOffset):
        return write_offset
    return WRITERS.get(cls.__name__)


WRITERS: dict[str, Callable[[Writer, Any], Any]] = {
    "DataFrame": lambda writer, frame: writer.mutable(frame, write_frame),
    "FrozenList": lambda writer, items: tag("pandas", writer.items(items), type="FrozenList"),
    "Interval": write_interval,
    "Period": write_period,
    "PrettyDict": lambda writer, groups: tag("pandas", writer.write_dict(dict(groups)), type="PrettyDict"),
    "Series": lambda writer, series: writer.mutable(series, write_series),
    "Timedelta": write_timedelta,
    "Timestamp": write_timestamp,
    "NAType": lambda writer, value: stand_in("pandas", "any", None, type="NA", text="<NA>"),
    "NaTType": lambda writer, value: stand_in("pandas", "any", None, type="NaT", text="NaT"),
}
READERS: dict[str, Callable[[Reader, Tag], Any]] = {
    "column": lambda reader, made: reader.unbundle(made, read_lone_array),
    "frame": lambda reader, made: reader.unbundle(made, read_frame),
    "index": lambda reader, made: reader.unbundle(made, read_index),
    "pandas": read_scalar,
    "series": lambda reader, made: reader.unbundle(made, read_series),
}
