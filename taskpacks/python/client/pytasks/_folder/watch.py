"""Asks Linux what has changed in a folder, so that a loop of calls does not look at all files for each call."""

from __future__ import annotations

import contextlib
import os
import struct
import sys
from typing import Any, Dict, Optional, Set

from . import locks
from .format import MAX_BLOCK

# See inotify(7).
MODIFY, ATTRIB, CLOSE_WRITE, OPEN, MOVED_FROM, MOVED_TO, CREATE, DELETE = 0x2, 0x4, 0x8, 0x20, 0x40, 0x80, 0x100, 0x200
DELETE_SELF, MOVE_SELF, OVERFLOW, DONT_FOLLOW, ISDIR = 0x400, 0x800, 0x4000, 0x2000000, 0x40000000
CHANGES = MODIFY | ATTRIB | CLOSE_WRITE | MOVED_FROM | MOVED_TO | CREATE | DELETE
EVENT = struct.Struct("iIII")  # the watch, the mask, a cookie, and the length of the name that follows


class Watch:
    """It does not see what other machines write, nor writes through a name outside of the folder."""

    def __init__(self, root: str) -> None:
        self.root = root
        self.prefixes: Dict[int, str] = {}  # by watch
        self.mapped: Set[str] = set()  # the files that this process can change through its memory, without any event
        self.fd = -1  # unless it works
        if sys.platform == "linux":
            with contextlib.suppress(ImportError, OSError, AttributeError):
                import ctypes

                self.libc: Any = ctypes.CDLL(None)
                self.fd = self.libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        self.find_mapped()

    def close(self) -> None:
        fd, self.fd = self.fd, -1
        if fd >= 0:
            os.close(fd)

    def add(self, prefix: str) -> None:
        """Watches a folder. Call it before you list that."""
        if self.fd >= 0:
            path = os.fsencode(self.root + "/" + prefix)
            watch = self.libc.inotify_add_watch(self.fd, path, CHANGES | OPEN | DELETE_SELF | MOVE_SELF | DONT_FOLLOW)
            if watch >= 0:
                self.prefixes[watch] = prefix
            elif os.access(path, os.R_OK):  # the system allows no more
                self.close()

    def take(self) -> Optional[Set[str]]:
        """Returns the paths that may have changed since the last time, or None if any may have."""
        paths: Set[str] = set()
        is_complete, has_opened = self.fd >= 0, self.fd < 0
        with contextlib.suppress(BlockingIOError):
            while self.fd >= 0:
                events, at = os.read(self.fd, 1 << 16), 0
                while at < len(events):
                    watch, mask, _, length = EVENT.unpack_from(events, at)
                    at += EVENT.size + length
                    has_opened = has_opened or not mask & ISDIR
                    if mask & (OVERFLOW | DELETE_SELF | MOVE_SELF) or mask & ISDIR and mask & (MOVED_FROM | ATTRIB):
                        is_complete = False
                    elif mask & CHANGES and length and watch in self.prefixes:
                        paths.add(self.prefixes[watch] + os.fsdecode(events[at - length:at].rstrip(b"\0")))
        if has_opened:
            self.find_mapped()
        return paths | self.mapped if is_complete else None

    def find_mapped(self) -> None:
        with contextlib.suppress(OSError), open("/proc/self/maps", "rb") as file:
            text, inside = file.read(), os.fsencode(" " + self.root + "/")
            lines = [line for line in text.splitlines() if b" rw-s " in line] if inside in text else []
            self.mapped = {os.fsdecode(line.partition(inside)[2]) for line in lines if inside in line}


def will_show_writes(path: str) -> bool:
    """Takes a mapped file that is about to be read, and reports whether the next write will change its time. Only the
    first write to a clean page does, so this saves the pages, unless it is cheaper to read the file each time."""
    with contextlib.suppress(OSError), locks.opened(path) as fd, open("/proc/self/mountinfo", "rb") as mounts:
        info = os.fstat(fd)
        device = b" %d:%d " % (os.major(info.st_dev), os.minor(info.st_dev))
        if info.st_size > MAX_BLOCK and not any(device in line and b" - tmpfs " in line for line in mounts):
            os.fsync(fd)
            return True
    return False
