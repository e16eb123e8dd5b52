"""Finds the files that calls have written below a folder, by what is on the disk.

It runs after every call, so its work is bounded, however many files the process has collected."""

from __future__ import annotations

import os
from posix import lstat, scandir  # the originals, which nobody watches

from pytasks._checks.written_files import OWN_PREFIX

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Dict, List, Optional, Set, Tuple

    State = Optional[Tuple[int, int, int]]

MAX_WATCHED = 32  # of files, and of folders
MAX_ENTRIES = 1000  # a folder with more is named instead of its files


class ChangedFiles:
    """What the folder contains at first, such as files of the import, is only reported when it changes."""

    def __init__(self, root: str, exempt: Tuple[str, ...] = ()) -> None:
        """Names that begin with one of exempt do not count."""
        self.exempt = ("__pycache__", *exempt)
        self.files: Dict[str, State] = {}  # the one that has changed last comes last
        self.folders: Dict[str, Tuple[State, Set[Tuple[str, int]]]] = {root: (None, set())}  # with paths and inodes
        self.changes()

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
            info = lstat(folder)
            os.utime(folder, ns=(info.st_atime_ns, info.st_mtime_ns - 1), follow_symlinks=False)
            state = state_of(folder)
            with scandir(folder) as stream:
                own = (entry for entry in stream if not entry.is_symlink() and not entry.name.startswith(self.exempt))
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


def state_of(path: str) -> State:
    try:
        info = lstat(path)
    except OSError:
        return None
    return info.st_ino, info.st_size, info.st_mtime_ns
