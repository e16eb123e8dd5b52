"""The source of the program's modules, split into what a worker's import runs and what only the caller does."""

from __future__ import annotations

import ast
import os
import sys
import threading
import types
import warnings
from typing import Any, Iterable, Iterator

from .._base import runtime
from .._base.frames import ThreadFrames
from .._base.text import decode_source
from . import own_modules
from .cells import UNSET, Cell, Scope, cells_of
from .definitions import is_constant, is_main_check, statements
from .statements import bound_by, changed_by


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
        self.makers: dict[str, list[ast.stmt]] = {}  # the imported statements that set or change each variable
        self.bound: set[str] = set()
        self.constants: dict[str, object] = {}  # a large table takes long to evaluate
        for node in self.imported:
            self.bound |= bound_by(node)
            for name in bound_by(node) | changed_by(node):
                self.makers.setdefault(name, []).append(node)

    def makers_of(self, name: str) -> list[ast.stmt]:
        """Returns the statements of the import that give a variable its value, or [] if it does not set it."""
        stars = [] if name in self.bound else self.makers.get("*", [])
        stars = [node for node in stars if any(name in inner for _, inner, _ in imports_in(node, self.scope))]
        return stars + self.makers.get(name, []) if stars or name in self.bound else []

    def constant(self, name: str) -> object:
        """Returns the value that the import gives a variable, if the source spells it out. Otherwise UNSET."""
        if name not in self.constants:
            self.constants[name] = self.evaluate(name)
        return self.constants[name]

    def evaluate(self, name: str) -> object:
        makers = self.makers_of(name)
        if len(makers) != 1 or not isinstance(makers[0], (ast.Assign, ast.AnnAssign)) or makers[0].value is None:
            return UNSET
        targets = makers[0].targets if isinstance(makers[0], ast.Assign) else [makers[0].target]
        if not all(isinstance(target, ast.Name) for target in targets):
            return UNSET
        try:
            if is_constant(makers[0].value):  # such as 60 * 60, which literal_eval refuses
                return eval(compile(ast.Expression(makers[0].value), self.file, "eval"), {})
            return ast.literal_eval(makers[0].value)
        except (ValueError, TypeError, ArithmeticError, RecursionError):
            return UNSET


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
    return isinstance(file, str) and not file.endswith(own_modules.COMPILED) and own_modules.is_own(file)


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
    try:
        if file not in runtime.sources:
            with open(file, "rb") as source:
                return source.read()
        return bytes(runtime.sources[file])
    except OSError:
        return b""


def cell_of(file: str) -> Cell:
    content = read(file)
    if file not in _files or _files[file][0] != content:
        with warnings.catch_warnings(module=warnings):
            warnings.simplefilter("ignore")  # Python has warned when it imported the file
            try:
                _files[file] = content, Cell("", decode_source(content, file))
            except ValueError:
                _files[file] = content, Cell("", "")
    return _files[file][1]


_files: dict[str, tuple[bytes, Cell]] = {}
