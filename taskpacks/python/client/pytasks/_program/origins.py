"""Finds out where the import of a module gets the value of a variable, and what may change it afterwards."""

from __future__ import annotations

import ast
import builtins
import os
import re
import sys
import types
from typing import AbstractSet, Any, Callable, Iterable, Iterator, Sequence, cast

from .._base.signature import annotations_of
from .._source.own_modules import PATH_FUNCTIONS
from .._source.sources import UNSET, Scope, Source, file_of, imports_in, in_order, loaded_scopes, own_scopes, read
from .._source.statements import (
    DEFINITIONS, FUNCTIONS, HARMLESS, Chain, bound_by, called, chain_of, chains_in, first_line, key_of, names_in,
    run_now, same_scope,
)
from .reach import Reach, Variable, attributes_of, read_code
from .values import is_immutable, is_proxy, memory_of, package_of

# Code with these names gives each machine its own answer, and means to.
GPU = frozenset(("cuda", "mps", "devices"))
MACHINE = GPU | frozenset((
    "__file__", "__name__", "__path__", "__version__", "getuid", "getuser", "gethostname", "getfqdn", "uname",
    "platform", "cpu_count", "sched_getaffinity", "getcwd", "cwd", "home", "expanduser", "abspath", "resolve", "which",
    "tempfile", "mkdtemp", "mkstemp", "gettempdir", "TemporaryDirectory", "executable", "prefix", "version_info",
    "modules", "resources", "mktemp", "NamedTemporaryFile",
))
# In these packages, these functions and methods depend only on their arguments and on the machine. Any other call may
# give each process another result.
KNOWN_PACKAGES = frozenset("""
    builtins collections enum functools genericpath getpass importlib jax multiprocessing nt ntpath os pathlib platform
    posix posixpath shutil socket sys tempfile torch typing
""".split())
KNOWN = MACHINE | PATH_FUNCTIONS | frozenset("""
    Enum NewType TypeVar basename bool device device_count dict endswith files float get getenv int is_available
    is_bf16_supported is_built isinstance len list lower lru_cache machine max min namedtuple node print split
    startswith system tuple with_name with_suffix
""".split())
MACHINE_VARIABLE = re.compile(
    r"PATH|HOME|USER|LOGNAME|SHELL|PWD|TMPDIR|TE?MP|HOSTNAME|LANG|TERM|DISPLAY|VIRTUAL_ENV|\w*_VISIBLE_DEVICES"
    r"|\w*_NUM_THREADS|(?i:\w*_proxy)|(_?PYTASKS|PYTHON|PYTEST|LC|LD|XDG|CONDA|SSH|SLURM)\w*"
)
ARGUMENTS = frozenset(("argv", "parse_args", "parse_known_args", "parse_intermixed_args", "docopt"))


class Origin:
    """What a value depends on, apart from the source."""

    def __init__(self) -> None:
        self.arguments = False  # the command line, if there is one
        self.variables: set[str] = set()  # those of the environment that the caller has
        self.named: set[str] = set()  # all environment variables
        self.typed = False  # standard input
        self.computes_names = False  # of environment variables
        self.words: set[str] = set()  # the strings and fields from which it may do that
        self.unknown: set[str] = set()  # the packages of the calls that may give anything; "?" if that is not known
        self.machine = self.gpu = False
        self.home = False  # the user's home folder
        self.reads: list[tuple[Scope, Chain]] = []  # the variables of the project that it is made of

    @property
    def is_input(self) -> bool:
        return self.arguments or self.typed or bool(self.variables)

    @property
    def is_certain(self) -> bool:
        """Whether the source and the machine decide the value."""
        return not self.is_input and not self.unknown


class Origins:
    """The analysis of one program. It keeps what it has found, so make a new one if the code changes."""

    def __init__(self, is_sent: Callable[[Scope], bool], is_imported: Callable[[Scope], bool]) -> None:
        """is_sent reports whether a worker has a module of the project, and is_imported whether it runs all of it."""
        self.is_sent, self.is_imported = is_sent, is_imported
        self.sources: dict[int, Source] = {}
        self.origins: dict[tuple[int, ...], Origin] = {}
        self.found: dict[frozenset[int], Changes] = {}
        self.inputs: dict[int, list[ast.stmt]] = {}
        self.functions: dict[int, list[ast.FunctionDef | ast.AsyncFunctionDef]] = {}  # of each source
        self.effects: list[tuple[Scope, ast.stmt, Changes]] | None = None
        self.memory: dict[tuple[int, str], set[int]] = {}  # of the variables of the import: see memory_of
        self.scopes: list[Scope] = []  # the modules whose variables matter

    def source(self, scope: Scope) -> Source:
        if id(scope) not in self.sources:
            self.sources[id(scope)] = Source(scope, self.is_imported(scope))
        return self.sources[id(scope)]

    def watch(self, scopes: Iterable[Scope]) -> None:
        for scope in scopes:
            if not any(scope is known for known in self.scopes):
                self.scopes.append(scope)
                self.found.clear()
                self.effects = None

    def changes(self, skipped: frozenset[int] = frozenset()) -> Changes:
        if skipped not in self.found:
            names = {os.path.basename(re.sub(r"(/__init__)?\.py$", "", file_of(scope))) for scope in self.scopes}
            words = [name.encode() for name in names if name]
            near = [
                scope for scope in own_scopes()
                if scope["__name__"] == "__main__" or any(map(read(file_of(scope)).__contains__, words))
            ]
            sources = list({id(scope): self.source(scope) for scope in self.scopes + near}.values())
            inputs = [node for source in sources for node in self.input_statements(source)]
            self.found[skipped] = changes_of(sources, inputs, skipped)
        return self.found[skipped]

    def input_statements(self, source: Source) -> list[ast.stmt]:
        """Returns the statements of an import that depend on how the program was started."""
        if id(source) not in self.inputs:
            nodes = [node for node in source.imported if self.of_statements(source.scope, [node]).is_input]
            self.inputs[id(source)] = nodes
        return self.inputs[id(source)]

    def plans(self, path_of: Callable[[str], str]) -> dict[str, Any]:
        """Returns the plans for loader.Loader, by path. path_of returns that of a file in the script, or ""."""
        plans = {}
        for scope in loaded_scopes():
            path = path_of(file_of(scope)) if self.is_sent(scope) and self.is_imported(scope) else ""
            lines = sorted(set(map(first_line, self.input_statements(self.source(scope))))) if path else []
            if lines:
                plans[path] = {"optional": lines}
        return plans

    def is_changed(self, variable: Variable, skipped: frozenset[int] = frozenset(), by_name: bool = False) -> bool:
        """Reports whether the program has code that may change a variable after the import. skipped has the first
        lines of functions that do not count. With by_name, only assignments to its name do."""
        changes, name = self.changes(skipped), variable.path[-1]
        if "__defaults__" in variable.path or "__kwdefaults__" in variable.path:
            return not changes.attributes.isdisjoint(variable.path[-2:-1])
        if name in changes.attributes or len(variable.path) == 1 and name in changes.assigned:
            return True
        if by_name or changes.sets_any:
            return not by_name
        is_fixed = is_immutable(variable.value) or isinstance(variable.value, (type, types.FunctionType))
        if is_fixed or isinstance(variable.value, types.ModuleType):
            return False
        return not changes.touched.isdisjoint(self.names_of(variable))

    def is_changed_in_place(self, variable: Variable) -> bool:
        if is_immutable(variable.value):
            return False
        return self.is_changed(variable) or self.is_changed_through_other(variable)

    def is_configured(self, variable: Variable, skipped: frozenset[int] = frozenset()) -> bool:
        """Reports whether the program sets a part of a variable's object, or of one that it was made of."""
        names = self.names_of(variable) | {chain[0] for _, chain in self.of_variable(variable).reads}
        return not names.isdisjoint(self.changes(skipped).configured)

    def names_of(self, variable: Variable) -> set[str]:
        """Returns the names that the object of a variable has in any module."""
        return {variable.path[-1]} | {
            other for source in self.sources.values() for other, value in list(source.scope.items())
            if value is variable.value
        }

    def is_changed_through_other(self, variable: Variable) -> bool:
        """Reports whether the program may change a variable through another one, such as the base of a view."""
        memory = memory_of(variable.value)
        touched = self.changes().touched if memory else set()
        for source in list(self.sources.values()):
            for name in touched & source.makers.keys():
                key = id(source.scope), name
                if key not in self.memory:
                    self.memory[key] = memory_of(source.scope.get(name), is_deep=True)
                if not memory.isdisjoint(self.memory[key]):
                    return True
        return False

    def statements_around(self, variable: Variable, by_name: bool = False) -> list[tuple[Scope, ast.stmt]]:
        """Returns the other statements of the import that may change a variable, as setup() does with "global N", and
        a decorator with a registry. With by_name, only assignments to its name count."""
        if self.effects is None:
            sources = [self.source(scope) for scope in self.scopes]
            self.effects = [
                (source.scope, node, effects_of(node, sources))
                for source in sources for node in source.imported if not isinstance(node, (ast.Import, ast.ImportFrom))
            ]
        name, makers = variable.path[-1], self.source(variable.scope).makers_of(variable.path[0])
        is_fixed = by_name or is_immutable(variable.value)
        return [
            (scope, node) for scope, node, changes in self.effects if node not in makers and (
                name in changes.assigned or name in changes.attributes or changes.sets_any and not by_name
                or name in changes.touched and not is_fixed
            )
        ]

    def of_variable(self, variable: Variable) -> Origin:
        """Returns the origin of the statements that assign a variable."""
        return self.of_steps(self.makers_of(variable) + self.statements_around(variable, by_name=True))

    def of_all(self, variable: Variable) -> Origin:
        """Also takes those that may change its object."""
        is_fixed = is_immutable(variable.value)
        origin = self.of_steps(self.makers_of(variable) + self.statements_around(variable, by_name=is_fixed))
        if any(chain[0] in self.changes().attributes for _, chain in origin.reads):
            origin.unknown.add("?")  # as after "config.N = 5" in a module that the worker does not import
        return origin

    def makers_of(self, variable: Variable) -> list[tuple[Scope, ast.stmt]]:
        scope, name = variable.scope, variable.path[0]
        return [(scope, part_for(name, node)) for node in self.source(scope).makers_of(name)]

    def of_parts(self, scope: Scope, parts: list[ast.AST]) -> Origin:
        return self.of_statements(scope, cast("list[ast.stmt]", parts))

    def of_statements(self, scope: Scope, nodes: list[ast.stmt]) -> Origin:
        return self.of_steps([(scope, node) for node in nodes])

    def of_steps(self, steps: list[tuple[Scope, ast.stmt]]) -> Origin:
        key = tuple(id(node) for _, node in steps)
        if key not in self.origins:
            origin = self.origins[key] = Origin()
            todo = [(scope, node, False) for scope, node in steps]
            seen = {(id(node), False) for _, node in steps}
            while todo:
                scope, node, is_called = todo.pop()
                for home, chain, calls in self.read_statement(origin, scope, node, is_called):
                    origin.reads.append((home, chain))
                    for _, maker in self.makers_of(Variable(home, chain[:1], None)):
                        if (id(maker), calls) not in seen:
                            seen.add((id(maker), calls))
                            todo.append((home, maker, calls))
            if origin.computes_names:
                origin.named |= origin.words
                origin.variables |= {
                    name for name in os.environ if not MACHINE_VARIABLE.fullmatch(name)
                    and any(is_part(word.upper(), name.upper()) for word in origin.words)
                }
        return self.origins[key]

    def read_statement(
        self, origin: Origin, scope: Scope, statement: ast.stmt, is_called: bool,
    ) -> Iterator[tuple[Scope, Chain, bool]]:
        """Adds what a statement itself depends on. It yields the variables that it reads, and whether it calls them.
        is_called is True if the functions in it run, too."""
        nodes = list(ast.walk(statement) if is_called else run_now(statement))
        calls = [node for node in nodes if isinstance(node, ast.Call)]
        targets = {chain_of(call.func) for call in calls}
        variables = environment_in(nodes, scope)
        origin.variables |= {name for name in variables if name in os.environ and not MACHINE_VARIABLE.fullmatch(name)}
        origin.machine |= any(MACHINE_VARIABLE.fullmatch(name) for name in variables)
        origin.home |= "HOME" in variables
        origin.named |= variables
        origin.computes_names |= "" in variables
        origin.words |= {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}
        origin.unknown.update("?" for name in variables if not MACHINE_VARIABLE.fullmatch(name))
        origin.unknown.update(self.unknown_in(nodes, scope))
        origin.gpu |= any(getattr(node, "attr", "") in GPU for node in nodes)
        for name in map(called, calls):
            origin.arguments |= name in ARGUMENTS and len(sys.argv) > 1
            origin.machine |= name in MACHINE
            origin.home |= name in ("home", "expanduser")
        for chain in sorted(chains_in(nodes)):
            home, rest = self.resolve(scope, chain)
            value = home.get(rest[0], UNSET)
            value = UNSET if is_proxy(value) else value
            if chain in targets and chain in (("input",), ("getpass",), ("getpass", "getpass")) or "stdin" in chain:
                origin.typed = True
            if value is sys.argv or value is sys and "argv" in rest:
                origin.arguments |= len(sys.argv) > 1
            bases = value.__mro__ if isinstance(value, type) and chain in targets else ()
            if any(base.__name__ == "BaseSettings" for base in bases):  # pydantic reads the environment
                origin.computes_names = True
                origin.words |= {field.upper() for base in bases for field in annotations_of(base)}
            if isinstance(value, types.ModuleType) or chain[0].startswith("__"):
                origin.machine |= not MACHINE.isdisjoint(chain) or value is sys and chain[-1] == "version"
            elif value is not UNSET and (chain in targets or is_called or not is_code(value)):
                yield home, rest, chain in targets or is_called
        for _, inner, alias in imports_in(statement, scope) if not isinstance(statement, DEFINITIONS) else ():
            if self.is_sent(inner):
                for name in [alias.name] if alias.name != "*" else [name for name in inner if name in scope]:
                    if is_called or not is_code(inner.get(name)):
                        yield inner, (name,), is_called

    def unknown_in(self, nodes: list[ast.AST], scope: Scope) -> Iterator[str]:
        """Yields the packages of the functions and values in some nodes that are not known to be harmless. It goes by
        the objects, because a name may be an alias. The functions of the project count with their code."""
        calls = {chain_of(node.func) for node in nodes if isinstance(node, ast.Call)}
        for chain in chains_in(nodes):
            home, rest = self.resolve(scope, chain)
            first = home.get(rest[0], getattr(builtins, rest[0], UNSET))
            value, package = in_modules(first, rest[1:]), package_of(first)
            if is_proxy(first) or first is UNSET and chain in calls and len(chain) == 1:
                yield "?"
            elif is_code(first) and self.is_sent(attributes_of(sys.modules.get(getattr(first, "__module__", "")))):
                is_followed = chain in calls and self.source(home).makers_of(rest[0])
                yield from () if is_followed or isinstance(first, type) and chain not in calls else ["?"]
            elif is_code(first) or isinstance(first, types.BuiltinFunctionType):
                is_known = not callable(value) or getattr(value, "__name__", "") in KNOWN or package == "typing"
                is_error = isinstance(value, type) and issubclass(value, BaseException)
                yield from () if is_known and package in KNOWN_PACKAGES or is_error else [package]
        for node in nodes:
            if isinstance(node, (ast.Set, ast.SetComp)):  # its order differs between processes
                yield "?"
            elif isinstance(node, (ast.Import, ast.ImportFrom)) and not getattr(node, "level", 0):
                names = [str(node.module)] if isinstance(node, ast.ImportFrom) else [one.name for one in node.names]
                others = (name for name in names if not self.is_sent(attributes_of(sys.modules.get(name))))
                yield from {name.partition(".")[0] for name in others} - KNOWN_PACKAGES
            elif isinstance(node, ast.Call) and not isinstance(node.func, ast.Name) and called(node) not in KNOWN:
                if len(self.resolve(scope, chain_of(node.func) or ("", ""))[1]) > 1:
                    yield package_of(scope[first_name(node)]) if first_name(node) in scope else "?"

    def resolve(self, scope: Scope, chain: Chain) -> tuple[Scope, Chain]:
        """Returns the scope of config and ("N",) for config.N."""
        while len(chain) > 1 and issubclass(type(scope.get(chain[0])), types.ModuleType):
            inner = attributes_of(scope[chain[0]])
            if not self.is_sent(inner) and inner.get("__file__", "") is not None or chain[1].startswith("__"):
                break
            scope, chain = inner, chain[1:]
        return scope, chain

    def source_in_library(self, variable: Variable) -> tuple[Scope, str] | None:
        """Returns where a variable has its value from, if it is imported or taken from outside the project."""
        name, value = variable.name, variable.value
        for maker in self.source(variable.scope).makers_of(variable.path[0]):
            for _, inner, alias in imports_in(maker, variable.scope):
                taken = name if alias.name == "*" else alias.name
                if (alias.asname or taken) == name and inner.get(taken, UNSET) is value:
                    return None if self.is_sent(inner) else (inner, taken)
            chain = chain_of(maker.value) if isinstance(maker, ast.Assign) else ()
            home = in_modules(variable.scope.get(chain[0]), chain[1:-1]) if len(chain) > 1 else None
            if issubclass(type(home), types.ModuleType) and vars(home).get(chain[-1], UNSET) is value:
                return None if self.is_sent(vars(home)) else (vars(home), chain[-1])
            for node in same_scope(maker) if isinstance(value, types.ModuleType) else ():
                for alias in node.names if isinstance(node, ast.Import) else ():
                    if (alias.asname or alias.name.partition(".")[0]) == name:
                        return None if self.is_sent(vars(value)) else (vars(value), "")
        return None

    def is_defined_again(self, scope: Scope, name: str) -> bool:
        """Reports whether the main block has given a name of the import to another function, class or module."""
        return name in self.source(scope).defined_locally and is_code(scope.get(name))

    def environment_of(self, functions: list[types.FunctionType]) -> set[str]:
        """Returns the environment variables that some functions read by name."""
        names: set[str] = set()
        for fn in functions:
            if any(word in name for name in read_code(fn.__code__)[2] for word in ("environ", "getenv")):
                for node in self.definitions_of(fn):
                    names |= environment_in(list(ast.walk(node)), fn.__globals__)
        return names - {""}

    def definitions_of(self, fn: types.FunctionType) -> list[ast.FunctionDef | ast.AsyncFunctionDef]:
        """Returns the statements that may have made a function. A notebook may have several."""
        return self.definitions_in(fn.__code__, fn.__globals__)

    def definitions_in(self, code: types.CodeType, scope: Scope) -> list[ast.FunctionDef | ast.AsyncFunctionDef]:
        source = self.source(scope)
        if id(source) not in self.functions:
            nodes = (node for cell in source.cells for top in cell.body for node in ast.walk(top))
            self.functions[id(source)] = [node for node in nodes if isinstance(node, FUNCTIONS)]
        place = code.co_name, code.co_firstlineno
        return [node for node in self.functions[id(source)] if (node.name, first_line(node)) == place]


def is_part(word: str, name: str) -> bool:
    """Reports whether code may make the name of an environment variable from a word, with a prefix or as one."""
    return name == word or name.endswith("_" + word) or word.endswith("_") and name.startswith(word)


def in_modules(value: object, steps: Sequence[str]) -> object:
    """Follows attributes through modules, without running their code. The result is None if they lead elsewhere."""
    for step in steps:
        value = vars(value).get(step) if issubclass(type(value), types.ModuleType) else None
    return value


def part_for(name: str, node: ast.stmt) -> Any:
    """Returns the part of a statement that makes a variable: f() for a in "a, b = f(), g()"."""
    if isinstance(node, ast.Assign) and isinstance(node.value, ast.Tuple):
        targets = getattr(node.targets[0], "elts", ())
        pairs = zip(targets, node.value.elts) if len(targets) == len(node.value.elts) else ()
        return next((value for target, value in pairs if chain_of(target) == (name,)), node)
    return node


def first_name(node: Any) -> str:
    """Returns a for a.b()[0].c(), or ""."""
    while isinstance(node, (ast.Call, ast.Attribute, ast.Subscript)):
        node = node.func if isinstance(node, ast.Call) else node.value
    return str(getattr(node, "id", ""))


def is_code(value: object) -> bool:
    return issubclass(type(value), (type, types.FunctionType, types.ModuleType))


def environment_in(nodes: list[ast.AST], scope: Scope) -> set[str]:
    """Returns the environment variables that some nodes read. It has "" if they compute a name."""
    names = set()
    key: ast.AST
    for node in nodes:
        if isinstance(node, ast.Subscript) and isinstance(node.ctx, ast.Load):
            chain, key = chain_of(node.value), key_of(node)
        elif isinstance(node, ast.Call) and node.args:
            chain, key = chain_of(node.func), node.args[0]
            chain = chain[:-1] if chain[-1:] in (("get",), ("setdefault",), ("pop",)) else chain
        elif isinstance(node, ast.Compare):
            chain, key = chain_of(node.comparators[0]), node.left
        else:
            continue
        if chain and (chain[-1] in ("environ", "getenv") or scope.get(chain[-1]) is os.environ):
            name = scope.get(key.id) if isinstance(key, ast.Name) and key.id.isupper() else getattr(key, "value", None)
            names.add(name if isinstance(name, str) else "")
    return names


# ---- What a program may change after the import ----

# This goes by names, whatever module they are in, so it may find too many. That only makes a call carry a value that
# the worker has anyway.

REMOTE = ("remote", "submit", "map", "stream", "options")  # f.remote() does not run f here
PLAIN = {"cache", "dataclass", "lru_cache"}  # decorators that do not hand their definition to anybody
# Methods that leave the content of a database or a similar object as it is.
KEEPERS = ("close", "commit", "shutdown", "dispose", "acquire", "release", "fetchone", "fetchall")
SETTERS = ("setattr", "globals", "vars", "exec", "setitem", "patch", "object")  # the last is patch.object


class Changes:
    """What some code may change."""

    def __init__(self) -> None:
        self.assigned: set[str] = set()  # global variables
        self.attributes: set[str] = set()  # as in config.X = 1
        self.touched: set[str] = set()  # objects, as in X[0] = 1, X.load() and load(X)
        self.filled: set[str] = set()  # those of them that are not merely called, queried or closed
        self.configured: set[str] = set()  # those of them with a part that is set, as in X.a = 1 and X.a.update()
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
        if hasattr(dict, name) or hasattr(list, name) or name.startswith(("set_", "add_")):
            self.configured.update(names_in(call.func)[:-1] if name not in HARMLESS else ())
        if name in SETTERS:
            texts = [arg.value for arg in call.args[:2] if isinstance(arg, ast.Constant) and isinstance(arg.value, str)]
            self.attributes.update(text.rpartition(".")[2] for text in texts)
            self.sets_any |= not texts and name != "object" and not (name == "vars" and call.args)
        return [call.func, *call.args, *(item.value for item in call.keywords)] if name in HARMLESS else []

    def add_store(self, place: ast.Attribute | ast.Subscript) -> None:
        names = names_in(place)
        self.touched.update(names)
        self.filled.update(names)
        self.configured.update(names)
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
                if first_line(function) not in skipped:
                    changes.add(inner for part in function.body for inner in ast.walk(part))
    return changes


# ---- Secrets that a pack reads during the import ----

# A worker serves all tasks of a pack, so it has no secrets when it runs MODE = os.environ.get("MODE", "development").
# It runs such statements again for the calls of a task that declares the variable.


def statements_for(fn: object, names: Sequence[str], contains: Callable[[Any], bool]) -> list[tuple[Scope, ast.stmt]]:
    """Returns the statements that make the variables which a function uses and which depend on some environment
    variables, in the order of the import. contains reports whether a file is in the pack."""
    def is_in_pack(scope: Scope) -> bool:
        return contains(scope.get("__file__"))

    reach, origins = Reach(is_in_pack), Origins(is_in_pack, is_in_pack)
    reach.add([fn])
    todo = [(variable.scope, variable.path[0]) for variable in reach.variables.values() if len(variable.path) == 1]
    todo = [(scope, name) for scope, name in todo if is_in_pack(scope)]
    found: dict[int, tuple[Scope, ast.stmt]] = {}
    while todo:
        scope, name = todo.pop()
        makers = origins.source(scope).makers_of(name)
        defines = any(isinstance(inner, DEFINITIONS) for node in makers for inner in same_scope(node))
        if not defines and not origins.of_statements(scope, makers).named.isdisjoint(names):
            for node in makers:
                if id(node) not in found:
                    found[id(node)] = scope, node
                    reads = origins.read_statement(Origin(), scope, node, False)
                    todo += [(home, chain[0]) for home, chain, _ in reads]
    return in_order(found.values())
