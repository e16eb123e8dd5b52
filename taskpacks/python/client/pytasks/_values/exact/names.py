"""Names a class, and finds it again among the modules that are loaded."""

from __future__ import annotations

import sys


def name_of(cls: type) -> str:
    return "%s:%s" % (cls.__module__, cls.__qualname__)


def find(name: str) -> type | None:
    """Returns the class for a name from the other side, or None if this program has not loaded it."""
    from ..._base.module_names import module_for

    module, _, path = name.partition(":")
    return find_in(module_for(module), path) or find_moved(module, path)


def find_moved(module: str, path: str) -> type | None:
    """Finds a class of a private module of numpy or SciPy, which other versions have in a module beside it."""
    package, private, _ = module.partition("._")
    if not private or not package.startswith(("numpy.", "scipy.")):
        return None
    found = {find_in(scope, path) for name, scope in list(sys.modules.items()) if name.startswith(package + ".")}
    found.discard(None)
    return found.pop() if len(found) == 1 else None


def is_findable(cls: type) -> bool:
    """Reports whether the name of a class leads to it."""
    return find_in(sys.modules.get(cls.__module__), cls.__qualname__) is cls


def find_in(scope: object, path: str) -> type | None:
    """Follows a dotted path through classes. It reads namespaces directly, so that no __getattr__ imports anything."""
    for name in path.split("."):
        try:
            namespace = vars(scope) if isinstance(scope, type) else object.__getattribute__(scope, "__dict__")
        except AttributeError:
            return None
        scope = namespace.get(name)
        if not issubclass(type(scope), type):
            return None
    return scope if isinstance(scope, type) else None
