"""Finds the files that processes have open. One that writes to a file would miss a new file in its place."""

from __future__ import annotations

import contextlib
import glob
import os
import signal
import sys
from typing import Optional, Set, Tuple

from .. import locks

Inodes = Set[Tuple[int, int]]  # with their devices


class Writers:
    """It looks at the processes only once."""

    def __init__(self, may_be_slow: bool) -> None:
        """Without /proc, it takes lsof a second to find other processes' files."""
        self.may_be_slow = may_be_slow
        self.others: Optional[Inodes] = None
        self.own: Optional[Inodes] = None

    def has(self, full: str, info: os.stat_result) -> bool:
        """Reports whether another process has a file open for writing, or mapped."""
        if os.name == "nt" or has_no_writer(full):
            return False
        if self.others is None:
            self.others = of_proc() if os.path.isdir("/proc/self") else of_lsof() if self.may_be_slow else set()
        return (info.st_dev, info.st_ino) in self.others

    def is_open_here(self, info: os.stat_result) -> bool:
        """Reports whether this process has a file open in any way, as a connection of SQLite does."""
        if self.own is None:
            self.own = set()
            for name in os.listdir("/dev/fd") if os.name != "nt" and os.path.isdir("/dev/fd") else ():
                with contextlib.suppress(OSError):
                    other = os.fstat(int(name))
                    self.own.add((other.st_dev, other.st_ino))
        return (info.st_dev, info.st_ino) in self.own


def has_no_writer(full: str) -> bool:
    """Linux grants a lease only for such a file. A refusal proves nothing, because some disks have no leases."""
    if sys.platform == "linux":
        import fcntl

        with contextlib.suppress(OSError), locks.opened(full) as fd:
            fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)  # or a writer that comes now would end this process
            fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK)
            fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
            return True
    return False


def of_proc() -> Inodes:
    paths = []
    for process in set(glob.glob("/proc/[0-9]*")) - {"/proc/" + os.readlink("/proc/self")}:
        for link in glob.glob(process + "/fd/*"):
            with contextlib.suppress(OSError):
                paths += [link] if os.lstat(link).st_mode & 0o200 and os.readlink(link).startswith("/") else []
        with contextlib.suppress(OSError), open(process + "/maps", "rb") as maps:
            paths += [os.fsdecode(line[line.find(b" /") + 1:-1]) for line in maps if b" rw-s " in line]
    found = set()
    for path in paths:
        with contextlib.suppress(OSError):
            info = os.stat(path)
            found.add((info.st_dev, info.st_ino))
    return found


def of_lsof() -> Inodes:
    import subprocess

    found, fields = set(), {}
    with contextlib.suppress(OSError):
        for line in subprocess.run(["lsof", "-nPwF", "faDi"], capture_output=True, text=True).stdout.splitlines():
            fields[line[0]] = line[1:]
            if line[0] == "i" and fields.get("a") in ("w", "u") and fields["p"] != str(os.getpid()):
                with contextlib.suppress(KeyError, ValueError):  # it is no file
                    found.add((int(fields.pop("D"), 16), int(fields["i"])))
    return found
