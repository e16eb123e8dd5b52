"""Splits Python files into parts, and finds the parts that only define a name. See _source/digests.py."""

from __future__ import annotations

import ast
import copy
import hashlib
from typing import AbstractSet, Iterator, Mapping

from .used_names import has_docstring, split_attributes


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


class Definitions:
    """Finds the statements that do nothing but give a value to a name."""

    def __init__(self, imported: Mapping[str, AbstractSet[str]], assigned: AbstractSet[str]) -> None:
        """imported is as in _sight.sight_of. assigned has the names to which the pack gives its own values."""
        self.imported, self.assigned = imported, assigned

    def split(self, node: ast.stmt) -> tuple[str, list[ast.AST]]:
        """Returns the name that a statement defines, and the code in it that may have other effects when the file is
        imported, such as a call in a default value. The name is "" if the whole statement may have effects."""
        name = ""
        effects: list[ast.AST] = []
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)) and all(map(self.is_task, node.decorator_list)):
            calls = [call for call in node.decorator_list if isinstance(call, ast.Call)]
            values = [keyword.value if keyword.arg else keyword for call in calls for keyword in call.keywords]
            values += filter(None, node.args.defaults + node.args.kw_defaults)
            hints = [getattr(arg, "annotation") for arg in ast.iter_child_nodes(node.args) if isinstance(arg, ast.arg)]
            name, effects = node.name, [value for value in values if not self.is_inert(value)]
            effects += [hint for hint in (*hints, node.returns) if hint and not self.is_inert(hint, is_hint=True)]
        elif isinstance(node, ast.Assign) and len(node.targets) == 1 and self.is_inert(node.value):
            name = getattr(node.targets[0], "id", "")
        elif isinstance(node, ast.AnnAssign) and node.value and self.is_inert(node.value):
            name = getattr(node.target, "id", "") if self.is_inert(node.annotation, is_hint=True) else ""
        # Python itself uses names such as __getattr__, and in a class C, it reads __x as _C__x.
        return ("", []) if not name or "__" in name else (name, effects)

    def is_inert(self, node: ast.AST, is_hint: bool = False) -> bool:
        """Reports whether computing a value runs no code of the pack, and changes nothing."""
        inside = [child for child in ast.iter_child_nodes(node) if not isinstance(child, ast.expr_context)]
        if isinstance(node, ast.Name):
            return True
        if isinstance(node, (ast.Tuple, ast.List)) or type(node).__name__ == "Index":  # Python 3.8 has Index
            return all(self.is_inert(child, is_hint) for child in inside)
        if isinstance(node, ast.Dict):
            return all(key and is_constant(key) for key in node.keys) and all(map(self.is_inert, node.values))
        if isinstance(node, ast.Attribute):
            return self.is_foreign(node)
        if is_hint and isinstance(node, ast.Subscript):
            return self.is_foreign(node.value) and self.is_inert(node.slice, is_hint)
        if is_hint and isinstance(node, ast.BinOp) and isinstance(node.op, ast.BitOr):
            sides = (node.left, node.right)
            return not {"__or__", "__ror__"} & self.assigned and all(self.is_inert(side, is_hint) for side in sides)
        return is_constant(node)

    def is_foreign(self, node: ast.expr) -> bool:
        """Reports whether a name such as list or typing.List certainly is not from the pack."""
        chain = chain_of(node)
        return bool(chain) and self.assigned.isdisjoint(chain)

    def is_task(self, decorator: ast.expr) -> bool:
        """Reports whether a decorator certainly is @task or @task(option=...)."""
        if isinstance(decorator, ast.Call) and not decorator.args:
            decorator = decorator.func
        if not self.is_foreign(decorator):
            return False
        first, *rest = chain_of(decorator)
        return {".".join((source, *rest)) for source in self.imported.get(first, ())} == {"pytasks.task"}

    def without_options(self, node: ast.stmt) -> ast.stmt:
        """Returns a function without the options of @task that cannot change its answer."""
        if not isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            return node
        node = copy.copy(node)
        from .._base.option_table import RUN_OPTIONS  # workers load this file for other reasons

        node.decorator_list = list(node.decorator_list)
        for i, call in enumerate(node.decorator_list):
            if isinstance(call, ast.Call) and self.is_task(call):
                kept = [item for item in call.keywords if item.arg not in RUN_OPTIONS or not self.is_inert(item.value)]
                node.decorator_list[i] = ast.Call(call.func, [], kept) if kept else call.func
        return node


def chain_of(node: ast.expr) -> tuple[str, ...]:
    """Returns ("a", "b") for a.b, and () for anything that is not a name with attributes."""
    node, chain = split_attributes(node)
    return (node.id, *chain) if isinstance(node, ast.Name) else ()


def is_constant(node: ast.AST) -> bool:
    """Reports whether a value is made of nothing but literals, such as -1 or 60 * 60."""
    kinds = (ast.Constant, ast.UnaryOp, ast.BinOp, ast.Tuple, ast.Set, ast.unaryop, ast.operator, ast.expr_context)
    return all(isinstance(inner, kinds) for inner in ast.walk(node))


def fingerprint(node: ast.AST, with_docs: bool) -> bytes:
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
