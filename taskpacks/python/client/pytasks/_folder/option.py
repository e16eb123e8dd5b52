"""Reads the option folder. Every program loads this file, so it imports the rest of the package only on demand."""

from __future__ import annotations

import os
import re
import sys
from types import FunctionType
from typing import Any, Dict, Mapping, Optional, Tuple

from .._base import runtime, submitted
from .._base.conventions import is_inside, relative
from .._base.interruptible import holding
from .._base.umask import current_umask
from .._base.text import decode_source
from .._source.exact_default import nearest_project, table
from .._source.header import script_header


def check(value: Any, base: str = "", where: str = "") -> Optional[str]:
    """Returns the real path for a value of the option, "" for False, or None for None. A relative one is below base."""
    if value is None or value is False:
        return None if value is None else ""
    given = "%sfolder=%.200r: " % (where and where + ": ", value)
    if not isinstance(value, (str, os.PathLike)) or not os.fspath(value):
        raise ValueError(given + 'use the path of a folder, such as "." for the working directory, or False')
    root = os.path.realpath(os.path.join(base, os.path.expanduser(os.fsdecode(value))))
    if not os.path.isdir(root):
        raise ValueError(given + "there is no folder %s" % root)
    if is_inside(os.path.realpath(os.path.expanduser("~")), root):
        raise ValueError(given + (
            "%s has your whole home folder, with its keys and caches. Move the program and its data into a folder of"
            " their own, or pass the one with the data, as in folder=\"data\"" % root
        ))
    runtime.folders.add(root)
    return root


def of_script(source: bytes, path: str, folder: str) -> str:
    """Returns the option from the header of a script in a folder, or else from the nearest pyproject.toml."""
    header = script_header(decode_source(source, path), path) if b"# /// script" in source else {}
    chosen = check(table(header, "tool", "pytasks").get("folder"), folder, path)
    return of_project(folder) if chosen is None else chosen


def of_project(folder: str) -> str:
    path, content = nearest_project(folder)
    if b"folder" not in content.replace(b"\0", b""):  # it may be UTF-16
        return ""
    from .._source.application import read_project

    return check(table(read_project(path), "tool", "pytasks").get("folder"), os.path.dirname(path), path) or ""


def chosen(given: Optional[str], nodes: Any, script: Any) -> str:
    """Returns the root for a call, or "". given is its own option. script is None in a task, whose folder goes on."""
    for root in given, nodes.folder:
        if root is not None:
            return str(root)
    if submitted.is_own(nodes):
        return check(submitted.folder()) or ""
    if script is not None:
        return str(script.default_folder())
    copy = getattr(getattr(runtime.runtime, "pack", None), "folder_copy", None)
    return "" if copy is None else str(copy.root)


def snapshot(root: str, nodes: Any, run: Any, durable: bool) -> Tuple[Any, Tuple[str, ...], Any]:
    """Returns the Version for a call that is made now. If the run has a name, it also returns what the key needs,
    and the result of Folder.moment_for."""
    from .folder import folder_at

    folder = folder_at(root)
    with holding(folder.lock):
        earlier = run and run.earlier
        if not earlier:
            return folder.snapshot(nodes, durable), (), None
        folder.begin_run(earlier.name, earlier.start, earlier)
        version = folder.snapshot(nodes, durable)
        return version, (relative(version.directory, root),), folder.moment_for(nodes, earlier)


def cache_names(source: bytes) -> Dict[str, Any]:
    """Returns the name and the code that a joblib.Memory finds for each function of __main__ in a script. In a worker,
    these have another module and another file, so they would get a second cache."""
    names, joblib = {}, sys.modules.get("joblib.memory")
    if joblib is not None and re.search(rb"\bMemory\b|\.cache\b", source):
        for value in list(vars(sys.modules["__main__"]).values()):
            function = value.func if issubclass(type(value), joblib.MemorizedFunc) else value
            is_in_main = type(function) is FunctionType and function.__module__ == "__main__"
            if is_in_main and re.search(rb"def\s+%s\b" % re.escape(function.__name__.encode()), source):
                code, _, line = joblib.get_func_code(function)  # the file of a cell differs for each kernel
                names[function.__qualname__] = {
                    "get_func_name": joblib.get_func_name(function), "get_func_code": (code, None, line),
                }
    return names


def for_manifest(root: str, places: Mapping[str, str], source: bytes) -> Dict[str, Any]:
    """Returns what a worker needs to run a script as if it were in the folder. The rest is from the Script."""
    from .._source.own_modules import is_own

    files = {}
    for path, full in places.items():
        folder = os.path.realpath(os.path.dirname(full))
        is_above = is_inside(root, folder) and "/" not in path  # it may find the folder through __file__
        if path.endswith(".py") and os.path.isfile(full) and (is_above or is_inside(folder, root)):
            files[path] = relative(os.path.join(folder, os.path.basename(full)), root)
    own = [path for path in sys.path if isinstance(path, str) and is_own(path)]
    search = [relative(os.path.realpath(path), root) for path in own]
    return {
        "files": files, "path": [path for path in search if path.split("/")[0] != ".."], "umask": current_umask(),
        "from_home": relative(root, os.path.realpath(os.path.expanduser("~"))), "caches": cache_names(source),
        **({"on_windows": True} if os.name == "nt" else {}),
    }
