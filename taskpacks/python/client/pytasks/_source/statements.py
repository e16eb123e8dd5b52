"""Reads statements: what they define, read and change. The caller and the worker both use it."""

from __future__ import annotations

import ast
import hashlib
import warnings
from typing import Iterable, Iterator, Tuple

Chain = Tuple[str, ...]  # os.path.join is ("os", "path", "join")

CURRENT = "<current>"  # the step from a ContextVar to its value, in the path of a variable
CACHED = "<result>"  # the same from a function with lru_cache and no parameters to what it has returned
MEMO = "<results>"  # and from one with parameters to all its results
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
DEFINITIONS = (*FUNCTIONS, ast.ClassDef)
COMPREHENSIONS = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
# Calls that change neither their object nor their arguments.
HARMLESS = frozenset((
    "print", "pprint", "len", "sum", "min", "max", "sorted", "range", "zip", "enumerate", "list", "tuple", "set",
    "dict", "str", "repr", "int", "float", "bool", "isinstance", "any", "all", "format", "join", "get", "keys",
    "values", "items", "copy", "debug", "info", "warning", "error", "exception", "dumps", "remote", "submit", "map",
    "stream", "options",
))
# Calls and decorators whose results depend only on their arguments, and keep nothing.
STATELESS = frozenset((
    "task", "dataclass", "staticmethod", "classmethod", "property", "TypeVar", "getLogger", "compile", "Path",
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


# ---- Files and their syntax trees ----


def is_main_check(test: ast.expr) -> bool:
    """Reports whether a condition is __name__ == "__main__". The code below it runs only on the user's machine. It
    is not analysed, and what it imports is not sent, because that may contain passwords."""
    return (
        isinstance(test, ast.Compare) and isinstance(test.left, ast.Name) and test.left.id == "__name__"
        and isinstance(test.ops[0], ast.Eq) and getattr(test.comparators[0], "value", None) == "__main__"
    )


def statements(body: list[ast.stmt]) -> Iterator[ast.stmt]:
    """Yields the statements at the top level of a file that run on the cluster."""
    for node in body:
        if isinstance(node, ast.If) and is_main_check(node.test):
            yield from statements(node.orelse)
        else:
            yield node


def chain_of(node: ast.expr) -> tuple[str, ...]:
    """Returns ("a", "b") for a.b, and () for anything that is not a name with attributes."""
    node, chain = split_attributes(node)
    return (node.id, *chain) if isinstance(node, ast.Name) else ()


def is_constant(node: ast.AST) -> bool:
    """Reports whether a value is made of nothing but literals, such as -1 or 60 * 60."""
    kinds = (ast.Constant, ast.UnaryOp, ast.BinOp, ast.Tuple, ast.Set, ast.unaryop, ast.operator, ast.expr_context)
    return all(isinstance(inner, kinds) for inner in ast.walk(node))


def split_attributes(node: ast.expr) -> tuple[ast.expr, tuple[str, ...]]:
    """Returns x and ("a", "b") for x.a.b."""
    attributes: list[str] = []
    while isinstance(node, ast.Attribute):
        attributes.insert(0, node.attr)
        node = node.value
    return node, tuple(attributes)


def has_docstring(node: ast.AST) -> bool:
    return (
        isinstance(node, (ast.Module, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef))
        and ast.get_docstring(node, clean=False) is not None
    )


def key_of(node: ast.Subscript) -> ast.AST:
    key: ast.AST = getattr(node.slice, "value") if type(node.slice).__name__ == "Index" else node.slice  # Python 3.8
    return key


def parse_again(source: str | bytes) -> ast.Module:
    """Parses code without the warnings that Python has shown when it ran it. After an error, the tree is empty."""
    with warnings.catch_warnings(module=warnings):
        warnings.simplefilter("ignore")
        try:
            return ast.parse(source)
        except (SyntaxError, ValueError):
            return ast.Module([], [])


def tree_hash(node: ast.AST, with_docs: bool) -> bytes:
    """Returns a hash of the syntax tree of a node. It is the same in all versions of Python."""
    out: list[str] = []
    dump(node, with_docs, out)
    return hashlib.sha256("".join(out).encode()).digest()


def dump(node: object, with_docs: bool, out: list[str]) -> None:
    if isinstance(node, list):
        out.append("[")
        for item in node:
            dump(item, with_docs, out)
        out.append("]")
    elif not isinstance(node, ast.AST):
        out.append(ascii(node) + ",")
    elif type(node).__name__ == "Index":  # Python 3.8
        dump(getattr(node, "value"), with_docs, out)
    else:
        out.append(type(node).__name__.replace("ExtSlice", "Tuple") + "(")
        for field, value in ast.iter_fields(node):
            if field == "body" and not with_docs and has_docstring(node):
                value = value[1:]
            if isinstance(node, ast.JoinedStr):  # some versions of Python 3.12 add empty strings
                value = [piece for piece in value if getattr(piece, "value", None) != ""]
            if field == "is_lazy" and not value:  # imports have it since Python 3.15
                continue
            if value is not None and value != [] and field not in ("ctx", "kind", "type_comment"):
                out.append(field.replace("dims", "elts") + "=")
                dump(value, with_docs, out)
        out.append(")")
