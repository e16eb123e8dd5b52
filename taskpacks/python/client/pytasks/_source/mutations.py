"""Finds the variables that a program may change after the import. It goes by names, whatever module they are in, so it
may find too many. That only makes a call carry a value that the worker has anyway."""

from __future__ import annotations

import ast
from typing import AbstractSet, Iterable, Protocol, Sequence

from .statements import DEFINITIONS, HARMLESS, bound_by, called, names_in, run_now, same_scope
from .used_names import FUNCTIONS

REMOTE = ("remote", "submit", "map", "stream", "options")  # f.remote() does not run f here
PLAIN = {"cache", "dataclass", "lru_cache"}  # decorators that do not hand their definition to anybody
# Methods that leave the content of a database or a similar object as it is.
KEEPERS = ("close", "commit", "shutdown", "dispose", "acquire", "release", "fetchone", "fetchall")
SETTERS = ("setattr", "globals", "vars", "exec", "setitem", "patch", "object")  # the last is patch.object


class Source(Protocol):
    """See sources.Source."""

    imported: list[ast.stmt]
    local: list[ast.stmt]
    makers: dict[str, list[ast.stmt]]


class Changes:
    """What some code may change."""

    def __init__(self) -> None:
        self.assigned: set[str] = set()  # global variables
        self.attributes: set[str] = set()  # as in config.X = 1
        self.touched: set[str] = set()  # objects, as in X[0] = 1, X.load() and load(X)
        self.filled: set[str] = set()  # those of them that are not merely called, queried or closed
        self.mentioned: set[str] = set()
        self.sets_any = False  # as in setattr(config, name, value)

    def add(self, nodes: Iterable[ast.AST]) -> None:
        nodes = list(nodes)
        only_read: set[int] = set()
        for node in nodes:
            if isinstance(node, ast.Call):
                only_read.update(map(id, self.add_call(node)))
            elif isinstance(node, (ast.Attribute, ast.Subscript)):
                only_read.add(id(node.value))
                if not isinstance(node.ctx, ast.Load):
                    self.add_store(node)
            elif isinstance(node, (ast.BinOp, ast.UnaryOp, ast.Compare, ast.FormattedValue, ast.If, ast.Assert)):
                only_read.update(map(id, ast.iter_child_nodes(node)))
            elif isinstance(node, ast.Global):
                self.assigned.update(node.names)
            elif isinstance(node, ast.AugAssign):
                self.touched.update(names_in(node.target))
                self.filled.update(names_in(node.target))
        remote = {id(node.value) for node in nodes if isinstance(node, ast.Attribute) and node.attr in REMOTE}
        kept = {id(part) for node in nodes for part in kept_by(node)}
        for node in nodes:
            if isinstance(node, (ast.Name, ast.Attribute)) and id(node) not in remote:
                self.mentioned.add(node.id if isinstance(node, ast.Name) else node.attr)
            if isinstance(node, (ast.Name, ast.Attribute, ast.Subscript)) and id(node) not in only_read:
                self.touched.update(names_in(node))  # the object gets another name, or goes to a function
                self.filled.update(names_in(node) if id(node) not in kept else ())

    def add_call(self, call: ast.Call) -> list[ast.expr]:
        """Returns the parts of a call that it does not change."""
        name = called(call)
        if name in SETTERS:
            texts = [arg.value for arg in call.args[:2] if isinstance(arg, ast.Constant) and isinstance(arg.value, str)]
            self.attributes.update(text.rpartition(".")[2] for text in texts)
            self.sets_any |= not texts and name != "object" and not (name == "vars" and call.args)
        return [call.func, *call.args, *(item.value for item in call.keywords)] if name in HARMLESS else []

    def add_store(self, place: ast.Attribute | ast.Subscript) -> None:
        names = names_in(place)
        self.touched.update(names)
        self.filled.update(names)
        self.sets_any |= "__dict__" in names or isinstance(place.value, ast.Call) and called(place.value) == "vars"
        if isinstance(place, ast.Attribute) and names[:-1] != ["self"]:
            self.attributes.add(place.attr)


def kept_by(node: ast.AST) -> list[ast.expr]:
    """Returns the parts of a node that it uses without putting anything into them."""
    if isinstance(node, ast.withitem):
        return [node.context_expr] if node.optional_vars is None else []
    if not isinstance(node, ast.Call):
        return []
    text = getattr(node.args[0], "value", None) if node.args else None
    if called(node).startswith("read_sql") or isinstance(text, str) and text.lstrip().lower().startswith("select "):
        return [node.func, *node.args, *(item.value for item in node.keywords)]
    return [node.func] if isinstance(node.func, ast.Name) or called(node) in KEEPERS else []


def effects_of(statement: ast.stmt, sources: Sequence[Source]) -> Changes:
    """Returns what a statement of the import may change, also through the functions that it names."""
    changes = Changes()
    changes.add(run_now(statement))
    entered: set[str] = set()
    while changes.mentioned - entered:
        name = min(changes.mentioned - entered)
        entered.add(name)
        for node in (node for source in sources for node in source.makers.get(name, ())):
            changes.add(ast.walk(node) if isinstance(node, DEFINITIONS) else ())
    return changes


def called_by_frameworks(statements: list[ast.stmt]) -> set[str]:
    """Returns the definitions that may run although no code names them, as tests and commands of click do."""
    definitions = [node for top in statements for node in same_scope(top) if isinstance(node, DEFINITIONS)]
    named = {getattr(node, "id", getattr(node, "attr", "")) for top in statements for node in ast.walk(top)}
    found = set()
    for node in definitions:
        calls = (item if isinstance(item, ast.Call) else ast.Call(item, [], []) for item in node.decorator_list)
        decorators = set(map(called, calls))
        has_bases = isinstance(node, ast.ClassDef) and node.bases
        if "task" not in decorators and (node.name not in named or decorators - PLAIN or has_bases):
            found.add(node.name)
    return found


def changes_of(sources: Sequence[Source], others: list[ast.stmt], skipped: AbstractSet[int] = frozenset()) -> Changes:
    """Returns what the code changes that only the caller runs. others are more statements of that kind. skipped has
    the first lines of functions that do not count."""
    changes = Changes()
    definitions: dict[str, list[ast.stmt]] = {}
    for source in sources:
        for node in source.local:
            changes.assigned |= bound_by(node) if source.imported else set()
        for name, makers in source.makers.items():
            definitions.setdefault(name, []).extend(makers)
    for node in [node for source in sources for node in source.local] + others:
        changes.add(ast.walk(node))
    changes.mentioned |= called_by_frameworks([node for source in sources for node in source.imported])
    entered: set[str] = set()
    while (changes.mentioned & definitions.keys()) - entered:
        name = min((changes.mentioned & definitions.keys()) - entered)
        entered.add(name)
        for node in definitions[name]:
            now = list(run_now(node))
            decorators = {item.id for item in getattr(node, "decorator_list", ()) if isinstance(item, ast.Name)}
            for maker in (maker for decorator in decorators for maker in definitions.get(decorator, ())):
                wrappers = (inner for inner in getattr(maker, "body", ()) if isinstance(inner, FUNCTIONS))
                changes.add(inner for wrapper in wrappers for inner in ast.walk(wrapper))  # the rest has run already
            changes.mentioned.update({inner.id for inner in now if isinstance(inner, ast.Name)} - decorators)
            changes.mentioned.update(inner.name for inner in now if isinstance(inner, ast.alias))
            for function in (inner for inner in now if isinstance(inner, FUNCTIONS)):
                if min(item.lineno for item in (function, *function.decorator_list)) not in skipped:
                    changes.add(inner for part in function.body for inner in ast.walk(part))
    return changes
