"""Finds the variables that a function names in a text.

df.query("a > @LIMIT"), eval, globals()[name] and formulas do that, and so may any unknown library. If the text is
computed, it may be any text of the program. Guessing too much only sends a value that nothing reads."""

from __future__ import annotations

import ast
import dis
import functools
import itertools
import linecache
import re
import sys
import types
from typing import Any, Iterator, NamedTuple

from .._source.statements import Chain, bound_by, called, key_of, parse_again, statements

MAX_ITEMS = 1000  # how many items of a container are searched
FUNCTIONS = (types.FunctionType, types.BuiltinFunctionType)
NAME = r"[^\W\d]\w*(?:\.[^\W\d]\w*)*"
PYTHON, QUERY, FORMULA = "python", "query", "formula"  # the languages
FORMULA_READERS = frozenset((
    "from_formula", "dmatrix", "dmatrices", "model_matrix", "ols", "wls", "gls", "glsar", "glm", "gee", "rlm", "logit",
    "probit", "mnlogit", "poisson", "negativebinomial", "mixedlm", "quantreg", "phreg",
))
PRINTERS = frozenset(("print", "debug", "info", "warning", "error"))  # their texts go to no library
WORD = r"\b(?!(?:and|else|for|if|in|is|not|or)\b)\w+"
PROSE = re.compile(WORD + " " + WORD)  # or SQL, which can only name tables
CALLS = ("CALL", "PRECALL", "KW_NAMES")


class Reading(NamedTuple):
    language: str
    text: str | None  # None if it is computed


class Text(NamedTuple):
    """What matters here of a file or cell."""

    strings: frozenset[str]
    labels: frozenset[str]  # those that are only keys, as in row["start"]
    bound: frozenset[str]  # the variables that it sets anywhere
    imported: frozenset[str]  # those that importing it sets


def named_by(code: types.CodeType, scope: dict[str, Any]) -> Iterator[tuple[Chain, bool]]:
    """Yields the variables that a function may name in texts, and whether that is only a guess."""
    for language, text in readings(code):
        if language == FORMULA and sys.modules.keys().isdisjoint(("patsy", "formulaic")):
            continue
        if language == QUERY and "pandas" not in sys.modules:
            continue
        if text is not None:
            found = [(chain, language == FORMULA) for chain in names_in(text, language)]  # or a column
        else:
            found = [(chain, True) for chain in sorted(guess_names(code, scope, language))]
        yield from (item for item in found if item[0][0] not in code.co_varnames or "globals" in code.co_names)


def guess_names(code: types.CodeType, scope: dict[str, Any], language: str) -> set[Chain]:
    own, texts = constants_of(code), texts_of(scope)
    others = {text for text in strings_of(scope) if language != FORMULA or "~" in text}
    known = set(scope).union(*(text.bound for text in texts))
    chains = {chain for text in own | others for chain in names_in(text, language) if chain[0] in known}
    # The text may also come from a file. A variable that the worker lacks gives an error, but an outdated one does not.
    imported = imported_in(scope)
    starts = tuple(start for text in own for start in re.findall(r"^(\w+_)(?:$|%|\{)", text))  # as in "run_" + name
    for name, value in list(scope.items()):
        is_open = language == PYTHON and not name.startswith("_") and name not in ("In", "Out")
        if name in imported or is_open and is_simple(value) or language == PYTHON and name.startswith(starts):
            chains.add((name,))
    return chains - {("In",), ("Out",), ("get_ipython",), ("exit",), ("quit",), ("open",)} if "In" in scope else chains


def named_for(libraries: set[str], scope: dict[str, Any]) -> set[Chain]:
    """Returns the variables that some libraries may look up when a function of a module calls them. Those that a worker
    lacks give an error, so they count only for DuckDB."""
    imported, found = imported_in(scope), set()
    has_sql = "duckdb" in libraries
    labels = set().union(*(text.labels for home in (scope, vars(sys.modules["__main__"])) for text in texts_of(home)))
    for text in strings_of(scope):
        may_be_code = text not in labels and ("~" in text or not PROSE.search(text))
        for chain in names_in(text, PYTHON):
            value = scope.get(chain[0])
            if issubclass(type(value), types.ModuleType):
                is_named = may_be_code and len(chain) > 1
            elif issubclass(type(value), (type, *FUNCTIONS)):
                is_named = chain[0] + "(" in text
            else:
                is_named = may_be_code or is_table(value)
            found |= {chain} if is_named and (chain[0] in imported or has_sql and is_table(value)) else set()
    if has_sql:  # queries often come from files
        found |= {(name,) for name in imported if is_table(scope.get(name))}
    return found


def imported_in(scope: dict[str, Any]) -> set[str]:
    """Returns the variables that a worker's import of a module sets."""
    return set().union(*(text.imported for text in texts_of(scope))) if "In" not in scope else set()


def modules_named_by(code: types.CodeType, scope: dict[str, Any]) -> list[types.ModuleType]:
    """Returns the loaded modules that a function may get by their names, as with import_module("models." + name)."""
    starts = tuple(start for text in constants_of(code) for start in re.findall(r"^([\w.]+[._])(?:$|%|\{)", text))
    starts = tuple((scope.get("__package__") or "") + start if start[0] == "." else start for start in starts)
    names = strings_of(scope) - {"__main__", scope["__name__"]}
    return [
        module for name, module in list(sys.modules.items())
        if issubclass(type(module), types.ModuleType) and (name in names or name.startswith(starts))
    ]


def names_in(text: str, language: str) -> list[Chain]:
    return [tuple(name.split(".")) for name in re.findall("@(%s)" % NAME if language == QUERY else NAME, text)]


@functools.lru_cache(maxsize=4096)
def readings(code: types.CodeType) -> frozenset[Reading]:
    """Returns the texts that some code hands to a function which looks for names in them."""
    found = set()
    steps = [step for step in dis.get_instructions(code) if step.opname not in ("EXTENDED_ARG", "PUSH_NULL")]
    for index, step in enumerate(steps):
        if step.opcode not in dis.hasname or not step.opname.startswith("LOAD"):
            continue
        name, rest = step.argval, steps[index + 1:index + 6]
        owner = str(steps[index - 1].argval) if step.opname in ("LOAD_ATTR", "LOAD_METHOD") else None
        if name == "globals" and owner is None:
            rest = [step for step in rest if not step.opname.startswith(CALLS)]
            is_fixed = len(rest) > 1 and rest[1].opname == "BINARY_SUBSCR"
            found.add(Reading(PYTHON, text_of(rest[0]) if is_fixed else None))
        elif name in ("f_globals", "__globals__") or name == "modules" and rest[0].argval == "__name__":
            found.add(Reading(PYTHON, None))
        elif language_of(name, owner) and not rest[0].opname.startswith(CALLS):  # model.eval() reads nothing
            is_fixed = len(rest) > 1 and rest[1].opname.startswith(CALLS)
            found.add(Reading(language_of(name, owner), text_of(rest[0]) if is_fixed else None))
    inner = (readings(constant) for constant in code.co_consts if isinstance(constant, types.CodeType))
    return frozenset(found.union(*inner))


def language_of(name: str, owner: object) -> str:
    """Returns the language of the text that a function takes, or "". owner is the name before its dot."""
    if name in ("eval", "exec") and owner in (None, "pd", "pandas", "builtins"):
        return PYTHON
    if name == "evaluate" and (owner in ("ne", "numexpr") or owner is None and "numexpr" in sys.modules):
        return PYTHON
    return QUERY if name in ("eval", "query") and owner is not None else FORMULA if name in FORMULA_READERS else ""


def text_of(step: dis.Instruction) -> str | None:
    return step.argval if step.opname == "LOAD_CONST" and isinstance(step.argval, str) else None


def constants_of(code: types.CodeType) -> set[str]:
    inner = (constants_of(constant) for constant in code.co_consts if isinstance(constant, types.CodeType))
    return set(strings_in(code.co_consts)).union(*inner)


def strings_of(scope: dict[str, Any]) -> set[str]:
    """Returns the texts in the source and the variables of a module and of the main module, and the options."""
    found = set(sys.argv[1:])
    for home in scope, vars(sys.modules["__main__"]):
        found.update(*(text.strings for text in texts_of(home)))
        values = [value for name, value in list(home.items()) if not name.startswith("_") and name not in ("In", "Out")]
        found.update(text for value in values for text in strings_in(value))
    return found


def strings_in(value: Any, depth: int = 0) -> Iterator[str]:
    if type(value) is str and len(value) < 10_000:
        yield value
    elif type(value) in (list, tuple, set, frozenset, dict) and depth < 2:
        for item in list(itertools.islice(value.values() if type(value) is dict else value, MAX_ITEMS)):
            yield from strings_in(item, depth + 1)


def is_table(value: Any) -> bool:
    """A dict of columns counts, too."""
    first = next(iter(value.values()), None) if type(value) is dict else value
    return hasattr(type(first), "shape")


def is_simple(value: Any, depth: int = 0) -> bool:
    if type(value) in (list, tuple, set, frozenset, dict):
        items = [*value, *value.values()] if type(value) is dict and len(value) <= MAX_ITEMS else value
        return depth < 3 and len(value) <= MAX_ITEMS and all(is_simple(item, depth + 1) for item in items)
    is_scalar = type(value).__module__ in ("numpy", "decimal", "fractions", "datetime") and not callable(value)
    return type(value) in (type(None), bool, int, float, complex, str) or is_scalar and not hasattr(value, "__len__")


def sources_of(scope: dict[str, Any]) -> list[str]:
    """Returns the source of a module, or the cells of a notebook."""
    if isinstance(scope.get("In"), list):
        return [text for text in scope["In"] if isinstance(text, str)]
    return ["".join(linecache.getlines(scope["__file__"]))] if isinstance(scope.get("__file__"), str) else []


def texts_of(scope: dict[str, Any]) -> list[Text]:
    return list(map(read_text, sources_of(scope)))


@functools.lru_cache(maxsize=4096)
def read_text(source: str) -> Text:
    tree = parse_again(source)
    nodes = list(ast.walk(tree))
    comments = {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
    printed = (one for node in nodes if isinstance(node, ast.Call) and called(node) in PRINTERS for one in node.args)
    comments |= {id(part) for one in printed for part in (one.values if isinstance(one, ast.JoinedStr) else [one])}
    keys = {id(key) for node in nodes if isinstance(node, ast.Dict) for key in node.keys}
    keys |= {id(key_of(node)) for node in nodes if isinstance(node, ast.Subscript)}
    constants = (node for node in nodes if isinstance(node, ast.Constant) and id(node) not in comments)
    values = {id(node): node.value for node in constants if isinstance(node.value, str)}
    strings = frozenset(values.values())
    labels = strings - {values[key] for key in values.keys() - keys}
    return Text(
        strings, frozenset(filter(str.isidentifier, labels)), frozenset(bound_by(tree)),
        frozenset(name for node in statements(tree.body) for name in bound_by(node)),
    )
