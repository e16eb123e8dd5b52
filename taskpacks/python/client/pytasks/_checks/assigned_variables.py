"""Warns about environment variables that the program has assigned, and that the node decides for its workers."""

from __future__ import annotations

import ast
import os
import re
import sys
from typing import Iterator

from .._base.notices import tell
from .._source.sources import Source, cell_of, file_of, main_block, own_scopes, read
from .._source.statements import chain_of, key_of, run_now

DECIDED = re.compile(r"PATH|\w+_VISIBLE_DEVICES")
ADVICE = {"PATH": "set it inside the function, or start commands by their full paths"}


def check_assigned() -> None:
    for name in changed_variables():
        if any(is_only_here(scope, name) for scope in own_scopes()):
            advice = ADVICE.get(name, "ask for GPUs with the option gpu")
            tell("this program sets %s, but workers have the value of their node: %s" % (name, advice))


def changed_variables() -> list[str]:
    """Returns the variables that may have changed since the start of this process."""
    try:
        with open("/proc/self/environ", "rb") as file:
            at_start = file.read().split(b"\0")
    except OSError:  # only Linux has it
        at_start = []
    names = sorted(filter(DECIDED.fullmatch, os.environ))
    return [name for name in names if os.fsencode(name + "=" + os.environ.get(name, "")) not in at_start]


def is_only_here(scope: dict[str, object], name: str) -> bool:
    """Reports whether a module assigns a variable, and a worker's import does not do the same."""
    file = file_of(scope)
    if file and name.encode() not in read(file):
        return False
    is_main = scope is vars(sys.modules["__main__"])
    source = Source(scope, not is_main or bool(file) and main_block(cell_of(file), None) is not None)
    imported = {id(node) for statement in source.imported for node in run_now(statement)}
    return any(
        id(node) not in imported or name != "PATH" and not isinstance(value, ast.Constant)
        for cell in source.cells for statement in cell.body for node in ast.walk(statement)
        for key, value in assignments_in(node) if key == name
    )


def assignments_in(node: ast.AST) -> Iterator[tuple[object, ast.AST]]:
    """Yields the names and values that a node puts into os.environ."""
    if isinstance(node, (ast.Assign, ast.AugAssign)):
        for target in node.targets if isinstance(node, ast.Assign) else [node.target]:
            if isinstance(target, ast.Subscript) and chain_of(target.value)[-1:] == ("environ",):
                yield getattr(key_of(target), "value", None), node.value
    elif isinstance(node, ast.Call):
        method = chain_of(node.func)[-2:]
        if method == ("environ", "setdefault") and len(node.args) == 2:
            yield getattr(node.args[0], "value", None), node.args[1]
        elif method == ("environ", "update"):
            yield from ((keyword.arg, keyword.value) for keyword in node.keywords)
            for mapping in node.args:
                if isinstance(mapping, ast.Dict):
                    yield from zip((getattr(key, "value", None) for key in mapping.keys), mapping.values)
