"""All changes to the standard library go through this module. node/test/patches lists them for each kind of process.

A function has one wrapper, however many hooks it has. A hook gets the next one, or the original, before the arguments
of the call. The hook that was added last runs first.

Commands get this file without the rest of the package, so it imports none of ours: see cache.go."""

from __future__ import annotations

import os
import sys
from _functools import partial  # type: ignore[import]  # importing functools would slow down the start of a worker

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import FrameType
    from typing import Any, Callable

REMOVED = object()
replaced: dict[tuple[int, str], Patch] = {}  # by the id of the owner, and the name
added: list[object] = []  # the import finders and audit hooks
hook_codes: dict[int, object] = {}  # the code of the wrappers and hooks, by its id


class Patch:
    """An attribute of a module, a class or an instance, and what it has become."""

    def __init__(self, owner: Any, name: str, value: Any, original: Any = None) -> None:
        self.owner, self.name, self.value = owner, name, value
        self.hooks: list[Callable[..., Any]] = []  # in the order in which they run
        self.call = original  # runs them, and then the original

    def add(self, hook: Callable[..., Any], first: tuple[Any, ...]) -> None:
        hook_codes[id(hook.__code__)] = hook.__code__
        self.hooks.insert(0, hook)
        self.call = partial(hook, *first, self.call)
        if isinstance(self.value, Wrapper):
            setattr(type(self.value), "__call__", staticmethod(self.call))

    def apply(self) -> None:
        delattr(self.owner, self.name) if self.value is REMOVED else setattr(self.owner, self.name, self.value)
        replaced[id(self.owner), self.name] = self


class Wrapper:
    """Stands for a function. Like a built-in one, it does not become a method where a class has it as an attribute.
    Each has a class of its own, whose __call__ is the first hook. So it adds no frame to tracebacks and warnings."""

    __name__: str
    __wrapped__: Any

    def __reduce__(self) -> str:
        return self.__name__

    def __repr__(self) -> str:
        return repr(self.__wrapped__)


def replace(owner: Any, name: str, value: Any) -> None:
    """Sets an attribute, or deletes it if the value is REMOVED. For functions, prefer wrap."""
    Patch(owner, name, value).apply()


def wrap(owner: Any, name: str, hook: Callable[..., Any], *first: Any) -> None:
    """Makes calls of a function go to hook(*first, original, ...), if this version of its library has the function."""
    original, patch = getattr(owner, name, None), replaced.get((id(owner), name))
    if owner is None or original is None:
        return
    if patch is not None and patch.hooks and patch.value is original:  # otherwise, the program has wrapped it, too
        return patch.add(hook, first)
    patch = new_wrapper(owner, name, original)
    patch.add(hook, first)
    patch.apply()
    for functions in os.supports_fd, os.supports_dir_fd, os.supports_follow_symlinks, os.supports_effective_ids:
        if owner is os and original in functions:
            functions.add(patch.value)
    accessor = getattr(sys.modules.get("pathlib"), "_NormalAccessor", None)  # before 3.11, it keeps the originals
    for alias, function in list(vars(accessor).items()) if accessor else ():
        if function is original:
            replace(accessor, alias, patch.value)


def wrap_on_import(module: str, path: str, hook: Callable[..., Any], *first: Any) -> None:
    """Wraps a function of a module, or a method such as "Popen.wait", now or as soon as the module is imported."""
    cls, _, name = path.rpartition(".")
    after_import(module, lambda found: wrap(getattr(found, cls, None) if cls else found, name, hook, *first))


def new_wrapper(owner: Any, name: str, original: Any) -> Patch:
    def method(*args: Any, **kwargs: Any) -> Any:
        return patch.call(*args, **kwargs)

    hook_codes[id(method.__code__)] = method.__code__
    wrapper: Any = method if isinstance(owner, type) else type("Wrapper", (Wrapper,), {})()
    wrapper.__wrapped__, wrapper.__name__, wrapper.__doc__ = original, name, original.__doc__
    wrapper.__qualname__ = owner.__qualname__ + "." + name if wrapper is method else name  # pickle looks for it there
    wrapper.__module__ = owner.__name__ if isinstance(owner, type(os)) else getattr(owner, "__module__", None)
    patch = Patch(owner, name, wrapper, original)
    return patch


def unwrap(owner: Any, name: str) -> None:
    """Removes the wrapper from a module or an instance, unless the program has put something else in its place."""
    patch = replaced.pop((id(owner), name), None)
    if patch is not None and vars(owner).get(name) is patch.value:
        setattr(owner, name, patch.value.__wrapped__) if isinstance(owner, type(os)) else delattr(owner, name)


def caller() -> FrameType:
    """Returns the frame that has called the function whose hook is running."""
    frame = sys._getframe(1)
    while frame.f_back is not None and id(frame.f_code) not in hook_codes:
        frame = frame.f_back
    while frame.f_back is not None and id(frame.f_code) in hook_codes:
        frame = frame.f_back
    return frame


def add_finder(finder: Any, before: Any = None) -> None:
    sys.meta_path.insert(len(sys.meta_path) if before is None else sys.meta_path.index(before), finder)
    added.append(finder)


def add_audit_hook(hook: Callable[[str, Any], None]) -> None:
    sys.addaudithook(hook)
    added.append(hook)


class Finder:
    """Adapts a module when the code imports it. Importing it here would slow down every start."""

    def __init__(self) -> None:
        self.waiting: dict[str, Callable[[Any], None]] = {}

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        adapt = self.waiting.pop(name, None)  # so that the loop below passes this finder
        if adapt is None:
            return None
        try:
            finders = [finder for finder in sys.meta_path if hasattr(finder, "find_spec")]
            spec: Any = next(filter(None, (finder.find_spec(name, path, target) for finder in finders)), None)
        finally:
            self.waiting[name] = adapt
        if spec is not None and hasattr(spec.loader, "path"):  # then the loader is for this module alone
            run, then = spec.loader.exec_module, adapt

            def exec_module(module: Any) -> None:
                run(module)
                then(module)

            spec.loader.exec_module = exec_module
        return spec


FINDER = Finder()


def after_import(name: str, adapt: Callable[[Any], None]) -> None:
    """Calls adapt with a module, now or as soon as it is imported."""
    if name in sys.modules:
        return adapt(sys.modules[name])
    if not FINDER.waiting:
        add_finder(FINDER, before=sys.meta_path[0])
    earlier = FINDER.waiting.get(name)

    def adapt_both(module: Any) -> None:
        if earlier is not None:
            earlier(module)
        adapt(module)

    FINDER.waiting[name] = adapt_both
