"""Finds the files that tasks write into a worker's private copy of an application. Under the application's own
workers, they would be in the project. Here, later tasks of the process can read them, and then they are deleted.

It runs after every call, so its work is bounded, however many files the process has collected."""

from __future__ import annotations

import os
import sys

from pytasks._checks.written_files import OWN_PREFIX, listing
from pytasks._source.application import FOLDER

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Container, Dict, Iterable, List, Optional, Set, Tuple

    State = Optional[Tuple[int, int, int]]

MAX_WATCHED = 32  # of files, and of folders
MAX_ENTRIES = 1000  # a folder with more is named instead of its files
EVENTS = {"open": 0, "os.rename": 1}  # with the position of the path in their arguments


class ProjectCopy:
    """The folder that Application.link_files has made. What it contains at first, such as files of the import, is only
    reported when it changes."""

    def __init__(self, root: str, home: str, source: str) -> None:
        """Names in messages are relative to home. source is the node's folder, to which the links lead."""
        self.root, self.home, self.source = root, home, os.path.realpath(source) + os.sep
        self.is_exposed = is_writable(os.path.join(source, FOLDER, "manifest.json"))  # as without a sandbox
        self.opened: Set[str] = set()  # see watch_source
        self.files: Dict[str, State] = {}  # the one that has changed last comes last
        self.folders: Dict[str, Tuple[State, Set[Tuple[str, int]]]] = {root: (None, set())}  # with paths and inodes
        self.changes()

    def watch_source(self) -> None:
        """Notes in opened what Python code writes, if it can write to the node's folder, which is too large to read."""
        def hook(event: str, args: Any) -> None:
            if event in EVENTS:
                self.opened.add(self.target(event, args))

        if self.is_exposed:
            sys.addaudithook(hook)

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
            try:
                os.write(fd, self.note(paths, returned))
            except OSError:
                pass  # the task has closed the descriptor

    def changes(self) -> List[str]:
        """Returns the paths of the files that are new or have changed since the last time."""
        found = [path for path, state in self.files.items() if state_of(path) != state]
        todo = [path for path, (state, _) in self.folders.items() if state_of(path) != state]
        if not found and not todo:
            return found
        while todo:
            self.read_folder(todo.pop(), found, todo)
        for path in found:
            self.files.pop(path, None)
            if os.path.isfile(path):
                self.files[path] = state_of(path)
        self.files = dict(list(self.files.items())[-MAX_WATCHED:])
        if len(self.folders) > MAX_WATCHED:  # keeps those near the top, and of equally deep ones the newest
            for path in sorted(self.folders, key=lambda path: -path.count(os.sep))[:-MAX_WATCHED]:
                del self.folders[path]
        return found

    def read_folder(self, folder: str, found: List[str], todo: List[str]) -> None:
        """Adds the folder's new files to found, and its new folders to todo."""
        known = self.folders.pop(folder)[1] if folder in self.folders else set()
        try:
            # The clock for files is coarse. With a time in the past, a change within the same tick shows, too.
            info = os.lstat(folder)
            os.utime(folder, ns=(info.st_atime_ns, info.st_mtime_ns - 1), follow_symlinks=False)
            state = state_of(folder)
            with os.scandir(folder) as stream:
                own = (entry for entry in stream if not entry.is_symlink() and entry.name != "__pycache__")
                entries = {(entry.path, entry.inode()): entry for _, entry in zip(range(MAX_ENTRIES + 1), own)}
        except OSError:  # a task has removed it, or made it unreadable
            return
        self.folders[folder] = state, set(entries)
        if len(entries) > MAX_ENTRIES:
            return found.append(folder)
        for key in entries.keys() - known:
            if entries[key].is_dir():
                todo.append(key[0])
            elif entries[key].is_file() and not entries[key].name.startswith(OWN_PREFIX):
                found.append(key[0])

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


def state_of(path: str) -> State:
    try:
        info = os.lstat(path)
    except OSError:
        return None
    return info.st_ino, info.st_size, info.st_mtime_ns
