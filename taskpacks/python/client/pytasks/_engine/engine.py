"""The thread that owns a State. All other threads, callbacks and exit handlers only post events."""

from __future__ import annotations

import contextlib
import os
import queue
import threading
import time
from concurrent.futures import InvalidStateError
from typing import Any, Iterable, List, Optional, Set

from .._base import interruptible, runtime
from .._base.unread_calls import log
from . import events
from .calls import ENDED, OUTSIDE, SHORTEST, Call, Job, Task
from .future import Future
from .state import State

LINGER = 1.0  # how long the thread waits for more work, in seconds
TICK = 0.5  # how often it looks at tasks that do not end, in seconds
PAUSE = 0.0005  # how long it waits for the next short call, in seconds
CATCH_UP = 1.0  # how long a caller waits for it, in seconds; a callback may keep it for longer
SHARED_POOL = "another call of a task with concurrency uses this pool: create one in each call"

busy: Set[Engine] = set()  # the engines that have work


class Adapter:
    """What an engine needs from one way to make calls. These methods are for all jobs."""

    def can_name(self, future: Future) -> bool:
        """Reports whether its tasks can name the task of a future from input_for."""
        return False

    def freeze(self, value: Any) -> Any:
        """Returns a copy of the result of an input, for a call that takes it along."""
        raise NotImplementedError

    def send(self, task: Task) -> None:
        """Sends a task, unless it is withdrawn."""
        raise NotImplementedError

    def fail(self, calls: List[Call], error: BaseException, task: Optional[Task]) -> None:
        """Tells the program. A CancelledError means that the calls have never started."""
        raise NotImplementedError

    def rest(self) -> None:
        """Is called when the work is done."""

    # The others are only for jobs without is_task.

    def read(self, task: Task) -> List[events.Event]:
        raise NotImplementedError

    def deliver(self, task: Task, calls: List[Call], values: List[Any], errors: events.Errors) -> None:
        raise NotImplementedError

    def revoke(self, tasks: List[Task], only_unstarted: bool) -> None:
        raise NotImplementedError

    def capacity(self) -> int:
        """Returns how many tasks the cluster can run at once."""
        raise NotImplementedError

    def look_at(self, tasks: Iterable[Task]) -> None:
        """Gets the tasks in the cluster from time to time."""

    # A Future calls these in the threads of the program.

    def hurry(self, task: Task, timeout: Optional[float]) -> None:
        """Lets a thread that is going to wait for a task send it."""

    def has_started(self, task: Task) -> bool:
        raise NotImplementedError

    def withdraw(self, task: Task) -> bool:
        """Cancels a task unless it has started. Returns whether it has."""
        raise NotImplementedError

    def acknowledge(self, error: BaseException) -> None:
        """Notes that the program has got the error of a call."""


class Engine:
    """Its thread ends soon after the work. It also runs the callbacks of the program, as that of a local pool does."""

    def __init__(self, adapter: Adapter, max_workers: Optional[int] = None) -> None:
        self.adapter, self.state, self.process = adapter, State(max_workers, os.urandom(16)), os.getpid()
        self.inbox: queue.SimpleQueue[Any] = queue.SimpleQueue()  # events, and Events to set when they are reached
        # post(event) takes no lock, so it also works in signal handlers and destructors. Only add starts the thread.
        self.post = self.inbox.put
        self.lock = threading.RLock()  # guards the following
        self.changed = threading.Condition(self.lock)
        self.thread: Optional[threading.Thread] = None
        self.is_idle, self.is_closed = True, False
        self.scope: Optional[runtime.Scope] = None  # of the thread
        self.aborted_by: Optional[BaseException] = None

    @property
    def broken(self) -> Optional[BaseException]:
        """Why it takes no more calls, if so."""
        return self.state.broken if self.aborted_by is None else self.aborted_by

    def is_current_thread(self) -> bool:
        return self.thread is threading.current_thread()

    # ---- What other threads call ----

    def future_for(self, call: Call, future: Future) -> None:
        future._engine, future._call, call.future = self, call, future

    def add(self, job: Job, calls: List[Call], is_pinned: bool = False, is_small: bool = False) -> None:
        """is_small says that sending the only call cannot block. If there is no other work, this thread then does it,
        so that it needs only one request if it waits for the result next."""
        with self.lock:
            if not self.is_idle:
                if self.scope is not runtime.scope() and not job.is_task:  # the thread has the token of another call
                    raise RuntimeError(SHARED_POOL)
                self.post(events.Added(job, calls, is_pinned))
                return
            has_thread = self.start()
            if is_small and self.broken is None and not is_pinned:
                self.send_alone(Task(job, calls))
            else:
                self.post(events.Added(job, calls, is_pinned))
        if not has_thread:
            self.run()

    def start(self) -> bool:
        """Returns False if the program ends, and Python starts no more threads. The caller holds the lock."""
        if self.thread is None:
            thread = threading.Thread(target=self.run, name="pytasks engine", daemon=True)
            try:
                thread.start()
                self.thread = thread
            except RuntimeError as err:
                if threading.main_thread().is_alive() and "interpreter shutdown" not in str(err):
                    raise
        self.is_idle, self.scope = False, runtime.scope()
        busy.add(self)
        return self.thread is not None

    def send_alone(self, task: Task) -> None:
        task.is_quick = not self.state.window.is_pinned and task.job.is_quick(task.calls[0], 1)
        task.is_passable = not task.is_quick
        self.post(events.Adopted(task))
        try:
            self.send(task)
        except BaseException as err:  # Ctrl-C
            self.post(events.Failed(task, err))
            raise

    def abort(self, error: BaseException, unsent_error: Optional[BaseException] = None) -> None:
        with self.lock:
            self.aborted_by = error if self.broken is None else self.broken
            self.post(events.Aborted(error, unsent_error))

    def catch_up(self) -> None:
        """Waits a moment until the events so far have had their effect."""
        if not self.is_idle and not self.is_current_thread():
            reached = threading.Event()
            self.post(reached)
            interruptible.until(lambda seconds: self.is_idle or reached.wait(seconds), CATCH_UP)

    def join(self, timeout: Optional[float] = None) -> bool:
        """Waits until all calls are done. Returns False if the time is up, or if a callback calls this."""
        if self.is_current_thread():
            return False
        return interruptible.wait_for(self.changed, lambda: self.is_idle, timeout)

    def close(self) -> None:
        """Lets the thread end with the work."""
        self.is_closed = True
        self.post(threading.Event())

    # ---- Futures as inputs ----

    def input_for(self, future: Future) -> Call:
        """Returns the Call that stands for a future among the inputs of a new call."""
        future._follow_here()
        input = Call(0, None, None)
        input.stage, input.origin = OUTSIDE, os.urandom(8).hex()
        with future._condition:
            call, takers = future._call, future._takers
            if takers is not None and self not in takers:
                input.future = future  # nobody waits for a task whose future is gone
                future._takers = takers = {**takers, self: call if call and future._engine is self else input}
                if self.adapter.can_name(future):
                    future._is_input = True
                    if call and future._engine is not self:
                        future._engine.post(events.Wanted(call))
                    self.follow(future, takers[self])
            if takers is not None:
                return takers[self]
        future._wait()
        input.stage, input.error = ENDED, future._error()
        if input.error is None:
            input.origin = future._sent and future._origin or input.origin
            input.task = self.take_value(future, input, future._result)
        return input

    def named_task(self, future: Future) -> Optional[Task]:
        task = future._sent
        return task if task is not None and task.is_passable and self.adapter.can_name(future) else None

    def follow(self, future: Future, input: Call) -> None:
        """Is called with the future's lock when it has a new task."""
        task = self.named_task(future)
        if task is not None:
            if task.future is not None:
                task.future._is_input = True  # keeps a large result from being downloaded
            if input.stage == OUTSIDE:
                self.post(events.InputChanged(input, task, future._origin or input.origin))

    def take(self, future: Future, input: Call, result: Any, error: Optional[BaseException]) -> None:
        """Gets the outcome of an input before the program does."""
        task = self.take_value(future, input, result) if error is None else None
        if input.stage == OUTSIDE:
            input.future = None
            self.post(events.InputChanged(input, task, future._origin or input.origin, True, error))

    def take_value(self, future: Future, input: Call, result: Any) -> Optional[Task]:
        """Returns the task that has a result, or else gives the input a copy."""
        task = self.named_task(future)
        try:
            input.value = None if task else (self.adapter.freeze(future._open(result)), None)
        except Exception as err:
            input.value = None, err
        return task

    # ---- The thread ----

    def run(self) -> None:
        with runtime.waiting():  # inside a task, the calls may need its CPUs
            while self.step():
                pass

    def step(self) -> bool:
        """Handles the next events. Returns False if the thread must end."""
        state = self.state
        if self.inbox.empty() and not state.has_work() and not self.rest():
            return False
        happened = self.next_events()
        if not happened and self.is_idle and not self.rest(is_last=True):
            return False
        reached = happened.pop() if happened and type(happened[-1]) is threading.Event else None
        try:
            while happened or state.needs_capacity() and (happened := self.resize()):
                happened = [event for instruction in state.handle(*happened) for event in self.carry_out(instruction)]
            if state.tasks:
                self.adapter.look_at(state.tasks)
        except BaseException as err:  # nobody else would notice
            self.abort(err)
        if reached is not None:
            reached.set()
        return True

    def next_events(self) -> List[Any]:
        """Returns no events after a while. It ends after Finished, so that a result is delivered before the next one is
        read. But while the program makes short calls one by one, it waits for more: each would get its own task."""
        happened: List[Any] = []
        with contextlib.suppress(queue.Empty):
            happened.append(self.inbox.get(timeout=LINGER if self.is_idle else TICK))
        end, is_growing, has_grown = time.monotonic() + SHORTEST, False, False
        while happened and type(last := happened[-1]) is not threading.Event:
            if type(last) is events.Added and len(last.calls) == 1 and last.job.wants_more():
                is_growing = has_grown = True
            if is_growing and self.inbox.empty() and time.monotonic() < end:
                is_growing = False
                time.sleep(PAUSE)
            if self.inbox.empty() or type(last) is events.Finished and not has_grown:
                break
            happened.append(self.inbox.get())
        return happened

    def resize(self) -> List[events.Event]:
        slots = self.adapter.capacity()
        return [] if slots == self.state.window.capacity else [events.Resized(slots)]

    def rest(self, is_last: bool = False) -> bool:
        """Notes that the work is done. Returns False if the thread must end."""
        with self.lock:
            if not self.inbox.empty():
                return True
            if not self.is_idle:
                self.adapter.rest()
                self.is_idle = True
                busy.discard(self)
                self.changed.notify_all()
            if is_last or self.is_closed or self.thread is None or hasattr(runtime.runtime, "pack"):
                self.thread = None  # in a task, it would seem to wait
            return self.thread is not None

    def carry_out(self, instruction: events.Instruction) -> List[events.Event]:
        """Returns the events that follow. An error here must not keep other calls from ending."""
        try:
            if isinstance(instruction, events.Send):
                self.send(instruction.task)
            elif isinstance(instruction, events.Read):
                return self.adapter.read(instruction.task)
            elif isinstance(instruction, events.Deliver):
                self.adapter.deliver(*instruction)
                release(instruction.calls)
            elif isinstance(instruction, events.Fail):
                self.adapter.fail(*instruction)
                release(instruction.calls)
            elif isinstance(instruction, events.TakeBack):
                for call in instruction.calls if instruction.calls[0].future else ():
                    call.future._set_sent(None)
            else:
                self.adapter.revoke(*instruction)
        except BaseException as err:
            self.abort(err)
        return []

    def send(self, task: Task) -> None:
        calls = task.calls if task.job.has_futures else []
        futures = [(call.future, call.origin) for call in calls]
        task.withdrawn += [call for call in calls if not call.future._claim()]
        task.is_withdrawn = bool(task.withdrawn) or self.aborted_by is not None
        self.adapter.send(task)
        for future, origin in futures:
            future._set_sent(task, origin)
        if task.job.is_task:
            release(calls)


def release(calls: List[Call]) -> None:
    """Lets go of all that ended calls no longer need. Their readers and their futures may live much longer."""
    for call in calls:
        if call.future is not None:
            call.future._call = None
        call.future, call.arguments, call.inputs = None, None, ()


def settle(future: Future, value: Any, error: Optional[BaseException], is_cancelled: bool = False) -> None:
    """Ends a future, which runs callbacks of the program. Their errors must not keep other calls from ending."""
    try:
        with contextlib.suppress(InvalidStateError):  # cancel was faster
            if is_cancelled:
                future._set_cancelled()
            elif error is not None:
                future.set_exception(error)
            else:
                future.set_result(value)
    except BaseException:
        log.exception("a callback of %r has raised an exception", future)


def value_of(input: Call) -> Any:
    """Returns what Adapter.freeze has made of the result of an input."""
    value, error = input.value
    if error is not None:
        raise error
    return value


runtime.register_at_fork(after_in_child=busy.clear)
