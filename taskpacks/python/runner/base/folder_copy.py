"""The caller's folder, as a worker sees it. taskpacks/internal/launch/callerfolder.go sets the variables."""

from __future__ import annotations

import contextlib
import os
import re
import sys
from importlib.machinery import FileFinder, ModuleSpec, SourceFileLoader
from posix import access, listdir  # the originals, which nobody watches
from typing import Any, Dict, Iterable, List, Sequence

from pytasks._base import data_folders, patches, runtime

from . import moved_paths


class FolderCopy:
    UNREACHABLE = (
        "the node cannot show your folder at that path, which needs root or user namespaces. Use a relative path, or"
        " one that is built from __file__, or pass the path as an argument"
    )

    def __init__(self, pack_folder: str, settings: Dict[str, Any]) -> None:
        """settings is the field folder of the script's manifest."""
        self.pack_folder, self.settings = pack_folder, settings
        self.caches: Dict[str, Any] = settings.get("caches", {})  # see cache_names in the client
        self.links: Dict[str, str] = {}  # see link_from_home
        self.imports_from: List[str] = []  # what it has added to sys.path
        self.notes = -1  # see note_writes
        self.locate()
        if sys.platform == "linux":
            self.import_without_listing()
        if settings.get("umask") is not None:
            os.umask(settings["umask"])

    def locate(self) -> None:
        """Finds the copy of this process. A fork has another one than its template."""
        pack_folder, settings = self.pack_folder, self.settings
        self.path = os.environ["_PYTASKS_FOLDER"]  # on the caller's machine
        self.top = os.environ["_PYTASKS_FOLDER_TOP"]  # stands for / of that machine; "" if the folder is used in place
        self.root = self.path if is_same(self.path, self.top + self.path) else self.top + self.path
        self.is_moved = self.root != self.path
        self.data = data_folders.by_place(self.top, self.is_moved)
        self.paths = [self.path, *(one["root"] for one in self.data.values())]  # all that have come along
        self.inward = moved_paths.inward(self.paths, self.top) if self.is_moved else None
        prefixes = {self.top + "/": "/"} if self.top else {}  # also for the folders around it
        self.links.update(self.link_from_home(settings.get("from_home", "..")))
        prefixes.update(self.links)
        runtime.folders.update([*self.paths, *prefixes])
        if "on_windows" in settings:  # with slashes, which need no escape in JSON
            from pytasks._base.conventions import to_windows

            drives = [path[:path.index("/", 1) + 1] if "/" in path[1:] else path for path in self.paths]
            prefixes = {**{self.top + one: one for one in drives}, **{path: path for path in self.paths}, **prefixes}
            prefixes = {old: to_windows(new) for old, new in prefixes.items()}
        self.outward = moved_paths.outward(prefixes) if prefixes else None
        self.directory = ""  # in which the last call was to start
        self.places: Dict[str, str] = {}  # where the caller has the pack's modules, by their paths in the pack
        self.sources: Dict[str, str] = {}  # the other way around, also for their folders
        for inside, relative in settings.get("files", {}).items():
            packed, is_above = os.path.join(pack_folder, inside), relative.startswith("../")
            place = os.path.normpath(os.path.join(self.top + self.path if is_above else self.root, relative))
            if is_above or os.path.exists(place):  # a task may have passed another folder than its own
                self.places[packed] = place
                self.sources.update({place: packed, os.path.dirname(place): os.path.dirname(packed)})
        wanted = [os.path.normpath(os.path.join(self.root, path)) for path in settings.get("path", ())]
        if wanted != self.imports_from:
            sys.path[:] = [path for path in sys.path if path not in self.imports_from] + wanted
            self.imports_from = wanted
        with contextlib.suppress(OSError):  # the file is read-only if the node sees this very call
            self.note_writes(os.open(os.environ["_PYTASKS_FOLDER_NOTES"], os.O_WRONLY | os.O_APPEND))

    def has_own_paths(self) -> bool:
        """Reports whether the program may find paths that lead only to this worker's copy."""
        found = [self.root, os.getcwd(), *self.places.values()]
        return bool(self.top) and any((path + "/").startswith(self.top + "/") for path in found)

    def import_without_listing(self) -> None:
        """Imports list the folders on sys.path. In a named run, each call would then depend on all names in there, so
        ask for single names instead. See unwatchedMark in reads.go for the search for installed packages."""
        def fill_cache(original: Any, finder: Any) -> None:
            if self.contains(finder.path):
                finder._path_cache = Names(finder.path)
            else:
                original(finder)

        def children(original: Any, path: Any) -> Any:
            with contextlib.suppress(OSError):
                if self.contains(str(path.root)):
                    return listdir("%s/./././" % path.root)
            return original(path)

        patches.wrap(FileFinder, "_fill_cache", fill_cache)
        for name in "importlib.metadata", "importlib_metadata":  # without FastPath, calls depend on more than they need
            patches.wrap_on_import(name, "FastPath.children", children)

    def link_from_home(self, relative: str) -> Dict[str, str]:
        """Makes paths such as ~/project/data work. Returns the new links with the paths that they stand for."""
        links, home = {}, self.path[:-len(relative)]
        # Not with "..", or if a task has passed another folder than its own.
        for path in self.paths if self.path.endswith("/" + relative) else ():
            link = os.path.join(os.path.expanduser("~"), path[len(home):])
            with contextlib.suppress(OSError):
                if path.startswith(home):
                    os.makedirs(os.path.dirname(link), exist_ok=True)
                    os.symlink(self.top * self.is_moved + path, link)
                    links[link] = path
        return links

    def share_caches(self, script_module: str) -> None:
        """Makes a joblib.Memory use the caller's entries for the functions of the script."""
        def as_for_caller(helper: str, original: Any, function: Any, *args: Any, **options: Any) -> Any:
            is_own = getattr(function, "__module__", "") in (script_module, "__main__")
            known = self.caches.get(getattr(function, "__qualname__", "")) if is_own else None
            return known[helper] if known else original(function, *args, **options)

        if self.caches:
            for helper in "get_func_name", "get_func_code":
                patches.wrap_on_import("joblib.memory", helper, as_for_caller, helper)

    def note_writes(self, fd: int) -> None:
        """Tells a node that cannot see system calls which files Python appends to: see readAppends in writes.go."""
        def hook(event: str, args: Any) -> None:
            if event == "open" and args[2] & (os.O_WRONLY | os.O_RDWR) and not isinstance(args[0], int):
                kind = b"a" if args[2] & os.O_APPEND and not args[2] & os.O_TRUNC else b"w"
                os.write(self.notes, kind + os.fsencode(os.path.realpath(args[0])) + b"\0")

        if self.notes >= 0:  # in a fork
            os.dup2(fd, self.notes, inheritable=False)
            os.close(fd)
        elif os.fstat(fd).st_mode & 0o200:  # root can open any file
            self.notes = fd
            patches.add_audit_hook(hook)

    def enter(self, directory: str, keeps_own: bool) -> None:
        """Goes to the caller's working directory. With keeps_own, one that the code has chosen stays. The node may have
        removed either and made it again."""
        try:
            os.chdir(os.getcwd() if keeps_own and directory == self.directory else directory)
        except OSError:
            os.makedirs(directory, exist_ok=True)  # the rules may leave it out
            os.chdir(directory)
        self.directory = directory

    def search_path(self, path: Sequence[str]) -> List[str]:
        """Returns where to look for the modules of a package. The pack comes first: it has what the caller has run."""
        return [folder for entry in path for folder in (self.sources.get(entry), entry) if folder]

    def relocate(self, spec: ModuleSpec) -> None:
        """Gives a module of the pack the __file__ that it has for the caller, so that it finds the files beside it."""
        packed = os.path.normpath(spec.origin or "")
        place = self.places.get(packed)
        if place is not None:
            spec.origin = place
            beside: Any = SourceFileLoader(spec.name, place)
            setattr(spec.loader, "get_resource_reader", beside.get_resource_reader)
            if spec.submodule_search_locations is not None:
                spec.submodule_search_locations = [os.path.dirname(place)]
            with open(packed, "rb") as file:  # for the pools of a task
                runtime.sources[place] = file.read()

    def contains(self, full: str) -> bool:
        """Reports whether an absolute path stands for one of the caller."""
        return bool(around(full, [self.root, self.top or self.root, *self.data]))

    def data_around(self, path: str) -> str:
        """Returns the caller's path for the data folder that has a path, or ""."""
        return around(self.to_caller(os.path.realpath(path)), self.paths[1:])

    def to_caller(self, full: str) -> str:
        return full[len(self.top):] or "/" if (full + "/").startswith(self.top + "/") else full

    def is_named_in(self, parts: Sequence[Any]) -> bool:
        """Reports whether some bytes have the path of this copy."""
        own = b"|".join(re.escape(os.fsencode(path)) for path in (self.root, *self.data))
        return any(map(re.compile(own).search, parts))

    def is_unreachable(self, full: str) -> bool:
        return self.is_moved and bool(around(full, self.paths))


class Names:
    """Stands for the set of the names in a folder."""

    def __init__(self, folder: str) -> None:
        self.folder = folder

    def __contains__(self, name: str) -> bool:
        """Libraries try hundreds of optional imports, so the node hears only of missing packages and .py files."""
        is_rare = name.endswith((".so", ".pyc"))
        return access(self.folder + "/././." * is_rare + "/" + name, os.F_OK)


def around(full: str, folders: Iterable[str]) -> str:
    """Returns the first folder that has an absolute path, or ""."""
    return next((folder for folder in folders if (full + "/").startswith(folder + "/")), "")


def is_same(first: str, second: str) -> bool:
    try:
        return os.path.samefile(first, second)
    except OSError:
        return False
