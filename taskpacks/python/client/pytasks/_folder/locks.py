"""Opens the user's files without disturbing the locks of fcntl(2), on which databases such as SQLite rely.

A process loses these locks when it closes any descriptor of their file. So ours stay open while the file is locked."""

from __future__ import annotations

import contextlib
import fcntl
import os
import struct
import sys
import threading
from typing import Dict, Iterator, List, Tuple

READ = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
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
    if not has_lock(fd):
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
    try:
        return FLOCK.unpack(fcntl.fcntl(fd, GET_LOCK, FLOCK.pack(fcntl.F_WRLCK))) != (fcntl.F_UNLCK,)
    except OSError:  # this disk has no locks
        return False


def is_in_use(path: str) -> bool:
    """Reports whether a process has locked a file. The lock of a database also covers its journals."""
    for one in (path, path.rpartition("-")[0]) if path.endswith(("-wal", "-shm", "-journal")) else (path,):
        if os.path.isfile(one):
            with contextlib.suppress(OSError), opened(one) as fd:
                if has_lock(fd):
                    return True
    return False


os.register_at_fork(before=guard.acquire, after_in_parent=guard.release, after_in_child=guard.release)
