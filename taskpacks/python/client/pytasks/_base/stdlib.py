"""Keeps this package working in a program that has a module of its own with a name such as queue or json.

Such a module hides the one of the standard library. So this file imports only what Python has loaded before any
program starts. For the same problem on a node, see runner/base/modules.py."""

import builtins
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import ModuleType
    from typing import Any, Dict, List, Set

PACKAGE = __name__.partition(".")[0]
FOLDER = os.path.dirname(os.__file__)
# Python loads these before it looks at the folder of a program, so no file there can hide them.
AT_START = (
    "__main__", "_collections_abc", "_sitebuiltins", "abc", "codecs", "encodings", "genericpath", "io", "os",
    "posixpath", "site", "stat", "zipimport",
)
# What this package, or the library on its behalf, imports only when it needs it.
ON_DEMAND = (
    "_strptime", "array", "atexit", "base64", "binascii", "concurrent.futures.thread", "ctypes", "dataclasses",
    "datetime", "decimal", "difflib", "encodings.idna", "fractions", "hashlib", "ipaddress", "mmap",
    "multiprocessing.util", "pathlib", "shutil", "struct", "tempfile", "tokenize", "tomllib", "unicodedata", "uuid",
    "warnings", "zoneinfo",
)


def is_library_folder(path: str) -> bool:
    """Reports whether an entry of sys.path belongs to the standard library."""
    return path == FOLDER or os.path.basename(path) in ("lib-dynload", "DLLs")


def modules_in(folder: str) -> "Set[str]":
    """Returns the names of the modules and packages in a folder. It leaves out folders without an __init__.py, which
    hide nothing."""
    try:
        names = os.listdir(folder or ".")
    except OSError:
        return set()
    return {name[:-3] for name in names if name.endswith(".py")} | {
        name for name in names if "." not in name and os.path.isfile(os.path.join(folder, name, "__init__.py"))
    }


def hidden_by(names: "Set[str]") -> "Set[str]":
    """Returns the modules of the standard library that modules with these names would hide."""
    return {name for name in standard_among(names) if not is_fixed(name)}


def standard_among(names: "Set[str]") -> "Set[str]":
    known = getattr(sys, "stdlib_module_names", None)
    if known is None:  # before Python 3.10
        folders = [path for path in sys.path if is_library_folder(path) and os.path.isdir(path)]
        known = {name.partition(".")[0] for folder in folders for name in os.listdir(folder)} - {"test"}
    return {name for name in names if name in known or name in sys.builtin_module_names}


def is_fixed(name: str) -> bool:
    """Reports whether a name means the same module, whatever is in the folder of a program."""
    return name in AT_START or name in sys.builtin_module_names or bool(sys.modules["_imp"].is_frozen(name))


def protect_package() -> None:
    """If the program hides modules of the library, imports all of this package with the real ones. The program keeps
    its own."""
    first = next((index for index, path in enumerate(sys.path) if is_library_folder(path)), 0)
    hidden = hidden_by({name for folder in sys.path[:first] for name in modules_in(folder)})
    if not hidden:
        return

    def take_out() -> "Dict[str, ModuleType]":
        return {name: sys.modules.pop(name) for name in list(sys.modules) if name.partition(".")[0] in hidden}

    theirs, folders = take_out(), sys.path[:first]
    before = {id(module) for name, module in sys.modules.items() if name != PACKAGE}
    # A module that Python loaded earlier, for example for a .pth file, is the real one, and must not run again.
    sys.modules.update({name: module for name, module in theirs.items() if is_library_file(module)})
    del sys.path[:first]
    try:
        import_everything()
    finally:
        sys.path[:0] = folders
        real = take_out()
        loaded = [module for module in sys.modules.values() if id(module) not in before]
        # Code in C looks for modules such as json.decoder here. They can stay unless the program may have them, too.
        packages = {name for name in hidden for folder in folders if os.path.isdir(os.path.join(folder, name))}
        sys.modules.update({name: real[name] for name in real if "." in name and name.split(".")[0] not in packages})
        sys.modules.update(theirs)
    if real:
        redirect(real, [*loaded, *real.values()])


def is_library_file(module: "ModuleType") -> bool:
    folder = os.path.dirname(getattr(module, "__file__", None) or "")
    is_inside = (folder + os.sep).startswith(FOLDER + os.sep) or is_library_folder(folder)  # DLLs is beside Lib
    return is_inside and "site-packages" not in folder


def import_package(package: str) -> None:
    import importlib
    import pkgutil

    # These load a library that the program may not use, or need the finished package.
    left_out = ("__main__", "celery", "django", "testing", "_runner")
    for module in pkgutil.iter_modules(sys.modules[package].__path__):
        name = package + "." + module.name
        if module.name in left_out:
            continue
        try:
            importlib.import_module(name)
        except ImportError as err:
            if (err.name or PACKAGE).partition(".")[0] == PACKAGE:  # else its library is not installed
                raise
        if module.ispkg and name in sys.modules:
            import_package(name)


def import_everything() -> None:
    import importlib

    import_package(PACKAGE)
    for name in ON_DEMAND:
        try:
            importlib.import_module(name)
        except ImportError:
            pass  # this version of Python does not have it


def redirect(real: "Dict[str, ModuleType]", importers: "List[ModuleType]") -> None:
    """Makes the import statements in the functions of some modules find the real modules."""
    from . import patches

    scopes = {id(getattr(module, "__dict__", None)): module for module in importers}

    def find(
        original: "Any", name: str, globals: "Any" = None, locals: "Any" = None, fromlist: "Any" = (), level: int = 0
    ) -> "Any":
        if level == 0 and name in real and globals is not None and id(globals) in scopes:
            return real[name if fromlist else name.partition(".")[0]]
        return original(name, globals, locals, fromlist, level)

    patches.wrap(builtins, "__import__", find)
