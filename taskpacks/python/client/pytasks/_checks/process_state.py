"""Warns about changes that a program makes to its own process, and that do not reach its workers:

- Environment variables that it has assigned, and that the node decides for its workers.
- Settings that it makes in libraries that options.py and plots.py do not know.
- Seeds of a generator from which a worker has drawn. Local calls share its one stream of numbers.
- Files that it has opened for writing, and its command line.

A setting is an assignment to something in a library, a call of a setter or of a method of a library's dict or list, or
a with block such as mp.workdps(50). Workers do not get it, which matters if the functions may use that library."""

from __future__ import annotations

import ast
import dis
import functools
import gc
import io
import os
import re
import sys
import types
from typing import Any, Iterable, Iterator

from .._base import runtime
from .._base.notices import tell
from .._base.stdlib import standard_among
from .._program.classifier import is_sent_along
from .._program.memos import unplaced_in
from .._program.origins import Origins, in_modules
from .._program.places import holds_any
from .._program.reach import STEADY, Reach, Variable, attributes_of, read_code
from .._program.texts import is_table
from .._program.values import has_secret_option, is_namespace, package_of, parts_of
from .._source.sources import (
    UNSET, Scope, Source, cell_of, file_of, imports_in, is_own, main_block, main_frames, own_scopes, read,
)
from .._source.statements import MEMO, called, chain_of, configures, key_of, run_now

DECIDED = re.compile(r"PATH|\w+_VISIBLE_DEVICES")
WRITES = frozenset(("write", "writelines", "truncate", "buffer", "fileno"))
ADVICE = {"PATH": "set it inside the function, or start commands by their full paths"}


def check_process(reach: Reach) -> None:
    """Warns about the files that local calls share with the program, and notes which functions set a seed."""
    for variable in reach.variables.values():
        check_files(variable)
    check_caches(reach)
    names = {name for fn in reach.functions if fn.__name__ != "__init__" for name in read_code(fn.__code__)[2]}
    _sets_seed.update(dict.fromkeys((fn.__name__ for fn in reach.functions), not SEEDERS.isdisjoint(names)))


def check_caches(reach: Reach) -> None:
    """Warns about results in an lru_cache that calls can get here, but not on a worker."""
    missed, values = list(reach.nameless), [one.value for one in reach.variables.values() if one.path[-1] != MEMO]
    for variable in (one for one in reach.variables.values() if one.path[-1] == MEMO):
        cached = Variable(variable.scope, variable.path[:-1], None).read()
        missed += [cached] if unplaced_in(cached) and holds_any(values, unplaced_in(cached)) else []
    for one in missed:
        tell("workers do not get all that %s has cached, because they cannot find its object by a variable: keep the"
             " result in an attribute of that object" % one.__qualname__)


def check_files(variable: Variable) -> None:
    """Warns if a variable has a file for output. A relative path means the worker's
    temporary folder, while an absolute one may be on a shared disk."""
    value, used = variable.value, variable.attributes
    if is_namespace(value) and used is not None:
        value = [attributes_of(value).get(name) for name in used]
    for part in parts_of(value) if not variable.is_guess else ():
        file = file_in(part)
        is_used = file is not variable.value or variable.attributes is None or WRITES & variable.attributes
        path = output_path(file) if is_used else ""
        if path and is_sent_along(os.path.realpath(path)):
            if "a" not in str(getattr(file, "mode", "")):
                tell('calls on the cluster use %s, but each worker opens its own %s: open it with the mode "a" and'
                     " flush it, so that what they write there is joined" % (variable.name, path))
        elif path and not os.path.isabs(path):
            tell("calls on the cluster use %s, but each worker opens its own %s, so what they write there is lost:"
                 " return it, and write it in this program" % (variable.name, path))


def file_in(value: Any) -> object:
    """Returns the file of a writer of the module csv, or else the value itself."""
    if (type(value).__module__, type(value).__name__) == ("csv", "DictWriter"):
        value = value.writer
    if type(value).__module__ == "_csv":  # only the garbage collector tells that it keeps the method write
        return next((item.__self__ for item in gc.get_referents(value) if type(item) is type(len)), value)
    return value


def output_path(file: Any) -> str:
    """Returns the path of a file that is open for writing, or ""."""
    try:
        if not issubclass(type(file), io.IOBase) or not file.writable():
            return ""
        return os.fsdecode(file.name) if os.path.isfile(file.name) else ""
    except (AttributeError, OSError, TypeError, ValueError):  # it has no name, or is closed
        return ""


def sends_command_line(reach: Reach) -> bool:
    """Reports whether the functions read sys.argv, and it may travel."""
    for fn in reach.functions:
        chains = read_code(fn.__code__)[0]
        if any(chain[:2] == ("sys", "argv") or chain[0] == "argv" or "parse_args" in chain for chain in chains):
            if not has_secret_option(sys.argv):
                return True
            tell("%s reads sys.argv, which is not sent, because an option looks like a secret: pass the others as"
                 " arguments, or use @task(secrets=[...])" % fn.__name__)
    return False


def check_assigned() -> None:
    for name in changed_variables():
        if any(is_only_here(scope, name) for scope in own_scopes()):
            advice = ADVICE.get(name, "ask for GPUs with the option gpu")
            tell("this program sets %s, but workers have the value of their node: %s" % (name, advice))


def changed_variables() -> list[str]:
    """Returns the variables that may have changed since the start of this process."""
    at_start = read("/proc/self/environ").split(b"\0")  # only Linux has it
    names = sorted(filter(DECIDED.fullmatch, os.environ))
    return [name for name in names if os.fsencode(name + "=" + os.environ.get(name, "")) not in at_start]


def is_only_here(scope: dict[str, object], name: str) -> bool:
    """Reports whether a module assigns a variable, and a worker's import does not do the same."""
    file = file_of(scope)
    if file and name.encode() not in read(file):
        return False
    is_main = scope is vars(sys.modules["__main__"])
    source = Source(scope, not is_main or bool(file) and main_block(cell_of(file), None) is not None)
    imported = {id(node) for statement in source.imported for node in run_now(statement)}
    return any(
        id(node) not in imported or name != "PATH" and not isinstance(value, ast.Constant)
        for cell in source.cells for statement in cell.body for node in ast.walk(statement)
        for key, value in assignments_in(node) if key == name
    )


def assignments_in(node: ast.AST) -> Iterator[tuple[object, ast.AST]]:
    """Yields the names and values that a node puts into os.environ."""
    if isinstance(node, (ast.Assign, ast.AugAssign)):
        for target in node.targets if isinstance(node, ast.Assign) else [node.target]:
            if isinstance(target, ast.Subscript) and chain_of(target.value)[-1:] == ("environ",):
                yield getattr(key_of(target), "value", None), node.value
    elif isinstance(node, ast.Call):
        method = chain_of(node.func)[-2:]
        if method == ("environ", "setdefault") and len(node.args) == 2:
            yield getattr(node.args[0], "value", None), node.args[1]
        elif method == ("environ", "update"):
            yield from ((keyword.arg, keyword.value) for keyword in node.keywords)
            for mapping in node.args:
                if isinstance(mapping, ast.Dict):
                    yield from zip((getattr(key, "value", None) for key in mapping.keys), mapping.values)


SETTER = re.compile(
    r"(?i).*\.((re)?set[^.]+|(re)?configure\w*|init|use(_\w+)?|(en|dis)able_\w+|register\w*|add\w+|execute|sql"
    r"|\w*(config|settings|options|defaults|params)\.(set|update|load|reset))"
)
LOST = "the cluster does not get it"
BLOCK = re.compile(r"set.+|.*(_context|options|errstate)|work(dps|prec)")  # as in "with mp.workdps(50):"
# These concern only the caller's process or machine, or travel in another way. Calls end with ().
ELSEWHERE = re.compile(
    r"(asyncio|atexit|builtins|decimal|faulthandler|gc|IPython|joblib|logging|loguru|multiprocessing|os|pytasks|pytest"
    r"|random|resource|signal|structlog|threading|tqdm|warnings|pandas\.options)\b.*|sys\.(?!set_int_max).*"
    r"|(?i:.*(seed|threads|start_method|logg(er|ing)|log_?level|verbos|warnings).*)\(\)"
    r"|(matplotlib|numpy|pandas|pylab|seaborn|sklearn)\b(?!.*\.(register|addfont)\().*\(\)"
    r"|torch\.(set_(default_dtype|grad_enabled|float32_matmul_precision)|use_deterministic_algorithms)\(\)"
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
        self.unsteady = {  # a worker makes these, too, but of its own values
            (node, name): scope for scope in reach.scopes.values() for top in origins.source(scope).imported
            for node in run_now(top) for name in self.settings_in(node, scope) if self.may_differ(node, name, scope)
        }
        self.untold.update(self.unsteady)

    def may_differ(self, node: Any, name: str, scope: Scope) -> bool:
        """Reports whether a setting has a value, or names a table, that neither the source nor its library decides."""
        if isinstance(node, ast.With) or self.origins.of_parts(scope, [node]).is_input:
            return False
        texts = (one.value for one in ast.walk(node) if isinstance(one, ast.Constant) and isinstance(one.value, str))
        tables = {word for text in texts for word in re.findall(r"\w+", text) if is_table(scope.get(word))}
        origins = [self.origins.of_variable(Variable(scope, (word,), scope[word])) for word in tables]
        origins.append(self.origins.of_parts(scope, [node.value]))
        return any(origin.unknown - {name.partition(".")[0]} for origin in origins)

    def warn(self) -> None:
        """Tells about the settings that the program has reached by now."""
        for (node, name), scope in list(self.untold.items()):
            if has_reached(node, scope):
                self.untold.pop((node, name), None)
                carried = tuple("%s.%s." % (one.module, one.name) for one in self.reach.variables.values())
                is_lost = not (name + ".").startswith(carried) and not self.is_made_by_functions(name)
                if is_lost and may_use(self.reach, name.partition(".")[0]):
                    why = "a worker may get another value" if (node, name) in self.unsteady else LOST
                    tell("this program changes a setting with %s in line %d, and %s: do that inside the function" % (
                        name, node.lineno, why))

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
        # Dask's scheduler is a setting of the caller alone.
        calls = [call for call in calls if call.args or [keyword.arg for keyword in call.keywords] != ["scheduler"]]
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
    """Reports whether a call whose result is not used may change a library: see SETTER, or it assigns a global. An
    unknown library is also taken to keep what a text tells it, as in duckdb.execute(...), or to fill its containers."""
    if type(look_up(name.rpartition(".")[0])) in (dict, list) or SETTER.fullmatch(name):
        return True
    package = name.partition(".")[0]
    is_unknown = package not in STEADY and not standard_among({package})
    if is_unknown and call.args and is_text(call.args[0]):
        return True
    fn = look_up(name) if call.args or call.keywords else None
    steps = list(dis.get_instructions(fn)) if issubclass(type(fn), types.FunctionType) else []
    return any(
        step.opname == "STORE_GLOBAL" or is_unknown and step.opname == "LOAD_GLOBAL" and (
            after.opname == "STORE_ATTR" or type(fn.__globals__.get(step.argval)) in (dict, list, set))
        for step, after in zip(steps, steps[1:])
    )


def is_text(node: ast.expr) -> bool:
    node = node.left if isinstance(node, ast.BinOp) else node
    return isinstance(node, ast.JoinedStr) or isinstance(node, ast.Constant) and isinstance(node.value, str)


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


SEEDERS = frozenset(("seed", "setstate", "set_state", "manual_seed", "set_rng_state", "set_seed", "seed_everything"))
GLOBAL_GENERATORS = ("random", "numpy.random", "torch")
_sets_seed: dict[str, bool] = {}  # by the name of a function: whether it, or code that it uses, does


def check_streams(streams: Iterable[str], name: str, seen: dict[str, object]) -> Iterator[str]:
    """Warns if a worker has drawn from a generator that the program has seeded. It yields those from which two workers
    have drawn the same numbers. streams are from runner/checks/generators.py. seen has the first worker of each."""
    name = name.rpartition(".")[2]
    for stream in streams if not _sets_seed.get(name, any(_sets_seed.values())) else ():
        stream, _, worker = stream.partition("@")  # those of 0.5.0 name no worker
        generator = stream.rpartition(" ")[0]
        if generator in GLOBAL_GENERATORS and is_seeded(generator) and not runtime.current().id:
            tell("%s draws from %s, but workers do not continue the numbers of your seed: pass a seed to each call" % (
                name, generator,
            ))
        if stream in seen and (not worker or seen[stream] != worker):
            yield generator
        seen.setdefault(stream, worker)


def is_seeded(generator: str) -> bool:
    """Reports whether this program has seeded a global generator. PyTorch starts with a seed of 64 bits, and programs
    choose shorter ones. The module random hides whether it has one, so the source must tell."""
    module = sys.modules.get(generator)
    if module is None or generator == "torch":
        return module is not None and module.initial_seed() < 1 << 32
    if generator == "numpy.random":
        return getattr(getattr(module.get_state.__self__, "_bit_generator", None), "_seed_seq", UNSET) is None
    return any(
        in_modules(scope.get(chain[0]), chain[1:]) is module.seed and getattr(node.args[0], "value", 0) is not None
        for scope in own_scopes() for cell in Source(scope, False).cells for top in cell.body for node in ast.walk(top)
        if isinstance(node, ast.Call) and node.args and (chain := chain_of(node.func))
    )
