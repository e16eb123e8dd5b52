"""The source of the program's modules and of a notebook's cells, parsed into statements."""

from __future__ import annotations

import ast
import linecache
import os
import re
import sys
import threading
import types
from typing import Any, Dict, Iterable, Iterator

from .._base import runtime
from .._base.frames import ThreadFrames
from .._base.text import decode_source
from . import own_modules
from .exact_default import read_file
from .statements import bound_by, called, changed_by, is_main_check, parse_again, same_scope, statements

Scope = Dict[str, Any]  # the variables of a module
UNSET = object()
METADATA = r"(?m)^# /// script[ \t]*\r?\n((?:#(?: .*)?\r?\n)+?)# ///[ \t]*\r?$"  # see PEP 723


class Cell:
    """A cell of a notebook, or a whole script."""

    def __init__(self, label: str, text: str) -> None:
        self.label, self.text = label, text  # label is for tracebacks, and "" for the script itself
        self.lines = text.split("\n")
        self.body = parse_again(text).body
        self.statements = [node for top in self.body for node in same_scope(top) if isinstance(node, ast.stmt)]
        self.statements = [part for node in self.statements for part in split(node)]


class Part(ast.Assign):
    """One of the assignments in a, b = x, y."""


def split(node: ast.stmt) -> list[ast.stmt]:
    if isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Tuple) and isinstance(node.value, ast.Tuple):
        pairs = zip(node.targets[0].elts, node.value.elts)
        return [ast.copy_location(Part([name], value), value) for name, value in pairs if isinstance(name, ast.Name)]
    return [node]


def cells_of(scope: Scope) -> list[Cell]:
    """Returns the cells of a notebook, the latest last."""
    history = scope.get("In")
    if isinstance(history, list):
        texts = [("Cell In[%d]" % number, text) for number, text in enumerate(history) if isinstance(text, str)]
    else:
        names = [name for name in list(linecache.cache) if not os.path.isfile(name)]
        texts = [(name, "".join(linecache.getlines(name))) for name in names]
    cells = []
    for key in texts:
        if key not in _cells:
            cell = Cell(*key)
            _cells[key] = [cell] + [Cell(cell.label, text) for text in inside_magics(cell)]
        cells += _cells[key]
    return cells


_cells: dict[tuple[str, str], list[Cell]] = {}  # by label and text


def inside_magics(cell: Cell) -> Iterator[str]:
    """Yields the code below %%time and the like, which IPython has turned into a string."""
    for node in cell.body:
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Call) and called(node.value) == "run_cell_magic":
            magic, *_, text = [getattr(arg, "value", "") for arg in node.value.args]
            if magic in ("time", "capture", "prun"):
                yield text


def header_in(texts: Iterable[str]) -> str:
    """Returns the last block with dependencies in some texts, or ""."""
    matches = [re.search(METADATA, text + "\n") for text in texts if "# /// script" in text]
    return next((match.group(0) + "\n" for match in reversed(matches) if match), "")


def main_block(cell: Cell, line: int | None) -> list[ast.stmt] | None:
    """Returns the statements below a script's main guard that have run. line is where its top level is now, if it
    has not ended. The result is None if importing the script would run the program."""
    for node in cell.body:
        if isinstance(node, ast.If) and is_main_check(node.test):
            if line is None or node.lineno <= line <= (node.end_lineno or 0):
                return [inner for inner in node.body if line is None or (inner.end_lineno or 0) < line]
    return None


def has_more_after(cell: Cell, line: int | None) -> bool:
    """Reports whether importing a script would run statements that the program has not reached yet."""
    later = [node for node in cell.body if line is not None and node.lineno > line]
    return any(not isinstance(node, ast.If) or not is_main_check(node.test) for node in later)


# ---- What a worker's import runs, and what only the caller does ----


class Source:
    """The code of a module of the project, or of a notebook."""

    def __init__(self, scope: Scope, is_imported: bool) -> None:
        """is_imported is False if the worker does not run its top level."""
        self.scope, self.file = scope, file_of(scope)
        self.cells = [cell_of(self.file)] if self.file else cells_of(scope)
        body = [node for cell in self.cells for node in cell.body]
        self.imported = list(statements(body)) if is_imported else []
        guarded = [node for node in body if isinstance(node, ast.If) and is_main_check(node.test)]
        self.local = [inner for node in guarded for inner in node.body] if is_imported else body
        if is_imported and scope["__name__"] != "__main__":
            self.local = []
        nodes = (node for top in self.local for node in same_scope(top))  # of def, class and import
        self.defined_locally = {getattr(node, "asname", "") or getattr(node, "name", "") for node in nodes}
        self.makers: dict[str, list[ast.stmt]] = {}  # the imported statements that set or change each variable
        self.bound: set[str] = set()
        self.constants: dict[str, object] = {}  # for constants.py; a large table takes long to evaluate
        for node in self.imported:
            self.bound |= bound_by(node)
            for name in bound_by(node) | changed_by(node):
                self.makers.setdefault(name, []).append(node)

    def makers_of(self, name: str) -> list[ast.stmt]:
        """Returns the statements of the import that give a variable its value, or [] if it does not set it."""
        stars = [] if name in self.bound else self.makers.get("*", [])
        stars = [node for node in stars if any(name in inner for _, inner, _ in imports_in(node, self.scope))]
        return stars + self.makers.get(name, []) if stars or name in self.bound else []


def imports_in(statement: ast.stmt, scope: Scope) -> Iterator[tuple[str, dict[str, Any], ast.alias]]:
    """Yields the name and the variables of the module, and the alias, for each name that a from-import takes."""
    for node in ast.walk(statement):
        if isinstance(node, ast.ImportFrom):
            package = (scope.get("__package__") or "").rsplit(".", node.level - 1)[0] if node.level else ""
            name = ".".join(filter(None, [package, node.module]))
            for alias in node.names:
                yield name, getattr(sys.modules.get(name), "__dict__", {}), alias


def file_of(scope: Scope) -> str:
    """Returns the file of a module, or "" for a notebook, an interactive session and python -c."""
    file = scope.get("__file__")
    if not isinstance(file, str) or "In" in scope and "get_ipython" in scope:
        return ""
    file = os.path.abspath(file)
    return file if file in runtime.sources or os.path.isfile(file) else ""


def is_own(scope: Scope) -> bool:
    """Reports whether a module is the user's, and written in Python."""
    file = scope.get("__file__")
    if scope.get("__name__") == "__main__" and not file_of(scope):
        return True
    if scope.get("__name__") == "__main__" and os.path.basename(str(file)) in sys.modules:
        return False  # a command such as bin/black, which would hide its library on a worker
    return isinstance(file, str) and not file.endswith(own_modules.COMPILED) and own_modules.is_own(file)


def is_tracked(scope: Scope) -> bool:
    """Reports whether pools send the definitions and the variables of a module. A worker cannot import a library that
    runs as the main module, so they treat that like a script without a main guard."""
    return is_own(scope) or scope.get("__name__") in tracked_libraries


tracked_libraries: set[str] = set()  # has "__main__" once such a library has made a pool


def loaded_scopes() -> list[Scope]:
    scopes = (getattr(module, "__dict__", None) for module in list(sys.modules.values()) if type(module) is type(sys))
    return list({id(scope): scope for scope in scopes if scope and "__name__" in scope}.values())


def own_scopes() -> list[Scope]:
    return list(filter(is_own, loaded_scopes()))


def main_frames() -> list[types.FrameType]:
    """Returns the frames of the main thread, the outermost first."""
    frames = []
    with ThreadFrames():
        frame: types.FrameType | None = sys._current_frames().get(threading.main_thread().ident or 0)
        while frame is not None:
            # Our frames stay out, because one that holds its own list would be a cycle.
            if not str(frame.f_globals.get("__name__")).startswith("pytasks._"):
                frames.append(frame)
            frame = frame.f_back
    return frames[::-1]


def in_order(steps: Iterable[tuple[Scope, ast.stmt]]) -> list[tuple[Scope, ast.stmt]]:
    """Sorts statements as the import has run them. Python moves a module to the end of sys.modules when it has run."""
    order = {id(scope): at for at, scope in enumerate(loaded_scopes()) if scope["__name__"] != "__main__"}
    return sorted(steps, key=lambda step: (order.get(id(step[0]), sys.maxsize), step[1].lineno, step[1].col_offset))


def read(file: str) -> bytes:
    """Returns the content of a file, if possible as it was when the program imported it."""
    return bytes(runtime.sources[file]) if file in runtime.sources else read_file(file) or b""


def cell_of(file: str) -> Cell:
    content = read(file)
    if file not in _files or _files[file][0] != content:
        try:
            _files[file] = content, Cell("", decode_source(content, file))
        except ValueError:
            _files[file] = content, Cell("", "")
    return _files[file][1]


_files: dict[str, tuple[bytes, Cell]] = {}
