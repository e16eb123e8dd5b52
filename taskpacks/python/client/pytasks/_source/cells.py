"""The cells of a notebook, or the text of a script, parsed into statements."""

from __future__ import annotations

import ast
import linecache
import os
import re
from typing import Any, Dict, Iterable, Iterator

from .definitions import is_main_check
from .statements import called, same_scope

Scope = Dict[str, Any]  # the variables of a module
UNSET = object()
METADATA = r"(?m)^# /// script[ \t]*\r?\n((?:#(?: .*)?\r?\n)+?)# ///[ \t]*\r?$"  # see PEP 723


class Cell:
    """A cell of a notebook, or a whole script."""

    def __init__(self, label: str, text: str) -> None:
        self.label, self.text = label, text  # label is for tracebacks, and "" for the script itself
        self.lines = text.split("\n")
        try:
            self.body = ast.parse(text).body
        except (SyntaxError, ValueError):
            self.body = []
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
