"""Finds the settings that a program makes in libraries that options.py does not know. late.py applies them.

The source only says where a setting is kept: in the place that a statement assigns to, behind the getter of a setter,
or in the variables that a plain setter writes. The value is read from there at each call, so it does not matter whether
the statement has run, or with what. If it cannot be read or sent, functions that may use the library get a warning."""

from __future__ import annotations

import ast
import dis
import functools
import re
import sys
import types
from typing import Any, Iterator, NamedTuple

from .. import _runtime
from .._parts import chain_of
from .late import PREFIX
from .notes import tell
from .origins import Origins
from .reach import ATOMS, UNSET, Reach, Scope, attributes_of, read_code
from .sources import is_own, main_frames
from .syntax import called, configures, run_now
from .values import has_path, literal, secret_in

SETTER = re.compile(
    r"(?i).*\.((re)?set[^.]+|(re)?configure\w*|init|use(_\w+)?|(en|dis)able_\w+|register_\w+"
    r"|\w*(config|settings|options|defaults|params)\.(set|update|load|reset))"
)
BLOCK = re.compile(r"set.+|.*(_context|options|errstate)|work(dps|prec)")  # as in "with mp.workdps(50):"
# These concern only the caller's process or machine, or travel in another way. Calls end with ().
ELSEWHERE = re.compile(
    r"(asyncio|atexit|builtins|decimal|faulthandler|gc|IPython|joblib|logging|loguru|multiprocessing|os|pytasks|pytest"
    r"|random|resource|signal|structlog|threading|tqdm|warnings|pandas\.options)\b.*|sys\.(?!set_int_max).*"
    r"|.*\.rcParams\b.*|(?i:.*(seed|threads|start_method|logg(er|ing)|log_?level|verbos|warnings).*)\(\)"
    r"|(matplotlib|numpy|pandas|pylab|seaborn|sklearn)\b.*\(\)"
)
compiled = functools.lru_cache(maxsize=1024)(compile)


class Setting(NamedTuple):
    node: Any  # the statement
    scope: Scope
    module: str
    path: str  # from the module to a place, a container or a function, such as ".config['size']"
    kind: str  # "place", "items", "call" or "block"


class Setters:
    """Follows the settings for the functions of a Reach."""

    def __init__(self, origins: Origins, reach: Reach, repeated: set[int], is_task: bool) -> None:
        """repeated has the ids of the statements that the worker runs anyway, and that need no warning."""
        self.origins, self.reach = origins, reach
        self.imports: dict[int, dict[str, str]] = {}  # for each module, the full names of what it imports
        self.found = [setting for scope, node in self.statements(is_task) for setting in self.settings_in(node, scope)]
        self.told = set(repeated)

    def statements(self, is_task: bool) -> Iterator[tuple[Scope, ast.AST]]:
        """Yields what only the caller runs: the main block, what that calls or imports, and what depends on options."""
        main = vars(sys.modules["__main__"])
        todo: list[tuple[Scope, Any]]
        todo = [(main, node) for node in self.origins.source(main).local] if is_mine(main) else []
        for scope in self.reach.scopes.values():
            nodes = self.origins.input_statements(self.origins.source(scope))
            todo += [(scope, node) for node in nodes if not (is_task and configures(node))]  # see add_library_options
        seen = set(map(id, self.reach.scopes.values()))

        def enter(code: types.CodeType, scope: Scope) -> None:
            if id(code) not in seen and is_mine(scope):
                seen.add(id(code))
                todo.extend((scope, node) for made in self.origins.definitions_in(code, scope) for node in made.body)

        for frame in main_frames():
            enter(frame.f_code, frame.f_globals)
        for scope, top in todo:
            for node in sorted(run_now(top), key=lambda node: getattr(node, "lineno", 0)):
                yield scope, node
                value: Any = scope
                for name in chain_of(node.func) if isinstance(node, ast.Call) else ():
                    value = (value if value is scope else attributes_of(value)).get(name)
                value = attributes_of(value).get("__wrapped__", value)
                for fn in vars(value).values() if issubclass(type(value), type) else [value]:
                    if issubclass(type(fn), types.FunctionType):
                        enter(fn.__code__, fn.__globals__)
                if isinstance(node, (ast.ImportFrom, ast.alias)):
                    inner = attributes_of(sys.modules.get(str(getattr(node, "module", getattr(node, "name", "")))))
                    if id(inner) not in seen and inner is not main and is_own(inner):
                        seen.add(id(inner))
                        todo += [(inner, step) for step in self.origins.source(inner).imported]

    def settings_in(self, node: Any, scope: Scope) -> Iterator[Setting]:
        found: list[tuple[ast.expr, str]] = []
        if isinstance(node, (ast.Assign, ast.AugAssign)):
            targets = getattr(node, "targets", None) or [getattr(node, "target")]
            for target in (part for whole in targets for part in getattr(whole, "elts", [whole])):
                if isinstance(target, ast.Subscript) and not isinstance(key_of(target), ast.Constant):
                    found.append((target.value, "items"))
                elif not isinstance(target, ast.Name):
                    found.append((target, "place"))
        elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Call):
            found.append((node.value.func, "call"))
        elif isinstance(node, ast.With):
            calls = (item.context_expr for item in node.items if isinstance(item.context_expr, ast.Call))
            found += [(call.func, "block") for call in calls if BLOCK.fullmatch(called(call))]
        for target, kind in found:
            module, path = self.resolve(target, scope)
            if not module or ELSEWHERE.fullmatch(module + path + "()" * (kind in ("call", "block"))):
                continue
            owner, fn = path.rpartition(".")[0], look_up(module, path) if kind == "call" else None
            if kind == "call" and type(look_up(module, owner)) in (dict, list):
                yield Setting(node, scope, module, owner, "items")
            elif kind != "call" or is_setter(module + path, fn, node.value):
                yield Setting(node, scope, module, path, kind)

    def resolve(self, node: Any, scope: Scope) -> tuple[str, str]:
        """Returns the module of the library that an expression leads into, or "", and the path from there."""
        path = ""
        while not isinstance(node, ast.Name):
            if isinstance(node, ast.Attribute):
                path, node = "." + node.attr + path, node.value
            elif isinstance(node, ast.Subscript) and isinstance(key_of(node), ast.Constant):
                path, node = "[%r]" % key_of(node).value + path, node.value
            elif isinstance(node, ast.Call) and not node.args and re.fullmatch("get_?context", called(node)):
                node, path = node.func, "()" + path
            else:
                return "", ""
        module = full = self.imports_of(scope).get(node.id, "") + path
        while module and (module == full or module not in sys.modules):
            module = module.rpartition(".")[0]
        return ("", "") if is_own(attributes_of(sys.modules.get(module))) else (module, full[len(module):])

    def imports_of(self, scope: Scope) -> dict[str, str]:
        if id(scope) not in self.imports:
            names = self.imports[id(scope)] = {}
            cells = self.origins.source(scope).cells
            for node in (node for cell in cells for top in cell.body for node in ast.walk(top)):
                for alias in node.names if isinstance(node, ast.Import) else ():
                    top = alias.name.partition(".")[0]
                    names[alias.asname or top] = alias.name if alias.asname else top
                for alias in node.names if isinstance(node, ast.ImportFrom) and not node.level else ():
                    inner = attributes_of(sys.modules.get(getattr(node, "module")))
                    for name in list(inner) if alias.name == "*" else inner.keys() & {alias.name}:
                        if scope.get(alias.asname or name, inner[name]) is inner[name]:
                            names[alias.asname or name] = "%s.%s" % (inner["__name__"], name)
                if isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name):  # as in c = lib.config
                    module, path = self.resolve(node.value, scope)
                    names.update({node.targets[0].id: module + path} if module else {})
        return self.imports[id(scope)]

    def read(self) -> dict[str, list[list[str]]]:
        """Returns the settings as they are now, for late.py."""
        entries: dict[str, list[list[str]]] = {}
        for setting in self.found:
            try:
                for entry in list(entries_for(setting)):
                    earlier = entries.get(PREFIX + setting.module, ())
                    entries[PREFIX + setting.module] = [*(other for other in earlier if other != entry), entry]
            except ValueError:
                self.warn(setting)
        return entries

    def warn(self, setting: Setting) -> None:
        node, name = setting.node, setting.module + setting.path
        if id(node) in self.told or not has_reached(node, setting.scope, is_block=setting.kind == "block"):
            return
        self.told.add(id(node))
        is_repeated = any(name.rpartition(".")[2] in read_code(fn.__code__)[2] for fn in self.reach.functions)
        if not (is_repeated and setting.kind in ("call", "block")) and may_use(self.reach, name.partition(".")[0]):
            tell("this program changes a setting with %s in line %d, and the cluster does not get it: do that inside"
                 " the function" % (name, node.lineno))


def is_mine(scope: Scope) -> bool:
    """Is like is_own, but inside a task, the node's runner is not the program."""
    pack = getattr(_runtime.runtime, "pack", None)
    return is_own(scope) and (pack is None or bool(pack.modules.contains(scope.get("__file__"))))


def entries_for(setting: Setting) -> Iterator[list[str]]:
    """Raises a ValueError if the setting cannot be sent."""
    node, _, module, path, kind = setting
    value = look_up(module, path)
    words = {getattr(part, "arg", None) or getattr(part, "value", None) for part in ast.walk(node)}
    stars = {word.arg is None for word in ast.walk(node) if isinstance(word, ast.keyword)}
    if kind == "place":
        yield from [[path, text_of(path, value)]] if value is not UNSET else ()
        return
    if kind == "items":
        yield from parts_of(path, value, words, stars)
        return
    getter = re.sub(r"\.set(?=[^.]+$)", ".get", path)
    now = look_up(module, getter + "()") if getter != path and kind == "call" else UNSET
    if now is not UNSET and len(node.value.args) == 1 and not node.value.keywords:
        yield [path, text_of(path, now), getter]
        return
    if type(now) is dict and not node.value.args:
        yield [path, "**" + text_of(path, {key: now[key] for key in now if key in words} or now), getter]
        return
    fn = getattr(value, "__func__", value)
    if kind == "block" or not issubclass(type(fn), types.FunctionType) or fn.__closure__:
        raise ValueError
    chains, imports, names = read_code(fn.__code__)
    home = "" if fn.__module__ == module else "_load(%r)" % fn.__module__  # see late.py
    owners = {home + "." + name: fn.__globals__[name] for name, *_ in chains if name in fn.__globals__}
    owners.update({path.rpartition(".")[0]: value.__self__} if fn is not value else {})
    found = [[home + "." + name, text_of(name, fn.__globals__.get(name))] for name in assigned_by(fn)]
    for place, owner in owners.items():
        if type(owner) not in (*ATOMS, tuple, frozenset) and Exception not in getattr(owner, "__mro__", ()):
            found += parts_of(place, owner, {*words, *names, *fn.__code__.co_consts}, stars)
    if imports or not found and not owners:
        raise ValueError
    yield from found


def parts_of(path: str, owner: Any, words: set[Any], stars: set[bool]) -> list[list[str]]:
    """Returns the entries for the content of a container or a plain object: the parts that some code names, or else
    all. The others may describe this machine. stars has True if the call has **, and False if it has a keyword."""
    if type(owner) is list:
        return [[path + "[:]", text_of(path, owner)]]
    members, form = (owner, "%s[%r]") if isinstance(owner, dict) else (attributes_of(owner), "%s.%s")
    if callable(owner) or isinstance(owner, types.ModuleType) or not members and members is not owner:
        raise ValueError  # a setter may do anything with it
    keys = [key for key in members if key in words or True in stars] or list(() if stars else members)
    return [[form % (path, key), text_of(str(key), members[key])] for key in keys if text_of("", key)]


def text_of(name: str, value: Any) -> str:
    """Raises a ValueError unless a value is small data, and neither a secret nor a path of this machine."""
    text = literal(value)
    parts = value.values() if type(value) is dict else value if type(value) in (list, tuple) else [value]
    if text is None or any(map(has_path, parts)) or secret_in(name.strip("']"), value):
        raise ValueError
    return text


def is_setter(name: str, fn: object, call: ast.Call) -> bool:
    return callable(fn) and bool(SETTER.fullmatch(name) or (call.args or call.keywords) and assigned_by(fn))


def assigned_by(fn: Any) -> list[str]:
    steps = dis.get_instructions(fn) if issubclass(type(fn), types.FunctionType) else ()
    return sorted({step.argval for step in steps if step.opname == "STORE_GLOBAL"})


def key_of(node: Any) -> Any:
    return getattr(node.slice, "value") if type(node.slice).__name__ == "Index" else node.slice  # Python 3.8


def look_up(module: str, path: str) -> Any:
    try:
        return eval(compiled("_" + path, "<setting>", "eval"), {"_": sys.modules[module]})
    except Exception:
        return UNSET


def has_reached(node: ast.stmt, scope: Scope, is_block: bool) -> bool:
    """Reports whether the program may have run a statement. It must still be inside a block."""
    lines = [frame.f_lineno for frame in main_frames() if frame.f_globals is scope and (
        is_block or "In" not in scope and node.lineno in dict(dis.findlinestarts(frame.f_code)).values()
    )]
    if is_block:
        return any(node.lineno <= line <= (node.end_lineno or 0) for line in lines)
    return not lines or node.lineno <= max(lines)


def may_use(reach: Reach, library: str) -> bool:
    """Reports whether some functions name a library, or another one that imports it."""
    todo = {package_of(value) for value in (*reach.seen.values(), *(item.value for item in reach.variables.values()))}
    todo |= {name.partition(".")[0] for fn in reach.functions for _, name in read_code(fn.__code__)[1]}
    done = {"", "builtins", "pytasks", "sys"}
    while library not in todo and todo - done:
        new, done = todo - done, done | todo
        for name, module in list(sys.modules.items()):
            if name.partition(".")[0] in new and not is_own(attributes_of(module)):
                todo.update(map(package_of, list(attributes_of(module).values())))
    return library in todo


def package_of(value: Any) -> str:
    if issubclass(type(value), types.ModuleType):
        return str(attributes_of(value).get("__name__")).partition(".")[0]
    is_code = issubclass(type(value), (type, types.FunctionType, types.BuiltinFunctionType))
    return str(getattr(value if is_code else type(value), "__module__", "")).partition(".")[0]
