"""The future of a call, and what it becomes in the arguments of another call."""

from __future__ import annotations

import concurrent.futures
import operator
import threading
from typing import Any, Callable, Dict, List, Optional, Tuple

from .._base.runtime import Scope, scope
from .pickling import Input

# Why tasks were not submitted, with the function's name and the Scope, by the id of the error. One that was raised has
# a traceback.
Unsent = Tuple[BaseException, str, Optional[Scope]]
unsent: Dict[int, Unsent] = {}

passing = threading.local()  # while a thread pickles a call with futures, passing.position_of is set: see graph.collect


def take_unsent() -> List[Unsent]:
    """Removes the entries of the running code from unsent, and returns them."""
    return [unsent.pop(key, entry) for key, entry in unsent.copy().items() if entry[2] is scope()]


class HasFuture(TypeError):
    """A pickler has found a Future that it was not prepared for."""


class Source:
    """A call whose result other calls can take in the cluster. Its future and those calls refer to it, and the result
    stays in the cluster as long as they do. Each change is followed by notify, so readers need no lock."""

    def __init__(self, session: Any, job: Any) -> None:
        self.session, self.job = session, job  # the job is None once the call has ended
        self.chunk: Any = None  # while its task runs; not if that is from an earlier start, because it may have failed
        self.id = ""  # of the task that has the result
        self.error: Optional[BaseException] = None
        self.is_passed = False  # a call has taken it
        self.readers: List[Callable[[], None]] = []

    def pass_on(self) -> None:
        """Keeps a large result from being downloaded."""
        self.is_passed = True
        task = getattr(self.chunk, "task", None)
        if task is not None:
            task._is_input = True

    def notify(self) -> None:
        for reader in list(self.readers):
            reader()

    def end(self, error: Optional[BaseException]) -> None:
        if self.job is not None:
            self.error = error
            self.job = self.chunk = None
            self.notify()
            self.readers = []


class Remote:
    """A result that is still in the cluster."""

    def __init__(self, load: Callable[[], Any]) -> None:
        self.load, self.lock = load, threading.Lock()


class Future(concurrent.futures.Future):  # type: ignore[type-arg]  # Python 3.8 cannot subscript it
    _result: Any
    _condition: threading.Condition
    seconds = 0.0  # how long the call took on the worker
    _send: Optional[Callable[[Optional[float]], None]] = None  # lets the thread that waits for it send its task
    _source: Optional[Source] = None  # None once other calls get the value from here

    def result(self, timeout: Optional[float] = None) -> Any:
        try:
            self._hurry(timeout)
            value = super().result(timeout)
            if type(value) is Remote:
                with value.lock:
                    if self._result is value:
                        self._result = value.load()
            self._source = None  # the program may change the value now
            return self._result
        finally:
            self._acknowledge()
            del self  # the traceback of its exception would keep it alive

    def exception(self, timeout: Optional[float] = None) -> Optional[BaseException]:
        self._hurry(timeout)
        error = super().exception(timeout)
        self._acknowledge()
        return error

    def cancel(self) -> bool:
        is_cancelled, source = super().cancel(), self._source
        if is_cancelled and source is not None:
            source.end(concurrent.futures.CancelledError())
        return is_cancelled

    def __reduce__(self) -> Tuple[Any, ...]:
        position_of = getattr(passing, "position_of", None)
        if position_of is None:
            raise HasFuture("a future cannot be pickled, except in the arguments of a call: use its result")
        position = position_of(self)
        return (operator.getitem, ((self.result(),), 0)) if position is None else Input(position).__reduce__()

    def _hurry(self, timeout: Optional[float]) -> None:
        send, self._send = self._send, None
        if send is not None:
            send(timeout)

    def _acknowledge(self) -> None:
        if unsent and self.done() and not self.cancelled() and id(super().exception()) in unsent:
            take_unsent()
