"""Warns if functions depend on the order of a global set, or on hash(), and the workers cannot reproduce it.

All workers have the same hash seed, but that is the caller's only if it was started with PYTHONHASHSEED. And even with
the same seed, a copy of a set often has another order, because that also depends on how the set was filled."""

from __future__ import annotations

import ast
import functools
import itertools
import linecache
import numbers
import types
from typing import Any, Callable, Container, Iterable, Iterator

from .._base.interpreter_flags import hash_seed
from .._base.notices import tell
from .._base.runtime import original
from .._program.reach import Reach, Variable, attributes_of, read_code
from .._program.texts import MAX_ITEMS
from .._source.set_order import FUNCTIONS, Flow, is_load
from .._source.sources import Scope
from .._source.statements import called, chain_of, first_line, parse_again

SETS = (set, frozenset)
NUMBERS = ("int", "float", "bool")
MAX_DEPTH = 4  # of calls through which a set is followed
SAMPLE = 20  # how many values of a dict or list are searched for sets

Copy = Callable[[Any], Iterable[object]]  # returns a set as a worker with the same seed would have it

_needs_seed: list[str] = []  # what is right only because the workers get the caller's seed


def check_calls(reach: Reach) -> None:
    """Checks the functions of an Executor, whose sets are pickled."""
    check(reach, lambda value: set(list(value)))


def check_task(look: Any) -> None:
    """Checks a @task. look is its settings.Look."""
    def copy(value: Any) -> Any:
        for variable in look.reach.variables.values():
            if any(value is inner for inner in sets_in(variable.value)):
                if look.key_of(variable) in look.values:
                    return set(in_order(value))  # see exact.builtin.write_set
                if look.cells is not None and variable.name in look.cells.literals:
                    return evaluate(look.cells.literals[variable.name], variable, value)
                makers = look.origins.source(variable.scope).makers_of(variable.name)
                if len(makers) == 1 and isinstance(getattr(makers[0], "value", None), ast.Set):
                    return evaluate(makers[0].value, variable, value)  # the caller may have it from a .pyc file
        return value

    check(look.reach, copy)


def in_order(value: Any) -> list[object]:
    try:
        return sorted(value)
    except Exception:
        return list(value)


def evaluate(source: str | ast.expr, variable: Variable, value: Any) -> Any:
    """Returns what the source of a variable gives in the place of a set, or that set if the source is no literal."""
    tree = ast.parse(source, mode="eval") if isinstance(source, str) else ast.Expression(source)
    if any(isinstance(node, ast.Name) for node in ast.walk(tree)):
        return value
    return next((made for made in sets_in(eval(compile(tree, variable.name, "eval"), {})) if made == value), value)


def check(reach: Reach, copy: Copy) -> None:
    members = {variable.path[-1]: variable.value for variable in reach.variables.values() if len(variable.path) > 1}
    for value in reach.seen.values():
        if type(value) is types.SimpleNamespace or getattr(type(value), "__module__", "") in reach.scopes:
            members.update({name: item for name, item in attributes_of(value).items() if type(item) in SETS})
    has_sets = any(type(value) in SETS for value in (*reach.seen.values(), *members.values()))
    for fn in reach.functions:
        calls_hash = ("hash",) in read_code(fn.__code__)[0] and "hash" not in fn.__globals__
        tree = tree_of(fn.__code__) if has_sets or calls_hash else None
        if tree is None:
            continue
        flow = flow_of(fn, tree, reach.scopes)
        if calls_hash and fn.__name__ != "__hash__" and any(hashes_text(node, flow) for node in flow.parents):
            if hash_seed() is None:
                tell("%s calls hash(), which gives other numbers for text on the cluster: use zlib.crc32 or hashlib,"
                     " or start Python with PYTHONHASHSEED=0" % fn.__name__)
            _needs_seed[:] = ["%s calls hash(), which gives other numbers for text on the cluster" % fn.__name__]
        for name, values in ordered_sets(fn, flow, members) if has_sets else ():
            text = "%s depends on the order of the set %s, which differs on the cluster" % (fn.__name__, name)
            has_text = not all(is_number(item) for value in values for item in itertools.islice(value, MAX_ITEMS))
            if has_text and hash_seed() is None or any(not keeps_order(value, copy) for value in values):
                tell("%s: use sorted(%s), there and in the rest of the program" % (text, name))
            elif has_text:
                _needs_seed[:] = [text]


def explain_other_seed(reason: str) -> None:
    """Warns that the workers do not hash as the caller does in spite of its seed, if that matters."""
    for text in _needs_seed:
        tell("%s, because %s: use sorted() for sets, and zlib.crc32 or hashlib for hashes" % (text, reason))


def keeps_order(value: Any, copy: Copy) -> bool:
    by_address = any(hash(item) == object.__hash__(item) for item in itertools.islice(value, MAX_ITEMS))
    return not by_address and list(copy(value)) == list(value)


def is_number(value: object) -> bool:
    """Reports whether a value has the same hash in each process."""
    return all(map(is_number, value)) if isinstance(value, (tuple, frozenset)) else isinstance(value, numbers.Number)


def sets_in(value: Any) -> list[Any]:
    """Returns a set, or the sets in a dict, list or tuple. It leaves out those that have only one order."""
    if isinstance(value, dict) and type(value).__module__ in ("builtins", "collections"):
        items = list(itertools.islice(value.values(), SAMPLE))
    else:
        items = value[:SAMPLE] if type(value) in (list, tuple) else [value]
    return [item for item in items if type(item) in SETS and len(item) > 1]


def ordered_sets(fn: types.FunctionType, flow: Flow, members: dict[str, Any]) -> Iterator[tuple[str, list[Any]]]:
    """Yields the name and the sets for each variable whose order a function shows. members are the attributes of the
    objects and classes that it can reach."""
    code = fn.__code__
    defaults = dict(zip(reversed(code.co_varnames[:code.co_argcount]), reversed(fn.__defaults__ or ())))
    scope = {**defaults, **(fn.__kwdefaults__ or {})}
    local = {node.id for node in flow.parents if isinstance(node, ast.Name) and not is_load(node)}
    local |= {node.arg for node in flow.parents if isinstance(node, ast.arg)}
    for node, parent in flow.parents.items():
        chain = chain_of(node) if isinstance(node, (ast.Name, ast.Attribute)) and is_load(node) else ()
        if not chain or isinstance(parent, ast.arguments):
            continue
        value = resolve(scope if chain[0] in local else fn.__globals__, chain)
        value = members.get(chain[-1]) if value is None and len(chain) > 1 else value
        found = sets_in(value)
        if found and (flow.shows_order(node) if type(value) in SETS else shows_inner_order(node, flow)):
            yield ".".join(chain) + ("" if type(value) in SETS else "[...]"), found


def shows_inner_order(node: ast.AST, flow: Flow) -> bool:
    """Is like Flow.shows_order, for the sets in a dict or list."""
    parent = flow.parents[node]
    if isinstance(parent, ast.Subscript):
        return node is parent.value and flow.shows_order(parent)
    method = getattr(parent, "attr", "")
    if method == "get":
        return flow.shows_order(flow.parents[parent])
    loop = flow.parents.get(flow.parents[parent]) if method in ("values", "items") else None
    if not isinstance(loop, (ast.For, ast.comprehension)):
        return False
    return flow.in_variable(getattr(getattr(loop.target, "elts", [loop.target])[-1], "id", ""))


def resolve(scope: Scope, chain: tuple[str, ...]) -> object:
    value = scope.get(chain[0]) if chain else None
    for step in chain[1:]:
        value = (vars(value) if issubclass(type(value), type) else attributes_of(value)).get(step)
    return value


def flow_of(fn: types.FunctionType, tree: ast.AST, modules: Container[str], depth: int = 0) -> Flow:
    """modules are those of the program. Flow follows a set into their functions."""
    def callee(call: ast.Call, argument: ast.AST) -> bool:
        inner: Any = resolve(fn.__globals__, chain_of(call.func))
        if not issubclass(type(inner), types.FunctionType) or depth == MAX_DEPTH:
            return False
        inner = original(inner)
        found = tree_of(inner.__code__) if isinstance(inner, types.FunctionType) else None
        if found is None or inner.__globals__.get("__name__") not in modules:
            return False
        names = [name for name, given in zip(inner.__code__.co_varnames, call.args) if given is argument]
        names += [keyword.arg for keyword in call.keywords if keyword.value is argument]
        return any(map(flow_of(inner, found, modules, depth + 1).in_variable, names))

    return Flow(tree, callee)


def hashes_text(node: ast.AST, flow: Flow) -> bool:
    """Reports whether a node is a call of hash whose argument may have text, and whose result counts."""
    if not isinstance(node, ast.Call) or chain_of(node.func) != ("hash",) or not node.args:
        return False
    if isinstance(flow.parents[node], (ast.Expr, ast.Compare)) or flow.is_in_message(node):
        return False
    numeric = {
        arg.arg for arg in flow.parents if isinstance(arg, ast.arg) and getattr(arg.annotation, "id", "") in NUMBERS
    }
    return not all(
        getattr(part, "id", "") in numeric or isinstance(part, ast.Call) and called(part) in (*NUMBERS, "len")
        or isinstance(part, ast.Constant) and is_number(part.value) for part in getattr(node.args[0], "elts", node.args)
    )


def tree_of(code: types.CodeType) -> ast.AST | None:
    """Returns the definition of a function, or None if its source is lost."""
    return functions_in("".join(linecache.getlines(code.co_filename))).get((code.co_name, code.co_firstlineno))


@functools.lru_cache(maxsize=64)
def functions_in(source: str) -> dict[tuple[str, int], ast.AST]:
    found: list[Any] = [node for node in ast.walk(parse_again(source)) if isinstance(node, FUNCTIONS)]
    return {(getattr(node, "name", "<lambda>"), first_line(node)): node for node in found}
