"""The interface of multiprocessing.Pool."""

from __future__ import annotations

import collections
import functools
import itertools
import multiprocessing
import multiprocessing.pool
import operator
import queue
import sys
import threading
import time
import warnings
import weakref
from typing import (
    Any, Callable, Deque, Dict, Iterable, Iterator, List, Mapping, NoReturn, Optional, Set, Tuple, TypeVar,
)

from .._api.map import size_of
from .._sharing.objects import Unshareable
from .display import name_of, note_failed
from .session import Job, Session, groups
from .store import has_state, shared_by

STABLE_CHUNKS = 256  # of a map in a named run, at most

T = TypeVar("T")
Arguments = Iterator[Tuple[Any, ...]]
Callback = Optional[Callable[[Any], object]]
Errors = Dict[int, BaseException]

RUN, CLOSE, TERMINATE = "RUN", "CLOSE", "TERMINATE"  # the states, as in multiprocessing.pool


class Pool:
    """A multiprocessing.Pool whose workers are on the cluster.

        with pytasks.Pool() as pool:
            results = pool.map(simulate, range(1000))

    processes limits how many calls run at once; by default, they may use the whole cluster. initializer runs in each
    worker before its first call. context is ignored. options are those of tasks, such as cpu, memory and gpu.

    Without a chunksize, the pool measures the calls, and combines short ones."""

    __module__ = "pytasks"
    _state = TERMINATE  # if __init__ fails
    _timeout_error: type = multiprocessing.TimeoutError  # the library multiprocess has its own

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
        self._session.dispatcher.wait_at_exit = False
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
            if not isinstance(err, Exception) or isinstance(err, Unshareable):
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
            job.fails_as_one = True
            job.add(arguments(iterable), stable=type(iterable) in STABLE)
        except BaseException as err:
            error = err
        if job is not None:
            job.end_plan(error is None)
        result._set_length(job.count if job else 0, error)
        if error is not None and not isinstance(error, Exception) or isinstance(error, Unshareable):
            raise error
        return result

    def _job_for(self, func: Callable[..., Any], iterable: Any, chunksize: Optional[int], result: MapResult) -> Job:
        """If calls share an object that they may change, their results depend on the chunks. Then these are the ones of
        multiprocessing, as far as the number of processes is known."""
        session = self._session
        # Other iterables may be readable only once.
        shared = shared_by(zip(iterable)) if chunksize is None and type(iterable) in (list, tuple) else []
        if chunksize is not None or not len(iterable) or not shared and not has_state(func):
            return session.job(func, result._deliver, chunksize, total=len(iterable))
        size = 1 if session.never_chunks else -(-len(iterable) // (4 * session.slots()))
        if not session.never_chunks and session.dispatcher.max_workers is None and session.can_resume():
            size = 1 << (len(iterable) // STABLE_CHUNKS).bit_length()  # the next start may find other nodes
        job = session.job(func, result._deliver, size, total=len(iterable))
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
            job = self._session.job(run_chunk, results._deliver, 1, name_of(func), total=size_of(iterable))
            job.holds_chunks = True
            arguments = functools.partial(chunks, func, size)
        else:
            job = self._session.job(func, results._deliver, size or None, fresh=True, total=size_of(iterable))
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
    return ((func, *chunk) for chunk in groups(items, size))


def run_chunk(func: Callable[[Any], Any], *items: Any) -> List[Any]:
    results: List[Any] = []
    try:
        for item in items:
            results.append(func(item))
    except BaseException:
        note_failed(len(results), func, [item])
        raise
    return results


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


# ---- What the methods of a Pool return ----


class Shown(str):
    """The repr of a value that has stayed on the worker."""

    def __repr__(self) -> str:
        return str(self)


def encoding_error(error: BaseException, stage: str, preview: str) -> BaseException:
    """Returns the exception that multiprocessing has for an error of pickle."""
    if stage != "result":
        return error
    wrapped: BaseException = getattr(multiprocessing.pool, "MaybeEncodingError")(error, Shown(preview))
    wrapped.__cause__ = error.__cause__
    return wrapped


def standard_error(error: BaseException) -> BaseException:
    """Returns the exception that multiprocessing has for an error of a call."""
    traceback = getattr(error.__cause__, "tb", None)
    if not isinstance(traceback, str):
        return error
    if not isinstance(error, Exception):  # it would end the program, as if it were the caller's own
        error = multiprocessing.ProcessError("the call has raised %r in its worker" % error)
    error.__cause__ = getattr(multiprocessing.pool, "RemoteTraceback")(traceback)
    return error


def raise_unfinished(is_terminated: bool, timeout: Optional[float], timeout_error: type) -> NoReturn:
    """Ends a wait without a result. After terminate, multiprocessing would wait for ever if there is no timeout."""
    if is_terminated and timeout is None:
        raise multiprocessing.ProcessError(
            "the pool was terminated before this call had finished: get the results inside the with block, or call "
            "close and join first"
        )
    raise timeout_error


class AsyncResult(multiprocessing.pool.AsyncResult):  # type: ignore[type-arg]  # Python 3.8 cannot subscript it
    """The result of apply_async."""

    def __init__(self, pool: Pool, callback: Callback, error_callback: Callback) -> None:
        self._pool: Optional[Pool] = pool  # keeps the pool alive until the calls have ended
        self._callback, self._error_callback, self._timeout_error = callback, error_callback, pool._timeout_error
        self._ended = threading.Event()  # it is ready, or never will be
        self._is_ready = self._success = False
        self._value: Any = None

    def ready(self) -> bool:
        """Reports whether the calls and their callback have finished."""
        return self._is_ready

    def successful(self) -> bool:
        """Reports whether no call has raised an exception. Raises ValueError if the result is not ready."""
        if not self._is_ready:
            raise ValueError("%r not ready" % self)
        return self._success

    def wait(self, timeout: Optional[float] = None) -> None:
        """Waits until the result is ready, for at most timeout seconds."""
        self._ended.wait(timeout)

    def get(self, timeout: Optional[float] = None) -> Any:
        """Returns the result or raises the call's exception. After timeout seconds, it raises
        multiprocessing.TimeoutError."""
        has_ended = self._ended.wait(timeout)
        if not self._is_ready:
            raise_unfinished(has_ended, timeout, self._timeout_error)
        if not self._success:
            raise self._value
        return self._value

    def _finish(self, success: bool, value: Any) -> None:
        owner, callback = self._pool, self._callback if success else self._error_callback
        if owner is None:
            return
        pool = owner

        def settle() -> None:
            self._success, self._value, self._is_ready, self._pool = success, value, True, None
            self._ended.set()
            pool._forget(self)

        def call_back() -> None:
            if callback is not None and self._pool is not None:
                self._pool = None  # the callback may terminate the pool, and this result still counts
                try:
                    callback(value)
                finally:
                    settle()

        if callback is None:
            settle()
        else:
            pool._call_back(call_back)

    def _terminate(self) -> None:
        if self._pool is not None:
            self._pool = None
            self._ended.set()


class MapResult(AsyncResult):
    """The result of map_async. As in multiprocessing, it is ready when all calls have ended, even if one has failed."""

    def __init__(self, pool: Pool, callback: Callback, error_callback: Callback) -> None:
        super().__init__(pool, callback, error_callback)
        self._lock = threading.Lock()
        self._parts: Dict[int, List[Any]] = {}  # by the index of their first value
        self._errors: Errors = {}
        self._delivered = 0
        self._length: Optional[int] = None  # None until all calls are known
        self._chunksize = 1

    @property
    def _number_left(self) -> int:
        """The number of chunks that have not ended. Many programs read it to show their progress."""
        return -(-((self._length or 0) - self._delivered) // self._chunksize)

    def _deliver(self, start: int, values: List[Any], errors: Errors) -> None:
        with self._lock:
            self._parts[start] = values
            if errors:
                self._errors[start + min(errors)] = standard_error(errors[min(errors)])
            self._delivered += len(values)
            is_complete = self._delivered == self._length
        if is_complete:
            self._complete()

    def _set_length(self, length: int, error: Optional[BaseException]) -> None:
        """Sets the number of calls. error is what the iterable has raised after so many items."""
        with self._lock:
            if error is not None:
                self._errors[length] = error
            self._length = length
            is_complete = self._delivered == length
        if is_complete:
            self._complete()

    def _complete(self) -> None:
        parts, errors, self._parts, self._errors = self._parts, self._errors, {}, {}
        if errors:
            self._finish(False, errors[min(errors)])
            return
        if not parts:
            self._callback = None  # multiprocessing does not call it for an empty list
        self._finish(True, [value for start in sorted(parts) for value in parts[start]])


class IMapIterator(multiprocessing.pool.IMapIterator):  # type: ignore[type-arg]  # Python 3.8 cannot subscript it
    """The results of imap or imap_unordered. A call that has failed raises its exception, and the next one follows."""

    def __init__(self, pool: Pool, ordered: bool) -> None:
        self._pool: Optional[Pool] = pool
        self._ordered, self._timeout_error = ordered, pool._timeout_error
        self._changed = threading.Condition()  # guards all below
        self._items: Deque[Tuple[Any, Optional[BaseException]]] = collections.deque()  # ready to be returned
        self._early: Dict[int, Tuple[List[Any], Errors]] = {}  # waits for earlier calls; by index
        self._index = 0  # how many items have ever been added to _items
        self._delivered = self._read = 0
        self._length: Optional[int] = None
        self._is_terminated = False

    def next(self, timeout: Optional[float] = None) -> Any:
        """Returns the next result. After timeout seconds, it raises multiprocessing.TimeoutError."""
        with self._changed:
            if not self._items:
                self._changed.wait_for(lambda: self._items or self._pool is None, timeout)
            if not self._items:
                if self._index == self._length:
                    raise StopIteration
                raise_unfinished(self._is_terminated, timeout, self._timeout_error)
            value, error = self._items.popleft()
            self._read += 1
        if error is not None:
            raise error
        return value

    def __next__(self, timeout: Optional[float] = None) -> Any:
        return self.next(timeout)

    def _deliver(self, start: int, values: List[Any], errors: Errors) -> None:
        self._add(start, values, {index: standard_error(error) for index, error in errors.items()})

    def _add(self, start: int, values: List[Any], errors: Errors) -> None:
        with self._changed:
            if self._pool is None:
                return
            self._delivered += len(values)
            self._early[start if self._ordered else self._index] = values, errors
            while self._index in self._early:
                values, errors = self._early.pop(self._index)
                self._items.extend((value, errors.get(index)) for index, value in enumerate(values))
                self._index += len(values)
        self._notify()

    def _set_length(self, length: int, error: Optional[BaseException]) -> None:
        """Sets the number of calls. error is what the iterable has raised after so many items."""
        if error is not None:
            self._add(length, [None], {0: error})
        with self._changed:
            self._length = length + (error is not None)
        self._notify()

    def _notify(self) -> None:
        with self._changed:
            pool = self._pool if self._index == self._length else None
            if pool is not None:
                self._pool = None
            self._changed.notify_all()
        if pool is not None:
            pool._forget(self)

    def _terminate(self) -> None:
        with self._changed:
            self._pool, self._is_terminated = None, True
            self._changed.notify_all()


# ---- The items of an imap ----

# A thread reads them, because the iterable may block, be endless, or depend on the results.

AHEAD = 2.0  # the calls that have not ended should be work for about so many seconds
MAX_PENDING = 100_000  # calls that have not ended
STEP = 16  # calls that a named run adds at a time, beyond those for AHEAD
MAX_UNREAD = 100_000  # results that the program has not asked for, if the iterable has no length
STABLE = (list, tuple, range)  # iterating over them runs none of the program's code


class Feeder:
    """Adds items to a job about as fast as the cluster finishes them, so that large items do not fill the memory."""

    def __init__(self, job: Any, results: IMapIterator, slots: Callable[[], int], is_closed: Callable[[], bool]):
        self.job, self.results, self.slots, self.is_closed = job, results, slots, is_closed
        self.history: Deque[Tuple[float, int]] = collections.deque()  # times, and how many calls had ended

    def run(self, iterable: Iterable[Any], arguments: Callable[[Iterator[Any]], Iterator[Tuple[Any, ...]]]) -> None:
        """Feeds the whole iterable, unless the pool is terminated. arguments turns items into those of calls."""
        error = None
        try:
            calls, least = arguments(iter(iterable)), 4 * self.slots()
            may_be_endless = not hasattr(iterable, "__len__")
            while self.add(calls, self.wait_for_room(least, may_be_endless), type(iterable) in STABLE):
                pass
        except BaseException as err:
            error = err
        self.job.end_plan(error is None and not self.results._is_terminated)
        self.results._set_length(self.job.count, error)

    def add(self, calls: Iterator[Tuple[Any, ...]], room: int, is_stable: bool) -> bool:
        """Adds as many calls as there is room for. Returns False at the end."""
        before = self.job.count
        if is_stable:
            self.job.add(itertools.islice(calls, room), stable=True)
        else:
            for call in itertools.islice(calls, room):  # each one leaves at once: the next may wait for its result
                if self.results._is_terminated:
                    return False
                self.job.add((call,))
        return room > 0 and self.job.count - before == room

    def wait_for_room(self, least: int, may_be_endless: bool) -> int:
        """Returns how many calls may be added, or 0 if the pool has been terminated."""
        results, pool = self.results, self.job.session.dispatcher
        with results._changed:
            while not results._is_terminated:
                least = max(least, 4 * (pool.max_workers or pool.slots))  # nodes may have come
                if may_be_endless and self.job.count - results._read >= MAX_UNREAD and not self.is_closed():
                    results._changed.wait(0.05)  # reading a result wakes nobody, because that must be fast
                    continue
                room: int = min(max(least, self.ended_lately()), MAX_PENDING) - self.job.count + results._delivered
                if room > 0 or pool.wants(self.job.count - results._delivered + STEP):
                    return room if room > 0 else STEP
                results._changed.wait(0.25 if self.job.goes_ahead else 1.0)  # it may want more as time passes
        return 0

    def ended_lately(self) -> int:
        """Returns twice the number of calls that have ended within half of AHEAD, so that the window can grow."""
        now, ended, history = time.monotonic(), self.results._delivered, self.history
        history.append((now, ended))
        while history[0][0] < now - AHEAD / 2:
            history.popleft()
        return 2 * (ended - history[0][1])
