"""Finds out, before a pool has sent a call, whether the cluster can do what its local workers would."""

from __future__ import annotations

import gc
import os
import re
import sys
import tempfile
from typing import Any, Sequence

from .._base.conventions import is_inside
from .._executor.capacity import level_of
from .._executor.session import Session
from .._program.classifier import is_sent_along
from .._program.expected import Expected
from .._program.pickling import is_shared
from .._program.reach import read_code
from .._program.values import parts_of
from .._sharing.objects import LIBRARIES, Unshareable, is_shareable
from .._source.sources import is_tracked
from .._values.failures import ClusterError
from .._values.tensors import is_dense
from .settings import chosen

SYSTEM = ("/bin", "/dev", "/etc", "/lib", "/lib64", "/proc", "/sbin", "/sys", "/usr")  # nodes have their own
WRITE_MODE = re.compile(r"[wax][bt+]*")
OUTSIDE = (
    "its calls get the path %s, which is outside of the folder: add --data for a folder that they read, --folder for"
    " one that has both, or --shared if the nodes have it"
)


class Everything:
    def __contains__(self, item: object) -> bool:
        return True


def refuse_shared_memory(obj: Any) -> None:
    """Is a pickling.Inspect. A pytasks.Pool sends read-only copies, but nobody has said that these calls only read."""
    if is_shared(obj) or is_dense(obj) and obj.is_cpu and obj.is_shared():
        raise Unshareable("its calls could write to an array in shared memory or a memmap")


def note_pickles(session: Session, values: Sequence[Any]) -> None:
    """Lets a pool send the code and the variables that pickles among some values need of the main module."""
    for part in parts_of(values, Everything()):
        if type(part) is bytes and part.startswith(b"\x80") and b"__main__" in part:
            session.tracker.add_pickled(part)


def obstacle_to(session: Session, values: Sequence[Any]) -> str:
    """Returns why a pool must stay on this machine, or "". values are the function and the first arguments."""
    initializer = session.tracker.unsent or ()
    session.check_open()
    if not level_of(session.store.nodes):  # the program might never look at the errors of its calls
        session.store.nodes.read("GET", "/whoami")
    try:
        session.code_for(session.dump_call(values)[0].named, values)
    except (ClusterError, OSError):
        raise  # the user can mend this, and the work may be far too much for this machine
    except Exception as err:
        return str(err)
    variables = list(session.tracker.variables.values())
    for variable in variables:
        if type(variable.value) is Expected and not variable.value.digest:
            return variable.value.why or "its calls could write to %s, which is in shared memory" % variable.value.name
    code: Any = session.tracker.initializer_code
    program: Any = session.tracker.program
    names = code.co_names if code else ()
    if ("get" in names or "get_nowait" in names) and has_queue(initializer):
        return "its initializer may take an item from a queue, which has none for further workers on the cluster"
    if "open" in names and any(WRITE_MODE.fullmatch(str(one)) for one in code.co_consts):
        return "its initializer opens a file for writing, and the cluster sends files after calls, not when workers end"
    nameless = {fn.__module__ for fn in session.tracker.objects.values() if "<" in fn.__qualname__}
    if code and initializer[0].__module__ in nameless and not is_tracked(initializer[0].__globals__):
        return "a lambda or inner function of a library would not see the variables that its initializer sets"
    used = {name for fn in program.reach.functions for name in read_code(fn.__code__)[2]}
    if not used.isdisjoint(["atexit", "Finalize"]):
        return "its workers do something at their exit, and those on the cluster end after the pool"
    if "optuna" in sys.modules and "pytasks.optuna" not in sys.modules and program.script and not chosen.shared:
        runs_trials = not {"optimize", "tell"}.isdisjoint([*used, getattr(values[0], "__name__", "")])
        if runs_trials and re.search(rb"JournalFile|sqlite:", b" ".join(program.script.files.values())):
            return "its calls share an Optuna study in a file, but would get copies: use pytasks.optuna.Storage"
    if instances_of("SharedMemory", *(library + ".shared_memory" for library in LIBRARIES)):
        return "the program has a SharedMemory, which its calls could open by name"
    if any(hasattr(patch, "temp_original") for patch in instances_of("_patch", "unittest.mock")):
        return "unittest.mock has patched something, which workers on the cluster would not inherit"
    return find_path([*values, *initializer, *(variable.original for variable in variables)])


def has_queue(initializer: Sequence[Any]) -> bool:
    """Takes the function and its arguments, and also looks at the global variables that it names."""
    code, scope = getattr(initializer[0], "__code__", None), getattr(initializer[0], "__globals__", {})
    values = [*initializer, *map(scope.get, code.co_names if code else ())]
    return any(is_shareable(part) and hasattr(type(part), "put") for value in values for part in parts_of(value))


def instances_of(name: str, *modules: str) -> list[Any]:
    """Returns the instances of a class that some modules have, if they are loaded. Each refers to its class."""
    classes = tuple(getattr(sys.modules[module], name) for module in modules if module in sys.modules)
    return [obj for obj in gc.get_referrers(*classes) if type(obj) in classes] if classes else []


def find_path(values: Sequence[Any]) -> str:
    """Returns what the first path among some values needs of this machine, or ""."""
    temporary = {tempfile.gettempdir(), os.path.realpath(tempfile.gettempdir()), "/tmp", "/dev/shm"}
    program = [path for path in (sys.prefix, sys.base_prefix, *sys.path) if path and path not in temporary]
    # The function may be a partial, or the method of a library's object.
    for part in (part for at, value in enumerate(values) for part in parts_of(value, Everything(), is_deep=at == 0)):
        text = os.fspath(part) if issubclass(type(part), (str, os.PathLike)) else None
        if not isinstance(text, str) or "\0" in text or not os.path.isabs(text) and not text.startswith(".."):
            continue
        path = os.path.abspath(text)
        is_above = is_inside(os.getcwd(), path) and path not in temporary  # it may be a separator, or begin other paths
        if is_above or is_sent_along(path) or any(is_inside(path, folder) for folder in (*program, *chosen.shared)):
            continue
        if any(is_inside(path, folder) for folder in temporary):
            return "its calls get the path %s, and other machines have their own temporary folders" % text
        if os.path.exists(path) and not any(is_inside(path, folder) for folder in SYSTEM):
            return OUTSIDE % text
    return ""
