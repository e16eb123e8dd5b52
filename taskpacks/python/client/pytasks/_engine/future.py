"""The future of every call: how a thread waits for it, and how it becomes the argument of another call."""

from __future__ import annotations

import _thread
import concurrent.futures
import contextlib
import operator
import os
import threading
from concurrent.futures._base import CANCELLED_AND_NOTIFIED, FINISHED, PENDING
from typing import Any, Callable, ContextManager, Dict, List, Optional, Tuple

from .._base import interruptible, runtime
from .._base.json_text import JSONError
from .._values.plain import writing
from . import events
from .calls import Call, Task

# In the threads that run done-callbacks, here.hand_over lets the thread's work go on while a callback waits.
here = threading.local()

# The CPU time that loops around unfinished futures have taken, in seconds. A task that does nothing else is waiting.
polled = [0.0]
LOOK, REQUEST = 10e-6, 0.01  # at most so much goes into one look at a future, and into asking the cluster about it


def blocking() -> ContextManager[Any]:
    """Returns a context manager for all code that waits for calls. Inside a task, it lends them the task's CPUs."""
    hand_over = getattr(here, "hand_over", None)
    if hand_over is not None:  # a done-callback would otherwise wait for its own thread
        hand_over()
    lending: ContextManager[Any] = runtime.waiting()
    return lending


class Blocking(threading.Event):
    def wait(self, timeout: Optional[float] = None) -> bool:
        with contextlib.nullcontext() if self.is_set() or timeout is not None and timeout <= 0 else blocking():
            return super().wait(timeout)


class Waiters(List[Any]):
    """The functions wait and as_completed of concurrent.futures add an object here, and then wait for its event."""

    __slots__ = ()

    def append(self, waiter: Any) -> None:
        waiter.event.__class__ = Blocking
        super().append(waiter)


RLock: Any = getattr(_thread, "RLock")


class Guard(RLock):  # type: ignore[misc]
    """Stands for a Condition, which would be most of a future's memory. Nobody ever waits for most futures."""

    condition: Optional[threading.Condition] = None
    wait_for = threading.Condition.wait_for

    def wait(self, timeout: Optional[float] = None) -> bool:
        self.condition = self.condition or threading.Condition(self)
        return self.condition.wait(timeout)

    def notify_all(self) -> None:
        if self.condition is not None:
            self.condition.notify_all()


class HasFuture(TypeError):
    """A pickler has found a Future that it was not prepared for."""


class Remote:
    """A result that is still in the cluster."""

    def __init__(self, load: Callable[[], Any]) -> None:
        self.load: Optional[Callable[[], Any]] = load
        self.lock = threading.Lock()

    def get(self) -> Any:
        with self.lock:
            if self.load is not None:
                self.value, self.load = self.load(), None
        return self.value


class Future(concurrent.futures.Future):  # type: ignore[type-arg]  # Python 3.8 cannot subscript it
    """It is pending until it is done, because only the cluster knows whether its call has started."""

    _condition: Any  # guards the fields below
    _state: str
    _engine: Any = None  # the one that has its call, if any
    _call: Optional[Call] = None  # as long as the engine needs it
    _is_claimed = False  # the engine has given the call a task
    _is_refused = False  # it must not: the future is about to be cancelled
    _sent: Optional[Task] = None  # that task once it is on its way; later, only while readers can still use it
    _origin = ""  # see Call
    _takers: Optional[Dict[Any, Call]] = {}  # the call as an input, by engine; never changed in place; None at the end
    _is_input = False  # another task names its task, so the program may never ask for the result
    _seconds = 0.0  # how long the call took on the worker

    def __init__(self) -> None:
        self._condition, self._state, self._result, self._exception = Guard(), PENDING, None, None
        self._waiters, self._done_callbacks = Waiters(), []  # type: (Waiters, List[Any])

    # ---- What users call ----

    def done(self) -> bool:
        if self._state != PENDING:
            return True
        polled[0] += LOOK
        return False

    def running(self) -> bool:
        """Asks the cluster whether the call has started."""
        task = self._sent
        return task is not None and not self.done() and self._engine.adapter.has_started(task)

    def cancel(self) -> bool:
        """Cancels the call unless it has started. Returns whether it is cancelled."""
        while not self._cancel_unsent() and not self.done():
            call, task = self._call, self._sent
            if call is not None and task is not None:
                task.withdrawn.append(call)
                if not self._engine.adapter.withdraw(task) and not task.is_withdrawn:
                    task.withdrawn.remove(call)
                    break
                task.is_withdrawn = True
        return self.cancelled()

    def result(self, timeout: Optional[float] = None) -> Any:
        try:
            self._wait_for_outcome(timeout)
            value = self._open(super().result(0))
            self._sent = None  # the program may change the value now, so readers get it from here
            return value
        finally:
            del self  # the traceback of its exception would keep it alive

    def exception(self, timeout: Optional[float] = None) -> Optional[BaseException]:
        self._wait_for_outcome(timeout)
        return super().exception(0)

    def _wait_for_outcome(self, timeout: Optional[float]) -> None:
        if self._state == PENDING:
            with blocking():
                task = self._sent
                if task is not None:
                    self._engine.adapter.hurry(task, timeout)
                self._wait(timeout)
        if self._exception is not None and self._engine is not None:
            self._engine.adapter.acknowledge(self._exception)

    def _wait(self, timeout: Optional[float] = None) -> None:
        """Waits until the future is done, or the timeout has passed."""
        interruptible.wait_for(self._condition, self.done, timeout)

    def _open(self, value: Any) -> Any:
        """Returns the result for what set_result has got."""
        return value.get() if type(value) is Remote else value

    def _error(self) -> Optional[BaseException]:
        """Returns why a future that is done has no result, or None. The program learns nothing from this."""
        return self._exception if self._state == FINISHED else concurrent.futures.CancelledError()

    # ---- As an argument ----

    def __reduce__(self) -> Tuple[Any, ...]:
        input_for = getattr(writing, "input_for", None)
        if input_for is None:
            raise HasFuture("a future cannot be pickled, except in the arguments of a call: use its result")
        input = input_for(self)
        return (operator.getitem, ((self.result(),), 0)) if input is None else tuple(input.__reduce__())

    def _reference(self) -> Any:
        """Returns what stands for it in the JSON of an argument."""
        reference = getattr(writing, "reference", None)
        if reference is None:
            raise JSONError("is a %s, which can only be an argument of a call: use its result()" % type(self).__name__)
        return reference(self)

    def _follow_here(self) -> None:
        """Makes sure that it ends in this process, which may have been forked."""
        if not self.done() and self._engine is not None and self._engine.process != os.getpid():
            raise RuntimeError("this future belongs to the parent process: wait for it before the fork")

    def _is_plain(self) -> bool:
        """Reports whether its result is an argument like any other, which a call gets as it is now."""
        return self._state == FINISHED and self._exception is None and self._sent is None

    # ---- What the engine calls ----

    def _cancel_unsent(self) -> bool:
        """Cancels a call that no task is going to run. Otherwise it returns False."""
        with self._condition:
            self._condition.wait_for(lambda: not self._is_claimed or self._sent or self.done())
            call = self._call
            if call is None or self.done() or self._sent is not None and not self._sent.is_withdrawn:
                return False
            self._is_refused = True
        self._engine.post(events.Cancelled(call))
        self._set_cancelled()
        return True

    def _claim(self) -> bool:
        """Returns False if the call must not be sent."""
        with self._condition:
            self._is_claimed = not self._is_refused and self._state == PENDING
            return self._is_claimed

    def _set_sent(self, task: Optional[Task], origin: str = "") -> None:
        """Follows _claim. With None, the call waits again."""
        with self._condition:
            self._is_claimed, self._sent, self._origin = task is not None, task, origin
            self._condition.notify_all()
            for engine, input in self._takers.items() if self._takers else ():
                engine.follow(self, input)

    def set_result(self, result: Any) -> None:
        self._pass_on(result, None)  # before the program can change it
        super().set_result(result)

    def set_exception(self, exception: Optional[BaseException]) -> None:
        self._pass_on(None, exception)
        super().set_exception(exception)

    def _set_cancelled(self) -> None:
        self._pass_on(None, concurrent.futures.CancelledError())
        with self._condition:
            if self._state != PENDING:
                return
            self._state = CANCELLED_AND_NOTIFIED
            for waiter in self._waiters:
                waiter.add_cancelled(self)
            self._condition.notify_all()
        getattr(self, "_invoke_callbacks")()

    def _pass_on(self, result: Any, error: Optional[BaseException]) -> None:
        with self._condition:
            takers, self._takers = self._takers, None
        for engine, input in takers.items() if takers else ():
            engine.take(self, input, result, error)
