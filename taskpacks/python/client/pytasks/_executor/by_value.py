"""Pickles lambdas, closures and local classes as compiled code, with cloudpickle.

cloudpickle alone would copy the global variables of a function for each call. Then a seeded generator would give every
call the same number, and a cache would never be used. So a function of the program gets the variables of its
real module, which CodeTracker keeps current."""

from __future__ import annotations

import functools
import pickle
import sys
import types
from typing import Any, Dict, Optional, Sequence, Tuple

from .. import stored
from .._base.signature import sendable_annotations
from .pickling import PYTHON, Inspect, NeedsCode, Pickled, Pickler, Recorder, find_cloudpickle, import_module

ATTRIBUTES = ("__name__", "__qualname__", "__module__", "__doc__", "__defaults__", "__kwdefaults__", "__dict__")


def dump(
    values: Sequence[Any], apart: Sequence[Any] = (), inspect: Optional[Inspect] = None,
    names: Optional[Dict[int, Tuple[str, str]]] = None, head: Optional[Pickled] = None, like_joblib: bool = False,
    format: int = stored.STABLE,
) -> Pickled:
    """Pickles values. It uses cloudpickle only if they need it. names has, by id, the numbers that go by their name.
    With like_joblib, it also takes what only cloudpickle does, such as the views of a dict."""
    try:
        return Pickled(values, apart, inspect, with_names(Pickler, names) if names else Pickler, head, format)
    except NeedsCode as err:
        nameless = err.args[0]
    except (pickle.PicklingError, TypeError):
        if not like_joblib or cloud_pickler() is None:
            raise
    pickler = cloud_pickler()
    if pickler is None:
        raise pickle.PicklingError(
            "%s cannot be sent by its name: define it with def or class at the top level of a file, or install"
            " cloudpickle, both for your program and on the cluster" % nameless.__qualname__
        )
    return Pickled(values, apart, inspect, with_names(pickler, names) if names else pickler, head, format)


def with_names(pickler: type, names: Dict[int, Tuple[str, str]]) -> type:
    """Returns a slower class of pickler. Only persistent_id gets to see numbers."""
    return type("Pickler", (pickler,), {"persistent_id": lambda self, obj: names.get(id(obj))})


@functools.lru_cache(maxsize=None)
def cloud_pickler() -> Optional[type]:
    cloudpickle = find_cloudpickle()
    if cloudpickle is None:
        return None
    from .._source.main_block import is_own

    base: Any = cloudpickle.CloudPickler

    class CloudPickler(Recorder, base):  # type: ignore[misc]
        versions: Dict[str, str] = {}

        def reducer_override(self, obj: Any) -> Any:
            if isinstance(obj, types.CodeType):
                self.versions = {"python": PYTHON}
            return super().reducer_override(obj)

        def by_value(self, obj: Any) -> Any:
            self.named.append(obj)
            self.versions = {"python": PYTHON}
            if isinstance(obj, types.FunctionType):
                module = str(obj.__globals__.get("__name__"))
                scope = getattr(sys.modules.get(module), "__dict__", None)
                if scope is obj.__globals__ and is_own(obj.__globals__):
                    return new_function, (obj.__code__, module), state_of(obj), None, None, set_state
            return base.reducer_override(self, obj)

    return CloudPickler


def cells_of(function: types.FunctionType) -> Dict[int, Any]:
    cells = {}
    for index, cell in enumerate(function.__closure__ or ()):
        try:
            cells[index] = cell.cell_contents
        except ValueError:
            pass  # the variable has no value yet
    return cells


def state_of(function: types.FunctionType) -> Tuple[Dict[str, Any], Dict[int, Any]]:
    attributes = {name: getattr(function, name) for name in ATTRIBUTES}
    return dict(attributes, __annotations__=sendable_annotations(function)), cells_of(function)


def new_function(code: types.CodeType, module: str) -> Any:
    cells = tuple(types.CellType() for _ in code.co_freevars)
    return types.FunctionType(code, vars(import_module(module, "on the other side")), closure=cells)


def set_state(function: Any, state: Tuple[Dict[str, Any], Dict[int, Any]]) -> None:
    for name, value in state[0].items():
        setattr(function, name, value)
    for index, value in state[1].items():
        function.__closure__[index].cell_contents = value
