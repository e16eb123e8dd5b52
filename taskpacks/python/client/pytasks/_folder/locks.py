"""Opens the user's files without disturbing the locks of fcntl(2), on which databases such as SQLite rely.

A process loses these locks when it closes any descriptor of their file. So ours stay open while the file is locked."""

from __future__ import annotations

import contextlib
import os
import struct
import sys
import threading
from typing import Callable, Dict, Iterator, List, Tuple

if sys.platform == "win32":
    import msvcrt

    PLAIN = READ = os.O_BINARY
    seeking = threading.Lock()

    def read_at(fd: int, size: int, offset: int) -> bytes:
        with seeking:
            os.lseek(fd, offset, os.SEEK_SET)
            return os.read(fd, size)
else:
    import fcntl

    PLAIN, READ, read_at = os.O_NOFOLLOW, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, os.pread

# F_OFD_GETLK also finds the locks of this process. The layouts are of a struct flock for a whole file, with its type.
GET_LOCK, FLOCK = (92, struct.Struct("20xh2x")) if sys.platform == "darwin" else (36, struct.Struct("h30x"))

kept: Dict[Tuple[int, int, int], List[int]] = {}  # the descriptors that nobody uses, by device, inode and flags
guard = threading.Lock()


def open_file(path: str, flags: int = READ, mode: int = 0o666) -> int:
    """Returns a descriptor for close_file. Its position may be anywhere."""
    if kept:
        with contextlib.suppress(OSError, LookupError):
            info = os.lstat(path)
            with guard:
                return kept[info.st_dev, info.st_ino, flags].pop()
    return os.open(path, flags, mode)


def close_file(fd: int, flags: int = READ) -> None:
    if os.name == "nt" or not has_lock(fd):  # the locks of Windows belong to a descriptor
        return os.close(fd)
    info = os.fstat(fd)
    with guard:
        kept.setdefault((info.st_dev, info.st_ino, flags), []).append(fd)


@contextlib.contextmanager
def opened(path: str, flags: int = READ, mode: int = 0o666) -> Iterator[int]:
    fd = open_file(path, flags, mode)
    try:
        yield fd
    finally:
        close_file(fd, flags)


def close_unlocked() -> None:
    with guard:
        unused = [(fd, flags) for (_, _, flags), fds in kept.items() for fd in fds]
        kept.clear()
    for fd, flags in unused:
        close_file(fd, flags)


def has_lock(fd: int) -> bool:
    if sys.platform == "win32":
        try:
            msvcrt.locking(fd, msvcrt.LK_NBLCK, (1 << 31) - 1)
            msvcrt.locking(fd, msvcrt.LK_UNLCK, (1 << 31) - 1)
            return False
        except OSError as err:
            return isinstance(err, PermissionError)
    try:
        return FLOCK.unpack(fcntl.fcntl(fd, GET_LOCK, FLOCK.pack(fcntl.F_WRLCK))) != (fcntl.F_UNLCK,)
    except OSError:  # this disk has no locks
        return False


def is_in_use(path: str) -> bool:
    """Reports whether a process has locked a file. The lock of a database also covers its journals."""
    for one in (path, path.rpartition("-")[0]) if path.endswith(("-wal", "-shm", "-journal")) else (path,):
        if os.path.isfile(one):
            if os.name == "nt" and is_refused(lambda: os.close(os.open(one, os.O_RDWR))):  # as Excel does it
                return True
            with contextlib.suppress(OSError), opened(one) as fd:
                if has_lock(fd):
                    return True
    return False


def is_held(path: str) -> bool:
    """Reports whether Windows would refuse to replace or delete a file, because a process has it open."""
    return os.name == "nt" and os.path.isfile(path) and is_refused(lambda: os.rename(path, path))


def is_refused(action: Callable[[], None]) -> bool:
    try:
        action()
        return False
    except PermissionError:
        return True


if hasattr(os, "register_at_fork"):  # not on Windows
    os.register_at_fork(before=guard.acquire, after_in_parent=guard.release, after_in_child=guard.release)
