"""What the methods of a Pool return: AsyncResult, MapResult and the iterator of imap."""

from __future__ import annotations

import collections
import multiprocessing
import multiprocessing.pool
import threading
from typing import Any, Callable, Deque, Dict, List, NoReturn, Optional, Protocol, Tuple

Callback = Optional[Callable[[Any], object]]
Errors = Dict[int, BaseException]


class Owner(Protocol):
    """What a result needs from its Pool."""

    def _call_back(self, function: Callable[[], None]) -> None:
        """Runs a function in the pool's thread for callbacks."""

    def _forget(self, result: Any) -> None:
        """Records that all calls of a result have ended."""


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


def raise_unfinished(is_terminated: bool, timeout: Optional[float]) -> NoReturn:
    """Ends a wait without a result. After terminate, multiprocessing would wait for ever if there is no timeout."""
    if is_terminated and timeout is None:
        raise multiprocessing.ProcessError(
            "the pool was terminated before this call had finished: get the results inside the with block, or call "
            "close and join first"
        )
    raise multiprocessing.TimeoutError


class AsyncResult(multiprocessing.pool.AsyncResult):  # type: ignore[type-arg]  # Python 3.8 cannot subscript it
    """The result of apply_async."""

    def __init__(self, pool: Owner, callback: Callback, error_callback: Callback) -> None:
        self._pool: Optional[Owner] = pool  # keeps the pool alive until the calls have ended
        self._callback, self._error_callback = callback, error_callback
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
            raise_unfinished(has_ended, timeout)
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

    def __init__(self, pool: Owner, callback: Callback, error_callback: Callback) -> None:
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

    def __init__(self, pool: Owner, ordered: bool) -> None:
        self._pool: Optional[Owner] = pool
        self._ordered = ordered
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
                raise_unfinished(self._is_terminated, timeout)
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
