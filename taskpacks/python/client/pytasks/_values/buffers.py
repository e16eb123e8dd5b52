"""The content of Files as memory: large values are sent from their own buffers, and arrive in buffers of their own."""

from __future__ import annotations

import mmap
import os
import pickle
import weakref

from .mappings import keep, reuse

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterable, List

SMALLEST_MAPPING = 1 << 16  # reading smaller files is cheaper than mapping them, in bytes
MAX_MAPPINGS = 256  # each keeps a file open, and a process can often have only 1,024
HUGE_PAGE = 2 << 20  # bytes

mappings: weakref.WeakSet[mmap.mmap] = weakref.WeakSet()  # of files


def views_of(parts: Iterable[Any]) -> List[memoryview]:
    """Returns contiguous buffers as views of their bytes, without the empty ones."""
    views = []
    for part in parts:
        with memoryview(part) as view:
            if not view.nbytes:
                continue
        # A PickleBuffer takes every format, and Fortran's order. But one of a memoryview upsets the garbage collector.
        is_view = isinstance(part, memoryview) and part.c_contiguous
        views.append(part.cast("B") if is_view else pickle.PickleBuffer(part).raw())
    return views


def buffer_of(file: Any) -> memoryview:
    """Returns the content of a File in memory that nothing else uses."""
    if file._parts is not None:
        return memoryview(bytearray().join(file._parts))
    if file._source is None or file._source[0] is None:
        return map_file(file.path, is_argument=file._source is not None)
    nodes, task = file._source
    buffer = allocate(file.size)
    nodes.download(file, task, buffer)
    return buffer


def map_file(path: str, is_argument: bool = False) -> memoryview:
    """Maps a file copy-on-write. The mapping stays valid when the file is deleted."""
    with open(path, "rb") as file:
        info = os.fstat(file.fileno())
        size, old = info.st_size, reuse(info)
        if old is not None:
            return old
        if size >= SMALLEST_MAPPING and len(mappings) < MAX_MAPPINGS:
            mapping = mmap.mmap(file.fileno(), size, access=mmap.ACCESS_COPY)
            mappings.add(mapping)
            if is_argument:
                keep(mapping, info)
            return memoryview(mapping)
        buffer = allocate(size)
        if file.readinto(buffer) != size:
            raise OSError("the file %s has become shorter" % path)
        return buffer


def allocate(size: int) -> memoryview:
    """Returns memory that is about to be filled. Huge pages make that several times cheaper."""
    if size < HUGE_PAGE or not hasattr(mmap, "MADV_HUGEPAGE"):
        return memoryview(bytearray(size))
    # The kernel aligns only whole huge pages. A private mapping is not shared with child processes.
    memory = mmap.mmap(-1, size + -size % HUGE_PAGE, access=mmap.ACCESS_COPY)
    try:
        memory.madvise(mmap.MADV_HUGEPAGE, 0, size - size % HUGE_PAGE)
    except OSError:
        pass  # this kernel has none
    return memoryview(memory)[:size]
