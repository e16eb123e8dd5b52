"""Describes all that a value holds, so that a worker can tell whether its own is equal to the caller's.

A pickle will not do. It fails at a lock or a lambda, and its bytes depend on the version of Python, on the order of
sets, and on which strings are the same object."""

from __future__ import annotations

import contextlib
import copyreg
import enum
import functools
import hashlib
import os
import pathlib
import re
import sys
from types import BuiltinFunctionType, CodeType, FunctionType, GeneratorType, MappingProxyType, MethodType, ModuleType
from typing import Any, Iterable

from .._base.conventions import portable
from .._base.secret_names import looks_secret
from .._source.sources import is_own, read
from .._values.tensors import bytes_of, core_of, is_dense
from .reach import attributes_of, closure_of
from .values import CLIENTS, is_shared_object, is_tool, package_of, parts_of, reference_to, secret_variables
from .views import is_array

NUMBERS = frozenset((type(None), bool, int, float, complex))
VIEWS: tuple[type, ...] = (MappingProxyType, type({}.keys()), type({}.values()), type({}.items()))
# The details of a Description. Both of the others leave out the settings of a service's client. With WEIGHTS, a model
# counts only with its weights and its public settings.
FULL, PLAIN, WEIGHTS = "full", "plain", "weights"
MAX_PATHS = 1000  # further ones count as texts
MAX_SEARCHED = 2000  # so many texts of a value are searched for secrets
# Their decorators add nothing to what a function computes.
WRAPPERS = ("celery", "click", "contextlib", "dask", "functools", "jax", "jaxlib", "joblib", "numba", "numpy", "torch")
# Their objects note where their files are, which device they use, and how often they have run.
MODELS = ("diffusers", "sentence_transformers", "timm", "tokenizers", "transformers")
FILES = ("h5py", "io", "netCDF4", "tables")
UNSTEADY = ("call_count", "device", "has_warned", "training", "transformers_version")


class TooLarge(Exception):
    pass


class Description:
    def __init__(self, value: object, detail: str = FULL, max_paths: int = MAX_PATHS, room: int = -1) -> None:
        """A value with more parts than room raises TooLarge."""
        self.detail, self.max_paths, self.room = detail, max_paths, room
        self.hash = hashlib.sha256()
        self.lambdas = hashlib.sha256()  # of their code, which only the same Python can compare
        self.paths: list[str] = []  # the absolute ones; they are not in the hash, because a worker has other folders
        self.opaque: list[type] = []  # the classes of the parts whose content cannot be read
        self.tools: list[type] = []  # those of locks, connections and the like
        self.shared: list[type] = []  # those of the parts that connect processes
        self.modules: list[Any] = []  # those of PyTorch, with WEIGHTS; their modes are not in the hash
        self.texts: list[tuple[str, str]] = []  # each after the text right before it, which may be its key
        self.last = ""
        self.seen: dict[int, tuple[int, object]] = {}
        try:
            self.add_class(value) if issubclass(type(value), type) else self.add(value, is_top=True)
        except RecursionError:
            self.hash, self.paths, self.opaque = hashlib.sha256(), [], [type(self)]

    def has_secret(self) -> bool:
        known = [text for text in secret_variables().values() if len(text) >= 8]
        return any(looks_secret(key, text[:1000]) or any(map(text.__contains__, known)) for key, text in self.texts)

    def write(self, label: str, data: Any = b"") -> None:
        self.hash.update(b"%s %d " % (label.encode("utf-8", "surrogatepass"), len(data)))
        self.hash.update(data)
        self.spend(1 + len(data) // 100)
        self.last = ""

    def spend(self, parts: int) -> None:
        if 0 <= self.room < parts:
            raise TooLarge
        self.room -= parts

    def add_all(self, label: str, values: Iterable[object]) -> None:
        values = list(values)
        self.write("%s %d" % (label, len(values)))
        if NUMBERS.issuperset(map(type, values)):
            self.spend(len(values))
            self.write("", repr([hex(one) if type(one) is int else one for one in values]).encode())
        else:
            for value in values:
                self.add(value)

    def add(self, value: Any, is_top: bool = False) -> None:
        """The defaults and closures of the function that is_top marks are variables of their own: see reach.py."""
        kind = type(value)
        if kind in NUMBERS or kind is tuple:
            self.add_all(kind.__name__, value if kind is tuple else [value])
        elif kind is str or issubclass(kind, pathlib.PurePath):
            self.add_text(value)
        elif kind is bytes:
            self.write("bytes", value)
        elif issubclass(kind, (type, ModuleType)):
            self.write(name_of(value))
        elif id(value) in self.seen:
            self.write("again %d" % self.seen[id(value)][0])
        else:
            self.seen[id(value)] = len(self.seen), value
            self.add_object(value, is_top)

    def add_text(self, value: Any) -> None:
        text = value if type(value) is str else portable(value)
        if len(self.texts) < MAX_SEARCHED:
            self.texts.append((self.last, text))
        is_path = len(self.paths) < self.max_paths and len(text) < 4096 and portable(text).startswith("/")
        self.paths += [portable(text)] if is_path else []
        self.write("str" if type(value) is str else "path", b"/" if is_path else text.encode("utf-8", "surrogatepass"))
        self.last = text[-100:]

    def add_object(self, value: Any, is_top: bool) -> None:
        kind = type(value)
        if kind in (list, dict):
            self.add_all(kind.__name__, value if kind is list else (part for item in value.items() for part in item))
        elif kind in VIEWS:
            self.add_all(kind.__name__, value.items() if kind is MappingProxyType else value)
        elif kind in (set, frozenset):
            self.spend(len(value))
            items = [Description(item, max_paths=0) for item in value]
            self.opaque += [cls for item in items for cls in item.opaque]
            self.write(kind.__name__, b"".join(sorted(item.hash.digest() for item in items)))
        elif issubclass(kind, (set, frozenset)):  # its pickle would have the items in any order
            self.add_all(name_of(kind), [set(iter(value)), attributes_of(value)])
        elif is_array(value) and kind.__name__ in ("ndarray", "memmap") and not value.dtype.hasobject:
            self.add_array(value)
        elif is_dense(value):
            self.write("tensor %s %s" % (value.dtype, list(value.shape)), bytes_of(core_of(value)[0]))
        elif is_plain_wrapper(value):
            self.add(value.__wrapped__, is_top)
        elif kind is FunctionType:
            self.add_function(value, is_top)
        elif kind in (BuiltinFunctionType, MethodType) and reference_to(value):  # such as random.random
            self.write(value.__name__)
        elif kind is GeneratorType:
            frame = value.gi_frame
            self.add_all(value.__qualname__, [frame.f_lineno, dict(frame.f_locals)] if frame else [])
        elif is_shared_object(value):
            self.shared.append(kind)
            self.write(package_of(kind))
        elif is_tool(value) or self.detail != FULL and is_tool(value, CLIENTS):
            self.add_tool(value)
        elif self.detail == WEIGHTS and is_model(value):
            self.add_model(value)
        elif kind.__module__ == "sqlite3" and kind.__name__ in ("Connection", "Cursor"):
            self.add_database(getattr(value, "connection", value))
        elif name_of(kind) != "torch.device":
            self.add_reduced(value)

    def add_tool(self, tool: Any) -> None:
        self.tools.append(type(tool))
        self.add_all(package_of(type(tool)), file_names_of(tool))
        for connection in databases_in(tool):
            self.add_database(connection)

    def add_array(self, array: Any) -> None:
        """Other processes may write to the file of a memmap, so its content says nothing."""
        self.spend(array.nbytes // 100)
        self.write("array %s %s" % (array.dtype.descr, array.shape))
        if getattr(array, "filename", None):
            self.tools.append(type(array))
            self.add_all(array.mode, [os.fspath(array.filename), array.offset])
        if not getattr(array, "filename", None) or array.mode not in ("r+", "w+"):
            self.write("", memoryview(array.ravel().view("u1")) if array.size else b"")

    def add_reduced(self, value: Any) -> None:
        """Takes what pickle would."""
        try:
            reduce = copyreg.dispatch_table.get(type(value))
            reduced: Any = reduce(value) if reduce else value.__reduce_ex__(4)
            parts = [*reduced[:3], *(list(it or ()) for it in reduced[3:5])] if type(reduced) is tuple else [reduced]
        except Exception:
            self.opaque.append(type(value))
            parts = [attributes_of(value)]
        self.add_all(name_of(type(value)), parts)

    def add_function(self, fn: FunctionType, is_top: bool) -> None:
        is_mine, code = is_own(fn.__globals__), fn.__code__
        self.write(name_of(fn) + " %d" % number_of(fn))
        is_generated = not is_mine and code.co_filename.startswith("<") and not reference_to(fn)  # as by lambdify
        if is_generated or code.co_name == "<lambda>":
            self.lambdas.update(ascii([code.co_code, code.co_names, without_lines(code)[-1]]).encode())
            self.add_all("numbers", sorted({one for one in code.co_consts if type(one) is float}))
            self.add_all("globals", map(fn.__globals__.get, code.co_names) if is_generated else ())
        if not is_top and reference_to(fn) or not is_mine and reference_to(fn) and "__wrapped__" not in vars(fn):
            return
        for _, inside in closure_of(fn):
            if callable(inside) or not (is_top and is_mine):
                self.add(inside, is_top and (is_mine or inside is vars(fn).get("__wrapped__")))
        if not (is_top and is_mine):
            self.add_all("defaults", [fn.__defaults__, fn.__kwdefaults__])

    def add_class(self, cls: Any) -> None:
        """Takes what Reach does not: the definition, and what a library has made of its body."""
        members = vars(cls)
        fields = members.get("__pydantic_fields__") or members.get("model_fields") or members.get("__fields__")
        self.add_all(name_of(cls), [
            cls.__bases__, members.get("_fields"), members.get("_field_defaults"),
            {name: number_of(one) for name, one in members.items() if type(one) is FunctionType and number_of(one)},
            {name: one.value for name, one in cls.__members__.items()} if issubclass(cls, enum.Enum) else None,
            {name: getattr(one, "default", None) for name, one in fields.items()} if type(fields) is dict else None,
        ])

    def add_model(self, model: Any) -> None:
        members, is_mine = attributes_of(model), package_of(type(model)) not in (*MODELS, "torch")
        weights = {**members.get("_parameters", {}), **members.get("_buffers", {}), **members.get("_modules", {})}
        self.modules += [model] if "training" in members else []
        parts = {name: weights[name] for name in weights.keys() - members.get("_non_persistent_buffers_set", set())}
        for name, one in members.items():
            if name[:1] != "_" and name not in UNSTEADY and (is_mine or is_model(one) or type(one) in (*NUMBERS, str)):
                parts[name] = one
        if hasattr(type(model), "get_vocab") and hasattr(type(model), "__len__"):  # a tokenizer hides its settings
            parts["tokens"] = len(model), str(getattr(model, "special_tokens_map", ""))
        self.add_all(name_of(type(model)), ((name, parts[name]) for name in sorted(parts)))

    def add_database(self, connection: Any) -> None:
        try:
            file = file_of_database(connection)
            self.add_all("database", [file] if file else connection.iterdump())
        except Exception:  # it is closed, or belongs to another thread
            self.opaque.append(type(connection))


def file_of_database(connection: Any) -> str:
    """Returns "" for a database of SQLite that is in memory."""
    cursor = connection.cursor()
    cursor.row_factory = None
    return str(cursor.execute("PRAGMA database_list").fetchall()[0][2])


def databases_in(tool: object) -> list[Any]:
    """Returns the databases in memory that a tool such as SQLAlchemy's engine holds, unless they are empty."""
    found = []
    for part in parts_of(tool, is_deep=True) if package_of(type(tool)) in CLIENTS and "sqlite3" in sys.modules else ():
        if type(part) is sys.modules["sqlite3"].Connection:
            with contextlib.suppress(Exception):  # it is closed, or belongs to another thread
                is_filled = not file_of_database(part) and part.execute("select 1 from sqlite_master").fetchall()
                found += [part] if is_filled else []
    return found


def file_names_of(tool: object) -> list[str]:
    """Returns what tells an open file, or a part of one, from others."""
    try:
        names = [getattr(tool, name, None) for name in ("filename", "name") if package_of(type(tool)) in FILES]
    except ValueError:  # it is closed
        return []
    return [name for name in names if type(name) is str and not name.startswith("<")]


def without_lines(code: Any) -> Any:
    """Describes compiled code, or one of its constants, apart from where it was written."""
    if not isinstance(code, CodeType):
        return rank(code)
    return (
        code.co_code, code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars, code.co_flags,
        code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, getattr(code, "co_exceptiontable", b""),
        list(map(without_lines, code.co_consts)),
    )


def rank(item: Any) -> str:
    """Orders the items of a set. An order that varies only makes equal values look different."""
    return repr(sorted(map(rank, item)) if type(item) is frozenset else item)


def name_of(code: Any) -> str:
    """Names a module, class or function. A worker has other names for the program's modules, but not for their files.
    A library may move things between its modules."""
    is_module = issubclass(type(code), ModuleType)
    scope = vars(code) if is_module else attributes_of(sys.modules.get(str(code.__module__)))
    if is_own(scope):
        home = portable(scope.get("__file__") or "notebook.py").replace("/__init__.py", "").rpartition("/")[2]
    else:
        home = code.__name__ if is_module else package_of(code)
    return str(home if is_module else home + "." + code.__qualname__)


def number_of(fn: FunctionType) -> int:
    """Tells the definitions with one name apart. It returns 0 unless a worker has the same file."""
    code = fn.__code__
    if not is_own(fn.__globals__) or name_of(fn).startswith("notebook.py") or code.co_filename.startswith("<"):
        return 0
    return number_at(code.co_filename, code.co_firstlineno, code.co_name)


@functools.lru_cache(maxsize=4096)
def number_at(file: str, line: int, name: str) -> int:
    """Counts the definitions with a name up to a line. The line itself would make a new comment cost stored results."""
    lines = read(file).splitlines()
    start = r"\blambda\b" if name == "<lambda>" else r"\bdef[\s\\]+%s(?!\w)" % re.escape(name)
    return 1 + len(re.findall(start, b"\n".join(lines[:line - 1]).decode(errors="replace"))) if lines else line


def is_model(value: object) -> bool:
    return any(package_of(cls) in MODELS or cls.__module__ == "torch.nn.modules.module" for cls in type(value).__mro__)


def is_plain_wrapper(value: object) -> bool:
    home = value.__globals__.get("__name__") if isinstance(value, FunctionType) else type(value).__module__
    return "__wrapped__" in attributes_of(value) and str(home).partition(".")[0] in WRAPPERS


def are_equal(first: object, second: object) -> bool:
    """Compares two small values of this process. The answer is no for large ones, and in case of doubt."""
    try:
        one, other = (Description(value, max_paths=0, room=10_000) for value in (first, second))
    except TooLarge:
        return False
    is_readable = not (one.opaque or one.tools or one.shared)
    return is_readable and (one.hash.digest(), one.lambdas.digest()) == (other.hash.digest(), other.lambdas.digest())
