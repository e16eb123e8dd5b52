"""Proves that a variable still has the value that its source spells out, by computing that value again. Every worker's
import then gives the same, so the calls of a @task need not carry it."""

from __future__ import annotations

import ast
import builtins
import collections
import re
import types
from typing import Any, Iterator

from .._source.sources import UNSET, Scope, imports_in, split
from .._source.statements import COMPREHENSIONS, FUNCTIONS, bound_by, run_now
from .origins import Origins
from .reach import Variable
from .texts import MAX_ITEMS
from .values import fingerprint

# The results of these functions, and of all in these modules, depend on nothing but their arguments.
MODULES = (collections, re)
PURE = (abs, bool, dict, float, int, len, list, range, round, str, tuple, re.compile, collections.Counter, *MODULES)


def is_spelled_out(variable: Variable, origins: Origins) -> bool:
    if len(variable.path) == 1:
        values = [value_of(variable.scope, variable.name, origins)]
    elif variable.path[-1] in ("_fields", "_field_defaults"):  # see Description.add_class
        return True
    else:
        values = [evaluate(node, variable.scope, origins) for node in expressions_for(variable, origins)]
    if not values or not all(is_equal(value, variable.value) for value in values):
        return False
    side_effects = origins.statements_around(variable)
    return origins.of_steps(side_effects).is_certain  # or they may have changed it only on a worker


def is_equal(made: object, value: object) -> bool:
    """Equal values can have different pickles, and True == 1."""
    return type(made) is type(value) and (fingerprint(made) == fingerprint(value) or repr(made) == repr(value))


def value_of(scope: Scope, name: str, origins: Origins) -> object:
    source = origins.source(scope)
    if name not in source.constants:
        source.constants[name] = UNSET  # for a cycle
        makers = source.makers_of(name)
        for node in split(makers[0]) if len(makers) == 1 else ():
            if is_assignment(node, name):
                source.constants[name] = evaluate(getattr(node, "value"), scope, origins)
            for _, inner, alias in imports_in(node, scope) if isinstance(node, ast.ImportFrom) else ():
                taken = name if alias.name == "*" else alias.name
                if (alias.asname or taken) == name and origins.is_sent(inner):
                    source.constants[name] = value_of(inner, taken, origins)
    return source.constants[name]


def is_assignment(node: ast.AST, name: str) -> bool:
    if not isinstance(node, (ast.Assign, ast.AnnAssign)) or node.value is None or name not in bound_by(node):
        return False
    return all(isinstance(target, ast.Name) for target in getattr(node, "targets", ()))


def expressions_for(variable: Variable, origins: Origins) -> Iterator[ast.expr]:
    """Yields all that a definition gives to a class attribute or a parameter with the name of a variable."""
    name, owner = variable.path[-1], Variable(variable.scope, variable.path[:-2] or ("",), None).read()
    if variable.path[-2] == "__defaults__" and isinstance(owner, types.FunctionType):
        name = owner.__code__.co_varnames[owner.__code__.co_argcount - len(owner.__defaults__ or ()) + int(name)]
    source = origins.source(variable.scope)
    for top in source.makers_of(variable.path[0]) or [top for top in source.local if variable.path[0] in bound_by(top)]:
        for node in run_now(top):
            if is_assignment(node, name):
                yield getattr(node, "value")
            elif isinstance(node, FUNCTIONS):
                args = node.args
                pairs = [*zip([*args.posonlyargs, *args.args][::-1], args.defaults[::-1])]
                pairs += [(arg, default) for arg, default in zip(args.kwonlyargs, args.kw_defaults) if default]
                yield from (default for arg, default in pairs if arg.arg == name)


def evaluate(expression: ast.expr, scope: Scope, origins: Origins) -> Any:
    """Returns UNSET unless every process gets the same value. The order of a set differs between them."""
    nodes, names = list(ast.walk(expression)), {}
    loops = {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
    for node in nodes:
        if isinstance(node, ast.Name) and node.id not in loops - scope.keys():
            value = scope.get(node.id, getattr(builtins, node.id, UNSET))
            value = names[node.id] = value if any(value is pure for pure in PURE) else value_of(scope, node.id, origins)
            if value is UNSET or type(value) is set:
                return UNSET
        elif isinstance(node, ast.Attribute):
            if not any(scope.get(getattr(node.value, "id", "")) is module for module in MODULES):
                return UNSET
        elif isinstance(node, (ast.Set, ast.SetComp)) and node is not expression or isinstance(node, ast.Lambda):
            return UNSET
        elif isinstance(node, COMPREHENSIONS) and not is_short(node.generators):
            return UNSET  # sending its result is quicker
    try:
        return eval(compile(ast.Expression(expression), "<constant>", "eval"), names)
    except Exception:
        return UNSET


def is_short(loops: list[ast.comprehension]) -> bool:
    limits = [getattr(node, "value", None) for node in ast.walk(loops[0].iter)]
    return len(loops) == 1 and not loops[0].ifs and all(abs(one) <= MAX_ITEMS for one in limits if type(one) is int)
