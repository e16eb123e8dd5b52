"""The working directory of a script that includes files, so that open("data.csv") works as on the author's machine.

It has copies, because a task may change them, and a link would lead to the files of all workers. A worker copies them
once. Before each call, it undoes what the last one has changed."""

from __future__ import annotations

import os

from .._base.errors import SEND_FOLDER

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Dict, List, Optional, Set, Tuple

# The time of the copies. It is in the past, so that it changes with every write, however coarse the clock for files is.
COPIED_AT = 1_000_000_000


def open_for(folder: str, script: str, listed: object) -> Optional[WorkingDirectory]:
    """Creates and enters the working directory of a script. Returns None if its manifest has listed no files."""
    if not isinstance(listed, list):
        return None
    paths = [os.path.normpath(path) for path in listed if isinstance(path, str)]
    paths = [path for path in paths if path.split(os.sep)[0] not in ("", "..")]
    return WorkingDirectory(folder, paths, os.path.dirname(script)) if paths else None


class WorkingDirectory:
    """A folder with copies of some files of a pack."""

    def __init__(self, source: str, paths: List[str], inside: str) -> None:
        """paths are those of the files below source. inside is the folder there in which the code starts."""
        self.source, self.paths, self.inside = source, paths, inside
        self.folders = {""}
        for path in [inside] + [os.path.dirname(path) for path in paths]:
            while path not in self.folders:
                self.folders.add(path)
                path = os.path.dirname(path)
        self.parent, self.count = os.getcwd(), 0
        self.create()

    def create(self) -> None:
        self.count += 1
        self.root = os.path.join(self.parent, "files-%d" % self.count)
        self.copies: Dict[str, Tuple[int, ...]] = {}  # the state of each unchanged copy, by path
        self.kept: Set[str] = set()  # what the import has created or changed
        self.found: Optional[List[str]] = None  # what written has returned since the last reset
        self.fill()

    def fill(self) -> None:
        """Copies the files that are missing, and enters the folder."""
        for path in sorted(self.folders):
            os.makedirs(os.path.join(self.root, path), exist_ok=True)
        for path in self.paths:
            if path not in self.copies and path not in self.kept:
                self.copies[path] = copy(os.path.join(self.source, path), os.path.join(self.root, path))
        os.chdir(os.path.join(self.root, self.inside))

    def keep_changes(self) -> None:
        """Keeps what the import of the script has written, for all calls: its modules may need it."""
        self.kept = set(self.find_changes())

    def written(self) -> List[str]:
        """Returns the paths of the entries that the call has created or changed. The next reset uses the same list."""
        self.found = None  # in case this fails
        self.found = [path for path in self.find_changes() if path not in self.kept]
        return self.found

    def reset(self) -> None:
        """Undoes the changes of the last call, and enters the folder."""
        try:
            for path in self.written() if self.found is None else self.found:
                remove(os.path.join(self.root, path))
            self.found = None
            self.fill()
        except OSError:  # for example, the call has made a folder unreadable
            self.create()

    def find_changes(self) -> List[str]:
        """Returns the paths of new and changed entries. It removes changed and missing files from copies."""
        changes, unchanged, todo = [], {}, [""]
        while todo:
            folder = todo.pop()
            for entry in list(os.scandir(os.path.join(self.root, folder))):
                path = folder + os.sep + entry.name if folder else entry.name
                if path in self.folders and entry.is_dir(follow_symlinks=False):
                    todo.append(path)
                elif self.copies.get(path) == state_of(entry.stat(follow_symlinks=False)):
                    unchanged[path] = self.copies[path]
                else:
                    changes.append(path)
        self.copies = unchanged
        return changes


def state_of(info: os.stat_result) -> Tuple[int, ...]:
    return info.st_ino, info.st_mode, info.st_size, info.st_mtime_ns, info.st_ctime_ns


def copy(source: str, target: str) -> Tuple[int, ...]:
    """Copies a file, and returns the state of the copy. Importing shutil would take longer than most copies."""
    with open(source, "rb") as old, open(target, "xb") as new:
        while piece := old.read(1 << 20):
            new.write(piece)
    os.utime(target, (COPIED_AT, COPIED_AT))
    return state_of(os.lstat(target))


def remove(path: str) -> None:
    if os.path.isdir(path) and not os.path.islink(path):
        import shutil

        shutil.rmtree(path)
    else:
        os.remove(path)


def missing_file_note(err: BaseException, folders: List[str], script: str) -> str:
    """Explains why the code could not open a file by a relative path. Returns "" for other errors. folders are those
    in which the pack may have the file."""
    path = getattr(err, "filename", None)
    if not isinstance(err, FileNotFoundError) or not isinstance(path, str) or os.path.isabs(path):
        return ""
    if path and any(os.path.exists(os.path.join(folder, path)) for folder in folders):
        return "The pack has %s, but not in the working directory of a task: use a path relative to __file__.\n" % path
    if script:
        return "If %s is on your machine, %s.\n" % (path, SEND_FOLDER)
    return ""
