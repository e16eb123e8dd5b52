"""Warns if a @task draws from a generator that the program has seeded. Local calls share its one stream of numbers."""

from __future__ import annotations

import ast
import dis
import sys
import types
from typing import Any, Iterable, Iterator

from .._base.notices import tell
from .._program.origins import Origins
from .._program.reach import Reach, Variable, attributes_of, read_code
from .._program.values import parts_of
from .._source.sources import UNSET, Scope
from .._source.statements import Chain, called, chain_of, run_now

SEEDERS = frozenset(("seed", "setstate", "set_state"))
MAKERS = frozenset(("Random", "RandomState", "default_rng", "PCG64", "PCG64DXSM", "MT19937", "Philox", "SFC64", "seed"))
SAME = "%s draws from %s, which has the same seed on each worker, so calls repeat numbers: pass a seed to each call"


def check_seeds(task: str, main: Scope, reach: Reach, origins: Origins, own: Iterable[Variable]) -> None:
    """main is the scope of the task. own are the variables that the worker's import makes."""
    chains = [(fn.__globals__, chain) for fn in reach.functions for chain in read_code(fn.__code__)[0]]
    used = [(module_of(scope, chain), chain[-1]) for scope, chain in chains]
    drawn = {module for module, _ in used if module} - {module for module, name in used if name in SEEDERS}
    for module in sorted(drawn):
        if is_seeded(module, origins, main, origins.source(main).local):
            tell("%s draws random numbers, and does not get your seed: pass a seed to each call" % task)
        elif any(is_seeded(module, origins, scope, origins.source(scope).imported) for scope in reach.scopes.values()):
            tell(SAME % (task, module))
    for variable in own:
        if not variable.is_guess and any(map(is_generator, parts_of(variable.value))) and not is_reset(variable, reach):
            makers = origins.source(variable.scope).makers_of(variable.path[0])
            calls = calls_in(origins, variable.scope, [part_for(variable.path[0], node) for node in makers])
            if any(called(call) in MAKERS and has_fixed_seed(origins, scope, call) for scope, call in calls):
                tell(SAME % (task, "the random generator in " + variable.name))


def part_for(name: str, node: ast.stmt) -> ast.AST:
    """Returns the part of a statement that makes a variable: f() for a in "a, b = f(), g()"."""
    if isinstance(node, ast.Assign) and isinstance(node.value, ast.Tuple):
        pairs = zip(getattr(node.targets[0], "elts", ()), node.value.elts)
        return next((value for target, value in pairs if chain_of(target) == (name,)), node)
    return node


def is_generator(value: object) -> bool:
    kind = type(value)
    return kind.__name__ in ("Random", "RandomState", "Generator") and "random" in kind.__module__.split(".")


def module_of(scope: Scope, chain: Chain) -> str:
    """Returns "random" or "numpy.random" if a name means a function of that module's global generator, or else ""."""
    value = scope.get(chain[0]) if chain else None
    for step in chain[1:]:
        value = vars(value).get(step) if type(value) is type(sys) else None
    is_method = type(value).__name__ in ("method", "builtin_function_or_method")
    owner = getattr(value, "__self__", None) if is_method else None
    if owner is getattr(sys.modules.get("random"), "_inst", UNSET):
        return "random"
    numpy = sys.modules.get("numpy.random.mtrand")
    return "numpy.random" if owner is getattr(numpy, "_rand", UNSET) or value is getattr(numpy, "seed", UNSET) else ""


def is_seeded(module: str, origins: Origins, scope: Scope, nodes: list[ast.stmt]) -> bool:
    """Reports whether some statements seed the global generator of a module."""
    return any(
        module_of(home, chain_of(call.func)) == module and has_fixed_seed(origins, home, call)
        for home, call in calls_in(origins, scope, nodes) if called(call) == "seed"
    )


def is_reset(variable: Variable, reach: Reach) -> bool:
    """Reports whether the functions may give a generator a state of their own."""
    functions = [fn for fn in reach.functions if fn.__name__ != "__init__"]
    stores = ("STORE_GLOBAL", variable.name), ("STORE_ATTR", "state")
    return any(
        not SEEDERS.isdisjoint(read_code(fn.__code__)[2])
        or any((step.opname, step.argval) in stores for step in dis.get_instructions(fn)) for fn in functions
    )


def has_fixed_seed(origins: Origins, scope: Scope, call: ast.Call) -> bool:
    """Reports whether a call has arguments, and the same ones in each process."""
    values = [*call.args, *(item.value for item in call.keywords)]
    parts: list[ast.AST] = [value for value in values if not is_empty(scope, value)]
    origin = origins.of_parts(scope, parts)
    return bool(parts) and not origin.chance and not origin.machine


def is_empty(scope: Scope, seed: ast.expr) -> bool:
    """Reports whether a seed is None, or comes from a call such as SeedSequence()."""
    if isinstance(seed, ast.Call):
        return not seed.args and not seed.keywords
    chain, value = chain_of(seed), getattr(seed, "value", UNSET)
    for index, step in enumerate(chain):
        value = (attributes_of(value) if index else scope).get(step, UNSET)
    return value is None


def calls_in(origins: Origins, scope: Scope, nodes: Iterable[ast.AST]) -> Iterator[tuple[Scope, ast.Call]]:
    """Yields the calls that some statements make, also through the functions and classes of the project."""
    todo = [(scope, inner) for node in nodes for inner in run_now(node)]
    seen: set[int] = set()
    while todo:
        scope, node = todo.pop()
        if isinstance(node, ast.Call):
            yield scope, node
            home, rest = origins.resolve(scope, chain_of(node.func) or ("",))
            value = home.get(rest[0]) if len(rest) == 1 else None
            fn: Any = vars(value).get("__init__") if type(value) is type else value
            if issubclass(type(fn), types.FunctionType) and id(fn) not in seen and origins.is_sent(fn.__globals__):
                seen.add(id(fn))
                unset = left_at_none(fn, node, fn is not value)
                inside = (inner for top in origins.definitions_of(fn) for inner in ast.walk(top))
                todo += [(fn.__globals__, inner) for inner in inside if not passes_any(inner, unset)]


def left_at_none(fn: types.FunctionType, call: ast.Call, has_self: bool) -> set[str]:
    """Returns the parameters that have their default None in a call, as seed often does."""
    names = fn.__code__.co_varnames[len(call.args) + has_self:fn.__code__.co_argcount]
    defaults = {**dict(zip(names[::-1], (fn.__defaults__ or ())[::-1])), **(fn.__kwdefaults__ or {})}
    return {name for name, value in defaults.items() if value is None} - {item.arg for item in call.keywords}


def passes_any(node: ast.AST, names: set[str]) -> bool:
    values = [*node.args, *(item.value for item in node.keywords)] if isinstance(node, ast.Call) else []
    return any(isinstance(value, ast.Name) and value.id in names for value in values)
