"""Asks the kernel which files of the caller's folder are opened. Native code, such as that of Polars, bypasses the
functions that checks/watcher.py sees."""

from __future__ import annotations

import ctypes
import os
import struct
import sys
from posix import scandir  # the original, which nobody watches
from typing import Dict, Iterator, Optional, Tuple

from ..base.reads import MAX_PATHS

IN_OPEN, IN_Q_OVERFLOW, IN_ISDIR = 0x20, 0x4000, 0x40000000
EVENT = struct.Struct("iIII")  # see inotify(7)
UNWATCHED = "/./././"  # in front of a path, so that no call of a named run depends on it: see reads.go
MAX_FOLDERS = 1000  # all programs of the node's user share a limit for watches, which may be as low as 8,192


class Opened:
    def __init__(self, root: str) -> None:
        self.root, self.fd = root, -1
        self.folders: Dict[int, str] = {}  # by the number of their watch
        self.found: Dict[str, bool] = {}  # whether each is a folder
        if sys.platform == "linux":
            libc = ctypes.CDLL(None)
            self.fd = libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
            for folder, _ in entries(root, only_folders=True):
                number = libc.inotify_add_watch(self.fd, os.fsencode(folder), IN_OPEN)
                self.folders[number] = folder
                if number < 0 or len(self.folders) > MAX_FOLDERS:
                    self.close()
                    break
            self.read(keeps=False)

    def read(self, keeps: bool = True) -> None:
        """Takes the events so far. Those between the import and the first call are from the node."""
        while self.fd >= 0:
            try:
                data, at = os.read(self.fd, 1 << 16), 0
            except BlockingIOError:
                return
            except OSError:  # the program has closed it
                self.fd = -1
                return
            while keeps and at < len(data):
                number, mask, _, size = EVENT.unpack_from(data, at)
                at += EVENT.size + size
                if mask & IN_Q_OVERFLOW:
                    return self.close()
                name = os.fsdecode(data[at - size:at].rstrip(b"\0"))
                path = os.path.join(self.folders[number], name)
                if name and mask & IN_OPEN and path not in sys.path:  # imports list those, and the root
                    self.found[path] = bool(mask & IN_ISDIR)

    def close(self) -> None:
        fd, self.fd = self.fd, -1
        if fd >= 0:
            os.close(fd)


def read_so_far(opened: Optional[Opened], root: str) -> Dict[str, bool]:
    """Returns the paths that may have been read, and whether each is a folder. Without the kernel's help, those are all
    paths, or more than MAX_PATHS."""
    if opened is not None:
        opened.read()
        if opened.fd >= 0:
            return opened.found
    return {path: is_folder for (path, is_folder), _ in zip(entries(root), range(MAX_PATHS + 1))}


def entries(root: str, only_folders: bool = False) -> Iterator[Tuple[str, bool]]:
    todo = [root]
    while todo:
        yield (folder := todo.pop()), True
        try:
            with scandir(UNWATCHED + folder) as inside:
                for entry in inside:
                    if entry.is_dir(follow_symlinks=False):
                        todo.append(os.path.join(folder, entry.name))
                    elif not only_folders:
                        yield os.path.join(folder, entry.name), False
        except OSError:
            pass  # the program cannot list it either
