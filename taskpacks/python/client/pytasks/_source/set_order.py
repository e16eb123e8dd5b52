"""Follows a set through some code, to find out whether its order can change the result.

Looking for an item, counting, sorting and adding up give the same in any order. So does a dict with the items as
keys. A list does not, unless all that happens to it is one of these."""

from __future__ import annotations

import ast
import re
from typing import Callable, Iterator

from .statements import called, names_in

ORDER_FREE = frozenset((
    "sorted", "sort", "set", "frozenset", "len", "sum", "fsum", "prod", "mean", "median", "min", "max", "any", "all",
    "bool", "Counter", "dict", "fromkeys", "unique", "isin", "in1d", "drop", "startswith", "endswith", "isinstance",
    "update", "union", "intersection", "difference", "symmetric_difference", "issubset", "issuperset", "isdisjoint",
    "difference_update", "intersection_update",
))
MESSAGES = frozenset(("print", "debug", "info", "warn", "warning", "error", "exception"))
KEEPS_ORDER = frozenset(("list", "tuple", "iter", "map", "filter", "chain", "deque", "array", "asarray", "fromiter"))
SHOWS_ORDER = frozenset((
    "enumerate", "zip", "zip_longest", "join", "next", "str", "repr", "format", "islice", "product", "combinations",
    "permutations", "cycle", "accumulate", "reduce", "sample", "extend", "writerow", "writelines", "DataFrame",
))
MAKES_SET = frozenset(("union", "intersection", "difference", "symmetric_difference", "copy"))
GROWS = frozenset(("append", "appendleft", "extend", "insert", "write", "writerow"))
DRAWS = re.compile(r"rand.*|choices?|shuffle|sample|uniform|normal|gauss|integers|next")
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)

# Reports whether the function of a call shows the order of a set in one of its arguments.
Callee = Callable[[ast.Call, ast.AST], bool]


class Flow:
    """The uses of values in a function, or in a statement at the top level."""

    def __init__(self, tree: ast.AST, callee: Callee = lambda call, argument: False) -> None:
        self.tree, self.callee = tree, callee
        self.parents = {child: node for node in ast.walk(tree) for child in ast.iter_child_nodes(node)}
        self.open: set[tuple[str, bool]] = set()  # the variables that are being followed

    def shows_order(self, node: ast.AST, is_list: bool = False) -> bool:
        """node gives a set. With is_list, it gives a sequence or an iterator in the order of a set."""
        parent = self.parents.get(node)
        if parent is None or self.is_in_message(node):
            return False
        if isinstance(parent, ast.Attribute):
            if is_list:
                return parent.attr not in GROWS | ORDER_FREE | {"count", "remove"}
            return parent.attr == "pop" or parent.attr in MAKES_SET and self.shows_order(self.parents[parent])
        if isinstance(parent, (ast.Call, ast.keyword)):
            return self.in_call(node, is_list)
        if isinstance(parent, ast.Starred):
            return self.shows_order(parent, True)
        if isinstance(parent, ast.comprehension):
            return node is parent.iter and self.in_comprehension(self.parents[parent])
        if isinstance(parent, ast.For):
            return self.in_loop(parent)
        if isinstance(parent, (ast.Assign, ast.AnnAssign, ast.NamedExpr)):
            targets = parent.targets if isinstance(parent, ast.Assign) else [parent.target]
            return any(self.in_target(target, is_list) for target in targets)
        if isinstance(parent, ast.BinOp):
            if node is parent.right and isinstance(parent.op, (ast.Sub, ast.Mod)):
                return is_list or isinstance(parent.op, ast.Mod)
            return self.shows_order(parent, is_list)
        if isinstance(parent, (ast.BoolOp, ast.IfExp)):
            return node is not getattr(parent, "test", None) and self.shows_order(parent, is_list)
        if isinstance(parent, (ast.List, ast.Tuple)):
            return is_list and self.shows_order(parent, True)
        if isinstance(parent, ast.Compare):
            return is_list and not isinstance(parent.ops[0], (ast.In, ast.NotIn))
        if isinstance(parent, (ast.Set, ast.If, ast.While, ast.UnaryOp, ast.Expr)):
            return False
        return is_list or isinstance(parent, (ast.FormattedValue, ast.YieldFrom))

    def is_in_message(self, node: ast.AST) -> bool:
        return any(
            isinstance(outer, (ast.Raise, ast.Assert)) or isinstance(outer, ast.Call) and called(outer) in MESSAGES
            for outer in self.around(node)
        )

    def around(self, node: ast.AST) -> Iterator[ast.AST]:
        while node in self.parents:
            node = self.parents[node]
            yield node

    def in_call(self, node: ast.AST, is_list: bool) -> bool:
        call = next((outer for outer in self.around(node) if isinstance(outer, ast.Call)), None)
        if call is None or called(call) in ORDER_FREE:
            return False
        if called(call) in KEEPS_ORDER:
            return self.shows_order(call, True)
        return is_list or called(call) in SHOWS_ORDER or self.callee(call, node)

    def in_comprehension(self, node: ast.AST) -> bool:
        if draws(node):
            return True
        if isinstance(node, ast.DictComp):
            return getattr(self.parents.get(node), "attr", "") == "values"
        return not isinstance(node, ast.SetComp) and self.shows_order(node, True)

    def in_target(self, target: ast.AST, is_list: bool) -> bool:
        if isinstance(target, ast.Name) and isinstance(self.tree, FUNCTIONS):
            return self.in_variable(target.id, is_list)
        return len(target.elts) > 1 if isinstance(target, (ast.Tuple, ast.List)) else is_list

    def in_variable(self, name: str, is_list: bool = False) -> bool:
        """Is like shows_order, for all uses of a local variable."""
        uses = [node for node in self.parents if isinstance(node, ast.Name) and node.id == name]
        uses = [node for node in uses if isinstance(node.ctx, ast.Load)]
        if (name, is_list) in self.open or any(getattr(self.parents[use], "attr", "") == "sort" for use in uses):
            return False
        self.open.add((name, is_list))
        try:
            return any(self.shows_order(use, is_list) for use in uses if not self.is_replaced(use))
        finally:
            self.open.remove((name, is_list))

    def is_replaced(self, use: ast.Name) -> bool:
        """Reports whether a use comes after a statement such as items = sorted(items)."""
        return any(
            isinstance(node, ast.Assign) and isinstance(node.value, ast.Call) and called(node.value) == "sorted"
            and getattr(node.targets[0], "id", "") == use.id and node.lineno < use.lineno for node in self.parents
        )

    def in_loop(self, loop: ast.For) -> bool:
        nodes = [node for statement in loop.body for node in ast.walk(statement)]
        items = variables_in(loop.target)
        for node in nodes:
            if isinstance(node, (ast.Yield, ast.YieldFrom)) or isinstance(node, ast.Return) and varies(node.value):
                return True
            if isinstance(node, ast.Break) and any(isinstance(at, ast.Assign) and varies(at.value) for at in nodes):
                return True
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in GROWS:
                if items.isdisjoint(variables_in(node.func.value)) and self.in_target(node.func.value, True):
                    return True
            if isinstance(node, ast.AugAssign) and isinstance(node.target, ast.Name):
                is_read = any(node.target.id == getattr(at, "id", "") and is_load(at) for at in nodes)  # a position
                if is_read or self.is_joined(node) and self.in_target(node.target, True):
                    return True
            if isinstance(node, ast.Assign) and builds_on_itself(node, items):
                return True
        return draws(loop)

    def is_joined(self, node: ast.AugAssign) -> bool:
        """Reports whether += makes a text or a list longer. Otherwise it is taken to add numbers."""
        starts = [at for at in self.parents if isinstance(at, ast.Assign)]
        values = [at.value for at in starts if names_in(at.targets[0]) == names_in(node.target)]
        return any(map(is_sequence, [node.value, *values]))


def builds_on_itself(node: ast.Assign, items: set[str]) -> bool:
    """Reports whether an assignment in a loop is like text = text.replace(item, "") or ids[item] = len(ids)."""
    target, value = node.targets[0], node.value
    if not isinstance(value, ast.Call):
        return is_sequence(value) and getattr(target, "id", "") in variables_in(value)
    if isinstance(target, ast.Subscript):
        return called(value) == "len" and list(map(names_in, value.args)) == [names_in(target)]
    return called(value) not in ORDER_FREE and getattr(target, "id", "") in variables_in(value) - items


def is_sequence(node: ast.AST) -> bool:
    """Reports whether an expression is plainly a text or a list."""
    if isinstance(node, ast.BinOp):
        return is_sequence(node.left) or is_sequence(node.right)
    is_text = isinstance(node, ast.Constant) and isinstance(node.value, (str, bytes)) or isinstance(node, ast.JoinedStr)
    return is_text or isinstance(node, (ast.List, ast.Tuple, ast.ListComp))


def draws(node: ast.AST) -> bool:
    return any(isinstance(inner, ast.Call) and DRAWS.fullmatch(called(inner)) for inner in ast.walk(node))


def varies(node: ast.AST | None) -> bool:
    return node is not None and not isinstance(node, ast.Constant)


def is_load(node: ast.AST) -> bool:
    return isinstance(getattr(node, "ctx", None), ast.Load)


def variables_in(node: ast.AST) -> set[str]:
    return {inner.id for inner in ast.walk(node) if isinstance(inner, ast.Name)}
