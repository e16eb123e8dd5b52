"""Warns about the settings that a program makes in libraries that options.py and plots.py do not know.

A setting is an assignment to something in a library, a call of a setter or of a method of a library's dict or list, or
a with block such as mp.workdps(50). Workers do not get it, which matters if the functions may use that library."""

from __future__ import annotations

import ast
import dis
import functools
import re
import sys
import types
from typing import Any, Iterator

from .._base import runtime
from .._base.notices import tell
from .._program.origins import Origins
from .._program.reach import Reach, attributes_of, read_code
from .._source.sources import Scope, imports_in, is_own, main_frames
from .._source.statements import called, chain_of, configures, key_of, run_now

SETTER = re.compile(
    r"(?i).*\.((re)?set[^.]+|(re)?configure\w*|init|use(_\w+)?|(en|dis)able_\w+|register\w*|add\w+"
    r"|\w*(config|settings|options|defaults|params)\.(set|update|load|reset))"
)
BLOCK = re.compile(r"set.+|.*(_context|options|errstate)|work(dps|prec)")  # as in "with mp.workdps(50):"
# These concern only the caller's process or machine, or travel in another way. Calls end with ().
ELSEWHERE = re.compile(
    r"(asyncio|atexit|builtins|decimal|faulthandler|gc|IPython|joblib|logging|loguru|multiprocessing|os|pytasks|pytest"
    r"|random|resource|signal|structlog|threading|tqdm|warnings|pandas\.options)\b.*|sys\.(?!set_int_max).*"
    r"|(?i:.*(seed|threads|start_method|logg(er|ing)|log_?level|verbos|warnings).*)\(\)"
    r"|(matplotlib|numpy|pandas|pylab|seaborn|sklearn)\b(?!.*\.(register|addfont)\().*\(\)"
    r"|.*\.(rcParams|ColorConverter)\b.*"
)


class Setters:
    """The settings that the functions of a Reach lack on the cluster."""

    def __init__(self, origins: Origins, reach: Reach, repeated: set[int], is_task: bool) -> None:
        """repeated has the ids of the statements that the worker runs anyway."""
        self.origins, self.reach = origins, reach
        self.imports: dict[int, dict[str, str]] = {}  # for each module, the full names of what it imports
        self.untold = {
            (node, name): scope for scope, node in self.statements(is_task) if id(node) not in repeated
            for name in self.settings_in(node, scope)
        }

    def warn(self) -> None:
        """Tells about the settings that the program has reached by now."""
        for (node, name), scope in list(self.untold.items()):
            if has_reached(node, scope):
                self.untold.pop((node, name), None)
                if not self.is_made_by_functions(name) and may_use(self.reach, name.partition(".")[0]):
                    tell("this program changes a setting with %s in line %d, and the cluster does not get it: do that"
                         " inside the function" % (name, node.lineno))

    def is_made_by_functions(self, name: str) -> bool:
        return any(
            name in self.settings_in(node, fn.__globals__)
            for fn in self.reach.functions for made in self.origins.definitions_of(fn) for node in ast.walk(made)
        )

    def statements(self, is_task: bool) -> Iterator[tuple[Scope, Any]]:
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

    def settings_in(self, node: ast.AST, scope: Scope) -> list[str]:
        """Returns the full names of what a statement sets, or of the setter that it calls."""
        if isinstance(node, (ast.Assign, ast.AugAssign)):
            targets = getattr(node, "targets", None) or [getattr(node, "target")]
            parts = [part for whole in targets for part in getattr(whole, "elts", [whole])]
            owners = [getattr(part, "value") if isinstance(part, ast.Subscript) else part for part in parts
                      if not isinstance(part, ast.Name)]
            names = [self.name_of(owner, scope) for owner in owners]
            return [name for name in names if name and not ELSEWHERE.fullmatch(name)]
        if isinstance(node, ast.With):
            calls = [item.context_expr for item in node.items if isinstance(item.context_expr, ast.Call)]
            calls = [call for call in calls if BLOCK.fullmatch(called(call))]
        else:
            calls = [node.value] if isinstance(node, ast.Expr) and isinstance(node.value, ast.Call) else []
        return [
            name for call in calls for name in [self.name_of(call.func, scope)]
            if name and not ELSEWHERE.fullmatch(name + "()") and (isinstance(node, ast.With) or is_setter(name, call))
        ]

    def name_of(self, node: Any, scope: Scope) -> str:
        """Returns the full name of what an expression leads to in a library, without keys, or ""."""
        if isinstance(node, ast.Name):
            name = self.imports_of(scope).get(node.id, "")
        elif isinstance(node, ast.Attribute):
            name = self.name_of(node.value, scope)
            name = name and name + "." + node.attr
        elif isinstance(node, ast.Subscript) and isinstance(key_of(node), ast.Constant):
            name = self.name_of(node.value, scope)
        elif isinstance(node, ast.Call) and not node.args and re.fullmatch("get_?context", called(node)):
            name = self.name_of(node.func, scope)
        else:
            return ""
        return "" if is_own(attributes_of(sys.modules.get(module_in(name)))) else name

    def imports_of(self, scope: Scope) -> dict[str, str]:
        if id(scope) not in self.imports:
            names = self.imports[id(scope)] = {}
            cells = self.origins.source(scope).cells
            for node in (node for cell in cells for top in cell.body for node in ast.walk(top)):
                for alias in node.names if isinstance(node, ast.Import) else ():
                    top = alias.name.partition(".")[0]
                    names[alias.asname or top] = alias.name if alias.asname else top
                for module, inner, alias in imports_in(node, scope) if isinstance(node, ast.ImportFrom) else ():
                    for name in list(inner) if alias.name == "*" else inner.keys() & {alias.name}:
                        if scope.get(alias.asname or name, inner[name]) is inner[name]:
                            names[alias.asname or name] = "%s.%s" % (module, name)
                if isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name):  # as in c = lib.config
                    name = self.name_of(node.value, scope)
                    names.update({node.targets[0].id: name} if name else {})
        return self.imports[id(scope)]


def is_mine(scope: Scope) -> bool:
    """Is like is_own, but inside a task, the node's runner is not the program."""
    pack = getattr(runtime.runtime, "pack", None)
    return is_own(scope) and (pack is None or bool(pack.modules.contains(scope.get("__file__"))))


def is_setter(name: str, call: ast.Call) -> bool:
    """Reports whether a call whose result is not used changes a library: see SETTER, or it assigns a global."""
    if type(look_up(name.rpartition(".")[0])) in (dict, list) or SETTER.fullmatch(name):
        return True
    fn = look_up(name) if call.args or call.keywords else None
    steps = dis.get_instructions(fn) if issubclass(type(fn), types.FunctionType) else ()
    return any(step.opname == "STORE_GLOBAL" for step in steps)


def module_in(name: str) -> str:
    """Returns the longest start of a full name that is a loaded module, or ""."""
    while name and name not in sys.modules:
        name = name.rpartition(".")[0]
    return name


def look_up(name: str) -> Any:
    module = module_in(name)
    try:
        return functools.reduce(getattr, name[len(module):].split(".")[1:], sys.modules[module])
    except Exception:
        return None


def has_reached(node: ast.stmt, scope: Scope) -> bool:
    """Reports whether the program may have run a statement. It must still be inside a with block."""
    frames = [frame for frame in main_frames() if frame.f_globals is scope]
    if isinstance(node, ast.With):
        return any(node.lineno <= frame.f_lineno <= (node.end_lineno or 0) for frame in frames)
    lines = [frame.f_lineno for frame in frames if node.lineno in dict(dis.findlinestarts(frame.f_code)).values()]
    return "In" in scope or not lines or node.lineno <= max(lines)  # each cell has its own numbers of lines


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
