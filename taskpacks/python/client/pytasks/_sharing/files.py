"""A call has the folder as it was when the call was sent, and its own files arrive when it ends. Locks and queues order
neither. This file finds the calls that rely on them for that."""

from __future__ import annotations

import collections
import contextlib
import os
from typing import Any

from .._base import patches, runtime
from .._base.conventions import is_inside
from .._base.notices import tell

MAX_SEARCHED = 1 << 20  # so many bytes of a message are searched for the names of files
MAX_LOOKS = 1000  # of a task, and a hundred times as many of a pool
WAITS = ("acquire", "wait", "join", "get", "get_nowait", "__getattribute__", "__getitem__")  # or hear from others
UNORDERED = "calls have appended to %s. Their lines are in the order in which they have ended, not that of their locks"
STALE = (
    "a call has looked at %s after it had waited for a lock, a queue or an event, and that has changed meanwhile. Each"
    " call has its own copy of the folder, so the result may be wrong: pass the content through the shared object, or"
    " run this pool on one machine"
)


def names_file(segment: bytes) -> bool:
    """Reports whether a pickle has the path of a file that has been written since this worker began."""
    import pickletools

    copy = runtime.folder_copy()
    if copy is None:
        return False
    with contextlib.suppress(ValueError):  # at the end of what is searched
        for _, text, _ in pickletools.genops(segment[:MAX_SEARCHED]):
            path = copy.inward.of_value(text) if copy.inward and type(text) is str else text
            if type(path) is str and os.path.isfile(path) and os.path.getmtime(path) >= runtime.started:
                return True
    return False


def in_folder(path: Any) -> str:
    """Returns a path relative to the folder, or "" for anything else."""
    full = os.path.abspath(os.fsdecode(path)) if isinstance(path, (str, bytes, os.PathLike)) else ""
    root = runtime.folder_copy().root
    return os.path.relpath(full, root) if full and is_inside(full, root) and "__pycache__" not in full else ""


class Looks:
    """On a worker: the paths in the folder that a task has looked at since it first waited for a shared object."""

    def __init__(self) -> None:
        self.paths: dict[str, str] | None = None  # how it has first used each: "read", "list", "write" or "append"
        self.knows_turn = False  # it has got more than a lock, so the order of its appends may matter
        self.has_rewritten = False  # it has opened a file of the program for writing, or named a new one
        self.is_installed = False

    def install(self) -> None:
        if not self.is_installed and runtime.folder_copy() is not None:
            self.is_installed = True
            patches.add_audit_hook(self.audit)
            patches.wrap(os, "stat", self.stat)

    def note(self, method: str) -> None:
        """Takes an operation that has returned."""
        if method in WAITS:
            self.paths, self.knows_turn = self.paths or {}, self.knows_turn or method != "acquire"

    def audit(self, event: str, args: Any) -> None:
        if event == "open":
            how = "write" if args[2] & (os.O_WRONLY | os.O_TRUNC) else "read"
            self.add(args[0], "append" if args[2] & os.O_APPEND and self.knows_turn else how)
            if args[2] & (os.O_WRONLY | os.O_RDWR) and in_folder(args[0]) and os.path.lexists(args[0]):
                self.has_rewritten = True
        elif event in ("os.listdir", "os.scandir", "sqlite3.connect"):
            self.add(args[0] or ".", "read" if event == "sqlite3.connect" else "list")

    def stat(self, original: Any, path: Any, *args: Any, **kwargs: Any) -> Any:
        self.add(path, "read")
        return original(path, *args, **kwargs)

    def add(self, path: Any, how: str) -> None:
        paths = self.paths
        if paths is not None and len(paths) < MAX_LOOKS and (name := in_folder(path)):
            paths.setdefault(name, how)

    def take(self) -> dict[str, str]:
        paths, self.paths, self.knows_turn, self.has_rewritten = self.paths or {}, None, False, False
        return {path: how for path, how in paths.items() if how != "write"}


looks = Looks()


def check_looks(root: str, looked: list[tuple[str, str, float]]) -> None:
    """Runs in the program when a pool's calls have ended. looked has each path, its use, and when its call was sent."""
    appended = collections.Counter(path for path, how, _ in looked if how == "append")
    if len(appended) < sum(appended.values()):
        tell(UNORDERED % appended.most_common(1)[0][0])
    for path, how, sent in (one for one in looked if one[1] != "append"):
        with contextlib.suppress(OSError):
            full = os.path.join(root, path)
            info = os.stat(full)
            if max(info.st_mtime, info.st_ctime) > sent and (how == "list" or not os.path.isdir(full)):
                return tell(STALE % path)
