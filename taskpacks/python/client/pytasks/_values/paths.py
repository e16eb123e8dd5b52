"""A concrete path travels in the form of the nodes, and arrives as the receiver's Path. Only values that go between
Windows and the nodes need this file."""

from __future__ import annotations

import os
import pathlib
import posixpath
from typing import Any

from .._base.conventions import from_windows, native, portable


def arrived(kind: str, *parts: str) -> pathlib.Path:
    """Returns the Path of this machine for a PosixPath or a WindowsPath."""
    if kind == "WindowsPath":
        return pathlib.Path(native(from_windows(str(pathlib.PureWindowsPath(*parts)))))
    return pathlib.Path(native(posixpath.join("", *parts)))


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
