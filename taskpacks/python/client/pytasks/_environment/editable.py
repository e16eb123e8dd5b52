"""Finds what .pth files make importable from outside of an environment. On a node, it is in site-packages."""

from __future__ import annotations

import importlib.util
import os
import pkgutil
import re
import sys
from typing import Any, Collection, Iterable, Iterator, Tuple

from .._base.secret_names import has_secret_content
from .._source.own_modules import PRIVATE_FILE, files_in, is_own, is_too_wide, locate
from .prefixes import SITE, has, is_inside, name_in

CODE = (".py", ".pyi", ".so", ".pyd")
Places = Iterator[Tuple[str, str]]  # files and folders: their paths below site-packages, and on this machine


def in_folder(folder: str, declared: Collection[str]) -> Places:
    """Yields the content of a folder on sys.path. If the user works in there, that is only its code and its packages.
    declared has names of packages."""
    is_work = os.path.basename(folder) != "src" and (is_too_wide(folder) or has(folder, ".git") or any(
        is_inside(os.path.realpath(path), os.path.realpath(folder)) for path in (".", sys.path[0])
    ))
    for name in sorted(os.listdir(folder)):
        path = os.path.join(folder, name)
        if re.match(r"\.|__pycache__|.*-info$", name) or is_too_wide(path) or has(path, "pyvenv.cfg", "conda-meta"):
            continue
        if name.endswith(CODE) or name in declared or has(path, "__init__.py"):
            yield name, path
        elif not is_work and not PRIVATE_FILE.fullmatch(name) and not name.endswith(".pth"):
            yield name, path
        elif name.isidentifier() and os.path.isdir(path) and os.access(path, os.R_OK):  # a namespace package, or data
            for inner in list(os.scandir(path)):
                if inner.name.endswith(CODE) or inner.is_dir() and has(inner.path, "__init__.py"):
                    yield name + "/" + inner.name, inner.path


def from_finder(names: Collection[str], hook: str) -> Places:
    """Asks the import system for some modules, and for each name in the source of a finder: no finder can list all
    that it has."""
    for name in sorted({*names, *re.findall(r"""["']((?!__)[^\W\d][\w.]*)["']""", hook)}):
        file, folders = locate(name, [] if "." in name else None, ())
        place = name.replace(".", "/")
        if file and not is_own(file):
            continue
        if file and folders and "." not in name and not any(map(os.path.isdir, folders)):  # as with meson-python
            loader: Any = getattr(importlib.util.find_spec(name), "loader", None)
            reader = loader.get_resource_reader(name) if hasattr(loader, "get_resource_reader") else None
            yield from resources(place, reader.files()) if reader and hasattr(reader, "files") else ()
        if file and not folders:
            yield place + "." + os.path.basename(file).partition(".")[2], file
        for folder in [os.path.dirname(file)] if file and folders else folders:
            # Any folder on sys.path counts as a namespace package, also the whole repository.
            is_by_chance = not file and name not in names and folder not in hook
            if os.path.isdir(folder) and not is_too_wide(folder) and is_own(folder) and not is_by_chance:
                yield place, folder


def resources(place: str, folder: Any) -> Places:
    """Yields the files in an importlib.resources.abc.Traversable."""
    for item in folder.iterdir():
        if isinstance(item, os.PathLike):
            yield place + "/" + os.path.basename(item), os.fspath(item)
        else:
            yield from resources(place + "/" + item.name, item)


def hook_for(name: str, places: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Returns the files with which a distribution uses from_folder.py, for the modules that are in one folder."""
    found: dict[str, set[str]] = {}
    for place, path in places:
        root = os.path.realpath(path[:-len(place)]) if path.endswith(os.sep + place) and is_own(path) else ""
        found.setdefault(re.split("[/.]", place)[0], set()).add(root)
    roots = {module: min(folders) for module, folders in found.items() if len(folders) == 1 and all(folders)}
    line = 'import os; "_PYTASKS_FOLDER" in os.environ and __import__("_pytasks_folder").Finder(%a)\n' % roots
    source = (pkgutil.get_data(__name__, "from_folder.py") or b"").decode()
    return {SITE + "_pytasks_folder.py": source, SITE + "_pytasks_%s.pth" % name: line} if roots else {}


def is_private(root: str, path: str) -> bool:
    names = name_in(root, path).split("/")
    return not path.endswith(CODE) and (any(map(PRIVATE_FILE.fullmatch, names)) or has_secret_content(path))


def files_below(root: str, withheld: list[str]) -> Iterator[str]:
    """Yields the files of somebody's work. That may have secrets, which a wheel would not; they go into withheld."""
    for path in files_in(root) if os.path.isdir(root) else filter(os.path.isfile, [root]):
        if is_private(root, path):
            withheld.append(name_in(os.path.dirname(root), path))
        else:
            yield path
