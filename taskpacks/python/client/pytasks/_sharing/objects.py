"""The objects of multiprocessing that this process has given to calls."""

from __future__ import annotations

import functools
import itertools
import os
import pickle
import weakref
from typing import Any, NamedTuple

from .. import stored
from .._base import runtime
from .._program.values import is_shared_object

LEVEL = 6  # from this cluster level on, there are mailboxes
REMOTE = "pytasks._sharing.remote"  # the module of the stand-ins
LIBRARIES = ("multiprocessing", "multiprocess")
FORWARDED = (  # these classes and their subclasses have no memory that a worker could read without asking
    "managers.BaseProxy", "queues.Queue", "queues.SimpleQueue", "sharedctypes.Synchronized", "synchronize.Barrier",
    "synchronize.Condition", "synchronize.Event", "synchronize.SemLock",
)
BASES = frozenset(library + "." + name for library in LIBRARIES for name in FORWARDED)
SPECIAL = frozenset(  # the special methods that a stand-in takes over
    "__%s__" % name for name in
    "add contains delitem enter exit getitem iadd imul ior iter len mul next or reversed rmul ror setitem".split()
)


class Unshareable(pickle.PicklingError):
    """A local pool would share an object with its workers, and the cluster cannot. A pool raises this at once, because
    the program may wait for the object instead of a result."""


class Handle(NamedTuple):
    """What a worker needs to stand in for an object. Stored tasks have its fields."""

    mailbox: str
    number: int
    module: str  # of its class, or of the nearest base that the library has
    name: str
    methods: tuple[str, ...]


class Registry:
    """It keeps no object alive: the Store of a pool does that."""

    def __init__(self) -> None:
        self.mailbox, self.numbers = os.urandom(16).hex(), itertools.count(1)
        self.objects: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()  # by number
        self.handles: dict[int, Handle] = {}  # by the id of the object

    def add(self, obj: Any) -> Handle:
        if id(obj) not in self.handles:
            cls = next(filter(is_library_class, type(obj).__mro__), type(obj))
            names = [name for name in dir(type(obj)) if not name.startswith("_") or name in SPECIAL]
            methods = {name for name in names if callable(getattr(type(obj), name))}
            if "__enter__" in methods and hasattr(obj, "acquire"):  # locks keep these in their instances
                methods |= {"acquire", "release"}
            handle = Handle(self.mailbox, next(self.numbers), cls.__module__, cls.__name__, tuple(sorted(methods)))
            self.objects[handle.number] = obj
            weakref.finalize(obj, functools.partial(self.handles.pop, id(obj), None)).atexit = False
            self.handles.setdefault(id(obj), handle)
        return self.handles[id(obj)]


registry = Registry()
kinds: weakref.WeakKeyDictionary[type, bool] = weakref.WeakKeyDictionary()  # whether instances may connect processes


def is_library_class(cls: type) -> bool:
    return str(cls.__module__).partition(".")[0] in LIBRARIES and cls.__name__.isidentifier()


def is_shareable(obj: Any) -> bool:
    """Reports whether operations on an object can travel to it. It may be a stand-in itself, if a call has a pool."""
    names = ["%s.%s" % (cls.__module__, cls.__name__) for cls in type(obj).__mro__]
    is_raw_value = "_ctypes._SimpleCData" in names and is_shared_object(obj)
    return is_raw_value or type(obj).__module__ == REMOTE or not BASES.isdisjoint(names)


def reduce(obj: Any) -> Any:
    """Is a pickling.Inspect. It returns None for an object that does not connect processes."""
    cls = type(obj)
    if cls not in kinds:  # ctypes has the same classes for shared and private memory
        kinds[cls] = hasattr(cls, "_b_base_") or cls.__name__ == "mmap" or is_shared_object(obj)
    if not kinds[cls] or not is_shared_object(obj):
        return None
    if not is_shareable(obj):
        raise Unshareable(
            "a %s of multiprocessing connects the processes of one machine, so it cannot go to the cluster: use a"
            " Queue, a Value or a Manager, or return the results" % cls.__name__
        )
    return stored.find("attach"), tuple(registry.add(obj))


def forget_all() -> None:
    """A forked child must not answer for its parent."""
    global registry
    registry = Registry()


runtime.register_at_fork(after_in_child=forget_all)
