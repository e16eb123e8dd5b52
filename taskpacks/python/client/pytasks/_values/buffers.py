"""The content of Files as memory: large values are sent from their own buffers, and arrive in buffers of their own. The
mappings of a call's values are kept for the next call, which often has the same.

With a new mapping, each call would pay for a page fault wherever it reads. A mapping is used again only if nothing
refers to it, and Linux says that nothing has written to it."""

from __future__ import annotations

import io
import mmap
import os
import pickle
import sys
import threading
import weakref

from .._base import runtime

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterable, List

MAX_KEPT = 8
MAX_KEPT_BYTES = 128 << 20  # of all together; they count for the size at which a node replaces a worker

# /proc/self/pagemap has 8 bytes for each page. These flags are in the highest one.
PRESENT, SWAPPED, OF_FILE = 0x80, 0x40, 0x20
UNCHANGED = bytes(flags for flags in range(256) if flags & OF_FILE or not flags & (PRESENT | SWAPPED))


class Kept:
    """A mapping of a whole file."""

    def __init__(self, mapping: mmap.mmap, info: os.stat_result) -> None:
        self.mapping, self.info = mapping, info
        self.unshared = object()  # shows what getrefcount returns for a single reference
        self.is_wanted = True  # by the running call

    def is_unused(self) -> bool:
        """Arrays may refer to a mapping without a view, so only the number of references tells."""
        return sys.getrefcount(self.mapping) == sys.getrefcount(self.unshared)

    def is_unchanged(self) -> bool:
        """Reports whether no page has been copied for a write. Returns False if that is unknown."""
        try:
            import ctypes

            self.mapping[0]  # a kernel that does not report this page says nothing about the others
            first = ctypes.addressof(ctypes.c_char.from_buffer(self.mapping)) // mmap.PAGESIZE
            count = -(-len(self.mapping) // mmap.PAGESIZE)
            with open("/proc/self/pagemap", "rb", buffering=0) as pages:
                flags = os.pread(pages.fileno(), 8 * count, 8 * first)[7 if sys.byteorder == "little" else 0::8]
        except (AttributeError, ImportError, OSError, ValueError):  # a project may have a ctypes.py
            return False
        return len(flags) == count and bool(flags[0] & OF_FILE) and not flags.translate(None, UNCHANGED)


kept: list[Kept] = []  # guarded by lock
lock = threading.Lock()  # nobody waits for it: after a fork, it may stay locked


def reuse(info: os.stat_result) -> memoryview | None:
    """Returns a mapping of a file that is as good as new, if there is one."""
    if not lock.acquire(blocking=False):
        return None
    try:
        for old in [old for old in kept if os.path.samestat(old.info, info) and old.is_unused()]:
            if old.info.st_size == info.st_size and old.is_unchanged():
                old.is_wanted = True
                return memoryview(old.mapping)
            kept.remove(old)
        return None
    finally:
        lock.release()


def keep(mapping: mmap.mmap, info: os.stat_result) -> None:
    """Adds a new mapping, in place of the oldest ones if there is no room."""
    if info.st_size > MAX_KEPT_BYTES or not lock.acquire(blocking=False):
        return
    try:
        kept.append(Kept(mapping, info))
        while len(kept) > MAX_KEPT or sum(old.info.st_size for old in kept) > MAX_KEPT_BYTES:
            del kept[0]
    finally:
        lock.release()


def end_call() -> None:
    """Forgets the mappings that the call did not ask for, and those whose changes take memory."""
    if not kept or not lock.acquire(blocking=False):
        return
    try:
        kept[:] = [old for old in kept if old.is_wanted and old.is_unchanged()]
        for old in kept:
            old.is_wanted = False
    finally:
        lock.release()


runtime.call_ended.append(end_call)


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
    buffer: memoryview | None = getattr(file, "_fetched", None)
    if buffer is not None:
        file._fetched = None
        return buffer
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


class Segments(io.RawIOBase):
    """Reads bytes and Files one after the other, without joining them. It frees the memory of a
    download on the way, so that a huge text or pickle is not there twice."""

    STEP = 8 * HUGE_PAGE

    def __init__(self, blobs: List[Any]) -> None:
        self.blobs, self.view, self.offset = blobs[::-1], memoryview(b""), 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while self.offset == len(self.view) and self.blobs:
            blob = self.blobs.pop()
            self.view, self.offset = memoryview(blob if type(blob) is bytes else blob._buffer()), 0
        start = self.offset
        count = min(len(buffer), len(self.view) - start, self.STEP - start % self.STEP)
        buffer[:count], self.offset = self.view[start:start + count], start + count
        memory: Any = self.view.obj
        is_download = hasattr(memory, "madvise") and memory not in mappings
        if is_download and count and self.offset % self.STEP == 0:
            memory.madvise(mmap.MADV_DONTNEED, self.offset - self.STEP, self.STEP)
        return count
