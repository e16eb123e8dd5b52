"""A concrete path travels in the form of the nodes, and arrives as the receiver's Path. Only values that go between
Windows and the nodes need this file, and those that may name a file which has come back under another name."""

from __future__ import annotations

import os
import pathlib
import posixpath
from typing import Any

from .._base import runtime
from .._base.conventions import from_windows, native, portable


def arrived(kind: str, *parts: str) -> pathlib.Path:
    """Returns the Path of this machine for a PosixPath or a WindowsPath."""
    if kind == "WindowsPath":
        return pathlib.Path(native(from_windows(str(pathlib.PureWindowsPath(*parts)))))
    return pathlib.Path(renamed(posixpath.join("", *parts)))


def renamed(path: str) -> str:
    """Returns this machine's name for a path of a node. Its file may have come back under another name."""
    if os.name == "nt" and path[1:3] == ":/":  # workers return the paths in a folder like this
        path = "/" + path[0].upper() + path[2:]
    here = portable(os.getcwd()).rstrip("/") + "/" if runtime.indexes and path[:1] != "/" else ""
    for index in runtime.indexes:
        root = portable(index.root).rstrip("/") + "/"
        if (here + path).startswith(root) and ".." not in path.split("/"):
            full = portable(index.full((here + path)[len(root):]))
            if full.startswith(here) and os.path.lexists(native(full)):
                return native(full[len(here):])
    return native(path)


def reduce(value: Any) -> Any:
    """Returns what __reduce__ should for a Path on Windows, or None. Every release can load that."""
    cls = type(value)
    if not issubclass(cls, pathlib.Path) or not cls.__reduce__.__module__.startswith("pathlib"):
        return None
    return pathlib.PosixPath if cls is pathlib.WindowsPath else cls, (portable(value),)


def find_foreign(module: str, name: str) -> Any:
    """Returns what stands for a name that only the other system has, or None. The functions of os are in nt there, or
    in posix, and some of os.path are in nt."""
    if module.startswith("pathlib"):
        return lambda *parts: arrived(name, *parts)
    if module == "ntpath":  # os.path takes both forms if the caller is on Windows
        return getattr(os.path, name, None) if os.path is not posixpath else None
    return getattr(os.path, name[len("_path_"):], None) if name.startswith("_path_") else getattr(os, name, None)
