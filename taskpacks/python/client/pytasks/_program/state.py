"""Gives the modules of a worker the variables of the caller."""

from __future__ import annotations

import os
import types
from typing import Any, Sequence

from . import module_for

UNSET = object()


class Variables:
    """The variables that calls have set in this worker."""

    def __init__(self) -> None:
        self.environment: dict[str, str] = {}

    def apply(self, state: dict[str, dict[str, Any]]) -> None:
        """Sets the variables of a Program. They stay, because the worker serves only that Executor."""
        for module, values in state.items():
            for name, value in values.items():
                if module:
                    put(module_for(module, load=True), name.split("."), value)
                elif value is not None:
                    self.environment[name] = value
                elif self.environment.pop(name, None) is not None:
                    os.environ.pop(name, None)
        self.prepare(None)

    def prepare(self, settings: Any) -> None:
        """Runs before each call."""
        os.environ.update(self.environment)  # the worker has restored its own after the last call


def get(owner: Any, step: str) -> Any:
    """Follows one step of a path, as reach.member does. The result is UNSET if there is nothing."""
    if isinstance(owner, tuple):
        return owner[int(step)] if int(step) < len(owner) else UNSET
    if isinstance(owner, dict):
        return owner.get(step, UNSET)
    if isinstance(owner, (type, types.ModuleType)):
        return vars(owner).get(step, UNSET)
    return getattr(owner, step, UNSET)


def put(owner: Any, path: Sequence[str], value: object) -> object:
    """Sets the variable at the end of a path, or deletes it for UNSET. Returns what was there."""
    if len(path) == 2 and path[0] == "__defaults__":
        defaults, index = list(owner.__defaults__ or ()), int(path[1])
        defaults += [None] * (index + 1 - len(defaults))
        old, defaults[index] = defaults[index], value
        owner.__defaults__ = tuple(defaults)
        return old
    old = get(owner, path[0])
    if len(path) > 1:
        if old is UNSET or type(old).__name__ == "Missing":
            return UNSET  # its definition has failed, and using it says so
        return put(old, path[1:], value)
    if isinstance(owner, dict):
        owner[path[0]] = value
    elif value is not UNSET:
        setattr(owner, path[0], value)
    elif old is not UNSET:
        delattr(owner, path[0])
    return old
