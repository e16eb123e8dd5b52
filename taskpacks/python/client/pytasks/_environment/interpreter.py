"""The part with Python itself. Whether it runs on another machine only the node can tell."""

from __future__ import annotations

import glob
import os
import sys
from importlib.machinery import EXTENSION_SUFFIXES

from .._base import stdlib
from .parts import Part
from .prefixes import BASE, PREFIX, SYSTEM, name_in, walk

VERSION = "%d.%d.%d" % sys.version_info[:3]
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "AMD64": "amd64", "ARM64": "arm64"}  # as Go calls them
UNUSED = ("site-packages", "dist-packages", "test", "sitecustomize.py", "EXTERNALLY-MANAGED")


def describe() -> dict[str, str]:
    machine = os.uname().machine if hasattr(os, "uname") else os.environ.get("PROCESSOR_ARCHITECTURE", "")
    return {
        "version": VERSION, "abi": EXTENSION_SUFFIXES[0], "executable": executable(),
        "platform": "%s/%s" % (sys.platform, ARCHITECTURES.get(machine, machine)),
    }


def executable() -> str:
    """Returns the path of the interpreter below its prefix, or "" if it cannot be moved, as in a framework of macOS."""
    name = "bin/" + os.path.basename(stdlib.FOLDER)
    path = os.path.join(sys.base_prefix, name)
    has_library = os.path.dirname(os.path.dirname(stdlib.FOLDER)) == sys.base_prefix == sys.base_exec_prefix
    return name if has_library and os.path.isfile(path) and not getattr(sys, "_framework", "") else ""


def python_part() -> Part:
    """Returns the interpreter with its standard library, and the headers with which PyTorch and others compile. Of
    Python's own tests, it has only the helpers. It needs an executable."""
    library, name = os.path.join(BASE, os.path.relpath(stdlib.FOLDER, sys.base_prefix)), os.path.basename(stdlib.FOLDER)
    for_building = tuple(entry for entry in os.listdir(library) if entry.startswith("config-"))
    paths = [*walk(library, UNUSED + for_building), *walk(library + "/test/__init__.py")]
    paths += walk(library + "/test/support")
    paths += [path for path in glob.glob("%s/lib/lib%s.*" % (glob.escape(BASE), name)) if not path.endswith(".a")]
    files = {PREFIX + name_in(BASE, path): path for path in [*paths, *walk(os.path.join(BASE, "include", name))]}
    files[PREFIX + executable()] = os.path.realpath(os.path.join(BASE, executable()))
    part = Part("python", library, files, "" if BASE in SYSTEM else BASE)
    part.followed = files if part.prefix else ()  # conda may link to its cache
    return part
