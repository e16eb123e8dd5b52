"""The frames, series and scalars of pandas. All columns and indexes of a frame are in one file."""

from __future__ import annotations

from . import arrays, times
from .columns import (
    pandas, read_array, read_column, read_freq, read_index, read_lone_array, unchanged, values_of, write_column,
    write_freq, write_index, write_lone_array,
)
from .dtypes import numpy
from .tags import Refused, expect, short, stand_in, tag

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from .reader import Reader
    from .tags import Tag
    from .writer import Writer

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
