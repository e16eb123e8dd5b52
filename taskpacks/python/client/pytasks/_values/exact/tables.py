"""The tables and arrays of pyarrow, and the frames and series of Polars. Each travels as an IPC stream of Arrow.

An extension type in a stream makes its reader run code, which often unpickles. So only Arrow's own are read."""

from __future__ import annotations

import io

from .. import tables
from .tags import Library, Refused, expect, refuse, short, stand_in

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Iterable

    from .reader import Reader
    from .tags import Tag
    from .writer import Writer

pyarrow: Any = Library("pyarrow")
polars: Any = Library("polars")

EXTENSION, HIDDEN = b"ARROW:extension:name", b"ARROW:extension:NAME"
CANONICAL = (b"arrow.bool8", b"arrow.fixed_shape_tensor", b"arrow.json", b"arrow.opaque", b"arrow.uuid")


def only(items: Any) -> Any:
    item, = items
    return item


# For each class of pyarrow: how a value becomes a table, and how it comes back.
ARROW: dict[str, tuple[Callable[[Any], Any], Callable[[Any, list[Any]], Any]]] = {
    "Table": (lambda value: value, lambda table, batches: table),
    "RecordBatch": (lambda value: value, lambda table, batches: only(batches)),
    "ChunkedArray": (lambda value: pyarrow.table({"": value}), lambda table, batches: only(table.columns)),
    "Array": (lambda value: pyarrow.record_batch([value], [""]), lambda table, batches: only(only(batches).columns)),
    "Scalar": (lambda value: pyarrow.record_batch([pyarrow.repeat(value, 1)], [""]), lambda table, _: only(table[0])),
    "Schema": (lambda value: pyarrow.Table.from_batches([], value), lambda table, batches: table.schema),
    "DataType": (lambda value: pyarrow.Table.from_batches([], pyarrow.schema({"": value})), lambda t, _: t[0].type),
}


def schema_in(stream: Any) -> bytes:
    """Returns the first message of a stream."""
    if stream[:4] != b"\xff" * 4:
        raise ValueError("its data is no stream of Arrow")
    return bytes(stream[:8 + int.from_bytes(stream[4:8], "little")])


def foreign_extension(stream: Any) -> str:
    """Returns the name of an extension type that is not Arrow's own, or "". It hides them all from pyarrow."""
    message = schema_in(stream)
    hidden = pyarrow.py_buffer(message.replace(EXTENSION, HIDDEN))
    fields = list(pyarrow.ipc.read_schema(hidden)) if EXTENSION in message else []
    names = []
    for field in fields:
        kind = field.type.value_type if pyarrow.types.is_dictionary(field.type) else field.type
        fields += map(kind.field, range(kind.num_fields))
        names += [name for key, name in (field.metadata or {}).items() if key == HIDDEN]
    if HIDDEN in message:  # it could stand before the real key
        names.append(HIDDEN)
    return next((name.decode(errors="replace") or "?" for name in names if name not in CANONICAL), "")


def store(writer: Writer, kind: str, name: str, stream: Any, count: int, rows: Callable[[], Any]) -> Tag:
    """count is the number of rows, and rows returns the readable value."""
    json_kind = "any" if name in ("Scalar", "Schema", "DataType") else "list"
    made = stand_in(kind, json_kind, None)
    if writer.fits(max(len(stream), 4 * count)):
        try:
            made = writer.readable(kind, json_kind, rows())
        except (ValueError, OverflowError, ImportError):  # Python lacks a value, such as a time with nanoseconds
            pass
    made["type"] = name
    return writer.store(made, [stream], "table.arrows", "%s of %d rows" % (name, count))


def write_arrow(writer: Writer, value: Any) -> Tag:
    name = next(name for name in ARROW if isinstance(value, getattr(pyarrow, name)))
    table, sink = ARROW[name][0](value), io.BytesIO()
    batches: Iterable[Any] = table.to_batches() if isinstance(table, pyarrow.Table) else [table]
    with pyarrow.ipc.new_stream(sink, table.schema, options=pyarrow.ipc.IpcWriteOptions()) as out:
        for batch in batches:
            columns = list(map(tables.compact, batch.columns))
            out.write_batch(pyarrow.RecordBatch.from_arrays(columns, schema=batch.schema) if columns else batch)
    stream = sink.getvalue()
    extension = foreign_extension(stream)
    if extension:
        raise refuse(value, " with the extension type %s: cast it to its storage_type" % extension)
    rows = getattr(value, "to_pylist", None) or getattr(value, "as_py", value.__str__)
    return store(writer, "arrow", name, stream, table.num_rows, rows)


def read_arrow(reader: Reader, made: Tag) -> Any:
    stream = reader.content(made)
    extension = foreign_extension(stream)
    if extension:
        raise ValueError("it has the extension type %s" % short(extension))
    source = pyarrow.ipc.open_stream(pyarrow.py_buffer(stream))
    batches = list(source)
    table = pyarrow.Table.from_batches(batches, source.schema)
    table.validate(full=True)  # pyarrow trusts offsets and indices
    return ARROW[made["type"]][1](table, batches)


def write_polars(writer: Writer, value: Any) -> Tag:
    frame = value if type(value) is polars.DataFrame else value.to_frame()
    for name, dtype in filter(None, [tables.opaque_column(frame)]):
        advice = "to_list()" if dtype == polars.Object else "ext.storage()"
        raise Refused("has the dtype %s: use its %s" % (dtype, advice)).inside("[%r]" % name if frame is value else "")
    rows = value.to_dicts if frame is value else value.to_list
    return store(writer, "polars", type(value).__name__, tables.stream_of(frame), frame.height, guarded(rows))


def read_polars(reader: Reader, made: Tag) -> Any:
    stream = reader.content(made)
    if EXTENSION in schema_in(stream):
        raise ValueError("it has an extension type")
    frame = guarded(lambda: polars.read_ipc_stream(bytes(stream)).rechunk())()
    return frame if expect(made["type"], str) == "DataFrame" else only(frame.get_columns())


def guarded(function: Callable[[], Any]) -> Callable[[], Any]:
    """A panic of Polars is no Exception."""
    def call() -> Any:
        try:
            return function()
        except polars.exceptions.PanicException as err:
            raise ValueError(str(err)) from None

    return call


def writer_for(cls: type) -> Callable[[Writer, Any], Any] | None:
    if cls.__module__.startswith("polars"):
        is_known = cls in (polars.DataFrame, polars.Series)
        return (lambda writer, value: writer.mutable(value, write_polars)) if is_known else None
    is_known = issubclass(cls, tuple(getattr(pyarrow, name) for name in ARROW))
    return (lambda writer, value: writer.mutable(value, write_arrow)) if is_known else None


READERS: dict[str, Callable[[Reader, Tag], Any]] = {"arrow": read_arrow, "polars": read_polars}
