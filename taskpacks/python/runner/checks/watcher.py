"""Watches the functions with which a script looks at files and environment variables, and starts commands.

os.path.exists, glob, or code that catches an OSError would otherwise give another answer than on the caller's machine,
and nobody would know. Every worker imports this file, so the rest is in missed_files.py, missed_variables.py and
denied.py."""

from __future__ import annotations

import builtins
import io
import os
import sys

from pytasks._base import patches, runtime

from .outside import OutsideWrites

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import FrameType
    from typing import Any, Dict, Iterator, Optional

    from .missed_files import Lookups
    from .missed_variables import Missed

# What each function of os does with its first argument.
ACTIONS = {
    "stat": "read", "lstat": "read", "access": "test", "listdir": "list", "scandir": "list", "open": "open",
    "mkdir": "write", "unlink": "remove", "remove": "remove", "system": "run",
}
# Modules that look up only the environment variables that they are told to. Other libraries probe for their own.
READERS = frozenset((
    "os", "collections", "_collections_abc", "posixpath", "string", "decouple", "environ", "environs", "envparse",
    "omegaconf",
))
SETTINGS = ("pydantic.env_settings", "pydantic.v1.env_settings", "pydantic_settings.main")  # these have BaseSettings


class DenialWatcher:
    """Watches only for paths that the node denies. An installed pack does not expect the files of its callers."""

    def __init__(self, pack: Any) -> None:
        self.pack = pack
        for name, action in ACTIONS.items():
            patches.wrap(os, name, self.watch, action)
        for module in builtins, io:
            patches.wrap(module, "open", self.watch, "open")

    def watch(self, action: str, original: Any, /, *args: Any, **kwargs: Any) -> Any:
        if action == "run":
            self.note(action, args, kwargs)
        try:
            result = original(*args, **kwargs)
        except OSError as err:
            self.note(action, args, kwargs, err)
            raise
        if action == "list" or action == "test" and not result or action == "remove" and self.pack.workdir:
            self.note(action, args, kwargs)
        return result

    def note(self, action: str, args: Any, kwargs: Dict[str, Any], error: Optional[OSError] = None) -> None:
        if error is None and action != "test":
            return
        try:
            if args and isinstance(args[0], str) and os.path.normpath(args[0]).startswith(self.pack.folder + os.sep):
                return  # each start misses some files there, and none is denied
            from .missed_files import examine

            examine(self.pack, action, args, kwargs, error, patches.caller())
        except Exception:
            pass  # the code must get the outcome of its own call, even if it has replaced parts of os


class Watcher(DenialWatcher):
    """Takes the notes for the caller of a script."""

    def __init__(self, pack: Any) -> None:
        self.request: Optional[Dict[str, Any]] = None  # of the running call
        self.lookups: Optional[Lookups] = None  # None until the call has done something worth a note
        self.missed: Optional[Missed] = None  # the same for environment variables
        self.outside: Optional[OutsideWrites] = None  # None until the first call
        super().__init__(pack)
        patches.wrap_on_import("subprocess", "Popen._execute_child", self.watch_child)
        variables = Variables(getattr(os.environ, "_data"))
        variables.watcher = self
        for environ in os.environ, os.environb:
            patches.replace(environ, "_data", variables)
        for name in SETTINGS:
            patches.wrap_on_import(name, "BaseSettings.__init__", self.watch_settings)

    def start(self, request: Dict[str, Any]) -> None:
        self.outside = self.outside or OutsideWrites(request, bool(self.pack.workdir))
        self.request, self.lookups, self.missed = request, None, None
        if self.pack.laptop:
            self.pack.laptop.notes = set()

    def take(self, continues: bool = False) -> Dict[str, Any]:
        """Returns the new notes for pytasks._checks.missed. Unless the call continues, it stops watching."""
        request, lookups, self.request, self.lookups = self.request, self.lookups, None, None
        notes = lookups.notes() if lookups else {}
        outside = self.outside.take(request) if self.outside and request else None
        if outside:
            notes["outside"] = outside
        missed, self.missed = self.missed, None
        if missed and missed.found:
            notes["environment"] = missed.found
        left_out = sys.modules.get("_pytasks_runner.base.left_out")  # only with the packages of a caller
        if left_out and left_out.for_caller:
            notes["packages"] = sorted(left_out.for_caller)
            left_out.for_caller.clear()
        if self.pack.laptop and self.pack.laptop.notes:
            notes["laptop"] = sorted(self.pack.laptop.notes)
        if self.pack.generators and not continues:
            streams, self.pack.generators = self.pack.generators.used(), None
            notes.update({"streams": streams} if streams else {})
        if runtime.checks:
            runtime.checks[:] = [check for check in runtime.checks if not check()]
        if runtime.notices:
            notes["notices"] = sorted(runtime.notices)
        self.request = request if continues else None
        return notes

    def note(self, action: str, args: Any, kwargs: Dict[str, Any], error: Optional[OSError] = None) -> None:
        request = self.request
        if request is None:
            return
        try:
            from .missed_files import Lookups

            lookups = self.lookups = self.lookups or Lookups(self.pack, request)
            lookups.add(action, args, kwargs, error, patches.caller())
        except Exception:
            pass  # as above

    def note_variable(self, frame: Optional[FrameType], name: Any = None, settings: Any = None) -> None:
        """Takes the name of a missing variable, or the class and the arguments of a BaseSettings. Without either, the
        code reads all variables."""
        request, is_removed = self.request, False
        if request is None:
            return
        try:
            while frame is not None and frame.f_globals.get("__name__", "").partition(".")[0] in READERS:
                if self.pack.modules.contains(frame.f_globals.get("__file__")):
                    break
                is_removed, frame = frame.f_code.co_name == "pop", frame.f_back
            if frame is None or not self.is_program(frame):
                return
            if self.missed is None:
                from .missed_variables import Missed

                self.missed = Missed(self.pack, request)
            if name is not None:
                self.missed.add_name(os.fsdecode(name), frame, is_removed)
            elif settings is not None:
                self.missed.add_settings(settings[0], settings[1], frame)
            else:
                self.missed.add_search(frame)
        except Exception:
            pass  # as in note

    def is_program(self, frame: FrameType) -> bool:
        scope = frame.f_globals
        if scope.get("__name__", "").partition(".")[0] == __name__.partition(".")[0]:
            return frame.f_code.co_name == "run_call"  # as with submit(os.getenv, name)
        is_pickled = "__spec__" not in scope  # a function that has travelled by value is in no module
        return is_pickled or bool(self.pack.modules.contains(scope.get("__file__")))

    def watch_settings(self, original: Any, settings: Any, /, *args: Any, **kwargs: Any) -> None:
        self.note_variable(patches.caller(), settings=(type(settings), kwargs))
        original(settings, *args, **kwargs)

    def watch_child(self, original: Any, popen: Any, *args: Any, **kwargs: Any) -> Any:
        if len(args) > 6:
            self.note("run", args[:1], {"cwd": args[5], "env": args[6]})
        return original(popen, *args, **kwargs)


class Variables(dict):  # type: ignore[type-arg]
    """Replaces the dict inside os.environ, so that finding a variable runs none of our code."""

    watcher: Watcher

    def __missing__(self, name: bytes) -> bytes:
        self.watcher.note_variable(sys._getframe().f_back, name)
        raise KeyError(name)

    def __iter__(self) -> Iterator[bytes]:
        self.watcher.note_variable(sys._getframe().f_back)
        return super().__iter__()

    def __reduce__(self) -> Any:
        return dict, (dict(self.items()),)
