"""Watches the functions with which a script looks at files and starts commands.

os.path.exists, glob, or code that catches an OSError would otherwise give another answer than on the caller's machine,
and nobody would know. Every worker of a script imports this file, so the rest is in lookups.py."""

from __future__ import annotations

import builtins
import io
import os
import sys

from .imports import after_import

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Optional

    from .lookups import Lookups

# What each function of os does with its first argument.
ACTIONS = {
    "stat": "read", "lstat": "read", "access": "test", "listdir": "list", "scandir": "list", "open": "open",
    "mkdir": "write", "unlink": "remove", "remove": "remove", "system": "run",
}


class Watcher:
    def __init__(self, pack: Any) -> None:
        self.pack = pack
        self.request: Optional[Dict[str, Any]] = None  # of the running call
        self.lookups: Optional[Lookups] = None  # None until the call has done something worth a note
        for name, action in ACTIONS.items():
            Watched(self, os, name, action)
        for module in builtins, io:
            Watched(self, module, "open", "open")
        after_import("pathlib", adapt_pathlib)
        after_import("subprocess", self.adapt_subprocess)

    def start(self, request: Dict[str, Any]) -> None:
        self.request, self.lookups = request, None

    def take(self, continues: bool = False) -> Dict[str, Any]:
        """Returns the new notes for pytasks._differences. Unless the call continues, it stops watching."""
        request, lookups, self.request, self.lookups = self.request, self.lookups, None, None
        notes = lookups.notes() if lookups else {}
        self.request = request if continues else None
        return notes

    def note(self, action: str, args: Any, kwargs: Dict[str, Any], error: Optional[OSError] = None) -> None:
        request = self.request
        if request is None:
            return
        try:
            from .lookups import Lookups

            lookups = self.lookups = self.lookups or Lookups(self.pack, request)
            lookups.add(action, args, kwargs, error, sys._getframe(2))
        except Exception:
            pass  # the code must get the outcome of its own call, even if it has replaced parts of os

    def adapt_subprocess(self, subprocess: Any) -> None:
        original = subprocess.Popen._execute_child

        def _execute_child(popen: Any, *args: Any, **kwargs: Any) -> Any:
            if len(args) > 6:
                self.note("run", args[:1], {"cwd": args[5], "env": args[6]})
            return original(popen, *args, **kwargs)

        subprocess.Popen._execute_child = _execute_child


def adapt_pathlib(pathlib: Any) -> None:
    """Before Python 3.11, pathlib keeps the functions that os had when it was imported."""
    accessor = getattr(pathlib, "_NormalAccessor", None)
    for name, function in list(vars(accessor).items()) if accessor else ():
        for watched in getattr(os, name, None), getattr(io, name, None):
            if isinstance(watched, Watched) and watched.__wrapped__ is function:
                setattr(accessor, name, watched)


class Watched:
    """Replaces a function. This is no function, because that would become a method where a class has it as an
    attribute."""

    def __init__(self, watcher: Watcher, module: Any, name: str, action: str) -> None:
        original = self.__wrapped__ = getattr(module, name)
        self.watcher, self.action = watcher, action
        self.__name__ = self.__qualname__ = name
        self.__module__, self.__doc__ = module.__name__, original.__doc__
        for functions in os.supports_fd, os.supports_dir_fd, os.supports_follow_symlinks, os.supports_effective_ids:
            if original in functions:
                functions.add(self)
        setattr(module, name, self)

    def __reduce__(self) -> str:
        return self.__name__

    def __repr__(self) -> str:
        return repr(self.__wrapped__)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        action, watcher = self.action, self.watcher
        if action == "run":
            watcher.note(action, args, kwargs)
        try:
            result = self.__wrapped__(*args, **kwargs)
        except OSError as err:
            watcher.note(action, args, kwargs, err)
            raise
        if action == "list" or action == "test" and not result or action == "remove" and watcher.pack.workdir:
            watcher.note(action, args, kwargs)
        return result
