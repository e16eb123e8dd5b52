"""Gives a file that comes from a node a name that this machine can store. The command line has the same rule."""

from __future__ import annotations

import itertools
import os
import re
import sys
from typing import Callable, Mapping

from .notices import tell

NOT_UTF8 = "[\udc80-\udcff]"
ON_WINDOWS = (
    r'(?i)^(?:con|prn|aux|nul|conin\$|conout\$|(?:com|lpt)[0-9¹²³])(?= *(?:\.|\Z))|[<>:"/\\|?*\0-\x1f]|[. ]\Z|'
    + NOT_UTF8
)
ILLEGAL = ON_WINDOWS if os.name == "nt" else NOT_UTF8 if sys.platform == "darwin" else ""
MAX_NAME, MAX_EXTENSION = 255, 20  # characters
MAX_TOLD = 10  # names


def legal(name: str) -> str:
    """Returns a name with %XX for the last character of each part that this system refuses."""
    def escaped(found: re.Match[str]) -> str:
        return found[0][:-1] + "".join("%%%02X" % byte for byte in found[0][-1].encode(errors="surrogateescape"))

    new = re.sub(ILLEGAL, escaped, name) if ILLEGAL else name
    return new if new == name else numbered(new, "")


def numbered(name: str, mark: str) -> str:
    stem, extension = os.path.splitext(name)
    stem, extension = (stem, extension) if len(extension) <= MAX_EXTENSION else (name, "")
    return stem[:MAX_NAME - len(mark + extension)] + mark + extension


def spelling_in(folder: str, name: str) -> str:
    """Returns the entry that the disk finds under a name, or "" if there is none."""
    try:
        info = os.lstat(os.path.join(folder, name))
    except (FileNotFoundError, NotADirectoryError):
        return ""
    from .conventions import folded

    names = os.listdir(folder)
    alike = (other for other in names if folded(other) == folded(name))
    same = (other for other in names if os.path.samestat(info, os.lstat(os.path.join(folder, other))))
    return name if name in names else next(itertools.chain(alike, same), name)  # Windows also has short names


def first_free(name: str, is_free: Callable[[str], bool]) -> str:
    """Returns the legal form of a name, with ~2, ~3 and so on if it needs that."""
    name = legal(name)
    return next(filter(is_free, itertools.chain([name], (numbered(name, "~%d" % at) for at in itertools.count(2)))))


told: set[str] = set()


def tell_changed(names: Mapping[str, str]) -> None:
    """Takes the names on this machine, by those on the node."""
    new = [old for old in names if old not in told]
    shown = ["%s is %s" % (old if old.isprintable() else ascii(old), names[old]) for old in new]
    shown = shown[:max(0, MAX_TOLD - len(told))]
    told.update(new)
    if shown:
        tell("this machine cannot store some file names, or takes them for the names of other files, so %s%s%s" % (
            ", ".join(shown), ". Further names are not reported" * (len(told) >= MAX_TOLD),
            ". If a backslash meant a folder, pass a pathlib.Path to the library" * any("\\" in old for old in new),
        ))
