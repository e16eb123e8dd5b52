"""Finds out what a variable was when a definition read it. A worker runs the definition again, but has only the
latest values: after S = 2, @scale(S) and S = 10, it would scale by 10."""

from __future__ import annotations

import ast
from typing import Protocol, Sequence

from .._source.statements import DEFINITIONS, bound_by, changed_by
from .._source.used_names import FUNCTIONS

LOOPS = (ast.For, ast.While)


class Cell(Protocol):
    """See cells.Cell."""

    text: str
    statements: list[ast.stmt]


class History:
    """The statements that have run, in their order."""

    def __init__(self, cells: Sequence[Cell], end: int | None) -> None:
        """end is the line that a script has come to."""
        self.steps = [(cell, node) for cell in cells for node in cell.statements if end is None or node.lineno <= end]
        self.index = {id(node): at for at, (_, node) in enumerate(self.steps)}
        self.sets: dict[str, list[int]] = {}
        self.changes: dict[str, list[int]] = {}
        for at, (_, node) in enumerate(self.steps):
            is_block = not isinstance(node, DEFINITIONS) and (hasattr(node, "body") or hasattr(node, "cases"))
            heads = [*getattr(node, "items", ()), getattr(node, "target", ast.Pass())] if is_block else [node]
            for name in set().union(*map(bound_by, heads)):
                self.sets.setdefault(name, []).append(at)
            for name in () if is_block else changed_by(node):
                self.changes.setdefault(name, []).append(at)

    def is_set_after(self, name: str, node: ast.stmt) -> bool:
        """Reports whether a variable has got another value since a statement. Running a cell again does not count."""
        at, sets = self.index.get(id(node), len(self.steps)), self.sets.get(name, [])
        earlier = [self.steps[other][1] for other in sets if other < at]
        if not earlier or sets[-1] <= at:
            return False
        last = self.steps[sets[-1]][1]
        if isinstance(last, (ast.Import, ast.ImportFrom)) and isinstance(earlier[-1], (ast.Import, ast.ImportFrom)):
            return False
        return isinstance(last, ast.AugAssign) or ast.dump(last) != ast.dump(earlier[-1])

    def is_changed_after(self, name: str, node: ast.stmt) -> bool:
        return self.changes.get(name, [-1])[-1] > self.index.get(id(node), len(self.steps))

    def maker(self, name: str, node: ast.stmt) -> ast.stmt | None:
        """Returns the statement that gave a variable the value that another statement read, if that is certain, and
        if it gives the same value at any time."""
        at = self.index.get(id(node), -1)
        earlier = [other for other in self.sets.get(name, ()) if other < at]
        if not earlier:
            return None
        cell, found = self.steps[earlier[-1]]
        for home, block in self.steps:
            if hasattr(block, "body") and not isinstance(block, DEFINITIONS):
                has_maker = home is cell and contains(block, found)
                has_reader = home is self.steps[at][0] and contains(block, node)
                if has_maker and not has_reader:
                    return None
                if has_reader and not has_maker and isinstance(block, LOOPS) and name in bound_by(block):
                    return None
        if isinstance(found, FUNCTIONS):
            return None if found.decorator_list else found
        if not isinstance(found, (ast.Assign, ast.AnnAssign)) or found.value is None or bound_by(found) != {name}:
            return None
        try:
            value = ast.literal_eval(found.value)
        except (ValueError, TypeError, RecursionError):
            return None
        is_plain = all(isinstance(target, ast.Name) for target in getattr(found, "targets", ()))
        is_changed = isinstance(value, (list, dict, set)) and any(
            other > earlier[-1] for other in self.changes.get(name, ())
        )
        return found if is_plain and not is_changed else None


def contains(block: ast.stmt, node: ast.stmt) -> bool:
    return block.lineno <= node.lineno <= (block.end_lineno or 0)


def fixed_parts(node: ast.stmt, value: object) -> list[tuple[ast.AST, object]]:
    """Returns the parts of a definition whose results calls cannot bring, as they do with defaults and the attributes
    of plain classes. Each comes with what it has made."""
    if isinstance(node, FUNCTIONS):
        return [(part, value) for part in node.decorator_list]
    if not isinstance(node, ast.ClassDef):
        return [(node, value)]
    heads = *node.decorator_list, *node.bases, *node.keywords
    parts: list[tuple[ast.AST, object]] = [(part, value) for part in heads]
    is_plain = type(value).__module__ in ("builtins", "abc")
    for inner in node.body:
        if isinstance(inner, DEFINITIONS):
            parts += fixed_parts(inner, getattr(value, "__dict__", {}).get(inner.name))
        elif not is_plain or not isinstance(inner, (ast.Assign, ast.AnnAssign)):
            parts.append((inner, value))
    return parts
