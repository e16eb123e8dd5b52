"""The modules of a script that only its calls import, as with an import inside a function.

Such a file is read when a call first needs it. So the workers of a new pool get what is on the disk then. A process
that has imported it keeps its version, and so do the later calls of a pool or of a @task: the user may be editing the
file."""

from __future__ import annotations

import os
import sys
import time
from typing import Any, Dict, List

from .._base.notices import tell
from .._source.sources import read

PATIENCE = 100  # between two looks at the files, wait so many times as long as one takes


class LateModules:
    def __init__(self, files: Any) -> None:
        """files is a _source.imports.Files that has just been read."""
        self.files = files
        self.contents: Dict[str, bytes] = files.code()  # by path
        self.contents.pop(files.full_path(files.script), None)
        self.module_count, self.look_at = 0, 0.0
        self.is_behind = False  # the program has imported another version than the script has
        self.take_imported()

    def take_imported(self) -> Dict[str, Any]:
        """Forgets the files that the program has imported by now, and returns the specs of their modules, by name."""
        modules, specs = list(sys.modules.items()), {}
        for name, module in modules if self.contents and len(modules) != self.module_count else ():
            file = getattr(module, "__file__", None)
            if isinstance(file, str) and self.contents.pop(os.path.abspath(file), None) is not None:
                specs[name] = module.__spec__
        self.module_count = len(modules)
        return specs

    def changed(self) -> List[str]:
        return [path for path, content in list(self.contents.items()) if read(path) != content]

    def differ(self) -> bool:
        """Reports whether a new process would import other code. A module that was missing may exist now."""
        return bool(self.changed()) or self.files.has_new_modules()

    def look(self) -> Dict[str, Any]:
        """Sets is_behind, tells the user of other changes, and returns the result of take_imported."""
        began = time.monotonic()
        if len(sys.modules) == self.module_count and began < self.look_at:
            return {}
        changed = self.changed()
        self.look_at = time.monotonic() + PATIENCE * (time.monotonic() - began)
        specs = self.take_imported()
        self.is_behind = self.is_behind or not self.contents.keys() >= set(changed)
        for path in () if self.is_behind else changed:
            tell("%s has changed, but calls keep the version that they got first. To send the new one, import it in the"
                 " program, or start a new pool" % os.path.basename(path))
        return specs
