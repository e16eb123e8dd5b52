"""Finds the distributions on sys.path and their files, as the specification "Recording installed projects" describes
them. Every program does that when it starts, and importlib.metadata would parse the description of each. So this reads
the few small files that say who owns which module, and asks importlib.metadata only about what is sent."""

from __future__ import annotations

import csv
import json
import os
import re
import sys
from typing import Any, Collection, Container, Iterable, Iterator
from urllib.parse import unquote, urlsplit

from .._source.exact_default import read_file
from .._source.own_modules import PACKAGE_FOLDERS
from . import editable
from .parts import ANY_PYTHON
from .prefixes import PREFIX, SITE, USUAL, has, is_inside, is_whole, name_in, prefix_of, walk

CLIENT = ("pytasks", "pytasks-cluster")  # nodes bring their own
IS_WINDOWS = os.name == "nt"
INFO = (".dist-info", ".egg-info")
MODULE_FILE = re.compile(r"(\w+)(\.pyc?|(\.[\w-]+)?\.(so|pyd))?")
# These say how a distribution came to this machine. direct_url.json may have a password.
ABOUT_INSTALLATION = (
    "RECORD", "INSTALLER", "REQUESTED", "direct_url.json", "uv_cache.json", "uv_build.json", "SOURCES.txt",
)
ADDS_FOLDER = re.compile(r"import site; *site\.adds")
SCRIPT = re.compile(r"(?m)^\s*(\w[\w.+-]*)\s*=\s*([\w.]+)\s*:\s*(\w+)([\w.]*)")  # an entry point
TO_INSTALL = re.compile(r"(console|gui)_scripts|distutils\.|egg_info\.|pipx\.|pyinstaller40")  # groups of entry points


def normalize(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def module_of(entry: str) -> str:
    """Returns the module that a file or folder in site-packages may be, or ""."""
    match = MODULE_FILE.fullmatch(entry)
    return match[1] if match and entry != "__pycache__" else ""


class Distribution:
    """An installed distribution. A module or a .pth file that belongs to none counts as one without metadata."""

    def __init__(self, folder: str, entry: str, entries: dict[str, list[str]]) -> None:
        """entry is the name of its metadata in folder, or that of such a file. entries has the files and folders in
        folder, by module."""
        self.folder, self.info = folder, os.path.join(folder, entry) if entry.endswith(INFO) else ""
        name, _, rest = entry.rpartition(".")[0].partition("-") if self.info else (entry, "", "")
        self.name = re.sub(r"[^a-z0-9-]|^-", "_", normalize(name))
        self.version = rest.partition("-")[0]
        self.record = self.read("RECORD").replace(os.sep, "/")  # installers on Windows use both
        self.hooks = [entry] if entry.endswith(".pth") else re.findall(  # its .pth files
            r"(?m)^([^/,\n]+\.pth),", self.record if ".pth," in self.record else "")
        self.origin = self.read_origin() if "direct_url.json" in self.record else {}
        is_developed = not self.record and os.path.basename(folder) not in PACKAGE_FOLDERS  # setup.py develop
        self.is_editable = is_developed or bool(self.origin.get("dir_info", {}).get("editable"))
        recorded = set(map(module_of, set(re.findall(r'\n"?([^/,"\n]+)', "\n" + self.record))))
        named = {name.partition("/")[0] for name in self.read("top_level.txt").split()} if not self.record else set()
        modules = recorded or named or {name.replace("-", "_"), name.replace("-", "_").lower()}
        # Its files and folders: their paths below site-packages on a node, and on this machine.
        self.places = [(item, os.path.join(folder, item)) for one in sorted(modules) for item in entries.get(one, ())]
        self.nested: list[str] = []  # the modules in folders of the environment that its .pth files add
        self.follow_hooks()
        tops = [place.partition("/")[0] for place, _ in self.places]
        self.roots = sorted(set(map(module_of, tops + self.nested)) - {""})  # its modules at the top
        # The method files fills these.
        self.own: set[str] = set()  # the paths in the part that belong to it even if they are links
        self.left_behind: list[str] = []  # its files that would be wrong on a node
        self.withheld: list[str] = []  # and those that look secret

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

    def hook_lines(self, *files: str) -> Iterator[str]:
        """Yields the lines of some .pth files. Code that only adds folders, as with uv run --with, counts as those."""
        for line in (line for file in files for line in read_text(os.path.join(self.folder, file)).splitlines()):
            line = line.lstrip("\ufeff").rstrip()
            paths = re.findall(r"""\(b?["'](/.*?|\w:.*?)["']\)""", line) if ADDS_FOLDER.match(line) else []
            yield from paths or ([line] if line and not line.startswith("#") else [])

    def runs_at_start(self) -> bool:
        return not self.is_editable and any(line.startswith("import") for line in self.hook_lines(*self.hooks))

    def follow_hooks(self) -> None:
        """Adds what its .pth files point to. They add paths to sys.path, or install a finder."""
        if not self.hooks:
            return
        own = self.name.replace("-", "_")
        names = {own, own.partition("_")[0], *self.read("top_level.txt").split()} - {""}
        found: list[tuple[str, str]] = []
        for line in self.hook_lines(*self.hooks):
            path = os.path.realpath(os.path.join(self.folder, line))
            if line.startswith("import ") and self.is_editable:
                source = read_text(os.path.join(self.folder, re.split(r"\W+", line)[1] + ".py"))
                found += [item for item in editable.from_finder(names, source) if self.is_in_project(item[1])
                          or item[1].endswith((".so", ".pyd"))]  # the folder of a build may be anywhere
            elif not os.access(path, os.R_OK) or path.endswith(PACKAGE_FOLDERS):
                continue
            elif is_kept(path, self.folder):
                self.nested += os.listdir(path) if os.path.isdir(path) else ()
            else:
                found += editable.in_folder(path, names) if os.path.isdir(path) else [(os.path.basename(path), path)]
        for place, path in found:
            module = place.partition("/")[0].partition(".")[0]
            if module != "pytasks" and not has(self.folder, module + ".py", module + "/__init__.py"):  # it would win
                self.places.append((place, path))
                self.is_editable = self.is_editable or not self.info

    def tags(self) -> list[str]:
        """Returns those of the wheel that has brought its files."""
        return re.findall(r"(?m)^Tag: *(\S+)", "" if self.is_editable else self.read("WHEEL"))

    def is_from_system(self) -> bool:
        return self.read("INSTALLER").strip() in ("", "debian")

    def is_in_project(self, path: str) -> bool:
        """Reports whether a path is below the folder that an editable install was made of."""
        return bool(self.origin) and os.path.realpath(path).startswith(self.project() + os.sep)

    def project(self) -> str:
        path = unquote(urlsplit(str(self.origin.get("url"))).path)
        return os.path.realpath(path[1:] if IS_WINDOWS and re.match(r"/\w:", path) else path)

    def hosts(self) -> set[str]:
        """Returns the first word of each group that it has entry points in, such as "pytest" for pytest11. That is
        usually the module which loads them."""
        groups = re.findall(r"(?m)^\[\s*(.*)\]", self.read("entry_points.txt"))
        return {re.split(r"[-._]|(?<=pytest)11", group)[0] for group in groups if not TO_INSTALL.match(group)}

    def has_only(self, ending: str) -> bool:
        return all(path.endswith(ending) for _, path in self.places)

    def programs(self) -> list[str]:
        return re.findall(r"\.\./(?:bin|Scripts)/([\w.-]+?)(?:\.exe)?,", self.record) if "../" in self.record else []

    def scripts(self) -> dict[str, str]:
        """Returns the programs that an installer on Linux writes for its entry points, by their paths in the part.
        Those of other systems work there, too, but Windows has an .exe for each."""
        groups = re.findall(r"(?ms)^\[(?:console|gui)_scripts\](.*?)(?=^\[|\Z)", self.read("entry_points.txt"))
        source = "import sys\nfrom {1} import {2}\nif __name__ == '__main__':\n    sys.exit({2}{3}())\n"
        entries = SCRIPT.findall("\n".join(groups))
        return {PREFIX + "bin/" + entry[0]: ANY_PYTHON.decode() + source.format(*entry) for entry in entries}

    def files(self, existing: Container[str] = ()) -> dict[str, str]:
        """Returns the path of each file by its path in the part. existing has some files that are known to exist."""
        files = {SITE + name: os.path.join(self.folder, name) for name in self.hooks}
        prefix, is_complete = prefix_of(self.folder), bool(self.record)
        for path in self.recorded():
            if "__pycache__" in path:
                continue
            full, name = self.folder + os.sep + path.replace("/", os.sep), SITE + path
            if ".." in path or path.startswith("/"):  # a program or a data file
                full = os.path.normpath(os.path.join(self.folder, path))
                name = PREFIX + name_in(prefix, full) if is_inside(full, prefix) else ""
                if name.startswith(PREFIX + "Scripts/"):
                    name = "" if name.endswith(".exe") else PREFIX + "bin/" + name[len(PREFIX + "Scripts/"):]
            if name and (full in existing or os.access(full, os.F_OK)):
                files[name] = full
            elif name.startswith(SITE) and not path.endswith(".pyc"):
                is_complete = False  # Debian renames files after the installation
        self.own = set(files)
        for place, root in [*self.places, (os.path.basename(self.info), self.info)]:
            is_installed = is_inside(root, self.folder) and (bool(self.record) or not self.is_editable)
            if is_installed and is_complete:
                continue
            is_work = root != self.info and not (is_installed and (self.info or is_whole(prefix)))
            for full in editable.files_below(root, self.withheld) if is_work else walk(root):
                name = SITE + place + full[len(root):].replace(os.sep, "/")
                files.setdefault(name, full)
                if full == root or is_work and os.path.islink(full) and self.is_in_project(full):
                    self.own.add(name)  # a wheel would have the content, too
        about = [os.path.basename(self.info) + "/" + name for name in ABOUT_INSTALLATION if self.info]
        for name in [*about, *self.hooks]:
            files.pop(SITE + name, None)
            self.left_behind.append(os.path.join(self.folder, *name.split("/")))
        return files

    def generated(self, files: Collection[str]) -> dict[str, bytes]:
        """Returns the files of its part that differ from those on this machine."""
        texts = {SITE + name: "".join(map(self.moved_line, self.hook_lines(name))) for name in self.hooks}
        texts = {name: text for name, text in texts.items() if text.strip()}
        texts.update({name: text for name, text in self.scripts().items() if name not in files} if IS_WINDOWS else {})
        if self.record:
            record = SITE + os.path.basename(self.info) + "/RECORD"
            names = [*sorted(name for name in files if name in self.own or self.is_editable), *texts, record]
            paths = [name[len(SITE):] if name.startswith(SITE) else "../../../" + name[len(PREFIX):] for name in names]
            texts[record] = "".join(['"%s",,\n' % path.replace('"', '""') for path in paths])
        texts.update(editable.hook_for(self.name, self.places) if self.is_editable else {})
        return {name: text.encode(errors="surrogateescape") for name, text in texts.items()}

    def moved_line(self, line: str) -> str:
        """Returns a line of a .pth file for a node, which has everything in its own environment."""
        if line.startswith(("import ", "import\t")):
            return "" if self.is_editable and self.info else line + "\n"
        path = os.path.realpath(os.path.join(self.folder, line))
        if not os.path.exists(path) or path.endswith(PACKAGE_FOLDERS):
            return ""
        if is_kept(path, self.folder):
            return os.path.relpath(path, self.folder).replace(os.sep, "/") + "\n"
        return os.path.basename(path) + "\n" if os.path.isfile(path) else ""


def is_kept(path: str, site: str) -> bool:
    """Reports whether a path has the same place in the environment on a node."""
    prefix = prefix_of(site)
    return is_inside(path, site) or is_whole(prefix) and any(is_inside(path, prefix + os.sep + top) for top in USUAL)


def read_text(path: str) -> str:
    return (read_file(path) or b"").decode(errors="surrogateescape")


class Installed:
    """All distributions that this process can import."""

    def __init__(self) -> None:
        self.folders = list(dict.fromkeys(os.path.realpath(path) for path, _ in state_of_path()))
        self.hidden: list[Distribution] = []  # installed, but not to be sent
        self.by_name: dict[str, Distribution] = {}
        self.by_module: dict[str, list[Distribution]] = {}  # several share a namespace package
        self.plugins: dict[str, list[Distribution]] = {}  # by the module that loads them
        for folder in self.folders:
            names = sorted(os.listdir(folder)) if os.path.isdir(folder) and os.access(folder, os.R_OK) else []
            entries: dict[str, list[str]] = {}
            for name in names:
                entries.setdefault(module_of(name), []).append(name)
            entries.pop("", None)
            infos = [name for name in names if name.endswith(INFO) and name[0] not in "~-"]  # or pip was interrupted
            found = [Distribution(folder, name, entries) for name in infos]
            if os.path.basename(folder) in PACKAGE_FOLDERS:
                taken = {name for known in found for name in [*known.roots, *known.hooks]}
                loose = sorted({*entries, *(name for name in names if re.fullmatch(r"[^.].*\.pth", name))} - taken)
                found += [Distribution(folder, name, entries) for name in loose]
            for distribution in found:
                self.add(distribution)

    def add(self, new: Distribution) -> None:
        if not new.info and new.name in self.by_name and not any(map(self.by_module.get, new.roots)):
            new.name += "-%d" % len(self.by_name)  # it has only the name in common with the other one
        known = self.by_name.get(new.name)
        # Building an editable install leaves an .egg-info in the project, which lacks its programs.
        if known and known.is_editable and not known.record and new.is_editable:
            self.hide(known)
        elif new.name in CLIENT or known or not (new.info or new.hooks) and self.of_modules(new.roots):
            return self.hidden.append(new)
        self.by_name[new.name] = new
        for module in new.roots:
            self.by_module.setdefault(module, []).append(new)
        for host in new.hosts():
            self.plugins.setdefault(host, []).append(new)

    def hide(self, found: Distribution) -> None:
        self.hidden.append(self.by_name.pop(found.name))
        for others in [*self.by_module.values(), *self.plugins.values()]:
            if found in others:
                others.remove(found)

    def of_modules(self, modules: Iterable[str]) -> list[Distribution]:
        return [found for module in modules for found in self.by_module.get(module.partition(".")[0], ())]


def state_of_path() -> list[tuple[str, int]]:
    """Returns what changes when a package is installed or removed."""
    return [
        (path, os.stat(path).st_mtime_ns if path.endswith(PACKAGE_FOLDERS) and os.path.isdir(path) else 0)
        for path in sys.path if isinstance(path, str)
    ]
