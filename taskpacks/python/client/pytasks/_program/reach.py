"""Finds the variables that some functions and classes use, by following the objects of the running program."""

from __future__ import annotations

import builtins
import contextvars
import dis
import enum
import functools
import itertools
import sys
import types
from typing import Any, Callable, Iterable, Iterator

from .._base.signature import annotations_of
from .._source.cells import UNSET, Scope
from .._source.statements import CURRENT, Chain
from .texts import modules_named_by, named_by

ATOMS = frozenset((type(None), bool, int, float, complex, str, bytes))
MAX_ITEMS = 1000  # how many items of a container are searched for functions and classes
MAX_OBJECTS = 20_000  # the same for all containers together


class Variable:
    """A global variable, a class attribute, or the default of a parameter."""

    def __init__(self, scope: Scope, path: Chain, value: object) -> None:
        self.scope, self.path, self.value = scope, path, value
        self.module: str = scope["__name__"]
        self.name = ".".join(path)
        self.attributes: set[str] | None = set()  # those that the code reads; None if it uses the whole object
        self.is_guess = False  # whether nothing but a computed text may name it: see texts.py

    def read(self) -> object:
        """Returns the value that it has now, or UNSET."""
        value = self.scope.get(self.path[0], UNSET)
        if len(self.path) == 1:
            return value
        try:
            for step in self.path[1:]:
                value = member(value, step)
        except (AttributeError, LookupError, TypeError, ValueError):
            return UNSET
        return value


def member(owner: Any, step: str) -> Any:
    """Follows one step of a Variable's path."""
    if step == CURRENT:
        return owner.get()
    if isinstance(owner, tuple):
        return owner[int(step)]
    if isinstance(owner, dict):
        return owner[step]
    return vars(owner)[step] if isinstance(owner, type) else getattr(owner, step)


class Reach:
    """The variables and modules of the project that some objects use."""

    def __init__(self, is_own: Callable[[Scope], bool], main: Scope | None = None) -> None:
        """main is the scope of a notebook, which need not be in sys.modules."""
        self.is_own, self.main = is_own, main
        self.variables: dict[tuple[int, Chain], Variable] = {}
        self.scopes: dict[str, Scope] = {}  # by the module's name
        self.undefined: list[tuple[Scope, str]] = []  # globals that the code reads, and that do not exist yet
        self.functions: list[types.FunctionType] = []
        self.seen: dict[int, object] = {}
        self.todo: list[tuple[object, Scope | None, Chain]] = []
        self.budget = MAX_OBJECTS
        self.closures: list[Variable] = []  # data that wrappers have from their decorators
        self.unset: list[contextvars.ContextVar[Any]] = []
        self.dispatchers: list[tuple[Any, int]] = []  # functions with singledispatch, and how many types they have
        self.registered: list[object] = []  # code that no name leads to, but a registry or a base class
        self.classes: list[type] = []  # those whose subclasses have not been looked at
        self.bases: list[tuple[type, int]] = []  # the others, and how many they have
        self.lists_subclasses = False
        self.methods: list[tuple[type, int, dict[str, object]]] = []  # of a notebook's classes, after their size

    def add(self, objects: Iterable[object]) -> None:
        for item in objects:
            scope = self.scope_of(item)
            name = str(getattr(item, "__qualname__", "")).partition(".")[0]
            if scope is not None and name in scope:
                self.use(scope, (name,))
            self.todo.append((item, None, ()))
        pathless: list[tuple[object, Scope | None, Chain]] = []
        while self.todo or pathless:  # those come last, because only a path allows setting an object's members
            if not self.todo:
                self.visit(*pathless.pop())
            elif self.todo[-1][1] is None:
                pathless.append(self.todo.pop())
            else:
                self.visit(*self.todo.pop())
        if self.lists_subclasses and self.classes:
            found = [inner for cls in self.classes for inner in type.__subclasses__(cls)]
            self.bases += [(cls, len(type.__subclasses__(cls))) for cls in self.classes]
            self.classes = []
            self.registered += found
            self.add(found)

    def add_closures(self, scope: Scope, names: Iterable[str]) -> None:
        """Adds what decorators have kept of their arguments, for some definitions."""
        for variable in self.closures:
            if variable.scope is scope and variable.path[0] in names:
                self.note(scope, variable.path, variable.value)

    def plugins(self) -> list[str]:
        """Returns the modules that have registered code, in the order of their import. A worker may have no other
        reason to import them."""
        names = {getattr(item, "__module__", None) for item in self.registered} & self.scopes.keys() - {"__main__"}
        specs = [(name, self.scopes[name].get("__spec__")) for name in list(sys.modules) if name in names]
        return [name for name, spec in specs if spec is not None and not getattr(spec, "_initializing", False)]

    def is_outdated(self) -> bool:
        """Reports whether a variable has got another object."""
        for variable in self.variables.values():
            if variable.read() is not variable.value:
                return True
        return self.has_more()

    def has_more(self) -> bool:
        """Reports whether the code can reach something that did not exist before."""
        if self.unset and any(variable in contextvars.copy_context() for variable in self.unset):
            return True
        if self.bases and any(count != len(type.__subclasses__(cls)) for cls, count in self.bases):
            return True
        for cls, count, methods in self.methods:
            now = vars(cls)
            if len(now) - ("__slotnames__" in now) != count or any(now.get(key) is not methods[key] for key in methods):
                return True
        if self.dispatchers and any(count != len(fn.registry) for fn, count in self.dispatchers):
            return True
        return bool(self.undefined) and any(name in scope for scope, name in self.undefined)

    def reads_command_line(self) -> bool:
        chains = {chain for fn in self.functions for chain in read_code(fn.__code__)[0]}
        return any(chain[:2] == ("sys", "argv") or chain[0] == "argv" or "parse_args" in chain for chain in chains)

    def lines(self) -> frozenset[int]:
        """Returns the first lines of the functions."""
        return frozenset(fn.__code__.co_firstlineno for fn in self.functions)

    def scope_of(self, item: object) -> Scope | None:
        """Returns the scope of the project's module that has defined a function or class."""
        name = getattr(item, "__module__", None)
        if self.main is not None and name == self.main["__name__"]:
            return self.main
        scope = getattr(sys.modules.get(name), "__dict__", None) if isinstance(name, str) else None
        return self.enter(scope) if scope is not None else None

    def enter(self, scope: Scope) -> Scope | None:
        if "__name__" not in scope or not self.is_own(scope):
            return None
        self.scopes.setdefault(scope["__name__"], scope)
        return scope

    def use(self, scope: Scope, chain: Chain, is_guess: bool = False) -> None:
        """Adds a global variable. chain has its name, and the attributes that the code reads from it."""
        name, *rest = chain
        if name.startswith("__") and name.endswith("__") or not name.isidentifier():
            return
        if name not in scope:
            self.undefined += [] if hasattr(builtins, name) else [(scope, name)]
            return
        is_new = (id(scope), (name,)) not in self.variables
        variable = self.note(scope, (name,), scope[name])
        variable.is_guess = is_guess and (is_new or variable.is_guess)
        if not rest:
            variable.attributes = None
        elif variable.attributes is not None:
            variable.attributes.add(rest[0])
        if issubclass(type(variable.value), types.ModuleType):
            self.use_module(scope[name], tuple(rest), is_guess)

    def use_module(self, module: types.ModuleType, chain: Chain, is_guess: bool = False) -> None:
        inner = vars(module)
        if self.enter(inner) is None:
            if chain and "__file__" not in inner or chain and inner["__file__"] is None:  # a namespace package
                below = inner.get(chain[0])
                if isinstance(below, types.ModuleType):
                    self.use_module(below, chain[1:], is_guess)
        elif chain and chain[0] != "__dict__":
            self.use(inner, chain, is_guess)
        else:  # as in getattr(config, name)
            for name, value in list(inner.items()):
                if not issubclass(type(value), types.ModuleType):
                    self.use(inner, (name,), is_guess)

    def note(self, scope: Scope, path: Chain, value: object) -> Variable:
        key = id(scope), path
        if key not in self.variables:
            self.variables[key] = Variable(scope, path, value)
            if len(path) > 1:
                self.variables[key].attributes = None
            self.todo.append((value, scope, path))
        return self.variables[key]

    def visit(self, value: Any, scope: Scope | None, path: Chain) -> None:
        """Looks into a value. path leads to it from scope, unless that is None."""
        kind = type(value)
        if kind in ATOMS or issubclass(kind, types.ModuleType):
            return
        if issubclass(kind, (type, types.FunctionType)) and len(path) <= 1:
            home = self.scope_of(value)  # its members are set where it is defined, whoever has imported it
            if home is not None and home.get(value.__name__) is value:
                scope, path = home, (value.__name__,)
                self.note(scope, path, value)
        if id(value) in self.seen:
            return
        self.seen[id(value)] = value
        if issubclass(kind, type):
            self.visit_class(value, scope, path)
        elif issubclass(kind, types.FunctionType):
            self.visit_function(value, scope, path)
        else:
            self.visit_object(value, scope, path)

    def visit_class(self, cls: type, scope: Scope | None, path: Chain) -> None:
        if self.scope_of(cls) is None:
            return
        self.classes.append(cls)
        if "In" in (self.scope_of(cls) or ()):
            methods = {name: value for name, value in vars(cls).items() if hasattr(type(value), "__get__")}
            self.methods.append((cls, len(vars(cls)) - ("__slotnames__" in vars(cls)), methods))  # pickle adds that
        self.todo += [(base, None, ()) for base in (*cls.__bases__, type(cls))]
        for name, value in list(vars(cls).items()):
            is_code = hasattr(type(value), "__get__") or isinstance(value, type)
            if is_code or scope is None:
                self.todo.append((value, scope, (*path, name)))
            elif not name.startswith(("__", "_abc_")) and not issubclass(cls, enum.Enum):
                self.note(scope, (*path, name), value)
        self.todo += [(hint, None, ()) for hint in annotations_of(cls).values()]

    def visit_function(self, fn: types.FunctionType, scope: Scope | None, path: Chain) -> None:
        own = self.enter(fn.__globals__)
        if "__wrapped__" in vars(fn):
            self.todo.append((vars(fn)["__wrapped__"], scope, (*path, "__wrapped__")))
        for steps, inside in closure_of(fn):
            if own is not None or callable(inside):  # the cells of a library's function depend on its version
                self.todo.insert(0, (inside, scope if own is not None else None, (*path, *steps)))
            if own is not None and scope is not None and not callable(inside):
                self.closures.append(Variable(scope, (*path, *steps), inside))
        if isinstance(vars(fn).get("registry"), types.MappingProxyType):
            self.dispatchers.append((fn, len(vars(fn)["registry"])))
            self.registered += vars(fn)["registry"].values()
            self.todo += [(item, None, ()) for item in vars(fn)["registry"].values()]
        if own is None:
            return
        self.functions.append(fn)
        defaults: list[tuple[Chain, object]] = []
        defaults += [(("__defaults__", str(index)), value) for index, value in enumerate(fn.__defaults__ or ())]
        defaults += [(("__kwdefaults__", name), value) for name, value in (fn.__kwdefaults__ or {}).items()]
        defaults += [((name,), value) for name, value in vars(fn).items() if is_attribute(name, value)]
        for step, value in defaults:
            if scope is None:
                self.todo.append((value, None, ()))
            else:
                self.note(scope, (*path, *step), value)
        chains, imports, names = read_code(fn.__code__)
        self.lists_subclasses |= "__subclasses__" in names
        for chain in chains:
            self.use(own, chain)
        for chain, is_guess in named_by(fn.__code__, own):
            self.use(own, chain, is_guess)
        if "import_module" in names or "__import__" in names or ("sys", "modules") in (chain[:2] for chain in chains):
            for module in modules_named_by(fn.__code__, own):
                self.use_module(module, (), is_guess=True)
        for module in imported_by(own, imports):
            if not {"getattr", "vars", "__dict__"}.isdisjoint(names):
                self.use_module(module, (), is_guess=True)
            for name in sorted(vars(module).keys() & names) if self.enter(vars(module)) is not None else ():
                self.use(vars(module), (name,))

    def visit_object(self, value: Any, scope: Scope | None, path: Chain) -> None:
        kind, inside = type(value), []
        if issubclass(kind, (staticmethod, classmethod)):
            self.todo.append((value.__func__, scope, (*path, "__func__")))
        elif kind is contextvars.ContextVar and scope is not None:
            if value in contextvars.copy_context():
                self.note(scope, (*path, CURRENT), value.get())
            else:
                self.unset.append(value)
        elif issubclass(kind, property):
            inside = [value.fget, value.fset, value.fdel]
        elif issubclass(kind, types.MethodType):
            inside = [value.__func__, value.__self__]
        elif issubclass(kind, functools.partial):
            inside = [value.func, value.args, value.keywords]
        elif issubclass(kind, (dict, types.MappingProxyType)):
            inside = list(itertools.islice(value.values(), MAX_ITEMS))
        elif issubclass(kind, (list, tuple, set, frozenset)):
            inside = list(itertools.islice(value, MAX_ITEMS))
        if issubclass(kind, (dict, list, set)):
            self.registered += [item for item in inside if issubclass(type(item), (type, types.FunctionType))]
        attributes = attributes_of(value)
        if "__wrapped__" in attributes:
            self.todo.append((attributes["__wrapped__"], scope, (*path, "__wrapped__")))
        is_open = self.scope_of(kind) is not None or kind.__name__.endswith("Namespace")
        inside += [item for item in attributes.values() if is_open or callable(item)]
        inside = [item for item in inside if type(item) not in ATOMS]
        self.budget -= len(inside)
        self.todo += [(item, None, ()) for item in (kind, *inside) if self.budget > 0 or callable(item)]


def closure_of(fn: types.FunctionType) -> Iterator[tuple[Chain, Any]]:
    """Yields the variables that a function has from those around it, each with its path."""
    for index, cell in enumerate(fn.__closure__ or ()):
        try:
            yield ("__closure__", str(index), "cell_contents"), cell.cell_contents
        except ValueError:
            pass  # it has no value yet


def attributes_of(value: object) -> dict[str, Any]:
    """Returns the __dict__ of an object. It runs none of the object's code, which a lazy proxy would."""
    try:
        found = object.__getattribute__(value, "__dict__")
    except (AttributeError, TypeError):
        return {}
    return found if isinstance(found, dict) else {}


def is_attribute(name: str, value: object) -> bool:
    """Reports whether the program has put something into a function's __dict__, as in f.limit = 3."""
    return not name.startswith("_") and not callable(value) and not isinstance(value, types.MappingProxyType)


@functools.lru_cache(maxsize=4096)
def read_code(code: types.CodeType) -> tuple[list[Chain], list[tuple[int, str]], list[str]]:
    """Returns the globals that code reads, its imports with their number of dots, and all names in it."""
    chains: list[Chain] = []
    imports: list[tuple[int, str]] = []
    names, is_open = list(code.co_names), False
    steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
    for index, step in enumerate(steps):
        if is_open and step.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            chains[-1] += (step.argval,)
            continue
        is_open = step.opname in ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS")
        if is_open:
            chains.append((step.argval,))
        elif step.opname == "IMPORT_NAME":
            level, members = steps[index - 2].argval, steps[index - 1].argval
            for name in ("", *(members if isinstance(members, tuple) else ())):
                imports.append((level if isinstance(level, int) else 0, (step.argval + "." + name).strip(".")))
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            inner = read_code(constant)
            chains, imports, names = chains + inner[0], imports + inner[1], names + inner[2]
    return chains, imports, names


def imported_by(scope: Scope, imports: Iterable[tuple[int, str]]) -> list[types.ModuleType]:
    """Returns the loaded modules that some imports in a module name."""
    package = (scope.get("__package__") or "").split(".")
    names = [
        ".".join([*package[:len(package) - level + 1], name]).strip(".") if level else name for level, name in imports
    ]
    return [sys.modules[name] for name in names if isinstance(sys.modules.get(name), types.ModuleType)]
