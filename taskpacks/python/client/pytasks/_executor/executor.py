"""The interface of concurrent.futures."""

from __future__ import annotations

import concurrent.futures
import itertools
import operator
import sys
import threading
import time
import weakref
from typing import Any, Callable, Dict, Iterable, Iterator, List, Optional, Tuple, TypeVar

from .._api.map import size_of
from .._base import interruptible
from .._base.errors import TaskStopped
from .session import Job, Session

T = TypeVar("T")
STABLE: Tuple[type, ...] = (  # iterating runs no code of a program
    list, tuple, range, str, bytes, set, frozenset, dict, type({}.keys()), type({}.values()), type({}.items()),
    itertools.repeat,
)


class Executor(concurrent.futures.Executor):
    """Runs calls on the cluster. It replaces concurrent.futures.ProcessPoolExecutor, and has the same interface.

        with pytasks.Executor(cpu=2, memory="4GB") as pool:
            results = list(pool.map(simulate, seeds))

    At most max_workers calls run at once; by default, as many as the cluster has room for. mp_context has no effect.
    options are those of tasks, such as cpu, memory, gpu, where, timeout and max_attempts. With environment="local", the
    calls get the packages of this machine. With run="name", a program that starts again gets the results that exist.
    secrets names the variables from `pytasks var set` that the workers get. With keep_workers=True, the next start of
    the program takes over the idle workers, with everything that they have in memory."""

    def __init__(
        self, max_workers: Optional[int] = None, mp_context: object = None,
        initializer: Optional[Callable[..., object]] = None, initargs: Iterable[Any] = (), *,
        max_tasks_per_child: Optional[int] = None, **options: Any,
    ) -> None:
        self._session = Session(max_workers, initializer, initargs, max_tasks_per_child, options)

    @property
    def _max_workers(self) -> int:
        """Libraries such as Dask read this attribute of the standard executors."""
        return self._session.slots()

    @property
    def _broken(self) -> bool:
        return self._session.broken is not None

    def submit(  # type: ignore[override]  # the stubs of Python 3.8 allow fn as a keyword
        self, fn: Callable[..., T], /, *args: Any, **kwargs: Any
    ) -> concurrent.futures.Future[T]:
        """Starts fn(*args, **kwargs), with the arguments as they are now, and returns a Future. A future of an
        Executor or a @task among the arguments stands for its result."""
        return self._session.submit(fn, args, kwargs)

    def map(
        self, fn: Callable[..., T], *iterables: Iterable[Any], timeout: Optional[float] = None,
        chunksize: Optional[int] = None, buffersize: Optional[int] = None,
    ) -> Iterator[T]:
        """Is like the built-in map, but the calls start at once. chunksize is how many of them share a task; by default
        it follows how long they take. With buffersize, only so many chunks are ahead of the result that you read.
        After timeout seconds from now, the iterator raises TimeoutError instead of waiting."""
        if chunksize is not None and operator.index(chunksize) < 1:
            raise ValueError("chunksize must be >= 1.")
        if buffersize is not None and not isinstance(buffersize, int):
            raise TypeError("buffersize must be an integer or None")
        if buffersize is not None and buffersize < 1:
            raise ValueError("buffersize must be None or > 0")
        end = None if timeout is None else time.monotonic() + timeout
        items, results = zip(*iterables), Results()
        sizes = [size_of(iterable) for iterable in iterables if type(iterable) is not itertools.repeat]
        total = None if None in sizes else min(filter(None, sizes), default=None)
        job = self._session.job(fn, results.deliver, chunksize, fresh=chunksize in (None, 1), total=total)
        array = getattr(sys.modules.get("numpy"), "ndarray", None)
        tensor = getattr(sys.modules.get("torch"), "Tensor", None)
        stable = all(type(iterable) in STABLE or type(iterable) in (array, tensor) for iterable in iterables)
        if buffersize is None:
            try:
                job.add(items, stable)
            finally:
                job.end_plan()
            return results.read(job, end, lambda: None)
        size, executor = chunksize or 1, weakref.ref(self)
        weakref.finalize(job, job.run.end_plan, job.plan, False).atexit = False  # nobody may read the results
        job.add(itertools.islice(items, buffersize * size), stable)

        def refill() -> None:
            if results.position % size == 0 and executor() is not None:
                for first in itertools.islice(items, 1):
                    job.session.check_open()
                    job.add(itertools.chain([first], itertools.islice(items, size - 1)))

        return results.read(job, end, refill)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Refuses new calls. With wait, it returns when all calls are done. cancel_futures cancels those that have not
        started."""
        self._session.close(cancel_futures)
        if wait:
            self._session.join()

    def terminate_workers(self) -> None:
        """Shuts down without waiting. Running calls are stopped and get a BrokenProcessPool; the others are
        cancelled."""
        self._session.abort()

    def kill_workers(self) -> None:
        """Is the same as terminate_workers: a node kills the code that does not stop."""
        self._session.abort()

    def __exit__(self, kind: Any, error: Optional[BaseException], traceback: Any) -> None:
        if isinstance(error, (KeyboardInterrupt, TaskStopped)):  # it would have reached local workers, too
            self._session.abort()
        else:
            self.shutdown()


class Results:
    """The outcomes of a map, which arrive in any order."""

    def __init__(self) -> None:
        self.changed = threading.Condition()
        self.arrived: Dict[int, Tuple[List[Any], Dict[int, BaseException]]] = {}  # by the number of the first call
        self.position = 0  # the number of the next call to read

    def deliver(self, start: int, values: List[Any], errors: Dict[int, BaseException]) -> None:
        with self.changed:
            self.arrived[start] = values, errors
            if start == self.position:
                self.changed.notify_all()

    def read(self, job: Job, end: Optional[float], refill: Callable[[], None]) -> Iterator[Any]:
        """Yields the results in order. It keeps no reference to one that it has yielded."""
        try:
            while self.position < job.count:
                refill()
                timeout = None if end is None else max(0, end - time.monotonic())
                if not interruptible.wait_for(self.changed, lambda: self.position in self.arrived, timeout):
                    raise concurrent.futures.TimeoutError()
                values, errors = self.arrived.pop(self.position)
                values.reverse()
                for index in range(len(values)):
                    if index:
                        refill()
                    if index in errors:
                        raise errors.pop(index)
                    self.position += 1
                    yield values.pop()
        finally:
            job.cancel(self.position < job.count)


Executor.__module__ = "pytasks"
