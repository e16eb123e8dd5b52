"""Cuts the tables of pyarrow and Polars loose from the larger ones that they may be slices of."""

from __future__ import annotations

import io
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterator


def compact(array: Any) -> Any:
    """Returns an array of pyarrow whose buffers have only its own items. A dictionary stays whole, as the categories of
    pandas do. The result is the array itself if there is nothing to cut off, or no way to do that."""
    pyarrow = sys.modules["pyarrow"]
    try:
        flat = without_views(array.type)
        if flat != array.type:
            return pyarrow.concat_arrays([array]).cast(flat).cast(array.type)
        is_slice = array.offset or array.nbytes < array.get_total_buffer_size()
        return pyarrow.concat_arrays([array]) if is_slice else array
    except pyarrow.ArrowException:
        return array


def without_views(kind: Any) -> Any:
    """Returns a type that has no views of texts. Those keep whole buffers, even through a copy."""
    pyarrow, name = sys.modules["pyarrow"], type(kind).__name__
    if name == "DataType":
        return {"string_view": pyarrow.large_string(), "binary_view": pyarrow.large_binary()}.get(str(kind), kind)
    fields = [field.with_type(without_views(field.type)) for field in map(kind.field, range(kind.num_fields))]
    if name == "StructType":
        return pyarrow.struct(fields)
    if name == "LargeListType":
        return pyarrow.large_list(*fields)
    return pyarrow.list_(*fields, getattr(kind, "list_size", -1)) if name in ("ListType", "FixedSizeListType") else kind


def dtypes_in(dtype: Any) -> Iterator[Any]:
    """Yields a dtype of Polars, and those inside it."""
    yield dtype
    parts = [getattr(dtype, name) for name in ("inner", "key", "value") if hasattr(dtype, name)]
    for part in parts + [field.dtype for field in getattr(dtype, "fields", ())]:
        yield from dtypes_in(part)


def opaque_column(frame: Any) -> tuple[str, Any] | None:
    """Returns the name and the dtype of a column that stream_of cannot write. Polars would write the addresses of
    objects, and read them back as bytes."""
    polars = sys.modules["polars"]
    opaque = polars.Object, getattr(polars, "BaseExtension", ())
    found = ((name, part) for name, dtype in frame.schema.items() for part in dtypes_in(dtype))
    return next((pair for pair in found if isinstance(pair[1], opaque)), None)


def stream_of(frame: Any) -> bytes:
    """Returns a frame of Polars as an IPC stream of Arrow. It does not depend on the chunks of the frame."""
    polars, stream = sys.modules["polars"], io.BytesIO()
    nested = (part for dtype in frame.dtypes if dtype.is_nested() for part in dtypes_in(dtype))
    if any(isinstance(part, polars.Categorical) for part in nested):  # a slice of lists has the categories of all rows
        frame = frame[polars.int_range(frame.height, eager=True)]
    # The oldest level has no views of texts.
    frame.rechunk().write_ipc_stream(stream, compat_level=polars.CompatLevel.oldest())
    return stream.getvalue()
