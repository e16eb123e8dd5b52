"""Gives each Pool and ProcessPoolExecutor a twin on the cluster, which gets the calls of its methods."""

from __future__ import annotations

import contextlib
import contextvars
import functools
import gc
import inspect
import itertools
import multiprocessing
import sys
import threading
import weakref
from typing import Any, Callable, Sequence

from .._base import patches
from .._base.notices import tell
from .._base.signature import signature
from .._executor.executor import Executor
from .._executor.pool import Pool
from .._program.reach import Reach, read_code
from .._sharing.objects import is_shareable
from .._source.sources import is_tracked
from . import settings
from .obstacles import has_queue, note_pickles, obstacle_to, refuse_shared_memory
from .snapshot import Snapshot, digest

MODULES = ("multiprocessing.pool", "multiprocess.pool", "concurrent.futures.process")
SAMPLE = 20  # how many of the first calls are looked at
SERVES_AFTER = 2.0  # an initializer with a queue is taken for the work itself if no call comes in so many seconds
POOL_CALLS = ("apply_async", "map", "map_async", "starmap", "starmap_async", "imap", "imap_unordered")
POOL_OTHERS = ("close", "terminate", "join", "_check_running", "__del__")
EXECUTOR_CALLS = ("submit", "map")
EXECUTOR_OTHERS = ("shutdown", "terminate_workers", "kill_workers", "__exit__")
ATTRIBUTES = ("_processes", "_state", "_pool", "_max_workers", "_broken")  # the private ones that a twin has, too

NEWER = "calls get your current %s, while a local worker would have the value from %s, so results may differ"

stays_local = contextvars.ContextVar("pytasks_stays_local", default=False)  # new pools are parts of a local one


class Twin:
    """The state of one pool of the program."""

    def __init__(
        self, pool: Any, remote: Any, start_locally: Callable[[Any], object], size: int | None, context: Any
    ) -> None:
        self.pool, self.remote, self.start_locally, self.size = weakref.ref(pool), remote, start_locally, size
        self.lock = threading.RLock()
        self.is_decided = False  # it has sent a call, has ended, or has become local
        self.session = remote._session
        self.session.store.check = refuse_shared_memory
        self.forks = context.get_start_method() == "fork"
        self.snapshot = Snapshot() if self.forks and isinstance(remote, Pool) else None  # an executor forks later
        self.initargs = digest(self.session.tracker.unsent) if isinstance(remote, Pool) else b""
        self.checked: set[object] = set()  # the variables that local calls have read
        self.digests: dict[tuple[str, str], bytes] = {}  # of the variables, at the first call that has had each
        settings.note(0, "pool")

    def check_variables(self) -> None:
        """Names the global variables of which calls get a newer value than local workers would have."""
        tracker, code = self.session.tracker, self.session.tracker.initializer_code
        replaced = set(code.co_names) - {chain[0] for chain in read_code(code)[0]} if code else ()  # in each worker
        for key, variable in list(tracker.program.sent.items()) if tracker.code else ():
            reading, is_first = tracker.variables.get(key), key not in self.digests
            if reading is None or is_shareable(reading.original):
                continue
            is_newer = reading.digest != self.digests.setdefault(key, reading.digest)
            if is_first and self.forks:
                is_newer = not reading.is_fixed and ((then := self.snapshot) is None or then.differs(variable))
            elif is_first:
                is_newer = tracker.program.origins.is_changed(variable, tracker.program.reach.lines())
            if is_newer and variable.name not in replaced:
                tell(NEWER % (variable.path[0], "the start of the pool" if self.forks else "its own import"))

    def check_late_fork(self, values: list[Any]) -> None:
        """Does the same for a Pool that stays local, because it has forked only at its first call."""
        with self.lock:
            (reach := Reach(is_tracked)).add([*values, *(self.session.tracker.unsent or ())] if self.snapshot else [])
            for key, variable in reach.variables.items():
                if key not in self.checked and (then := self.snapshot) and then.differs(variable):
                    tell(NEWER % (variable.path[0], "the start of the pool"))
            self.checked.update(reach.variables)

    def serve_locally(self) -> None:
        why = "it has got no call in %g s, so its initializer may be meant to serve a queue" % SERVES_AFTER
        with contextlib.suppress(RuntimeError):  # the first workers have done all the work, and the program ends
            self.decide(lambda: why)

    def decide(self, find_obstacle: Callable[[], str]) -> bool:
        """Reports whether the pool is on the cluster. The first call decides that."""
        with self.lock:
            pool = self.pool()
            if not self.is_decided and pool is not None:
                if self.initargs and self.initargs != digest(self.session.tracker.unsent):
                    tell(NEWER % ("initargs", "the start of the pool"))
                why, self.is_decided = find_obstacle(), True
                if not why:
                    self.snapshot = self.snapshot or (Snapshot() if self.forks else None)
                    settings.begin(self.session, self.size)
                    return True
                run_locally(why)
                self.remote.terminate() if isinstance(self.remote, Pool) else self.remote.shutdown()
                self.remote = None
                self.start_locally(pool)
            return self.remote is not None


def run_locally(why: str) -> None:
    tell("a pool runs on this machine, because " + why)
    settings.note(0, "local")


def arguments_of(pool: Any, args: Any, kwargs: Any) -> dict[str, Any]:
    """Returns the arguments of a constructor by name, without those that are None."""
    given = signature(getattr(base_of(pool), "__init__")).bind(pool, *args, **kwargs).arguments
    return {name: value for name, value in given.items() if value is not None and name != "self"}


def base_of(pool: Any) -> type:
    """Returns the library's class."""
    return next(cls for cls in type(pool).__mro__ if cls.__module__ in MODULES)


def start_pool(original: Callable[..., None], pool: Any, args: Any, kwargs: Any) -> None:
    """Takes the place of Pool.__init__."""
    if stays_local.get():
        return original(pool, *args, **kwargs)
    adapt(base_of(pool), POOL_CALLS, POOL_OTHERS)
    given = arguments_of(pool, args, kwargs)
    size = settings.size_for(given.pop("processes", None))
    remote = Pool(size, **given, **settings.chosen.options)
    library = sys.modules[base_of(pool).__module__]
    remote._timeout_error, pool._ctx = library.TimeoutError, given.get("context") or library.get_context()
    twin = vars(pool)["_pytasks"] = Twin(pool, remote, lambda pool: original(pool, *args, **kwargs), size, pool._ctx)
    if twin.session.tracker.unsent and has_queue(twin.session.tracker.unsent):
        timer = threading.Timer(SERVES_AFTER, twin.serve_locally)
        timer.daemon = True
        timer.start()


def start_executor(original: Callable[..., None], pool: Any, args: Any, kwargs: Any) -> None:
    """Takes the place of ProcessPoolExecutor.__init__."""
    adapt(base_of(pool), EXECUTOR_CALLS, EXECUTOR_OTHERS)
    given = arguments_of(pool, args, kwargs)
    size = settings.size_for(given.pop("max_workers", None))
    remote = Executor(size, **given, **settings.chosen.options)
    context = given.get("mp_context") or multiprocessing.get_context()  # as in the library, this fixes the start method
    vars(pool)["_pytasks"] = Twin(pool, remote, lambda pool: original(pool, *args, **kwargs), size, context)


@functools.lru_cache(maxsize=None)
def adapt(cls: type, calls: tuple[str, ...], others: tuple[str, ...]) -> None:
    """Makes the methods of a library's class ask for the twin. Pools of threads have none."""
    for name in calls:
        patches.wrap(cls, name, send, name)
    for name in others:
        patches.wrap(cls, name, forward, name)
    patches.replace(cls, "__getattr__", attribute_of)


def twin_of(pool: Any) -> Twin | None:
    twin: Twin | None = vars(pool).get("_pytasks")
    if twin is None:
        return None
    with twin.lock:  # another thread may be making it local
        return twin if twin.remote is not None else None


def send(name: str, original: Any, pool: Any, /, *args: Any, **kwargs: Any) -> Any:
    twin = vars(pool).get("_pytasks")
    # The map of a subclass must go through its own submit.
    if twin is None or name == "map" and has_own_submit(pool):
        return original(pool, *args, **kwargs)
    if isinstance(twin.remote, Pool) and name.startswith(("map", "starmap")):  # these read all items at once anyway
        args = (args[0], list(args[1]), *args[2:]) if len(args) > 1 and not hasattr(args[1], "__len__") else args
    session, values = twin.session, first_values(name, args, kwargs)
    if twin.remote is not None:
        note_pickles(session, [*values, session.tracker.unsent])
    if not twin.decide(lambda: obstacle_to(session, values)):
        twin.check_late_fork(values)
        return original(pool, *args, **kwargs)
    if name.startswith("imap"):  # it reads the variables only later, in a thread
        with contextlib.suppress(Exception):  # that gets the same error
            session.code_for(session.dump_call(values[:1])[0].named)
    result = getattr(twin.remote, name)(*args, **kwargs)
    with twin.lock:
        twin.check_variables()
    return result


def has_own_submit(pool: Any) -> bool:
    library = getattr(base_of(pool), "submit", None)
    return library is not None and getattr(pool.submit, "__func__", None) is not library


def first_values(name: str, args: Sequence[Any], kwargs: dict[str, Any]) -> list[Any]:
    """Returns the function and the first arguments of a call of a method. It reads no iterator, which may block."""
    values = [*args, *(value for key, value in kwargs.items() if name == "submit" or "callback" not in key)]
    if name in ("submit", "apply_async"):
        return values if name == "submit" else values[:3]
    found = values[:1]
    for iterable in values[1:]:
        if type(iterable) is itertools.repeat:
            found += [part for part in gc.get_referents(iterable) if part is not itertools.repeat]
        elif issubclass(type(iterable), (list, tuple, set, frozenset, dict, type({}.values()), type({}.items()))):
            found += itertools.islice(iterable, SAMPLE)
    return found


def forward(name: str, original: Any, pool: Any, /, *args: Any, **kwargs: Any) -> Any:
    twin = twin_of(pool)
    if name in ("close", "terminate", "shutdown") and "_pytasks" in vars(pool):
        pool._pytasks.snapshot = None
    if twin is not None and name == "close" and twin.session.tracker.unsent:
        twin.decide(lambda: "it has an initializer and no calls, and the cluster starts workers only for calls")
    if twin is None or twin.remote is None:
        return None if name == "__del__" and "_state" not in vars(pool) else original(pool, *args, **kwargs)
    if name == "__del__":  # the twin warns if it is not closed
        return None
    with twin.lock:
        twin.is_decided = twin.is_decided or name not in ("_check_running", "join")
    if name == "__exit__" and not isinstance(args[1], KeyboardInterrupt):  # a subclass may have its own shutdown
        return original(pool, *args, **kwargs)
    return getattr(twin.remote, name)(*args, **kwargs)


def attribute_of(pool: Any, name: str) -> Any:
    """Is __getattr__. Only the library's constructor would have set the private attributes."""
    twin = twin_of(pool)
    if twin is not None and name == "_pool" and isinstance(twin.remote, Pool):
        return vars(twin).setdefault("workers", [Worker() for _ in range(twin.remote._processes)])
    if twin is not None and name == "_processes" and isinstance(twin.remote, Executor):
        return {}
    if twin is not None and name in ATTRIBUTES:
        return getattr(twin.remote, name)
    if twin is not None and is_set_by_constructor(pool, name):
        if not twin.decide(lambda: "the program uses its private attribute " + name):
            return getattr(pool, name)
        raise AttributeError("a pool on the cluster has no %s; run this program without pytasks spread" % name)
    raise AttributeError("%r object has no attribute %r" % (type(pool).__name__, name))


def is_set_by_constructor(pool: Any, name: str) -> bool:
    members = vars(base_of(pool))
    methods = [inspect.unwrap(members[method]) for method in ("__init__", "_setup_queues") if method in members]
    return name.startswith("_") and any(name in method.__code__.co_names for method in methods)


class Worker:
    """Stands for a process in Pool._pool, which programs watch for crashes. The twin raises an error instead."""

    pid = exitcode = None

    def is_alive(self) -> bool:
        return True
