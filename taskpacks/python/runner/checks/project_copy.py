"""Finds the files that tasks write into a worker's private copy of an application. Under the application's own
workers, they would be in the project. Here, later tasks of the process can read them, and then they are deleted."""

from __future__ import annotations

import os

from pytasks._base import patches
from pytasks._checks.written_files import listing, write_log
from pytasks._source.application import FOLDER

from .changed_files import ChangedFiles

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Container, Iterable, Set

EVENTS = {"open": 0, "os.rename": 1}  # with the position of the path in their arguments


class ProjectCopy(ChangedFiles):
    """The folder that Application.link_files has made."""

    def __init__(self, root: str, home: str, source: str) -> None:
        """Names in messages are relative to home. source is the node's folder, to which the links lead."""
        self.root, self.home, self.source = root, home, os.path.realpath(source) + os.sep
        self.is_exposed = is_writable(os.path.join(source, FOLDER, "manifest.json"))  # as without a sandbox
        self.opened: Set[str] = set()  # see watch_source
        super().__init__(root)

    def watch_source(self) -> None:
        """Notes in opened what Python code writes, if it can write to the node's folder, which is too large to read."""
        def hook(event: str, args: Any) -> None:
            if event in EVENTS:
                self.opened.add(self.target(event, args))

        if self.is_exposed:
            patches.add_audit_hook(hook)

    def target(self, event: str, args: Any) -> str:
        """Returns the real path of the project's file to which one of the audit EVENTS writes, or ""."""
        if event == "open" and not args[2] & (os.O_WRONLY | os.O_RDWR):
            return ""
        try:
            path = os.path.realpath(os.fsdecode(args[EVENTS[event]]))
        except (OSError, TypeError, ValueError):  # for example, this is a descriptor
            return ""
        is_inside = path.startswith(self.root + os.sep) or self.is_exposed and path.startswith(self.source)
        return path if is_inside and "__pycache__" not in path else ""

    def log(self, fd: int, returned: Container[str]) -> None:
        """Names what was written since the last time in the log to which fd leads."""
        paths = self.changes()
        while self.opened:
            paths.append(self.opened.pop())
        if paths:
            write_log(fd, self.note(paths, returned))

    def note(self, paths: Iterable[str], returned: Container[str] = (), who: str = "the task") -> bytes:
        """Returns the line for a log, or nothing. returned has the real paths of the files that the caller gets."""
        lost = (path for path in paths if path not in returned and os.path.exists(path))
        names = {os.path.relpath(path.replace(self.source, self.root + os.sep, 1), self.home) for path in lost}
        if not names:
            return b""
        return (
            "pytasks: %s wrote to a private copy of the project, which the node will delete: %s. "
            "To keep a file, write it to a shared disk that --task-write allows, or to a storage service.\n"
            % (who, listing(sorted(names)))
        ).encode()


def is_writable(path: str) -> bool:
    try:
        os.close(os.open(path, os.O_WRONLY))  # os.access does not know about the sandbox
    except OSError:
        return False
    return True
