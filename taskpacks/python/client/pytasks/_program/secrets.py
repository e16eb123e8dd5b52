"""Gives a task its secrets where the pack has read them during the import, as in

    MODE = os.environ.get("MODE", "development")

A worker serves all tasks of a pack, so it has no secrets when it imports. It runs such statements again for the calls
of a task that declares the variable."""

from __future__ import annotations

import ast
from typing import Any, Callable, Sequence

from .._source.cells import Scope
from .._source.main_block import in_order
from .._source.statements import DEFINITIONS, same_scope
from .origins import Origin, Origins
from .reach import Reach


def statements_for(fn: object, names: Sequence[str], contains: Callable[[Any], bool]) -> list[tuple[Scope, ast.stmt]]:
    """Returns the statements that make the variables which a function uses and which depend on some environment
    variables, in the order of the import. contains reports whether a file is in the pack."""
    def is_in_pack(scope: Scope) -> bool:
        return contains(scope.get("__file__"))

    reach, origins = Reach(is_in_pack), Origins(is_in_pack, is_in_pack)
    reach.add([fn])
    todo = [(variable.scope, variable.path[0]) for variable in reach.variables.values() if len(variable.path) == 1]
    found: dict[int, tuple[Scope, ast.stmt]] = {}
    while todo:
        scope, name = todo.pop()
        makers = origins.source(scope).makers_of(name)
        defines = any(isinstance(inner, DEFINITIONS) for node in makers for inner in same_scope(node))
        if not defines and not origins.of_statements(scope, makers).named.isdisjoint(names):
            for node in makers:
                if id(node) not in found:
                    found[id(node)] = scope, node
                    reads = origins.read_statement(Origin(), scope, node, False)
                    todo += [(home, chain[0]) for home, chain, _ in reads]
    return in_order(found.values())
