"""Translates the names of a program's modules between the caller and a worker. Workers import this file to look up
classes, so it imports little."""

from __future__ import annotations

import os
import sys

from . import runtime

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import ModuleType
    from typing import Any, Optional

NOTEBOOK = "notebook"  # the name of scripts from notebooks
PACKS = "tasks.packs."  # see runner/base/modules.py
SCRIPT_PACKAGE = "pytasks_script."  # the same


class NoSource(ValueError):
    """Python has not kept the source of a function or class."""


def module_for(name: str, load: bool = False) -> Optional[ModuleType]:
    """Returns the module that the other side calls name, on a worker or in the caller. If it is not loaded, the result
    is None, unless load allows importing it."""
    pack = getattr(runtime.runtime, "pack", None)
    if pack is None:
        if name.startswith(SCRIPT_PACKAGE):
            name = name[len(SCRIPT_PACKAGE):]
        if name in runtime.module_names:
            name = runtime.module_names[name]
        elif is_main(name):
            name = "__main__"
        elif name.startswith(PACKS):  # the caller imports the source of an installed pack under shorter names
            inside = name[len(PACKS):]
            name = first_loaded(name, inside, inside.partition(".")[2])
    elif pack.script and (name == "__main__" or name not in sys.modules and is_script(name, pack)):
        name = pack.modules.script_module()
    elif name.partition(".")[0] in pack.modules.hiding:
        own = pack.modules.package + "." + name
        name = own if load or own in sys.modules else name
    elif not pack.script:
        name = first_loaded(name, pack.modules.package + "." + name, PACKS + name)
    if load and name not in sys.modules:
        __import__(name)
    return sys.modules.get(name)


def first_loaded(*names: str) -> str:
    return next((name for name in names if name in sys.modules), names[0])


def is_script(name: str, pack: Any) -> bool:
    """Reports whether a name is that of a worker's script in a package that only the caller has, as lab.main is."""
    has_package = os.path.exists(os.path.join(pack.folder, name.partition(".")[0]))
    return not pack.has_calls and not has_package and name.endswith("." + pack.script[:-len(".py")].replace("/", "."))


def is_main(name: str) -> bool:
    """Reports whether a worker would import this program's main module under a name."""
    file = getattr(sys.modules.get("__main__"), "__dict__", {}).get("__file__")
    if not file:
        return name == NOTEBOOK and name not in sys.modules
    other = getattr(sys.modules.get(name), "__dict__", {}).get("__file__", file)
    stem = os.sep + os.path.splitext(str(file))[0]
    return bool(other == file) and stem.endswith(os.sep + name.replace(".", os.sep))
