"""Classifies a variable by what a worker's import makes of it. Two policies decide by that kind whether it travels:

    Program.travels            an Executor pickles all that a forked process would have
    Look.differs_from_import   a @task sends data, and only what has a reason to differ

The rest of this file is about the objects that neither can copy, and for which the worker's own is the wrong one."""

from __future__ import annotations

import enum
import gc
import io
import os
import re
from typing import Any

from .._base import runtime
from .._base.conventions import is_inside
from .._base.notices import tell
from .._source.sources import UNSET
from .origins import Origins
from .reach import Variable, attributes_of
from .values import is_per_process, is_proxy, parts_of, reference_to

LARGE = 1 << 20  # bytes; from here on, it pays to leave a table to the worker
WRITES = frozenset(("write", "writelines", "truncate", "buffer", "fileno"))
# Classes whose instances hold none of the program's data, so that any other one does as well.
TOOL_NAME = re.compile(
    r"(?i).*(lock|semaphore|condition|logger|handler|console|progress|tqdm|parser|client|session|engine|connection"
    r"|redis|resource|pool|poolmanager|executor|socket|context|loop|environment|template)$"
)
TOOL_MODULES = ("_io", "_thread", "threading", "asyncio", "_contextvars", "_csv", "csv", "ctypes", "flask", "fastapi")


class Kind(enum.Enum):
    NEW = "no statement of the import sets it"
    PROXY = "it stands for another object, and must not be looked at"
    DEFINITION = "the function or class with this name"
    CONSTANT = "the source spells out its first value"
    PER_PROCESS = "a copy would be wrong, as that of a logger is"
    INPUT = "it depends on how the program was started"
    IMPORTED = "an import statement gives it this value"
    LOCAL = "it describes the machine, or a library has built it with its class"
    COMPUTED = "any other result of the import"


def classify(variable: Variable, origins: Origins) -> Kind:
    """Returns the first Kind that fits."""
    source, value, is_global = origins.source(variable.scope), variable.value, len(variable.path) == 1
    if is_global and not source.makers_of(variable.name):
        return Kind.NEW
    if is_proxy(value):
        return Kind.PROXY
    if is_global and reference_to(value) == (variable.module, variable.name):
        return Kind.DEFINITION
    if is_global and source.constant(variable.name) is not UNSET:
        return Kind.CONSTANT
    if is_per_process(value):
        return Kind.PER_PROCESS
    origin = origins.of_variable(variable)
    if origin.is_input:
        return Kind.INPUT
    if is_global and origins.is_imported_again(variable):
        return Kind.IMPORTED
    return Kind.LOCAL if origin.machine or has_metaclass(variable) else Kind.COMPUTED


def is_in_callers_home(variable: Variable, origins: Origins) -> bool:
    """Reports whether a variable is a path such as expanduser("~/project/data") into a folder that goes along. It must
    travel, so that it matches the paths in arguments: a worker has another home."""
    if not runtime.folders or not isinstance(variable.value, (str, os.PathLike)):
        return False
    return is_sent_along(str(variable.value)) and origins.of_variable(variable).home


def is_sent_along(path: str) -> bool:
    return any(is_inside(path, folder) for folder in list(runtime.folders))


def has_metaclass(variable: Variable) -> bool:
    """Reports whether a variable is an attribute of a class that a library has built, such as a model."""
    owner = Variable(variable.scope, variable.path[:-1], None).read() if len(variable.path) > 1 else None
    return isinstance(owner, type) and type(owner).__module__ not in ("builtins", "abc", variable.module)


def is_stale(variable: Variable, origins: Origins, remote: frozenset[int]) -> bool:
    """Reports whether the worker's own object lacks what the program puts into one that cannot be pickled. remote has
    the first lines of the functions that run on workers."""
    value, names = variable.value, origins.names_of(variable)
    if is_between_processes(value):  # the program waits for what the calls put into it
        return not names.isdisjoint(origins.changes().filled)
    if names.isdisjoint(origins.changes(remote).filled):
        return False
    if type(value).__module__ == "sqlite3":
        return is_own_database(getattr(value, "connection", value), origins.of_variable(variable).words)
    return not is_tool(value)


def is_between_processes(value: object) -> bool:
    kind = type(value)
    module = type(attributes_of(value).get("_wrapper", value)).__module__  # that is where a RawArray has its memory
    is_shared = module in ("multiprocessing." + name for name in ("heap", "queues", "sharedctypes", "synchronize"))
    return is_shared and not TOOL_NAME.match(kind.__name__)


def is_tool(value: object) -> bool:
    kinds = type(value).__mro__
    if "duckdb" in kinds[0].__module__:
        return False  # its connection is the database
    return any(TOOL_NAME.match(kind.__name__) or kind.__module__.partition(".")[0] in TOOL_MODULES for kind in kinds)


def is_own_database(connection: Any, words: set[str]) -> bool:
    """Reports whether each process has its own SQLite database, and this one has rows that a worker's may lack. words
    are the texts in the statements that open it."""
    try:
        cursor = connection.cursor()
        cursor.row_factory = None
        file = os.fsdecode(cursor.execute("PRAGMA database_list").fetchall()[0][2])
        is_relative = any(not os.path.isabs(word) and os.path.realpath(word) == file for word in words)
        return not file or is_relative and connection.total_changes > 0
    except Exception:  # it is closed, or belongs to another thread
        return ":memory:" in words


def check_files(variable: Variable) -> None:
    """Warns if a variable that stays the worker's own has a file for output. A relative path means the worker's
    temporary folder, while an absolute one may be on a shared disk."""
    for part in parts_of(variable.value) if not variable.is_guess else ():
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
