"""Finds the files that a call has written in its working directory and not returned. The node deletes them, while the
same code would have left them on the caller's machine."""

from __future__ import annotations

import os
import time

from .._base.errors import SEND_FOLDER

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Iterator, List, Optional, Sequence, Set

    from .._program.workdir import WorkingDirectory

MAX_NAMES = 20  # in a message
MAX_ENTRIES = 10_000  # how many files and folders are looked at after a call
OWN_PREFIX = ".pytasks-"  # starts the names of the runner's own files

# How old the change time of a folder must be before we rely on it. Some file systems store only whole seconds.
TIMESTAMP_SLACK_NS = 2_000_000_000
# The same for a time with a fraction of a second. Such clocks tick at least every 16 ms.
FINE_TIMESTAMP_SLACK_NS = 50_000_000


class WrittenFiles:
    """Watches the working directories of a worker's calls."""

    def __init__(self) -> None:
        self._folder = ""
        self._workdir: Optional[WorkingDirectory] = None
        self.returned_paths: Set[str] = set()
        self._empty_at = 0  # the folder is empty if it still has this change time
        self._changed_at = 0  # the last change time that _is_settled got
        self._seen_at = 0  # when it first got that time

    def start_call(self, folder: str, workdir: Optional[WorkingDirectory]) -> None:
        """folder is the call's empty folder. If there is a workdir, the call starts there instead."""
        if folder != self._folder:
            self._folder, self._empty_at = folder, 0
        self._workdir = workdir
        self.returned_paths.clear()

    def returned(self, path: str) -> None:
        """Records that the caller gets this file."""
        self.returned_paths.add(os.path.realpath(path))

    def names(self) -> List[str]:
        """Returns the sorted paths of the files, relative to where the call started. It stops after MAX_NAMES + 1."""
        try:
            if self._workdir:
                root = self._workdir.root
                start = os.path.join(root, self._workdir.inside)
                new = [os.path.join(root, path) for path in self._workdir.written()]
            else:
                start, new = self._folder, self._entries()
        except OSError:  # the call has removed the folder, or made it unreadable
            return []
        if not new:
            return new
        names = []
        for path in files_in(new):
            if os.path.realpath(path) not in self.returned_paths:
                names.append(os.path.relpath(path, start))
                if len(names) > MAX_NAMES:
                    break
        return sorted(names)

    def log(self, fd: int, names: Optional[List[str]] = None) -> None:
        """Names the files in the task's log, to which fd leads. names is the result of that method, if it is known."""
        names = self.names() if names is None else names
        if names:
            text = "pytasks: the task wrote files that it did not return, so they are deleted: %s. " % listing(names)
            write_log(fd, (text + "To keep a file, return pytasks.File(path).\n").encode())

    def _entries(self) -> List[str]:
        """Returns the paths in the folder. Most calls write nothing, and a stat is faster than reading the folder."""
        changed_at = os.stat(self._folder).st_ctime_ns
        if changed_at == self._empty_at:
            return []
        settled = self._is_settled(changed_at)
        names = os.listdir(self._folder)
        if not names and settled:
            self._empty_at = changed_at
        return [os.path.join(self._folder, name) for name in names]

    def _is_settled(self, changed_at: int) -> bool:
        """Reports whether any further change of the folder gets another change time. It measures the age with this
        machine's clock alone, because that of a file server may differ."""
        now = time.monotonic_ns()
        if changed_at != self._changed_at:
            self._changed_at, self._seen_at = changed_at, now
        return now - self._seen_at > (FINE_TIMESTAMP_SLACK_NS if changed_at % 10**9 else TIMESTAMP_SLACK_NS)


def files_in(paths: List[str]) -> Iterator[str]:
    """Yields the regular files among paths and below them. It follows no links."""
    todo = sorted(paths, reverse=True)
    for _ in range(MAX_ENTRIES):
        if not todo:
            return
        path = todo.pop()
        if os.path.basename(path).startswith(OWN_PREFIX) or os.path.islink(path):
            continue
        if os.path.isfile(path):
            yield path
            continue
        try:
            todo += [os.path.join(path, name) for name in sorted(os.listdir(path), reverse=True)]
        except OSError:
            pass  # a socket, a named pipe or an unreadable folder


def write_log(fd: int, line: bytes) -> None:
    try:
        os.write(fd, line)
    except OSError:
        pass  # the task has closed the descriptor


def listing(names: Sequence[str]) -> str:
    """Joins names for a message of one line."""
    shown = [name if name.isprintable() else ascii(name) for name in names[:MAX_NAMES]]
    return ", ".join(shown) + (" and more" if len(names) > MAX_NAMES else "")


def message(names: Sequence[str], function: str) -> str:
    """Tells the program that a function has written these files on a node."""
    return "%s wrote files on a node of the cluster, where they were deleted after the call: %s. To keep them, %s" % (
        function, listing(names), SEND_FOLDER,
    )
