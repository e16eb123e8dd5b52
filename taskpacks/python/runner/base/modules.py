"""Lets a worker import the files of a pack as Python would on the author's machine.

A file has two names: the plain one, such as "jobs", and one in the pack's own package, such as
"tasks.packs.shop.jobs". It runs once, under the name that is imported first. The other name is the same module.

A file may have the name of a module of the standard library. The worker needs the real module, and sys.modules has room
for only one. So the file has only its long name, and the imports in the pack's own files are redirected to it."""

from __future__ import annotations

import builtins
import importlib
import os
import sys
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from itertools import takewhile
from types import ModuleType

from pytasks._base import patches, stdlib

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Optional, Sequence, Set

PACKS = "tasks.packs"  # contains the package of an installed pack, as in the old pytasks
SCRIPT = "pytasks_script"  # the package of a script


class Modules:
    """Finds the modules of an installed pack or of a script. It is an entry of sys.meta_path."""

    def __init__(self, folder: str, name: str, script: str = "") -> None:
        """name is that of the pack. script is the path of its script in folder, or ""."""
        self.folder, self.script = folder, script
        self.package = SCRIPT if script else PACKS + "." + name
        inside = os.path.dirname(script)
        # As for a program that Python starts, and for python -m.
        self.roots = [os.path.join(folder, inside), folder] if inside else [folder]
        self.hiding: Set[str] = set()  # modules that hide one of the standard library, but only for the pack's code
        self.members: Set[str] = set()  # modules whose plain name means a library: see find_members
        self.names: Dict[str, List[str]] = {}  # under which each file was imported, by its path
        self.files: Dict[str, str] = {}  # files that Python would not find by their names, by name
        self.plans: Dict[str, Any] = {}  # for files that are not simply run, by path: see _program/loader.py
        self.script_name = ""  # see script_module
        self.is_run_twice = False  # the script is __main__ for the caller, and another module imports it by its name
        self.has_optional_files = False  # all statements may fail
        self.copy: Any = None  # a FolderCopy, if the caller's folder has come along
        self.settled: List[Dict[str, Any]] = []  # see settle
        self.last_settled = ""

    def install(self) -> None:
        """Makes it possible to import the pack."""
        self.members = self.find_members()
        own = {name for root in self.roots for name in stdlib.modules_in(root)} - self.members
        self.hiding = stdlib.hidden_by(own)
        if self.hiding:
            self.redirect_imports()
        if self.is_package():
            place = len(sys.path)
        elif self.hiding or self.members:  # multiprocessing passes sys.path on to processes that do not have this yet
            place = max((at + 1 for at, path in enumerate(sys.path) if stdlib.is_library_folder(path)), default=0)
        else:
            place = 0
        sys.path[place:place] = self.roots
        patches.add_finder(self, before=PathFinder)
        if self.script:
            self.script_module()  # a process that multiprocessing starts needs to find it, too
            return
        packs = add_package(PACKS)
        if not self.has_own_tasks():
            setattr(add_package("tasks"), "packs", packs)

    def is_package(self) -> bool:
        return not self.script and os.path.exists(os.path.join(self.folder, "__init__.py"))

    def has_own_tasks(self) -> bool:
        """Reports whether "import tasks" means a file or folder of the pack."""
        return "tasks" not in self.members and PathFinder.find_spec("tasks", self.roots) is not None

    def find_members(self) -> Set[str]:
        """Returns the modules that have the name of a library, but do not hide it, because the code uses their folder
        as a package."""
        if self.script and len(self.roots) == 1:
            return set()
        libraries = self.library_path()
        taken = {name for name in stdlib.modules_in(self.roots[0]) if PathFinder.find_spec(name, libraries)}
        members, suspects = (taken - {"tasks"}, set()) if self.is_package() else (set(), taken)
        if not self.script and PathFinder.find_spec("tasks", self.roots):
            suspects.add("tasks")
        if suspects:
            from pytasks._source.discovery import used_as_members

            package = "" if self.script else self.package
            members |= used_as_members(self.folder, os.path.dirname(self.script), package, suspects)
        return members

    def library_path(self) -> List[str]:
        return [path for path in sys.path if not self.contains(os.path.join(os.path.abspath(path), ""))]

    def contains(self, path: object) -> bool:
        return isinstance(path, str) and self.packed(path).startswith(self.folder + os.sep)

    def packed(self, path: str) -> str:
        """Returns the path in the pack for the __file__ of a module."""
        return str(self.copy.sources.get(path, path)) if self.copy is not None and path.endswith(".py") else path

    def find_spec(
        self, name: str, path: Optional[Sequence[str]] = None, target: Optional[ModuleType] = None
    ) -> Optional[ModuleSpec]:
        if name in self.hiding or name in self.members:
            return PathFinder.find_spec(name, self.library_path())
        if name == self.package:
            spec = file_spec(name, os.path.join(self.folder, "__init__.py")) if self.is_package() else None
            spec = spec or ModuleSpec(name, None, is_package=True)
            spec.submodule_search_locations = list(self.roots)
        elif name in self.files:
            spec = file_spec(name, self.files[name])
        else:
            spec = PathFinder.find_spec(name, self.copy.search_path(path) if self.copy and path else path, target)
        if spec is None or spec.origin is None or not self.contains(os.path.normpath(spec.origin)):
            return spec
        names = self.names.setdefault(os.path.normpath(spec.origin), [])
        first = next((other for other in names if other in sys.modules), None)
        first = None if self.is_run_twice and self.script_name in (first, name) else first
        if first is not None and name not in sys.modules:  # otherwise, it is being reloaded
            spec.loader = Alias(name, spec.origin, first)
            return spec
        if name not in names:
            names.append(name)
        has_plans = self.plans or self.has_optional_files
        inside = os.path.relpath(spec.origin, self.folder).replace(os.sep, "/") if has_plans else ""
        plan = dict(self.plans.get(inside, {}), optional=True) if self.has_optional_files else self.plans.get(inside)
        if plan and inside.endswith(".py"):
            from pytasks._program.loader import Loader

            spec.loader = Loader(name, spec.origin, inside, plan)
        if self.copy is not None:
            self.copy.relocate(spec)
        return spec

    def redirect_imports(self) -> None:
        """Makes the names in hiding mean the pack's modules in the pack's own code."""
        def is_redirected(name: str, scope: Dict[str, Any]) -> bool:
            top, dot, _ = name.partition(".")
            if top not in self.hiding or not self.contains(scope.get("__file__")):
                return False
            return not dot or any(os.path.isdir(os.path.join(root, top)) for root in self.roots)

        def statement(
            original: Any, name: str, globals: Any = None, locals: Any = None, fromlist: Any = (), level: int = 0
        ) -> Any:
            # Code in C passes an empty list, and then looks for the name in sys.modules.
            if level or fromlist == [] or not is_redirected(name, globals or patches.caller().f_globals):
                return original(name, globals, locals, fromlist, level)
            module = original(self.package + "." + name, fromlist=fromlist or ("__name__",))
            return module if fromlist else sys.modules[self.package + "." + name.partition(".")[0]]

        def function(original: Any, name: str, package: Optional[str] = None) -> Any:
            redirected = is_redirected(name, patches.caller().f_globals)
            return original(self.package + "." + name if redirected else name, package)

        patches.wrap(builtins, "__import__", statement)
        patches.wrap(importlib, "import_module", function)

    def script_module(self) -> str:
        """Returns the name under which the script is imported: the plain one, if that means the script."""
        self.script_name = self.script_name or self.name_script()  # each call of a pool asks
        return self.script_name

    def name_script(self) -> str:
        file = os.path.join(self.folder, self.script)
        *folders, stem = self.script[:-len(".py")].split("/")
        if any("." in folder for folder in folders):  # no import can name such a package
            folders = []
        if self.is_run_twice or "." in stem or os.path.isfile(os.path.join(file[:-len(".py")], "__init__.py")):
            stem = identifier(stem) + "_script"  # the stem means a module in a package, or a package beside the script
        parts = folders if folders and stem == "__init__" else [*folders, stem]
        taken = parts[0] in self.hiding or parts[0] == "pytasks" or stdlib.is_fixed(parts[0])
        top = self.package + "." + parts[0] if taken else parts[0]
        if folders and os.path.isfile(os.path.join(self.folder, folders[0], "__init__.py")):
            self.files[top] = os.path.join(self.folder, folders[0], "__init__.py")  # for shop/shop.py
        name = ".".join([top, *parts[1:]])
        self.files[name] = file
        return name

    def module_for(self, path: str) -> str:
        """Returns the name under which to import a file. path has / between its folders."""
        *folders, stem = path[:-len(".py")].split("/")
        is_plain = self.script and (folders[0] if folders else stem) not in self.hiding
        parents = folders if is_plain else [self.package, *folders]
        if stem == "__init__":
            return ".".join(parents)
        name = ".".join([*parents, stem.replace(".", "_")])
        if "." in stem:
            name += "_file"
            self.files[name] = os.path.join(self.folder, path)
        return name

    def path_of(self, module: str) -> str:
        """Returns the path of a module's file in the pack, with /, or "" if the module is from elsewhere."""
        file = getattr(sys.modules.get(module), "__file__", None)
        return os.path.relpath(self.packed(str(file)), self.folder).replace(os.sep, "/") if self.contains(file) else ""

    def scopes(self) -> List[Dict[str, Any]]:
        """Returns the variables of each module of the pack."""
        names = list(takewhile(self.last_settled.__ne__, reversed(sys.modules)))
        scopes = [getattr(sys.modules.get(name), "__dict__", {}) for name in names]
        return self.settled + [scope for scope in scopes if self.contains(scope.get("__file__"))]

    def settle(self) -> None:
        """Keeps scopes from looking at the modules so far. In a fork, that would copy a page for each."""
        self.settled, self.last_settled = self.scopes(), __name__
        sys.modules[__name__] = sys.modules.pop(__name__)

    def imported(self) -> Set[str]:
        """Returns the paths of the pack's files that have run."""
        return {self.path_of(name) for names in self.names.values() for name in names}

    def public_name(self, module: str) -> str:
        """Returns what is between the pack and the function in the names of a module's tasks, with a dot before each
        part: ".main", ".orders.jobs", or "" for the __init__.py of an installed pack."""
        path = self.path_of(module)
        if path and path == self.script:
            return ".main"
        if path and not self.script:
            parts = os.path.splitext(path)[0].split("/")
            return "".join("." + identifier(part) for part in parts if part != "__init__")
        return module[len(self.package):] if (module + ".").startswith(self.package + ".") else "." + module


class Alias(SourceFileLoader):
    """Loads a file that has already run under another name."""

    def __init__(self, name: str, path: str, first: str) -> None:
        super().__init__(name, path)
        self.first = first

    def exec_module(self, module: ModuleType) -> None:
        # Importing the modules of a package again would overwrite its variables that have the same names.
        for name, loaded in list(sys.modules.items()):
            if name.startswith(self.first + "."):
                sys.modules.setdefault(self.name + name[len(self.first):], loaded)
        sys.modules[self.name] = sys.modules[self.first]  # the import returns what it finds here


def load(name: str) -> ModuleType:
    """Imports a module, but not the top package in its name. importlib.import_module would add its own frames to
    tracebacks."""
    return __import__(name, fromlist=("__name__",))


def file_spec(name: str, path: str) -> ModuleSpec:
    spec = ModuleSpec(name, SourceFileLoader(name, path), origin=path)
    spec.has_location = True
    if os.path.basename(path) == "__init__.py":
        spec.submodule_search_locations = [os.path.dirname(path)]
    return spec


def add_package(name: str) -> ModuleType:
    """Adds a package without files."""
    package = sys.modules[name] = ModuleType(name)
    package.__spec__, package.__path__ = ModuleSpec(name, None, is_package=True), []
    return package


def identifier(name: str) -> str:
    """Returns my_job for my-job, and _01_load for 01_load."""
    name = "".join(letter if ("_" + letter).isidentifier() else "_" for letter in name)
    return name if name.isidentifier() else "_" + name
