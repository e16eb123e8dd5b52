"""Finds the methods that a class has got after its definition, as with Model.predict = predict in a later cell."""

from __future__ import annotations

import ast
import linecache
import types
from typing import Any, Iterator, NamedTuple, cast

from .._source.cells import Cell, Scope
from .._source.statements import bound_by, first_line
from .history import History
from .reach import attributes_of

KINDS = {types.FunctionType: "%s", staticmethod: "staticmethod(%s)", classmethod: "classmethod(%s)"}


class Patch(NamedTuple):
    """How a worker gets a member. Without a cell, there is no way. Without a node, the member was deleted."""

    name: str
    cell: Cell | None = None
    node: ast.stmt | None = None  # an assignment to the member, or the definition of its function
    form: str = ""  # for a definition: the expression that makes the member of the function


def patches_of(cls: type, cell: Cell, node: ast.ClassDef, history: History, scope: Scope) -> Iterator[Patch]:
    """Yields the methods of a class that its definition does not give it. Other values are variables: see reach.py."""
    later = list(assignments(history, node, cls, scope))
    for name, member in list(vars(cls).items()):
        if not hasattr(type(member), "__get__"):
            continue
        fn, sets = function_in(member), [patch for patch in later if patch.name == name]
        code = fn.__code__ if is_function_of(fn, scope) else None
        if code is not None and defines(cell, node, code) and (name == code.co_name or not sets):
            continue
        if not sets and (code is None or code.co_filename == "<string>" or is_assigned(name, node)):
            continue
        homes = [
            Patch(name, cast(Cell, home), step, KINDS[type(member)]) for home, step in history.steps
            if code and type(member) in KINDS and getattr(step, "name", "") == code.co_name
            and not getattr(step, "decorator_list") and first_line(step) == code.co_firstlineno
            and defines(cast(Cell, home), step, code)
        ]
        homes += [patch for patch in sets if code and defines(patch.cell, patch.node, code)]
        if homes and not (fn.__closure__ or len(sets) > 1 and not homes[-1].form and reads(homes[-1])):
            yield homes[-1]
        elif len(sets) == 1 and is_repeatable(sets[0], history):
            yield sets[0]
        elif sets or not node.decorator_list and len(cls.__mro__) == 2 and type(cls) is type:
            yield Patch(name)  # otherwise a decorator or a base class may have added it
    for inner in node.body:
        if isinstance(inner, ast.FunctionDef) and inner.name not in vars(cls) and is_deleted(inner.name, history):
            yield Patch(inner.name, cell)


def assignments(history: History, node: ast.stmt, cls: type, scope: Scope) -> Iterator[Patch]:
    """Yields the statements after the definition of a class that set one of its members."""
    for cell, step in history.steps[history.index.get(id(node), len(history.steps)) + 1:]:
        owner: object = None
        name: object = None
        if type(step) is ast.Assign and len(step.targets) == 1 and isinstance(step.targets[0], ast.Attribute):
            owner, name = step.targets[0].value, step.targets[0].attr
        elif isinstance(step, ast.Expr) and isinstance(step.value, ast.Call) and len(step.value.args) == 3:
            if getattr(step.value.func, "id", "") == "setattr":
                owner, name = step.value.args[0], getattr(step.value.args[1], "value", None)
        if isinstance(name, str) and scope.get(getattr(owner, "id", "")) is cls:
            yield Patch(name, cast(Cell, cell), step)


def is_assigned(name: str, node: ast.ClassDef) -> bool:
    """Reports whether the body of a class sets a member to something other than a plain function of its own."""
    return any(name in bound_by(inner) and getattr(inner, "decorator_list", True) for inner in node.body)


def is_deleted(name: str, history: History) -> bool:
    targets = [target for _, step in history.steps if isinstance(step, ast.Delete) for target in step.targets]
    return any(getattr(target, "attr", "") == name for target in targets)


def reads(patch: Patch) -> bool:
    """Reports whether an assignment builds on the value that it replaces."""
    return patch.node is not None and any(
        isinstance(part, ast.Attribute) and part.attr == patch.name and isinstance(part.ctx, ast.Load)
        for part in ast.walk(patch.node)
    )


def is_repeatable(patch: Patch, history: History) -> bool:
    """Reports whether a statement is outside of blocks, and the names in it still mean the same."""
    if patch.cell is None or patch.node is None or patch.node not in patch.cell.body:
        return False
    names = {part.id for part in ast.walk(patch.node) if isinstance(part, ast.Name)}
    return not any(history.is_set_after(name, patch.node) for name in names)


def function_in(member: object) -> Any:
    """Returns the function in a static method, a class method or a property, and any other member as it is."""
    if issubclass(type(member), (staticmethod, classmethod)):
        return getattr(member, "__func__")
    return getattr(member, "fget") if issubclass(type(member), property) else member


def is_function_of(value: Any, scope: Scope) -> bool:
    return issubclass(type(value), types.FunctionType) and value.__globals__ is scope


def has_own_methods(cls: type, scope: Scope) -> bool:
    """Reports whether a class still has a method from its body, by which its definition can be recognized."""
    functions = [function_in(member) for member in vars(cls).values()]
    functions = [attributes_of(fn).get("__wrapped__", fn) for fn in functions]
    return any(
        is_function_of(fn, scope) and fn.__code__.co_filename != "<string>"
        and fn.__qualname__.startswith(cls.__qualname__ + ".") for fn in functions
    )


def defines(cell: Cell | None, node: ast.AST | None, code: types.CodeType) -> bool:
    """Reports whether a node has the function or lambda with some code. A notebook may have several with one name."""
    if cell is None or node is None:
        return False
    kinds = ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda
    parts: list[Any] = [part for part in ast.walk(node) if isinstance(part, kinds)]
    places = {(getattr(part, "name", "<lambda>"), first_line(part)) for part in parts}
    if (code.co_name, code.co_firstlineno) not in places:
        return False
    known = "".join(linecache.getlines(code.co_filename)) if cell.label else ""
    return not known or known.strip() == cell.text.strip()
