"""The files on which the loading of a model depends."""

from __future__ import annotations

import os
import stat
from posix import listdir, stat as stat_of  # the originals, which nobody watches
from typing import Any, Dict, Set

from ..base.reads import MAX_PATHS, WEIGHTS, reads
from ..checks.lookups import MACHINE, is_in
from .opened import UNWATCHED, read_so_far
from .picture import Unknown


class Inputs:
    def __init__(self) -> None:
        self.stamps: Dict[str, object] = {}  # by path; see stamp_of

    def add(self, read: Dict[str, bool], texts: Set[str], copy: Any) -> None:
        """Takes the paths that Python has read, and the texts in the source, which native code may have read. copy is
        the caller's folder, or None."""
        opened = read_so_far(reads.opened, copy.root) if copy else {}
        if max(len(read), len(opened), len(reads.writers)) > MAX_PATHS:
            raise Unknown("loading may have used more than %d files" % MAX_PATHS)
        for path, is_listed in [*read.items(), *opened.items(), *paths_in(texts).items()]:
            if is_input(path):
                self.stamps.setdefault(path + "/" * is_listed, stamp_of(path + "/" * is_listed))

    def changed(self) -> str:
        """Describes a path that has changed, or returns ""."""
        for path, stamp in self.stamps.items():
            if stamp_of(path) != stamp:
                what = "the list of files in %s" if path.endswith("/") else "%s"
                return what % os.path.basename(path.rstrip("/")) + " has changed, and loading may have read it"
        return ""


def paths_in(texts: Set[str]) -> Dict[str, bool]:
    """Returns the paths that texts may stand for, alone or after a folder among them, and whether each is listed."""
    texts = {text for text in texts if text and "\0" not in text}
    folders = [text for text in texts if os.path.isabs(text) and text.strip("/") and os.path.isdir(text)]
    texts |= {folder + "/" + text for folder in folders for text in texts}
    listed = {os.path.abspath(os.path.dirname(text.partition("*")[0])): True for text in texts if "*." in text}
    return {**{os.path.abspath(text): False for text in texts}, **listed}


def is_input(path: str) -> bool:
    """Reports whether a path may be one of the program. In the worker's own folders, only models count."""
    if is_in(path, os.path.dirname(os.environ.get("HOME", "/"))):
        return path.endswith(WEIGHTS) or "/refs/" in path
    return not path.startswith(MACHINE)


def is_output(path: str) -> bool:
    """Reports whether the caller could get a file. Those in the worker's own folders and its cache stay anyway."""
    home, real = os.environ.get("HOME", "/"), os.path.realpath(path)
    own = os.path.dirname(home), home + "/.cache", os.environ.get("TMPDIR", home)
    return not path.startswith(MACHINE) and not any(is_in(real, os.path.realpath(folder)) for folder in own)


def stamp_of(path: str) -> object:
    """Returns what changes with a file. For a path that ends with a slash, those are the names in that folder."""
    try:
        info = stat_of(UNWATCHED + path)
        if stat.S_ISDIR(info.st_mode):
            return sorted(listdir(UNWATCHED + path)) if path.endswith("/") else True
        return info.st_ino, info.st_size, info.st_mtime_ns
    except (OSError, ValueError):
        return None
