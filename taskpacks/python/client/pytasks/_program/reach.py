"""Finds the variables that some functions and classes use, by following the objects of the running program."""

from __future__ import annotations

import builtins
import collections
import contextvars
import dis
import enum
import functools
import itertools
import sys
import types
from inspect import CO_VARARGS, CO_VARKEYWORDS
from typing import Any, Callable, Dict, Iterable, Iterator, Tuple

from .._base.runtime import cells_of
from .._base.signature import annotations_of
from .._base.stdlib import is_library_file, standard_among
from .._source.sources import UNSET, Scope, is_own
from .._source.statements import CACHED, CURRENT, MEMO, Chain
from .memos import function_in, results_of
from .texts import FUNCTIONS, MAX_ITEMS, is_table, modules_named_by, named_by, named_for

ATOMS = frozenset((type(None), bool, int, float, complex, str, bytes))
CACHE = type(functools.lru_cache(print))
MAX_OBJECTS = 20_000  # like MAX_ITEMS, for all containers together
# A library's variable is sent if it has only the types of these packages. Any other one is compared.
DATA = ("builtins", "collections", "datetime", "decimal", "fractions", "numpy", "pandas", "pathlib", "types", "uuid")
# The variables of these libraries are constants, or describe the installation. They look up their caller's variables
# only as texts.language_of says.
STEADY = ("cv2", "jax", "matplotlib", "numba", "numpy", "pandas", "pytasks", "scipy", "sklearn", "tensorflow", "torch")


class Variable:
    """A global variable, a class attribute, the default of a parameter, or data in the closure of a function."""

    def __init__(self, scope: Scope, path: Chain, value: object) -> None:
        self.scope, self.path, self.value = scope, path, value
        self.module: str = scope["__name__"]
        self.name = ".".join(path)
        self.attributes: set[str] | None = set()  # those that the code reads; None if it uses the whole object
        self.is_guess = False  # whether nothing but a text may name it: see texts.py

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
    if step == CACHED:
        return owner() if owner.cache_info().currsize else UNSET
    if step == MEMO:
        return results_of(owner) if is_cached(owner) else UNSET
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
        self.unset: list[contextvars.ContextVar[Any]] = []
        self.uncalled: list[Any] = []  # functions with lru_cache that have no result yet
        self.nameless: list[Any] = []  # those that have results, but that no variable stands for
        self.dispatchers: list[tuple[Any, int]] = []  # functions with singledispatch, and how many types they have
        self.registered: list[object] = []  # code that no name leads to, but a registry or a base class
        self.classes: list[type] = []  # those whose subclasses have not been looked at
        self.bases: list[tuple[type, int]] = []  # the others, and how many they have
        self.lists_subclasses = False
        self.homes: set[str] = set()  # the modules that the code imports, or that have defined what it uses
        self.searched = 0, 0  # the sizes of homes and functions at the last add_named
        self.methods: list[tuple[type, int, dict[str, object]]] = []  # of a notebook's classes, after their size

    def add(self, objects: Iterable[object], with_makers: bool = True) -> None:
        """with_makers also adds the function that has defined a local one. A copy of that does not need it."""
        for item in objects:
            scope = self.scope_of(item)
            name, _, rest = str(getattr(item, "__qualname__", "")).partition(".")
            if scope is not None and name in scope and (with_makers or "<locals>" not in rest):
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
        if self.searched != (len(self.homes), len(self.functions)):
            self.add_named()

    def add_named(self) -> None:
        """Adds the variables that an unknown library may look up by their names."""
        self.searched = len(self.homes), len(self.functions)
        foreign = (home for home in self.homes if not self.is_own(attributes_of(sys.modules.get(home))))
        packages = {home.partition(".")[0] for home in foreign}
        libraries = {name.lstrip("_") for name in packages - standard_among(packages)}.difference(STEADY)
        for scope in {id(fn.__globals__): fn.__globals__ for fn in self.functions if libraries}.values():
            for chain in sorted(named_for(libraries, scope)):
                self.use(scope, chain, is_guess=True)
        self.add(())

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
        if self.uncalled and any(fn.cache_info().currsize for fn in self.uncalled):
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
        if name not in scope or is_builtin_of_shell(name, scope[name]):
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
            elif chain and may_be_drawn(inner, chain[0]):
                self.use(inner, chain, is_guess)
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
        if kind in ATOMS:
            return
        if issubclass(kind, types.ModuleType):
            self.homes.add(str(attributes_of(value).get("__name__")))
            return
        home = getattr(value if issubclass(kind, (type, *FUNCTIONS)) else kind, "__module__", None)
        self.homes.add(home if isinstance(home, str) else "builtins")
        if (issubclass(kind, (type, types.FunctionType)) or is_cached(value)) and len(path) <= 1:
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
            if scope is not None and is_added(value, cls):
                self.note(scope, (*path, name), value)
            elif is_code or scope is None:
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
            if own is not None and scope is not None and not callable(inside) and not is_generated(fn.__code__, inside):
                self.note(scope, (*path, *steps), inside)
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
        self.homes.update(name.partition(".")[0] for level, name in imports if not level)
        if "f_globals" in names:  # like a library, it may look at those of its caller
            self.homes.add("frames")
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
        elif is_cached(value) and self.is_own(function_in(value).__globals__):
            step = MEMO if has_parameters(function_in(value).__code__) else CACHED
            if not value.cache_info().currsize:
                self.uncalled.append(value)
            elif scope is not None:
                self.note(scope, (*path, step), member(value, step))
            else:
                self.nameless.append(value)
        elif issubclass(kind, property):
            self.todo.append((value.fget, scope if is_cached(value.fget) else None, (*path, "fget")))
            inside = [value.fset, value.fdel]
        elif issubclass(kind, types.MethodType):
            inside = [value.__func__, value.__self__]
        elif issubclass(kind, functools.partial):
            inside = [value.func, value.args, value.keywords]
        elif issubclass(kind, (dict, types.MappingProxyType)):
            inside = [*itertools.islice(value.values(), MAX_ITEMS), *itertools.islice(value, MAX_ITEMS)]
        elif issubclass(kind, (list, tuple, set, frozenset, collections.deque)):
            inside = list(itertools.islice(value, MAX_ITEMS))
        if issubclass(kind, (dict, list, set)):
            self.registered += [item for item in inside if issubclass(type(item), (type, types.FunctionType))]
        attributes = attributes_of(value)
        if "__wrapped__" in attributes:
            self.todo.append((attributes["__wrapped__"], scope, (*path, "__wrapped__")))
        if scope is not None:
            self.todo += [(item, scope, (*path, name)) for name, item in attributes.items() if is_cached(item)]
        is_open = self.scope_of(kind) is not None or kind.__name__.endswith("Namespace")
        inside += [item for item in attributes.values() if is_open or callable(item)]
        inside = [item for item in inside if type(item) not in ATOMS]
        self.budget -= len(inside)
        self.todo += [(item, None, ()) for item in (kind, *inside) if self.budget > 0 or callable(item)]


def may_be_drawn(scope: Scope, name: str) -> bool:
    """Reports whether a variable of an installed library has a value that another process may not have."""
    value, module = scope.get(name), sys.modules.get(scope.get("__name__", ""))
    if module is None or not scope.get("__file__") or is_own(scope) or is_library_file(module):
        return False
    is_code = issubclass(type(value), types.ModuleType) or callable(value) and not hasattr(type(value), "state_dict")
    return value is not None and not is_code and scope["__name__"].partition(".")[0] not in STEADY


def is_data(value: object, depth: int = 3) -> bool:
    """An object of another class counts if it has attributes, and all of them are data."""
    if callable(value) or type(value) in (object, types.ModuleType):
        return False
    if str(type(value).__module__).partition(".")[0] in DATA or issubclass(type(value), tuple) or is_table(value):
        return True
    parts = attributes_of(value).values()
    return bool(depth and parts) and all(is_data(part, depth - 1) for part in parts)


def closure_of(fn: types.FunctionType) -> Iterator[tuple[Chain, Any]]:
    """Yields the variables that a function has from those around it, each with its path."""
    for index, value in cells_of(fn).items():
        yield ("__closure__", str(index), "cell_contents"), value


def is_cached(value: Any) -> bool:
    return type(value) is CACHE and isinstance(function_in(value), types.FunctionType)


def has_parameters(code: types.CodeType) -> bool:
    return bool(code.co_argcount or code.co_kwonlyargcount or code.co_flags & (CO_VARARGS | CO_VARKEYWORDS))


def is_added(member: Any, cls: type) -> bool:
    """Reports whether a method is not simply a definition in the body of its class."""
    if not issubclass(type(member), types.FunctionType):
        return False
    inner = vars(member).get("__wrapped__")  # as in the __repr__ of a dataclass
    if is_generated((inner if isinstance(inner, types.FunctionType) else member).__code__, None):
        return False
    return "__wrapped__" in vars(member) or not member.__qualname__.startswith(cls.__qualname__ + ".")


def is_generated(code: types.CodeType, inside: object) -> bool:
    """Reports whether Python has put a value into a closure, as it does for dataclasses and annotations."""
    is_for_types = code.co_name == "__annotate__" or type(inside).__module__ == "typing"
    return is_for_types or code.co_filename.startswith(("<string>", "<attrs"))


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


def is_builtin_of_shell(name: str, value: object) -> bool:
    """Reports whether this is IPython's wrapper around a builtin, such as open. A worker has the builtin itself."""
    shell = getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)() if hasattr(builtins, name) else None
    if shell is None or shell.user_ns_hidden.get(name) is not value:
        return False
    return getattr(value, "__wrapped__", None) is getattr(builtins, name)


# ---- Objects that code recognises with "is" ----

# These are markers such as MISSING = object(), and nan. A copy of one is another object, so they travel by name.

Markers = Dict[int, Tuple[str, str]]  # by id: the module and the name under which a worker has its own
NAN = frozenset(("nan", "NaN", "NAN"))


def markers_in(variables: Iterable[Variable]) -> Markers:
    """variables are those that the worker's import makes."""
    found = sorted((item for item in variables if type(item.value) is object), key=lambda item: -len(item.path))
    return {id(variable.value): (variable.module, variable.name) for variable in found}


def reduce_singleton(value: object) -> Any:
    """Returns what __reduce__ should for an object of which a library has only one, or else None. Those are its
    markers, and the global generators that functions such as random.gauss are methods of."""
    found = singletons(len(sys.modules)).get(id(value)) if may_be_singleton(value) else None
    return (getattr, found[1:]) if found and found[0] is value else None


def may_be_singleton(value: object) -> bool:
    return type(value) is object or type(value).__name__ in ("Random", "RandomState")


@functools.lru_cache(maxsize=1)
def singletons(module_count: int) -> dict[int, tuple[object, types.ModuleType, str]]:
    """Returns each with its module and name, by id. The module that was loaded first wins."""
    homes = [module for module in list(sys.modules.values()) if not is_own(attributes_of(module))]
    items = ((item, home, name) for home in homes[::-1] for name, item in list(attributes_of(home).items()))
    return {id(found[0]): found for found in items if may_be_singleton(found[0])}


def nans_in(reach: Reach) -> Markers:
    """Returns numpy.nan and math.nan, if the code can name them."""
    is_named = any(not NAN.isdisjoint(read_code(fn.__code__)[2]) for fn in reach.functions)
    held = {id(variable.value) for variable in reach.variables.values()}
    nans = {id(getattr(sys.modules[name], "nan", NAN)): name for name in ("math", "numpy") if name in sys.modules}
    return {key: (module, "nan") for key, module in nans.items() if is_named or key in held}
