"""Reads the options folder and data. Every program loads this file, so it imports the rest only on demand."""

from __future__ import annotations

import os
import re
import sys
from types import FunctionType
from typing import Any, Dict, Mapping, NamedTuple, Optional, Tuple

from .._base import data_folders, runtime, submitted
from .._base.conventions import is_inside, relative
from .._base.interruptible import holding
from .._base.umask import current_umask
from .._base.text import decode_source
from .._source.exact_default import nearest_project, table
from .._source.header import script_header


class Choice(NamedTuple):
    """What goes along with a call."""

    root: str = ""  # "" means nothing
    data: Tuple[str, ...] = ()


def check(value: Any, base: str = "", where: str = "") -> Optional[str]:
    """Returns the real path for a value of the option, "" for False, or None for None. A relative one is below base."""
    if value is None or value is False:
        return None if value is None else ""
    given = "%sfolder=%.200r: " % (where and where + ": ", value)
    if not is_path(value):
        raise ValueError(given + 'use the path of a folder, such as "." for the working directory, or False')
    root = os.path.realpath(os.path.join(base, os.path.expanduser(os.fsdecode(value))))
    if not os.path.isdir(root):
        raise ValueError(given + "there is no folder %s" % root)
    if has_home(root):
        raise ValueError(given + (
            "%s has your whole home folder, with its keys and caches. Move the program and its data into a folder of"
            " their own, or pass the one with the data, as in folder=\"data\"" % root
        ))
    runtime.folders.add(root)
    return root


def check_data(value: Any, base: str = "", where: str = "") -> Optional[Tuple[str, ...]]:
    """Is check for the option data. The paths keep their links, and data.py compares them with the folder."""
    if value is None or value is False:
        return None if value is None else ()
    given, paths = "%sdata=%.200r: " % (where and where + ": ", value), []
    for one in value if isinstance(value, (list, tuple)) else [value]:
        if not is_path(one):
            raise ValueError(given + 'use the path of a folder, such as "../images", a list of them, or False')
        path = os.path.join(os.path.realpath(base), os.path.expanduser(os.fsdecode(one)))
        real, path = os.path.realpath(path), os.path.normpath(path)
        if os.path.isfile(real):
            raise ValueError(given + "%s is a file, so name its folder, or pass it as a pytasks.File" % path)
        if not os.path.isdir(real):
            advice = ". To send it with the program, use `pytasks submit --data`" if submitted.RUN else ""
            raise ValueError(given + "there is no folder %s%s" % (path, advice))
        if has_home(real):
            raise ValueError(given + "%s has your whole home folder, with its keys, so name a folder in it" % real)
        paths.append(path if os.path.realpath(path) == real else real)  # a link may come before ".."
        for known in runtime.folders, runtime.data:
            known.update((paths[-1], real))
    return tuple(paths)


def is_path(value: Any) -> bool:
    return isinstance(value, (str, os.PathLike)) and bool(os.fspath(value))


def has_home(root: str) -> bool:
    return is_inside(os.path.realpath(os.path.expanduser("~")), root)


CHECKS = {"folder": check, "data": check_data}


def of_script(source: bytes, path: str, folder: str, name: str = "folder") -> Any:
    """Returns an option from the header of a script in a folder, or else from the nearest pyproject.toml, or None."""
    header = script_header(decode_source(source, path), path) if b"# /// script" in source else {}
    chosen = CHECKS[name](table(header, "tool", "pytasks").get(name), folder, path)
    return of_project(folder, name) if chosen is None else chosen


def of_project(folder: str, name: str = "folder") -> Any:
    path, content = nearest_project(folder)
    content = content.replace(b"\0", b"")  # it may be UTF-16
    if name.encode() not in content or b"pytasks" not in content:
        return None
    from .._source.application import read_project

    return CHECKS[name](table(read_project(path), "tool", "pytasks").get(name), os.path.dirname(path), path)


def chosen(options: Mapping[str, Any], nodes: Any, script: Any) -> Choice:
    """Takes the checked options of a call. script is None in a task, whose folder and data go on."""
    inherits = script is None or submitted.is_own(nodes)
    found = []  # the value of each option, after the number of the place that has set it
    for name in CHECKS:
        rank, value = (0, options[name]) if options.get(name) is not None else (1, getattr(nodes, name))
        if value is None:
            rank, value = 2, inherited(name, nodes) if inherits else script.default(name)
        found.append((rank, value))
    (rank, root), (data_rank, data) = found
    if root and inherits:  # without this part, its own folder would have a hole
        data = (*data, *(path for path in came_along(nodes) if is_inside(path, root)))
    if not data or root == "" and rank < data_rank:
        return Choice(root or "")
    if root == "" and rank == data_rank:
        raise ValueError("data needs a folder for the calls to work in: remove folder=False, or use data=False, too")
    return Choice(root or check(".", where="without a folder, data= sends the working directory") or "", data)


def inherited(name: str, nodes: Any) -> Any:
    """Returns the value of an option that a task or a submitted program passes on."""
    if name == "data":
        return check_data(list(came_along(nodes)))
    return check(submitted.folder()) if submitted.is_own(nodes) else getattr(runtime.folder_copy(), "root", None)


def came_along(nodes: Any) -> Dict[str, Dict[str, Any]]:
    """Returns the data of this task or submitted program, by the paths at which it finds the folders."""
    if not submitted.is_own(nodes):
        return dict(getattr(runtime.folder_copy(), "data", {}))
    top = os.environ["_PYTASKS_FOLDER_TOP"]
    return data_folders.by_place(top, is_moved=submitted.folder() != os.environ["_PYTASKS_FOLDER"])


def snapshot(choice: Choice, nodes: Any, run: Any, durable: bool) -> Tuple[Any, Tuple[str, ...], Any]:
    """Returns the Version for a call that is made now. If the run has a name, it also returns what the key needs,
    and the result of Folder.moment_for."""
    from . import data
    from .folder import folder_at

    folder = folder_at(choice.root)
    with holding(folder.lock):
        earlier = run and run.earlier
        parts = data.snapshot(choice.data, choice.root, nodes, came_along(nodes))
        if not earlier:
            return folder.snapshot(nodes, durable, parts), (), None
        folder.begin_run(earlier.name, earlier.start, earlier)
        version = folder.snapshot(nodes, durable, parts)
        key = relative(version.directory, choice.root), *(one.key(choice.root) for one in version.data)
        return version, key, folder.moment_for(nodes, earlier)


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
