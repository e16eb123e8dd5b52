"""Imports editable packages from the caller's folder if that has gone along, so that they find the files around them.

This file runs on nodes: such a package has a copy of it in site-packages, and a .pth file that calls it. Each Python
of a task starts with that, so it must not import pytasks."""

from __future__ import annotations

import os
import sys
from importlib.machinery import ModuleSpec, PathFinder


class Finder:
    def __init__(self, roots: dict[str, str]) -> None:
        """roots has the folder of each module on the caller's machine."""
        self.folder, self.top = os.environ["_PYTASKS_FOLDER"], os.environ.get("_PYTASKS_FOLDER_TOP", "")
        self.roots = {name: root for name, root in roots.items() if (root + "/").startswith(self.folder + "/")}
        sys.meta_path.insert(sys.meta_path.index(PathFinder), self)

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        site = os.path.dirname(__file__)
        if name not in self.roots or site not in sys.path:
            return None
        is_mounted = os.path.exists(self.folder) and os.path.samefile(self.folder, self.top + self.folder)
        root, at = ("" if is_mounted else self.top) + self.roots[name], sys.path.index(site)
        return PathFinder.find_spec(name, [*sys.path[:at], root, *sys.path[at:]])
