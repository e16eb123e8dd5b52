"""The interface of multiprocessing.Pool."""

from __future__ import annotations

import functools
import itertools
import operator
import queue
import sys
import threading
import warnings
import weakref
from typing import Any, Callable, Iterable, Iterator, List, Mapping, NoReturn, Optional, Set, Tuple, TypeVar

from . import sharing
from .display import name_of
from .pool_feeder import STABLE, Feeder
from .pool_results import AsyncResult, Callback, IMapIterator, MapResult, encoding_error, standard_error
from .session import Job, Session

T = TypeVar("T")
Arguments = Iterator[Tuple[Any, ...]]

RUN, CLOSE, TERMINATE = "RUN", "CLOSE", "TERMINATE"  # the states, as in multiprocessing.pool


class Pool:
    """A multiprocessing.Pool whose workers are on the cluster.

        with pytasks.Pool() as pool:
            results = pool.map(simulate, range(1000))

    processes limits how many calls run at once; by default, they may use the whole cluster. initializer runs in each
    worker before its first call. context is ignored. options are those of tasks, such as cpu, memory and gpu.

    Without a chunksize, the pool measures the calls, and combines short ones."""

    _state = TERMINATE  # if __init__ fails

    def __init__(
        self,
        processes: Optional[int] = None,
        initializer: Optional[Callable[..., object]] = None,
        initargs: Iterable[Any] = (),
        maxtasksperchild: Optional[int] = None,
        context: Any = None,
        **options: Any,
    ) -> None:
        if processes is not None and operator.index(processes) < 1:
            raise ValueError("Number of processes must be at least 1")
        if maxtasksperchild is not None and (not isinstance(maxtasksperchild, int) or maxtasksperchild < 1):
            raise ValueError("maxtasksperchild must be a positive int or None")
        if initializer is not None and not callable(initializer):
            raise TypeError("initializer must be a callable")
        self._session = Session(
            max_workers=None if processes is None else operator.index(processes),
            initializer=initializer, initargs=tuple(initargs), max_tasks_per_child=maxtasksperchild,
            options=options, breaks=False, wrap=encoding_error,
        )
        self._session.wait_at_exit = False
        self._session.tracker.inherited.read()  # a local Pool starts its processes now
        self._changed = threading.Condition(threading.RLock())  # guards the fields below
        self._open: Set[Any] = set()  # the results with calls that have not ended
        self._callbacks: Optional[queue.SimpleQueue[Optional[Callable[[], None]]]] = None
        self._callback_thread: Optional[threading.Thread] = None
        self._state = RUN

    @property
    def _processes(self) -> int:
        """How many calls can run at once. Libraries read this attribute of a pool to divide their work."""
        return self._session.slots()

    def apply(self, func: Callable[..., T], args: Iterable[Any] = (), kwds: Mapping[str, Any] = {}) -> T:
        """Returns func(*args, **kwds)."""
        result: T = self.apply_async(func, args, kwds).get()
        return result

    def apply_async(
        self, func: Callable[..., Any], args: Iterable[Any] = (), kwds: Mapping[str, Any] = {},
        callback: Callback = None, error_callback: Callback = None,
    ) -> AsyncResult:
        """Starts func(*args, **kwds). callback gets its result, or error_callback its exception."""
        result = self._add(AsyncResult(self, callback, error_callback))

        def done(future: Any) -> None:
            if not future.cancelled():
                error = future.exception()
                result._finish(error is None, future.result() if error is None else standard_error(error))

        try:
            future = self._session.submit(func, tuple(args), dict(kwds))
        except BaseException as err:
            result._finish(False, err)
            if not isinstance(err, Exception):
                raise
        else:
            future.add_done_callback(done)
        return result

    def map(self, func: Callable[[Any], T], iterable: Iterable[Any], chunksize: Optional[int] = None) -> List[T]:
        """Returns [func(item) for item in iterable]. If calls fail, it raises the exception of the first of them."""
        results: List[T] = self.map_async(func, iterable, chunksize).get()
        return results

    def starmap(
        self, func: Callable[..., T], iterable: Iterable[Iterable[Any]], chunksize: Optional[int] = None
    ) -> List[T]:
        """Returns [func(*item) for item in iterable]."""
        results: List[T] = self.starmap_async(func, iterable, chunksize).get()
        return results

    def map_async(
        self, func: Callable[[Any], Any], iterable: Iterable[Any], chunksize: Optional[int] = None,
        callback: Callback = None, error_callback: Callback = None,
    ) -> MapResult:
        """Starts a map. callback gets the list of results, or error_callback an exception."""
        return self._map(func, iterable, zip, chunksize, MapResult(self, callback, error_callback))

    def starmap_async(
        self, func: Callable[..., Any], iterable: Iterable[Iterable[Any]], chunksize: Optional[int] = None,
        callback: Callback = None, error_callback: Callback = None,
    ) -> MapResult:
        """Starts a starmap. callback gets the list of results, or error_callback an exception."""
        return self._map(func, iterable, as_tuples, chunksize, MapResult(self, callback, error_callback))

    def imap(self, func: Callable[[Any], Any], iterable: Iterable[Any], chunksize: Optional[int] = None) -> Any:
        """Returns an iterator over the results, in order. iterable may be endless. Unless chunksize is above 1, the
        iterator has the method next(timeout). With chunksize=1, no result waits for a later call of its chunk."""
        return self._imap(func, iterable, chunksize, ordered=True)

    def imap_unordered(
        self, func: Callable[[Any], Any], iterable: Iterable[Any], chunksize: Optional[int] = None
    ) -> Any:
        """Is like imap, but yields each result as soon as it is there."""
        return self._imap(func, iterable, chunksize, ordered=False)

    def close(self) -> None:
        """Refuses new calls. Those that were started continue."""
        with self._changed:
            if self._state == RUN:
                self._state = CLOSE
        self._forget(None)

    def terminate(self) -> None:
        """Cancels all calls, also those that are running. Their results never become ready."""
        with self._changed:
            self._state = TERMINATE
            unfinished, self._open = self._open, set()
        for result in unfinished:
            result._terminate()
        self._session.abort()
        self._forget(None)

    def join(self) -> None:
        """Waits for all calls and callbacks. Call close or terminate first."""
        if self._state == RUN:
            raise ValueError("Pool is still running")
        with self._changed:
            self._changed.wait_for(lambda: not self._open)
            thread = self._callback_thread
        self._session.join()
        if thread is not None and thread is not threading.current_thread():
            thread.join()

    def __enter__(self) -> Pool:
        self._check_running()
        return self

    def __exit__(self, *exception: object) -> None:
        self.terminate()

    def __del__(self, warn: Any = warnings.warn) -> None:
        if self._state == RUN:
            warn("unclosed running multiprocessing pool %r" % self, ResourceWarning, source=self)

    def __repr__(self) -> str:
        return "<pytasks.Pool state=%s>" % self._state

    def __reduce__(self) -> NoReturn:
        raise NotImplementedError("pool objects cannot be passed between processes or pickled")

    def _check_running(self) -> None:
        if self._state != RUN:
            raise ValueError("Pool not running")

    def _add(self, result: T) -> T:
        with self._changed:
            self._check_running()
            self._open.add(result)
        return result

    def _forget(self, result: Any) -> None:
        """Records that the calls of a result have ended. After the last ones of a closed pool, it ends the threads."""
        with self._changed:
            self._open.discard(result)
            if self._open or self._state == RUN:
                return
            if self._callbacks is not None:
                self._callbacks.put(None)
            self._changed.notify_all()
        self._session.close()

    def _call_back(self, function: Callable[[], None]) -> None:
        """Callbacks run one after the other, as programs expect, and a slow one does not hold up the calls."""
        with self._changed:
            if self._state == TERMINATE:
                return
            if self._callbacks is None:
                self._callbacks = queue.SimpleQueue()
                weakref.finalize(self, self._callbacks.put, None)
                self._callback_thread = start_thread("callbacks", run_callbacks, self._callbacks)
            self._callbacks.put(function)

    def _map(
        self, func: Callable[..., Any], iterable: Any, arguments: Callable[[Any], Arguments],
        chunksize: Optional[int], result: MapResult,
    ) -> MapResult:
        self._check_running()
        if not hasattr(iterable, "__len__"):
            iterable = list(iterable)
        if len(iterable) and check_chunksize(chunksize):
            result._chunksize = operator.index(chunksize or 1)
        else:
            chunksize = None
        job, error = None, None
        self._add(result)
        try:
            job = self._job_for(func, iterable, chunksize, result)
            job.add(arguments(iterable), stable=type(iterable) in STABLE)
        except BaseException as err:
            error = err
        result._set_length(job.count if job else 0, error)
        if error is not None and not isinstance(error, Exception):
            raise error
        return result

    def _job_for(self, func: Callable[..., Any], iterable: Any, chunksize: Optional[int], result: MapResult) -> Job:
        """If calls share an object that they may change, their results depend on the chunks. Then these are the ones of
        multiprocessing, as far as the number of processes is known."""
        session = self._session
        # Other iterables may be readable only once.
        shared = sharing.shared_by(zip(iterable)) if chunksize is None and type(iterable) in (list, tuple) else []
        if chunksize is not None or not len(iterable) or not shared and not sharing.has_state(func):
            return session.job(func, result._deliver, chunksize)
        size = 1 if session.never_chunks else -(-len(iterable) // (4 * session.slots()))
        job = session.job(func, result._deliver, size)
        job.joins_chunks = not session.never_chunks
        if session.never_chunks or session.dispatcher.max_workers is None:
            job.guesses_chunks, job.shared = True, shared
        return job

    def _imap(self, func: Callable[[Any], Any], iterable: Any, chunksize: Optional[int], ordered: bool) -> Any:
        self._check_running()
        size = check_chunksize(chunksize)
        results = IMapIterator(self, ordered)
        arguments: Callable[[Any], Arguments] = zip
        if size > 1:  # as in multiprocessing, an exception takes the place of its chunk, and ends the iteration
            job = self._session.job(run_chunk, results._deliver, 1, name_of(func))
            arguments = functools.partial(chunks, func, size)
        else:
            job = self._session.job(func, results._deliver, size or None, fresh=True)
        feeder = Feeder(job, self._add(results), self._session.slots, lambda: self._state != RUN)
        start_thread("imap", feeder.run, iterable, arguments)
        return (value for chunk in results for value in chunk) if size > 1 else results


def check_chunksize(chunksize: Optional[int]) -> int:
    """Returns chunksize, or 0 for None."""
    if chunksize is None:
        return 0
    if operator.index(chunksize) < 1:
        raise ValueError("Chunksize must be 1+, not %r" % chunksize)
    return operator.index(chunksize)


def as_tuples(items: Iterable[Iterable[Any]]) -> Arguments:
    return (tuple(item) for item in items)


def chunks(func: Callable[[Any], Any], size: int, items: Iterator[Any]) -> Arguments:
    """Yields the arguments of run_chunk."""
    while chunk := tuple(itertools.islice(items, size)):
        yield (func, *chunk)


def run_chunk(func: Callable[[Any], Any], *items: Any) -> List[Any]:
    return [func(item) for item in items]


def start_thread(name: str, function: Callable[..., None], *args: Any) -> threading.Thread:
    thread = threading.Thread(target=function, args=args, name="pytasks.Pool " + name, daemon=True)
    thread.start()
    return thread


def run_callbacks(callbacks: queue.SimpleQueue[Optional[Callable[[], None]]]) -> None:
    while function := callbacks.get():
        try:
            function()
        except BaseException:  # multiprocessing would print it, too, but then deliver no more results
            threading.excepthook(threading.ExceptHookArgs((*sys.exc_info(), threading.current_thread())))
        del function  # it keeps the pool alive


Pool.__module__ = "pytasks"
