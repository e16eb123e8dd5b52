"""What a statement at the top level of a file reads and changes. The caller and the worker both use it."""

from __future__ import annotations

import ast
from typing import Iterable, Iterator, Tuple

from .definitions import chain_of
from .used_names import FUNCTIONS

Chain = Tuple[str, ...]  # os.path.join is ("os", "path", "join")

CURRENT = "<current>"  # the step from a ContextVar to its value, in the path of a variable
DEFINITIONS = (*FUNCTIONS, ast.ClassDef)
COMPREHENSIONS = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
# Calls that change neither their object nor their arguments.
HARMLESS = frozenset((
    "print", "pprint", "len", "sum", "min", "max", "sorted", "range", "zip", "enumerate", "list", "tuple", "set",
    "dict", "str", "repr", "int", "float", "bool", "isinstance", "any", "all", "format", "join", "get", "keys",
    "values", "items", "copy", "debug", "info", "warning", "error", "exception", "dumps", "remote", "submit", "map",
    "stream", "options",
))


def run_now(node: ast.AST) -> Iterator[ast.AST]:
    """Yields the nodes in a statement that run when it does: all but the bodies of functions."""
    todo = [node]
    while todo:
        node = todo.pop()
        yield node
        if isinstance(node, FUNCTIONS):
            todo += [*node.decorator_list, node.args, *filter(None, [node.returns])]
        else:
            todo += [node.args] if isinstance(node, ast.Lambda) else ast.iter_child_nodes(node)


def same_scope(node: ast.AST) -> Iterator[ast.AST]:
    """Yields the nodes in a statement, without entering functions, classes and comprehensions."""
    yield node
    if not isinstance(node, (*DEFINITIONS, ast.Lambda, *COMPREHENSIONS)):
        for child in ast.iter_child_nodes(node):
            yield from same_scope(child)


def bound_by(statement: ast.AST) -> set[str]:
    """Returns the names that a statement may set. It has "*" for "from a import *"."""
    names = set()
    for node in same_scope(statement):
        if isinstance(node, ast.Name) and not isinstance(node.ctx, ast.Load):
            names.add(node.id)
        elif isinstance(node, DEFINITIONS):
            names.add(node.name)
        elif isinstance(node, ast.alias):
            names.add(node.asname or node.name.partition(".")[0])
    return names


def changed_by(statement: ast.AST) -> set[str]:
    """Returns the variables whose objects a statement is there to change, as in a[0] = 1, a.load() or load(a)."""
    places: list[ast.expr] = []
    for node in same_scope(statement):
        if isinstance(node, (ast.Attribute, ast.Subscript)) and not isinstance(node.ctx, ast.Load):
            places.append(node)
        elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Call) and called(node.value) not in HARMLESS:
            places += [node.value.func] if isinstance(node.value.func, ast.Attribute) else node.value.args
    return {name for place in places for name in names_in(place)[:1]}


def names_in(place: ast.expr) -> list[str]:
    """Returns ["a", "b", "c"] for a.b[0].c, and [] if the expression does not begin with a variable."""
    names: list[str] = []
    while isinstance(place, (ast.Attribute, ast.Subscript)):
        names += [place.attr] if isinstance(place, ast.Attribute) else []
        place = place.value
    return [place.id, *reversed(names)] if isinstance(place, ast.Name) else []


def called(call: ast.Call) -> str:
    """Returns the last name of what a call calls, or ""."""
    return str(getattr(call.func, "attr", getattr(call.func, "id", "")))


def chains_in(nodes: Iterable[ast.AST]) -> set[Chain]:
    """Returns the variables that some nodes read, each with all attributes that follow it."""
    nodes = list(nodes)
    inner = {id(node.value) for node in nodes if isinstance(node, ast.Attribute)}
    found = (node for node in nodes if isinstance(node, (ast.Name, ast.Attribute)) and id(node) not in inner)
    read = (node for node in found if isinstance(node, ast.Attribute) or isinstance(node.ctx, ast.Load))
    return set(map(chain_of, read)) - {()}


def first_line(node: ast.stmt) -> int:
    return int(min(part.lineno for part in (node, *getattr(node, "decorator_list", ()))))


def configures(node: ast.stmt) -> Chain:
    """If a statement looks as if it sets an option, as mp.dps = 50 and np.seterr(all="raise") do, returns the name
    that it begins with."""
    if isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Attribute):
        owner = node.targets[0].value
        return chain_of(owner.func if isinstance(owner, ast.Call) else owner)
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Call):
        name = called(node.value)
        is_setter = name.startswith("set_") and name != "set_start_method" or name.endswith("seed")
        if is_setter or name in ("seterr", "setrecursionlimit", "setcontext", "filterwarnings", "simplefilter"):
            return chain_of(node.value.func)
    return ()
