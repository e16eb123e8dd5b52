"""The content of Files as memory: large values are sent from their own buffers, and arrive in buffers of their own."""

from __future__ import annotations

import mmap
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterable, List

SMALLEST_MAPPING = 1 << 16  # reading smaller files is cheaper than mapping them, in bytes


def views_of(parts: Iterable[Any]) -> List[memoryview]:
    """Returns contiguous buffers as views of their bytes, without the empty ones."""
    import pickle

    views = []
    for part in parts:
        view = memoryview(part)
        if view.nbytes:  # memoryview.cast refuses many formats, and Fortran's order
            views.append(pickle.PickleBuffer(view).raw())
    return views


def buffer_of(file: Any) -> memoryview:
    """Returns the content of a File in memory that nothing else uses."""
    if file._parts is not None:
        return memoryview(bytearray().join(file._parts))
    if file._source is None or file._source[0] is None:
        return map_file(file.path)
    nodes, task = file._source
    buffer = allocate(file.size)
    nodes.download(file, task, buffer)
    return buffer


def map_file(path: str) -> memoryview:
    """Maps a file copy-on-write. The mapping stays valid when the file is deleted."""
    with open(path, "rb") as file:
        if os.fstat(file.fileno()).st_size < SMALLEST_MAPPING:
            return memoryview(bytearray(file.read()))
        return memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY))


def allocate(size: int) -> memoryview:
    """Returns memory that is about to be filled."""
    return memoryview(bytearray(size))
