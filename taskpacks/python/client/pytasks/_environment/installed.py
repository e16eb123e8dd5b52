"""Finds the distributions on sys.path and their files, as the specification "Recording installed projects" describes
them. Every program does that when it starts, and importlib.metadata would parse the description of each. So this reads
the few small files that say who owns which module, and asks importlib.metadata only about what is sent."""

from __future__ import annotations

import csv
import json
import os
import re
import sys
from typing import Any, Iterator
from urllib.parse import unquote, urlsplit

from .._source.exact_default import read_file
from .._source.own_modules import PACKAGE_FOLDERS, PRIVATE_FILE, files_in, is_too_wide, locate

CLIENT = ("pytasks", "pytasks-cluster")  # nodes bring their own
INFO = (".dist-info", ".egg-info")
MODULE_FILE = re.compile(r"(\w+)(\.pyc?|(\.[\w-]+)?\.(so|pyd))?")
# These say how a distribution came to this machine. direct_url.json may have a password.
ABOUT_INSTALLATION = (
    "RECORD", "INSTALLER", "REQUESTED", "direct_url.json", "uv_cache.json", "uv_build.json", "SOURCES.txt",
)
TO_INSTALL = re.compile(r"(console|gui)_scripts|distutils\.|egg_info\.|pipx\.|pyinstaller40")  # groups of entry points
CODE = (".py", ".pyi", ".so", ".pyd")
NOT_IN_PROJECT = ("test", "tests", "docs", "examples", "scripts", "build")
SITE, PREFIX = "site/", "prefix/"  # begin the paths in a part: below site-packages, and below sys.prefix


def normalize(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def module_of(entry: str) -> str:
    """Returns the module that a file or folder in site-packages may be, or ""."""
    match = MODULE_FILE.fullmatch(entry)
    return match[1] if match and entry != "__pycache__" else ""


class Distribution:
    """An installed distribution. A module in site-packages that belongs to none counts as one without metadata."""

    def __init__(self, folder: str, entry: str, entries: dict[str, list[str]]) -> None:
        """entry is the name of its metadata in folder, or that of such a module. entries has the files and folders in
        folder, by module."""
        self.folder, self.info = folder, os.path.join(folder, entry) if entry.endswith(INFO) else ""
        name, _, rest = entry.rpartition(".")[0].partition("-") if self.info else (entry, "", "")
        self.name = re.sub(r"[^a-z0-9-]|^-", "_", normalize(name))
        self.version = rest.partition("-")[0]
        self.record = self.read("RECORD")
        self.origin = self.read_origin() if "direct_url.json" in self.record else {}
        is_developed = not self.record and os.path.basename(folder) not in PACKAGE_FOLDERS  # setup.py develop
        self.is_editable = is_developed or bool(self.origin.get("dir_info", {}).get("editable"))
        recorded = set(map(module_of, set(re.findall(r'\n"?([^/,"\n]+)', "\n" + self.record))))
        named = {name.partition("/")[0] for name in self.read("top_level.txt").split()} if not self.record else set()
        modules = recorded or named or {name.replace("-", "_"), name.replace("-", "_").lower()}
        self.roots = {  # the files and folders of each module that it has
            module: [os.path.join(folder, item) for item in entries[module]]
            for module in sorted(modules) if module in entries and not module.startswith(("__editable__", "_editable_"))
        }
        if self.is_editable and self.record:
            self.roots.update(self.find_sources())
        for added in self.added_folders() if not self.is_editable else ():
            for name in filter(module_of, os.listdir(added) if is_installed(added) else ()):
                self.roots[module_of(name)] = [os.path.join(added, name)]

    def read(self, name: str) -> str:
        """Returns a file of the metadata, or ""."""
        return read_text(os.path.join(self.info, name)) if self.info else ""

    def read_origin(self) -> dict[str, Any]:
        try:
            return dict(json.loads(self.read("direct_url.json")))
        except (ValueError, TypeError):
            return {"url": ""}

    def recorded(self) -> list[str]:
        lines = self.record.splitlines()
        return [row[0] for row in csv.reader(lines) if row] if '"' in self.record else [
            line.partition(",")[0] for line in lines if line
        ]

    def added_folders(self) -> list[str]:
        """Returns the folders that its .pth files add to sys.path."""
        files = [path for path in self.recorded() if path.endswith(".pth")] if ".pth" in self.record else []
        lines = [line for file in files for line in read_text(os.path.join(self.folder, file)).splitlines() if line]
        return [path for path in (os.path.join(self.folder, line) for line in lines) if os.path.isdir(path)]

    def is_in_project(self, path: str) -> bool:
        """Reports whether a path is below the folder that an editable install was made of."""
        project = os.path.realpath(unquote(urlsplit(str(self.origin.get("url"))).path))
        return bool(self.origin) and os.path.realpath(path).startswith(project + os.sep)

    def find_sources(self) -> Iterator[tuple[str, list[str]]]:
        """Yields the modules of an editable install. It either adds a folder to sys.path, or has a finder."""
        own = self.name.replace("-", "_")
        names = {own, own.partition("_")[0], *self.read("top_level.txt").split()}
        for folder in self.added_folders():
            names.update(
                module_of(name) for name in os.listdir(folder) if name not in NOT_IN_PROJECT and (
                    os.path.basename(folder) == "src" or os.path.isfile(os.path.join(folder, name, "__init__.py"))
                )
            )
        for name in sorted(names - {""}):
            file, folders = locate(name, None, ())
            # Any folder on sys.path counts as a namespace package, also the whole repository.
            paths = [os.path.dirname(file)] if file and folders else [file] if file else folders
            paths = [path for path in paths if os.path.exists(path) and not is_too_wide(path)]
            paths = [path for path in paths if self.is_in_project(path) and not is_installed(path)]
            if paths:
                yield name, paths

    def hosts(self) -> set[str]:
        """Returns the first word of each group that it has entry points in, such as "pytest" for pytest11. That is
        usually the module which loads them."""
        groups = re.findall(r"(?m)^\[\s*(.*)\]", self.read("entry_points.txt"))
        return {re.split(r"[-._]|(?<=pytest)11", group)[0] for group in groups if not TO_INSTALL.match(group)}

    def has_only(self, ending: str) -> bool:
        return all(path.endswith(ending) for paths in self.roots.values() for path in paths)

    def is_loaded(self) -> bool:
        """Reports whether this process has imported it. What a .pth file imports for every program does not count."""
        public = [module for module in self.roots if not module.startswith("_")]
        return any(getattr(sys.modules.get(module), "__dict__", {}).get("__file__") for module in public or self.roots)

    def programs(self) -> list[str]:
        return re.findall(r"\.\./bin/([\w.-]+),", self.record) if "../bin/" in self.record else []

    def files(self, with_sources: bool = True) -> tuple[dict[str, str], set[str]]:
        """Returns the path of each file by its path in the part, and those that belong to the distribution even if they
        are links. Without with_sources, an editable one has only metadata."""
        files: dict[str, str] = {}
        is_complete = bool(self.record) and not self.is_editable
        for path in self.recorded():
            if "__pycache__" in path or self.is_editable and "/" not in path:
                continue
            full, name = self.folder + "/" + path, SITE + path
            if ".." in path or path.startswith("/"):
                full = os.path.normpath(os.path.join(self.folder, path))
                name = self.outside(full)
            if name and os.access(full, os.F_OK):
                files[name] = full
            elif name.startswith(SITE) and not path.endswith(".pyc"):
                is_complete = False  # Debian renames files after the installation
        recorded = set(files)
        if not is_complete:
            roots = self.roots.items() if with_sources or not self.is_editable else ()
            for module, root in [*((module, root) for module, paths in roots for root in paths), ("", self.info)]:
                top = SITE + (module if module and os.path.isdir(root) else os.path.basename(root))
                for full in self.files_below(root):
                    name = top + full[len(root):].replace(os.sep, "/")
                    files.setdefault(name, full)
                    if self.is_editable and os.path.islink(full) and self.is_in_project(full):
                        recorded.add(name)  # a wheel would have the content, too
        for name in ABOUT_INSTALLATION:
            files.pop(SITE + os.path.basename(self.info) + "/" + name, None)
        return files, recorded

    def outside(self, full: str) -> str:
        """Returns the path in the part for a program or a data file, or "" if it is not below the prefix."""
        prefix = re.sub(r"[\\/][Ll]ib\w*([\\/]p[^\\/]*)*[\\/]\w+-packages$", "", self.folder)
        return PREFIX + full[len(prefix) + 1:].replace(os.sep, "/") if full.startswith(prefix + os.sep) else ""

    def files_below(self, root: str) -> Iterator[str]:
        if self.info and not self.is_editable or not os.path.isdir(root):
            return walk(root)
        # The folder is somebody's work, and may have what a wheel of it would not.
        return (
            full for full in files_in(root)
            if full.endswith(CODE) or not any(map(PRIVATE_FILE.fullmatch, full[len(root):].split(os.sep)))
        )


def is_installed(path: str) -> bool:
    return os.path.basename(os.path.dirname(path)) in PACKAGE_FOLDERS


def read_text(path: str) -> str:
    return (read_file(path) or b"").decode(errors="surrogateescape")


def walk(root: str, skip: tuple[str, ...] = ()) -> Iterator[str]:
    """Yields the files and links in a folder, or the file itself. It leaves out the entries at the top in skip."""
    if os.path.isfile(root):
        yield root
    folders = [root] if os.path.isdir(root) else []
    for folder in folders:
        for entry in list(os.scandir(folder)):
            if entry.name == "__pycache__" or folder is root and entry.name in skip:
                continue
            if entry.is_dir(follow_symlinks=False):
                folders.append(entry.path)
            else:
                yield entry.path


class Installed:
    """All distributions that this process can import."""

    def __init__(self) -> None:
        self.state = state_of_path()
        self.by_name: dict[str, Distribution] = {}
        self.by_module: dict[str, list[Distribution]] = {}  # several share a namespace package
        for folder in dict.fromkeys(os.path.abspath(path) for path, _ in self.state):
            names = sorted(os.listdir(folder)) if os.path.isdir(folder) and os.access(folder, os.R_OK) else []
            entries: dict[str, list[str]] = {}
            for name in names:
                entries.setdefault(module_of(name), []).append(name)
            entries.pop("", None)
            infos = [name for name in names if name.endswith(INFO) and name[0] not in "~-"]  # or pip was interrupted
            found = [Distribution(folder, name, entries) for name in infos]
            if os.path.basename(folder) in PACKAGE_FOLDERS:
                taken = {module for known in found for module in known.roots} | self.by_module.keys()
                loose = [name for name in sorted(entries.keys() - taken) if not name.startswith("__editable__")]
                found += [Distribution(folder, name, entries) for name in loose if not name.endswith("customize")]
            for distribution in found:
                self.add(distribution)
        self.plugins: dict[str, list[Distribution]] = {}  # by the module that loads them, or "" if that is unknown
        for distribution in self.by_name.values():
            for host in sorted(distribution.hosts()):
                self.plugins.setdefault(host if host in self.by_module else "", []).append(distribution)

    def add(self, new: Distribution) -> None:
        known = self.by_name.get(new.name)
        # Building an editable install leaves an .egg-info in the project, which lacks its programs.
        if new.name in CLIENT or known and not (known.is_editable and not known.record and new.is_editable):
            return
        for module in known.roots if known else ():
            self.by_module[module] = [other for other in self.by_module[module] if other is not known]
        self.by_name[new.name] = new
        for module in new.roots:
            self.by_module.setdefault(module, []).append(new)


def state_of_path() -> list[tuple[str, int]]:
    """Returns what changes when a package is installed or removed."""
    return [
        (path, os.stat(path).st_mtime_ns if path.endswith(PACKAGE_FOLDERS) and os.path.isdir(path) else 0)
        for path in sys.path if isinstance(path, str)
    ]
