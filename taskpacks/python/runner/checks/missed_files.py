"""Notes the files that a call has missed. Only the caller knows whether it has them: see pytasks._checks."""

from __future__ import annotations

import contextlib
import errno
import os
from posix import access, scandir, stat  # the originals, which nobody watches

from pytasks._base.errors import SEND_FOLDER

from .lookups import (
    MACHINE, MAX_PATH, PLAIN, REFUSED, RUNNER, UNRELATED, is_in, library_frames, module_of, opens_to_write,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import FrameType
    from typing import Any, Dict, List, Optional, Tuple

MAX_NOTES = 50  # of each kind
MAX_NAMES = 1000  # in all folders that are compared with the caller's
LEVELS_ABOVE = 2  # code finds the root of its project with Path(__file__).parents
SYSTEM = ("/etc/", "/usr/", "/lib", "/bin/", "/sbin/", "/var/", "/opt/")  # where libraries try many paths
# These functions give the same answer for an empty folder as for none.
INDIFFERENT = (
    "walk", "_walk", "fwalk", "glob", "rglob", "select_from", "_select_from", "realpath", "_joinrealpath", "resolve",
)
WRITERS = ("check_parent_directory",)  # pandas looks for the folder before it writes
FOLDER_HINT = ". Workers have other files than your machine, and no folder %s: " + SEND_FOLDER


class Lookups:
    """The notes of one call."""

    def __init__(self, pack: Any, request: Dict[str, Any]) -> None:
        self.pack, workdir = pack, pack.workdir
        self.copy = pack.folder_copy  # of the caller's folder; None if that has not come along
        self.start = os.path.join(workdir.root, workdir.inside).rstrip(os.sep) if workdir else request["dir"]
        self.root = workdir.root if workdir else self.start
        self.private = request["tmp"], os.environ.get("HOME") or request["tmp"]
        self.secrets = [value for value in request.get("env", {}).values() if value]
        self.room = MAX_NAMES
        self.found: Dict[str, Dict[Any, Any]] = {}  # by kind, then by what makes a note new

    def notes(self) -> Dict[str, Any]:
        named = self.found.pop("named", {})
        for path in [path for path in named if not access(path, os.R_OK)]:  # the others were the command's output
            hint = self.pack.laptop.hint_for(os.path.relpath(path)) if self.pack.laptop else ""
            if hint:
                self.pack.laptop.say("a command has missed a file" + hint)
            else:
                self.found.setdefault("missing", {})[path] = named[path]
        for path, note in self.found.get("missing", {}).items():
            if note.get("even_empty") and access(path, os.F_OK):  # the call has created it
                note["even_empty"] = False
        for kind in "missing", "folders":
            for path, note in self.found.get(kind, {}).items():
                with contextlib.suppress(OSError):  # on a shared disk, the caller has what the call has just created
                    note["inode"] = stat(path).st_ino
        notes: Dict[str, Any] = {kind: list(found.values()) for kind, found in self.found.items() if found}
        if notes and self.copy is not None:
            notes["folder"] = self.copy.path
        return dict(notes, script=self.pack.script) if notes else {}

    def hint_for(self, message: str) -> str:
        """Explains an error about a folder that the call could not write into. A failed @task has no notes."""
        folders = [note.get("relative") for note in self.found.get("folders", {}).values()]
        return next((FOLDER_HINT % folder for folder in folders if folder and folder in message), "")

    def add(self, action: str, args: Any, kwargs: Dict[str, Any], error: Optional[OSError], frame: FrameType) -> None:
        """Takes a call of a watched function. frame has made it."""
        if action == "run":
            command = args[0] if args else kwargs.get("command")
            return self.add_command(command, kwargs.get("cwd"), kwargs.get("env"), frame)
        action, path, denial = examine(self.pack, action, args, kwargs, error, frame)
        if denial:
            kind = "refused" if action in ("write", "remove") else "missing"
            self.keep(kind, path, frame, denial=denial)
        elif not action or action == "remove" and self.copy is not None:
            return
        elif action == "list" and error is None:
            self.add_listing(path, frame, *pattern_in(frame))
        elif action == "write" and error is not None and error.errno == errno.ENOENT:
            self.keep("folders", os.path.dirname(path.rstrip(os.sep)), frame)
        elif action in ("write", "remove"):
            self.keep("refused" if action == "write" else "removed", path, frame)
        else:
            self.add_missing(path, frame)

    def add_missing(self, path: str, frame: FrameType) -> None:
        frames = plain_frames(frame)
        asker = frames[-1].f_back if frames else frame
        if asker is not None and asker.f_code.co_name in WRITERS:
            self.keep("folders", path, frame)
            return
        note = self.keep("missing", path, frame)
        if note is not None and not self.asker(frame):
            note["even_empty"] = not any(
                inner.f_code.co_name in INDIFFERENT or module_of(inner) == "glob" for inner in frames
            )

    def add_listing(self, path: str, frame: FrameType, pattern: str, only_folders: bool) -> None:
        note = self.keep("listed", path, frame, pattern, only_folders)
        if note is None:
            return
        is_outside = "absolute" in note and not self.is_in_copy(path)
        room = 0 if is_outside else self.room  # if such a folder has entries, it is on a shared disk
        with scandir(path) as entries:
            names = sorted(entry.name for _, entry in zip(range(room + 1), entries))
        note.update(names=names, pattern=pattern, only_folders=only_folders)
        if len(names) > room:
            del self.found["listed"][(os.path.abspath(path), pattern, only_folders)]
        else:
            self.room -= len(names)

    def add_command(self, command: Any, cwd: Any, env: Any, frame: FrameType) -> None:
        import fnmatch

        from .commands import names_in

        paths, variables = names_in(command)
        if env is None or "PYTASKS_TASK_ID" in env:  # otherwise, a local command would not inherit them either
            for name in variables:
                if name not in (env or os.environ):
                    self.found.setdefault("variables", {})[name] = name
        for path in paths:
            path = os.path.join(os.fsdecode(cwd or ""), path)
            folder, name = os.path.split(path)
            if "*" in name and access(folder or ".", os.R_OK):
                self.add_listing(folder or ".", frame, fnmatch.translate(name), False)
            elif not access(path, os.R_OK):
                self.keep("named", folder if "*" in name else path, frame)

    def keep(
        self, kind: str, path: str, frame: FrameType, *more: Any, denial: Optional[Dict[str, Any]] = None
    ) -> Optional[Dict[str, Any]]:
        """Adds a note and returns it, unless it is known or of no interest."""
        found = self.found.setdefault(kind, {})
        if len(found) >= MAX_NOTES or not 0 < len(path) <= MAX_PATH:
            return None
        full = os.path.abspath(path)
        key = (full, *more) if more else full
        note = None if key in found else self.place(full, os.path.isabs(path))
        if not note or any(secret in text for text in note.values() for secret in self.secrets):
            return None  # whoever may read the result may not know the secrets
        asker, is_system = self.asker(frame), "absolute" in note and full.startswith(SYSTEM)
        if denial:
            note = dict(denial, absolute=full)
        elif asker in UNRELATED or asker and is_system and not self.is_in_copy(path):
            return None
        found[key] = note
        return note

    def place(self, full: str, is_absolute: bool) -> Dict[str, Any]:
        """Returns what a path may mean to the caller: one that is relative to its working directory, one beside its
        code, or the same."""
        if self.is_in_copy(full) or not is_absolute and self.is_in_copy(os.curdir):
            return {"absolute": self.copy.to_caller(full)}
        if is_in(full, self.root) or not is_absolute and is_in(os.getcwd(), self.root):
            return {"relative": os.path.relpath(full, self.start)}
        if is_in(full, self.pack.folder):
            return {"beside": os.path.relpath(full, self.pack.folder)}
        if full.startswith(MACHINE) or any(is_in(full, folder) for folder in self.private):
            return {}
        above = self.pack.folder
        for _ in range(LEVELS_ABOVE):
            above = os.path.dirname(above)
        return {"beside": os.path.relpath(full, self.pack.folder)} if is_in(full, above) else {"absolute": full}

    def is_in_copy(self, path: str) -> bool:
        return self.copy is not None and self.copy.contains(os.path.abspath(path))

    def asker(self, frame: FrameType) -> str:
        """Returns the library that has chosen a path, or "" if the program has."""
        names = [name for name in map(module_of, library_frames(self.pack, frame)) if name not in PLAIN]
        return next((name for name in names if name in UNRELATED), names[0] if names else "")


def examine(
    pack: Any, action: str, args: Any, kwargs: Dict[str, Any], error: Optional[OSError], frame: FrameType
) -> Tuple[str, str, Dict[str, Any]]:
    """Returns what a call of a watched function has tried, its path, and the result of denied.check. The first is ""
    if the call is of no interest."""
    from . import denied

    path = args[0] if args else kwargs.get("path", kwargs.get("file"))
    is_other_error = error is not None and error.errno != errno.ENOENT and error.errno not in REFUSED
    if isinstance(path, int) or kwargs.get("dir_fd") is not None or is_other_error or is_for_hint(frame):
        return "", "", {}
    path = os.fsdecode("." if path is None else path)
    if action == "open" and opens_to_write(args, kwargs):
        action = "write"
    if action == "test" and access(path, os.R_OK):
        return "", "", {}
    return action, path, denied.check(pack, action, path, error, frame) if error or action == "test" else {}


def is_for_hint(frame: FrameType) -> bool:
    """Reports whether the runner itself looks at a path, to explain an error."""
    frames = plain_frames(frame)
    asker = frames[-1].f_back if frames else frame
    return asker is not None and asker.f_globals.get("__name__") == RUNNER + ".base.errors"


def plain_frames(frame: Optional[FrameType]) -> List[FrameType]:
    """Returns the frames between a watched function and the code that has chosen the path."""
    frames: List[FrameType] = []
    while frame is not None and module_of(frame) in PLAIN:
        frames.append(frame)
        frame = frame.f_back
    return frames


def pattern_in(frame: Optional[FrameType]) -> Tuple[str, bool]:
    """Returns the regular expression for the names that a glob wants from a folder, and whether it wants only folders.
    Other code wants everything. The variables are those of glob and pathlib in several versions of Python."""
    for frame in plain_frames(frame):
        function, scope = frame.f_code.co_name, frame.f_locals
        if function in ("_glob1", "_glob2"):
            import fnmatch

            return fnmatch.translate(os.fsdecode(scope["pattern"])), bool(scope["dironly"])
        if function == "_iterate_directories" or function == "select_recursive_step" and scope.get("dir_only"):
            return "", True
        if function in ("_select_from", "select_wildcard"):
            scope = getattr(scope.get("self"), "__dict__", {}) if function == "_select_from" else scope
            compiled = getattr(scope.get("match"), "__self__", None)
            return getattr(compiled, "pattern", ""), bool(scope.get("dironly") or scope.get("dir_only"))
    return "", False
