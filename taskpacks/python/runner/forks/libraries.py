"""Imports the libraries that a script imports before any of its own code runs, in the same order. So nothing that the
script does, such as setting a variable or choosing a backend, can come too late."""

from __future__ import annotations

import ast
import os
import sys
from importlib.machinery import PathFinder
from itertools import islice
from typing import Any, Generator, Iterator, List, Optional, Set, Tuple

Import = Tuple[str, List[str]]  # a module, and the names that come from it


def import_leading(pack: Any, limit: Optional[int]) -> Iterator[str]:
    """Yields the name of each library after its import. It skips those that are loaded."""
    if pack.includes_files:  # a library may read one, and only a worker has them
        return
    found = leading(pack, os.path.join(pack.folder, pack.script), set())
    argv, sys.argv = sys.argv, [pack.script]
    try:
        for name, members in islice((one for one in found if not is_loaded(*one)), limit):
            try:
                __import__(name, fromlist=members)
            except (Exception, SystemExit):
                yield name  # it may have left something; the script gets the error itself
                return
            yield name
    finally:
        sys.argv = argv


def is_loaded(name: str, members: List[str]) -> bool:
    return name in sys.modules and all(member in vars(sys.modules[name]) for member in members)


def leading(pack: Any, file: str, seen: Set[str]) -> Generator[Import, None, bool]:
    """Yields the imports at the top of a file, and follows those of the program's own modules. Returns whether the
    file has nothing else."""
    seen.add(file)
    with open(file, "rb") as source:
        try:
            body = ast.parse(source.read(), file).body
        except SyntaxError:
            return False
    for node in body:
        imports: List[Import] = []
        if isinstance(node, ast.Import):
            imports = [(alias.name, []) for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            imports = [(node.module, [alias.name for alias in node.names])]
        elif not isinstance(node, ast.Expr) or not isinstance(node.value, ast.Constant):
            return False
        for name, members in imports:
            own = own_file(pack, name.partition(".")[0])
            if own is None:
                yield name, members
            elif not own.endswith(".py") or own in seen or not (yield from leading(pack, own, seen)):
                return False
            elif os.path.basename(own) == "__init__.py":  # one of its modules may be next
                return False
    return True


def own_file(pack: Any, top: str) -> Optional[str]:
    """Returns the first file that runs if the program imports one of its modules, "" if that is unknown, or None for
    a library."""
    in_folder = [path for path in sys.path if pack.folder_copy and pack.folder_copy.contains(path)]
    spec = PathFinder.find_spec(top, pack.modules.roots + in_folder)
    return None if spec is None else spec.origin or ""
