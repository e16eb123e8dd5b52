"""Finds what loading leaves to chance or to the clock. Each start of a local program would get other values."""

from __future__ import annotations

import ast
import re
import sys
from typing import Any, Dict, Iterable, List, Set

from pytasks._source.statements import FUNCTIONS, called

from ..base.reads import reads
from .picture import package_of
from .source import names_in

CLOCK = re.compile(r"(time|monotonic|perf_counter)(_ns)?|now|utcnow|today|uuid[14]|urandom|token_(hex|bytes|urlsafe)")
DRAW = re.compile(r"rand.*|choices?|shuffle|sample|uniform|normal|permutation|default_rng")
PRETRAINED = ("transformers", "diffusers")  # their models draw only the weights that their files lack


def kept_call(loading: Iterable[ast.AST], of_calls: Set[str], is_seeded: bool) -> str:
    """Returns the name of a function such as time, if loading keeps its result where calls can find it. of_calls has
    the names in their code. A duration that is only printed does not count."""
    def is_chance(node: ast.AST) -> bool:
        name = called(node) if isinstance(node, ast.Call) else ""
        return bool(CLOCK.fullmatch(name) or not is_seeded and DRAW.fullmatch(name))

    for function in (node for node in loading if isinstance(node, FUNCTIONS)):
        nodes = sorted(ast.walk(function), key=lambda node: getattr(node, "lineno", 0))
        shared = of_calls & {name for node in nodes if isinstance(node, ast.Global) for name in node.names}
        causes: Dict[str, str] = {}  # for each variable with such a result
        for node in nodes:
            if not isinstance(node, (ast.Assign, ast.AnnAssign, ast.AugAssign, ast.Return)) or node.value is None:
                continue
            parts: List[Any] = list(ast.walk(node.value))
            found = [called(part) if is_chance(part) else causes.get(getattr(part, "id", "")) for part in parts]
            cause = next(filter(None, found), "")
            if cause and "Parameter" not in names_in(parts):  # see random_layer
                stores = [part for part in ast.walk(node) if isinstance(getattr(part, "ctx", None), ast.Store)]
                if not stores or names_in(stores) & shared or any(hasattr(part, "value") for part in stores):
                    return cause
                causes.update(dict.fromkeys(names_in(stores), cause))
    return ""


def torch_state() -> object:
    """Returns None while nothing has drawn from PyTorch's generator."""
    torch = sys.modules.get("torch")
    if torch is None:
        return None
    state = torch.get_rng_state()
    return None if state.equal(torch.Generator().manual_seed(torch.initial_seed()).get_state()) else state.tolist()


def random_layer(modules: List[Any], before: object) -> str:
    """Returns the class of a layer that may have random weights, or "". Most models first get such weights, and then
    those of a file. before is the torch_state when loading read its first weights, or earlier."""
    if (state := torch_state()) is None:
        return ""
    skipped = set(reads.filled)
    if state == before or skipped:
        skipped.update(id(part) for one in modules if package_of(one) in PRETRAINED for part in one.modules())
    return next((
        type(one).__name__ for one in reversed(modules)
        if id(one) not in skipped and any(weight.ndim > 1 for weight in one.parameters(recurse=False))
    ), "")
