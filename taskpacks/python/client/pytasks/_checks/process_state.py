"""Warns about changes that a program makes to its own process, and that do not reach its workers:

- Environment variables that it has assigned, and that the node decides for its workers.
- Settings that it makes in libraries that options.py and plots.py do not know.
- Seeds of a generator from which the functions draw. Local calls share its one stream of numbers.
- Files that it has opened for writing, and its command line.

A setting is an assignment to something in a library, a call of a setter or of a method of a library's dict or list, or
a with block such as mp.workdps(50). Workers do not get it, which matters if the functions may use that library."""

from __future__ import annotations

import ast
import dis
import functools
import os
import re
import sys
import types
from typing import Any, Container, Iterable, Iterator

from .._base import runtime
from .._base.notices import tell
from .._program import weights
from .._program.classifier import check_files
from .._program.origins import Origins, in_modules
from .._program.reach import Reach, Variable, attributes_of, read_code
from .._program.values import has_secret_option, parts_of
from .._source.sources import (
    UNSET, Scope, Source, cell_of, file_of, imports_in, is_own, main_block, main_frames, own_scopes, read,
)
from .._source.statements import Chain, called, chain_of, configures, key_of, run_now

DECIDED = re.compile(r"PATH|\w+_VISIBLE_DEVICES")
ADVICE = {"PATH": "set it inside the function, or start commands by their full paths"}


def check_process(
    main: Scope, reach: Reach, origins: Origins, sent: Container[Variable], explained: Container[object] = (),
) -> None:
    """Warns about the files and generators that local calls share with the program. The workers get copies of the sent
    variables, and import the others. The user has a warning about the explained ones already."""
    check_seeds(main, reach, origins)
    for variable in reach.variables.values():
        if variable not in explained:
            check_generator(variable, reach, origins, variable in sent)
            if variable not in sent:
                check_files(variable)
                check_weights(variable, origins)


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
    try:
        with open("/proc/self/environ", "rb") as file:
            at_start = file.read().split(b"\0")
    except OSError:  # only Linux has it
        at_start = []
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


SEEDERS = frozenset(("seed", "setstate", "set_state", *weights.SEEDERS))
MAKERS = frozenset(("Random", "RandomState", "default_rng", "PCG64", "PCG64DXSM", "MT19937", "Philox", "SFC64", "seed"))
MAKERS |= weights.SEEDERS
INITIALIZER = re.compile(r"__init__|_?(reset|init)_\w+")
LOST_SEED = "%s draws from %s, but workers do not continue the numbers of your seed: pass a seed to each call"


def check_seeds(main: Scope, reach: Reach, origins: Origins) -> None:
    """Warns if the functions draw from a global generator that only the rest of the program seeds."""
    used = [
        (module_of(fn.__globals__, chain), chain[-1], fn.__name__)
        for fn in reach.functions for chain in read_code(fn.__code__)[0]
    ]
    # The constructors of a model are among the functions, also if only the import calls them.
    names = {name for fn in reach.functions for name in read_code(fn.__code__)[2]}
    has_own = not names.isdisjoint(weights.LOADERS | {"manual_seed"})
    used = [use for use in used if use[0] != "torch" or not (has_own or INITIALIZER.fullmatch(use[2]))]
    drawn = {module: user for module, _, user in used if module}
    for module in sorted(drawn.keys() - {module for module, name, _ in used if name in SEEDERS}):
        sources = [origins.source(scope) for scope in (main, *own_scopes()) if is_mine(scope)]
        if any(is_seeded(module, origins, source.scope, source.imported + source.local) for source in sources):
            tell(LOST_SEED % (drawn[module], module))


def check_draw(name: str, module: str) -> None:
    """Warns about a draw that a worker has seen, as in DataFrame.sample. The module random hides whether it has a seed.
    PyTorch starts with one of 64 bits, and programs choose shorter ones."""
    bits = getattr(generator_of(sys.modules.get(module), "get_state"), "_bit_generator", None)
    has_seed = module == "torch" and module in sys.modules and sys.modules[module].initial_seed() < 1 << 32
    if (has_seed or getattr(bits, "_seed_seq", UNSET) is None) and not runtime.current().id:
        tell(LOST_SEED % (name, module))


def check_weights(variable: Variable, origins: Origins) -> None:
    """Warns if a worker's import makes a model with other random weights than the caller's has."""
    has_model = "torch" in sys.modules and any(weights.is_model_class(type(part)) for part in parts_of(variable.value))
    if has_model and not variable.is_guess and origins.of_variable(variable).weights:
        sources = [origins.source(scope) for scope in (variable.scope, *own_scopes()) if is_mine(scope)]
        if not any(is_seeded("torch", origins, source.scope, source.imported) for source in sources):
            tell("each worker makes its own %s, with other random weights than yours: call torch.manual_seed at the top"
                 " level before you make it, or load its weights there" % variable.name)


def check_generator(variable: Variable, reach: Reach, origins: Origins, is_sent: bool) -> None:
    """Warns if a variable has a generator that starts with the same state on each worker."""
    if variable.is_guess or not any(map(is_generator, parts_of(variable.value))) or is_reset(variable, reach):
        return
    makers = origins.source(variable.scope).makers_of(variable.path[0])
    calls = calls_in(origins, variable.scope, [part_for(variable.path[0], node) for node in makers])
    if package_of(variable.value) == "torch":  # without a call of seed(), each starts with the same state
        is_fixed = all(called(call) != "seed" for _, call in calls)
    else:
        is_fixed = any(called(call) in MAKERS and has_fixed_seed(origins, scope, call) for scope, call in calls)
    if is_sent or is_fixed:
        tell("each worker gets its own copy of the random generator in %s, so they draw the same numbers: pass a seed"
             " to each call" % variable.name)


def part_for(name: str, node: ast.stmt) -> ast.AST:
    """Returns the part of a statement that makes a variable: f() for a in "a, b = f(), g()"."""
    if isinstance(node, ast.Assign) and isinstance(node.value, ast.Tuple):
        pairs = zip(getattr(node.targets[0], "elts", ()), node.value.elts)
        return next((value for target, value in pairs if chain_of(target) == (name,)), node)
    return node


def is_generator(value: object) -> bool:
    kind = type(value)
    is_named = kind.__name__ in ("Random", "RandomState", "Generator")
    return is_named and ("random" in kind.__module__.split(".") or kind.__module__ == "torch._C")


def module_of(scope: Scope, chain: Chain) -> str:
    """Returns "random", "numpy.random" or "torch" if a name means a function of that global generator, or else ""."""
    value = in_modules(scope.get(chain[0]), chain[1:]) if chain else None
    if chain and weights.uses_generator(value, chain[-1]):
        return "torch"
    is_method = type(value).__name__ in ("method", "builtin_function_or_method")
    owner = getattr(value, "__self__", None) if is_method else None
    if owner is generator_of(sys.modules.get("random"), "getstate"):
        return "random"
    numpy = sys.modules.get("numpy.random.mtrand")
    return "numpy.random" if owner is generator_of(numpy, "get_state") or value is getattr(numpy, "seed", UNSET) else ""


def generator_of(module: object, function: str) -> object:
    """Returns the global generator of a module, whose functions are methods of that object."""
    return getattr(getattr(module, function, None), "__self__", UNSET)


def is_seeded(module: str, origins: Origins, scope: Scope, nodes: list[ast.stmt]) -> bool:
    """Reports whether some statements seed the global generator of a module."""
    return any(
        module_of(home, chain_of(call.func)) == module and has_fixed_seed(origins, home, call)
        for home, call in calls_in(origins, scope, nodes) if called(call) in ("seed", *weights.SEEDERS)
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
