"""Reads the source of a pack to find out which files define tasks, and what the names in its imports mean."""

from __future__ import annotations

import os
import re

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Iterator, List, Set, Tuple

IMPORTS_PYTASKS = rb"(?m)^\s*(from|import)\s+pytasks\b"
HAS_DECORATOR = rb"(?m)^\s*@\s*(pytasks\.)?task\b"
IMPORTS_TASK = rb"(?m)^\s*from\s+(\.*)(\w*)[\w.]*\s+import\s+(\([^)]*|.*)(\btask\b|\*)"
UTF16 = (b"\xff\xfe", b"\xfe\xff")  # byte order marks; Python cannot import such a file


def read(folder: str, path: str) -> bytes:
    """Returns the content of a file without its byte order mark. It converts UTF-16, so that the tasks in such a file
    are not left out without a warning."""
    with open(os.path.join(folder, path), "rb") as file:
        content = file.read()
    if content.startswith(UTF16):
        return content.decode("utf-16", "replace").encode()
    return content[3:] if content.startswith(b"\xef\xbb\xbf") else content


def is_utf16(folder: str, path: str) -> bool:
    with open(os.path.join(folder, path), "rb") as file:
        return file.read(2) in UTF16


def check_encoding(folder: str, path: str) -> None:
    """Raises a ValueError if a file is UTF-16. Python's own error only speaks of null bytes."""
    if is_utf16(folder, path):
        from .._base.text import decode_source

        with open(os.path.join(folder, path), "rb") as file:
            decode_source(file.read(), path)


def python_files(folder: str) -> Iterator[str]:
    """Yields the paths of the Python files in a folder and its subfolders, with /. It leaves out hidden folders and
    virtual environments."""
    for inside, folders, names in os.walk(folder):
        folders[:] = sorted(name for name in folders if "." not in name and name != "site-packages")
        for name in sorted(names):
            if name.endswith(".py") and not name.startswith("."):
                yield os.path.relpath(os.path.join(inside, name), folder).replace(os.sep, "/")


def top_files(folder: str, with_main: bool) -> Iterator[Tuple[str, bool]]:
    """Yields the files at the top of a pack that may define tasks, main.py first. With each comes whether it is
    certainly a part of the pack. Others, such as "run once.py", may be programs that only work on their own."""
    for name in sorted(os.listdir(folder), key=lambda name: (name != "main.py", name)):
        if not name.endswith(".py") or name.startswith(("test_", "__", ".")):
            continue
        if name == "main.py" and with_main:
            yield name, True
        elif os.path.isfile(os.path.join(folder, name)):
            source = read(folder, name)
            if name[:-3].isidentifier() and re.search(IMPORTS_PYTASKS, source):
                yield name, not is_utf16(folder, name)
            elif defines_tasks(folder, source):
                yield name, False


def inner_files(folder: str) -> List[str]:
    """Returns the files in the subfolders of a pack that define tasks, without tests."""
    return [
        path for path in python_files(folder)
        if "/" in path and not os.path.basename(path).startswith("test_") and defines_tasks(folder, read(folder, path))
    ]


def late_files(folder: str, package: str, inside: str, imported: Set[str]) -> List[str]:
    """Returns the files with tasks that have not run, although some code imports them, for example inside a function.
    imported are the paths of those that have run. For package and inside, see used_as_members."""
    waiting = {
        path[:-len(".py")].replace("/__init__", "").replace("/", "."): path for path in python_files(folder)
        if path not in imported and defines_tasks(folder, read(folder, path))
    }
    if not waiting:
        return []
    found = set()
    for user, module in imports_with(folder, package, {name.rpartition(".")[2] for name in waiting}):
        names = module[len(package) + 1:] if package and module.startswith(package + ".") else module
        for name in () if os.path.basename(user).startswith("test_") else waiting:
            if any((full + ".").startswith(name + ".") for full in (names, inside.replace("/", ".") + "." + names)):
                found.add(waiting[name])
    return sorted(found)


def defines_tasks(folder: str, source: bytes) -> bool:
    """Reports whether a file has @task, from pytasks or through another module of the pack. Other libraries have a
    decorator with this name, too."""
    if b"task" not in source or not re.search(HAS_DECORATOR, source):
        return False
    if re.search(rb"(?m)^\s*(from|import)\s.*\bpytasks\b", source):
        return True
    for dots, top, _, _ in re.findall(IMPORTS_TASK, source):
        path = os.path.join(folder, top.decode())
        if dots or os.path.isfile(path + ".py") or os.path.isdir(path):
            return True
    return False


def imports_with(folder: str, package: str, names: Set[str]) -> Iterator[Tuple[str, str]]:
    """Yields the files of a pack that mention one of some names, each with the full name of everything that it imports.
    package is the name of the package in folder, or ""."""
    from .imports import imported_modules

    pattern = b"|".join(re.escape(os.fsencode(name)) for name in names)
    prefix = package.replace(".", "/") + "/" if package else ""
    for path in python_files(folder):
        source = read(folder, path)
        if re.search(rb"\b(%s)\b" % pattern, source):
            for module in imported_modules(source, prefix + path, False):
                yield path, module


def used_as_members(folder: str, inside: str, package: str, names: Set[str]) -> Set[str]:
    """Takes modules that have the names of libraries, and returns those that are not meant to hide the library. That is
    so if the code imports one as a member of its package, as in "from . import json", or imports what only the library
    can have. inside is the folder of the modules below folder. package is the name of the package in folder, or ""."""
    parent = ".".join(filter(None, [package, *inside.split("/")]))
    members = set()
    if package and "tasks" in names:
        names = names - {"tasks"}
        # This statement needs the name for the package around the pack. "from tasks.packs.shop import x" does not.
        if any(re.search(rb"\bimport\s+tasks\.packs\b", read(folder, path)) for path in python_files(folder)):
            members.add("tasks")
    for path, module in imports_with(folder, package, names) if names else ():
        top, *rest = module.split(".")
        file = os.path.join(inside, top + ".py")
        if module.startswith(parent + "."):
            members |= names & {module[len(parent) + 1:].partition(".")[0]}
        elif top in names and os.path.isfile(os.path.join(folder, file)) and (path == file or len(rest) > 1):
            members.add(top)
    return members


def warnings_for(folder: str, package: str, members: Set[str], imported: Set[str]) -> List[str]:
    """Returns warnings about files of an installed pack that their author may expect to be in use. members are the
    result of used_as_members, and imported the paths of the files that have run."""
    members = members - {"tasks"}
    users = {
        module.partition(".")[0]: path for path, module in (imports_with(folder, package, members) if members else ())
    }
    return [
        "%s imports the library %s, not the pack's own module with this name; for that one, write: from . import %s"
        % (users[name], name, name) for name in sorted(members & users.keys())
    ] + [
        "the tasks in %s are left out, because the pack has not imported this file" % path
        for path in inner_files(folder) if path not in imported
    ]
