"""Writes the state in a checkpoint as an exact value, and reads it again."""

from __future__ import annotations

import contextlib
import importlib
import json
import os
import sys
from typing import Any, Callable

from pytasks._base.json_text import JSONError
from pytasks._values import exact
from pytasks._values.exact import classes, kinds, writer
from pytasks._values.exact.tags import Refused, refuse

ADVICE = {  # by the package and the name of a class
    "numpy.Generator": "save its bit_generator.state",
    "numpy.RandomState": "save its get_state()",
    "random.Random": "save its getstate()",
    "_io._IOBase": "flush it, and save a pytasks.File with its path",
}


def write(state: object, inline: int, folders: str, send_file: Callable[[Any], object]) -> str:
    """Returns the JSON of a state. folders contains all that ends with the attempt, or is "". send_file returns the
    JSON object for a File."""

    def write_path(walk: Any, path: Any) -> Any:
        is_local = bool(folders) and os.path.realpath(path).startswith(folders + os.sep)
        if is_local and (os.path.isabs(path) or os.path.isfile(path)):
            raise Refused("is a path that only this attempt can see: use pytasks.File(%r)" % str(path))
        return kinds.writer_for(type(path))(walk, path)

    def writer_for(cls: type) -> Callable[[Any, Any], Any]:
        found = kinds.writer_for(cls)
        if found in (classes.refuse_other, classes.write_placeholder):
            return refuse_other
        return write_path if issubclass(cls, getattr(sys.modules.get("pathlib"), "Path", ())) else found

    try:
        tree = writer.write(state, "state", inline, writer_for)
    except JSONError as err:
        raise TypeError("the checkpoint cannot be saved: " + str(err).partition(": ")[2]) from None
    return json.dumps(tree, separators=(",", ":"), default=send_file)


def refuse_other(walk: Any, value: Any) -> None:
    advice = [ADVICE[name] for name in classes.lineage(type(value)) if name in ADVICE]
    raise refuse(value, ": " + (advice[0] if advice else "use a dataclass or a dict, or save pickle.dumps() of it"))


def read(tree: Any) -> Any:
    """Reverses write. The last attempt may have imported the modules of some classes later in its function."""
    missing: set[str] = set()
    try:
        state = exact.decode(tree, missing=missing.add)
        if not missing:
            return state
    except exact.DecodeError:
        if not missing:
            raise
    for name in missing:
        with contextlib.suppress(ImportError):  # this imports as much of the name as is a module
            importlib.import_module(name.rpartition(".")[0])
    return exact.decode(tree)
