"""The names of our own functions and classes in the pickles of an Executor. Programs do not need this module.

A pickle can wait in the cluster through an upgrade, and its reader may be of another release. So it names no private
module, but calls find. Release 0.3.0 lacks this file: its pickles, and those that we write for it, have the private
names of that release. NAMES translates them in both directions, so every module is free to move."""

from __future__ import annotations

import importlib
import sys
import types
from typing import Any

OLD, STABLE = 1, 2  # the formats: with the private names of 0.3.0, and with find
STABLE_LEVEL = 4  # from this cluster level on, all workers have this file
OPTIONS = {OLD: "pytasks._program.options", STABLE: "<libraries>"}  # the module that has their options in a Setup

# By the module in 0.3.0: the module that has these names today, and the names. Never remove a name. Those that are
# newer than 0.3.0 are listed under their first module, and only work from STABLE_LEVEL on.
NAMES = {
    "_dask.steps": ("_dask.steps", "run_steps"),
    "_executor.by_value": ("_program.pickling", "new_function set_state"),
    "_executor.envelope": ("_executor.envelope", "Answer Failure Part Request Setup"),
    "_executor.joblib_backend": ("_executor.joblib_backend", "SharedArrayError Unset new_backend"),
    "_executor.joblib_worker": ("_executor.joblib_worker", "Caught Outcome Settings run_batch"),
    "_executor.pickling": ("_program.pickling", "Incompatible Parcel file_at import_module input_at new_exception"),
    "_executor.pool": ("_executor.pool", "run_chunk"),
    "_executor.records": ("_executor.envelope", "Logger"),
    "_executor.shared_memory": ("_program.pickling", "protect"),
    "_failures": ("_values.failures", "RemoteTraceback failure_of"),
    "_json": ("_base.json_text", "JSONError"),
    "_options": ("_calls.options", "InvalidOption"),
    "_program": ("_base.module_names", "NoSource"),
    "_program.expected": ("_program.expected", "Expected"),
    "_program.loader": ("_program.loader", "Missing"),
    "_program.pickling": ("_program.pickling", "fill_class new_class"),
    "_program.state": ("_program.state", "marker"),
    "_program.views": ("_program.views", "view_of"),
    "_sharing.remote": ("_sharing.remote", "attach"),
    "_task": ("_api.task", "Attributes Task make_task"),
    "_toml": ("_base.toml", "TOMLError"),
}
HOMES = {name: ("pytasks." + old, "pytasks." + new) for old, (new, names) in NAMES.items() for name in names.split()}


def find(name: str) -> Any:
    """Returns the function or class that pickles know by a name."""
    module = HOMES[name][1]
    return getattr(sys.modules.get(module), name, None) or getattr(importlib.import_module(module), name)


def __getattr__(name: str) -> Any:
    """Serves pickle itself, for what has this module as its __module__."""
    if name not in HOMES:
        raise AttributeError("module %r has no attribute %r" % (__name__, name))
    return find(name)


def is_old_name(module: str, name: str) -> bool:
    return name in HOMES and module == HOMES[name][0]


def name_of(obj: Any) -> str:
    """Returns the name by which find returns a function or class, or ""."""
    name: str = obj.__qualname__
    return name if name in HOMES and str(obj.__module__).startswith("pytasks.") and find(name) is obj else ""


def reduce(obj: Any, format: int) -> Any:
    """Returns what a pickler's reducer_override should for a function or class that has a name."""
    name = name_of(obj)
    if name and format == STABLE:
        return find, (name,)
    if name and obj.__module__ != HOMES[name][0]:
        old = HOMES[name][0]  # pickle writes __module__, and checks that it finds the object there
        try:
            module = importlib.import_module(old)
        except ModuleNotFoundError:
            module = sys.modules.setdefault(old, types.ModuleType(old))
        setattr(module, name, obj)
        obj.__module__ = old
    return NotImplemented
