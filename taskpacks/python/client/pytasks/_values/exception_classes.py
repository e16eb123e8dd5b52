"""Lets a TaskFailed inherit from the exception classes of the program and of its libraries.

Such a class expects that its constructor has run, and it may use the names of TaskFailed's attributes. The descriptors
here tell the caller where the error differs from the original."""

from __future__ import annotations

import sys
import types
from typing import Any, Dict, Iterable, Optional, Sequence

from .._base.stdlib import is_library_file

FACTS = ("id", "reason", "type", "traceback", "url")  # the attributes that describe the task
# Exceptions that would have a special meaning where the client raises them: they end loops or cancel futures.
NOT_RAISED = ("StopIteration", "StopAsyncIteration", "BaseExceptionGroup")
MODULES_NOT_RAISED = ("asyncio", "concurrent", "queue", "_queue")
STATELESS = ("abc", "builtins", "typing", "collections.abc")  # modules whose classes are safe as further bases


def is_standard(cls: type) -> bool:
    module = sys.modules.get(cls.__module__)
    return cls.__module__ in sys.builtin_module_names or module is not None and is_library_file(module)


def is_own(cls: Optional[type]) -> bool:
    """Reports whether cls is an exception of the program or of a library, from which a TaskFailed may inherit."""
    if cls is None or not issubclass(cls, Exception) or is_standard(cls) or cls.__module__ == "pytasks":
        return False
    for base in cls.__mro__[:-1]:
        if base.__module__ == "pytasks" and base.__name__ in ("ClusterError", "TaskFailed"):
            return False  # the client would take it for an error of its own
        if base.__name__ in NOT_RAISED and (base.__name__, base.__module__) != ("BaseExceptionGroup", "builtins"):
            return False
        if is_standard(base) and (
            base.__module__.partition(".")[0] in MODULES_NOT_RAISED
            or not issubclass(base, BaseException) and base.__module__ not in STATELESS
        ):
            return False
    return True


def own_names(cls: type) -> list[str]:
    """Returns the names of those among a class and its bases that is_own accepts."""
    from .exact import names

    found = [names.name_of(base) for base in cls.__mro__ if is_own(base) and names.is_findable(base)]
    return [name for name in found if len(name) <= 200][:10]


def find_own(name: str) -> Optional[type]:
    from .exact import names

    cls = names.find(name)
    return cls if is_own(cls) else None


def slots_of(cls: type) -> Dict[str, Any]:
    """Returns the descriptors of the attributes that the own classes among cls and its bases keep outside __dict__."""
    return {
        name: slot for base in cls.__mro__ if not is_standard(base) for name, slot in vars(base).items()
        if isinstance(slot, types.MemberDescriptorType) and not name.startswith("__")
    }


def allocate(cls: Any, *args: object) -> Any:
    """Returns an instance of cls without calling a __new__ that is written in Python."""
    for base in cls.__mro__:
        new = vars(base).get("__new__")
        if isinstance(new, types.BuiltinFunctionType):
            try:
                return new(cls, *args)
            except TypeError:
                pass  # another base decides the layout
    raise TypeError("cannot create a %s" % cls.__name__)


def keep_shadowed(error: Any, own: Sequence[type], attributes: Dict[str, object]) -> None:
    """Sets error.shadowed to those attributes of the original error and its classes that TaskFailed has, too."""
    given = {name: value for cls in reversed(own) for name, value in vars(cls).items() if name in FACTS}
    given.update((name, attributes[name]) for name in FACTS if name in attributes)
    shadowed = vars(error)["shadowed"] = {}
    for name, value in given.items():
        try:
            shadowed[name] = value.__get__(error) if isinstance(value, property) else value
        except Exception:
            shadowed[name] = None  # it needs an attribute that did not travel


class Fact:
    """An attribute of TaskFailed. It keeps its meaning, and warns if the original error had one of the same name."""

    def __init__(self, name: str) -> None:
        self.name = name

    def __get__(self, error: Any, cls: Any = None) -> Any:
        if error is None:
            return self
        state = vars(error)
        if self.name in state.get("shadowed", ()):
            import warnings

            warnings.warn(
                "%s.%s describes the task. The value that the task's code gave it is in its shadowed[%r]"
                % (type(error).__name__, self.name, self.name), RuntimeWarning, stacklevel=2,
            )
        return state[self.name]

    def __set__(self, error: Any, value: object) -> None:
        vars(error)[self.name] = value


class LeftOut:
    """An attribute that did not travel. Without this, the caller might read the default of the class."""

    def __init__(self, name: str) -> None:
        self.name = name

    def __get__(self, error: Any, cls: Any = None) -> Any:
        if error is None:
            return self
        raise AttributeError(
            "%s.%s stayed on the cluster, because it is too large or not data" % (type(error).__name__, self.name)
        )


def namespace(left_out: Iterable[str]) -> Dict[str, Any]:
    """Returns the body of a class that inherits from TaskFailed and from own classes."""
    return {
        **{name: LeftOut(name) for name in left_out},
        **{name: Fact(name) for name in FACTS},
        "__setattr__": Exception.__setattr__,  # raising sets attributes, which a frozen dataclass refuses
    }
