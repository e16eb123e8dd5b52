"""Calls that have futures among their arguments.

Each is a task of its own, which names the tasks of those futures as its inputs. It is sent as soon as they are, and
the cluster starts it when they have succeeded. Its future ends after theirs, or with the first of their errors."""

from __future__ import annotations

import collections
import functools
import os
import threading
from typing import Any, Dict, List, Optional, Sequence, Set, Tuple

from .. import stored
from .._base import interruptible
from .._calls.future import TaskFuture
from .._values.failures import ClusterError
from .envelope import Answer, weigh
from .futures import Future, Remote, Source, passing
from .jobs import Calls
from .pickling import Parcel, Pickled

MAX_TASKS = 10_000  # of an Executor in the cluster; further calls wait here until their inputs have ended


def collect(session: Any, values: Sequence[Any], known: Sequence[Source]) -> Tuple[Pickled, List[Source]]:
    """Pickles values that contain futures. Returns the inputs that the pickle needs, beginning with the known ones."""
    positions = {source: position for position, source in enumerate(known)}

    def position_of(future: Future) -> Optional[int]:
        source = future._source
        if source is None:
            return None
        if source.session.dispatcher.queue is not session.dispatcher.queue or session.store.format != stored.STABLE:
            wait_for(future, source)  # this cluster cannot pass the value on
            if source.error is None:
                return None
        elif source.session.process != os.getpid():
            wait_for(future, source)
        source.pass_on()
        return positions.setdefault(source, len(positions))

    # Store.dump recognises a large value that comes again only if it is an argument by itself.
    values = [value.result() if type(value) is Future and position_of(value) is None else value for value in values]
    passing.position_of = position_of
    try:
        pickled = session.store.dump(values)
    finally:
        passing.position_of = None
    for other in {source.session for source in positions} - {session}:  # its results may have classes of the program
        with other.tracker.lock:
            pickled.named += other.tracker.objects.values()
    return pickled, list(positions)


def wait_for(future: Future, source: Source) -> None:
    if source.job is None:
        return
    if source.session.process != os.getpid():
        raise RuntimeError("this future belongs to the parent process: wait for it before the fork")
    if source.session.dispatcher.thread is threading.current_thread():
        raise RuntimeError(
            "this cluster cannot pass the result of a future to a call, and a callback cannot wait for it: submit the"
            " call outside of the callback, or upgrade all nodes"
        )
    future._hurry(None)
    interruptible.wait_for(future._condition, future.done)


def error_in(inputs: Sequence[Source]) -> Optional[BaseException]:
    return next((source.error for source in inputs if source.error is not None), None)


def tasks_of(queue: Any, inputs: Sequence[Source]) -> List[Any]:
    """Returns the TaskFutures of inputs that have been sent. Their dispatchers may end them at any moment."""
    tasks = [getattr(source.chunk, "task", None) or source.id and TaskFuture(queue, id=source.id) for source in inputs]
    if not all(tasks):
        raise error_in(inputs) or RuntimeError("the cluster has not accepted an input of this call")
    return tasks


def leave_in_cluster(answer: Answer, reader: Any, name: str, task: Any) -> None:
    """Replaces the value in the answer of one call with a Remote, if it is large."""
    parcel, id, url = answer.values[0], task.id, task.url

    def load() -> Any:
        values, errors, _ = reader.read(Answer([parcel], 0.0, [], {}), name, id, url)
        if errors:
            raise errors[0].__cause__ if isinstance(errors[0].__cause__, ClusterError) else errors[0]
        return values[0]

    if type(parcel) is Parcel and weigh(parcel)[1] > len(parcel.files):
        answer.values[0] = Remote(load)


class Graph:
    """Decides when a Dispatcher sends such calls. The dispatcher's lock guards the fields, and its thread calls visit.

    Without max_workers, a call and its inputs do not wait for room in the window, and it takes none.

    With max_workers, a task that waits in the cluster must not take a worker from others, nor start beside them. So a
    call goes early only if it continues a chain: it gets the worker of the last task in that chain."""

    def __init__(self, dispatcher: Any) -> None:
        self.held: Set[Calls] = set()  # those that have not been sent
        self.due: collections.OrderedDict[Calls, None] = collections.OrderedDict()  # those to visit
        self.early: Dict[Calls, Any] = {}  # the chunks whose answers have arrived before those of their inputs
        self.dispatcher = dispatcher

    def add(self, job: Calls) -> None:
        self.held.add(job)
        self.due[job] = None
        for source in (*job.inputs, job.source):  # the program may also cancel its own future
            if source is not None and source.job is not None:
                source.readers.append(functools.partial(self.wake, job))

    def wake(self, job: Calls) -> None:
        with self.dispatcher.changed:
            if job.waiting or job in self.early:
                self.due[job] = None
                self.dispatcher.changed.notify_all()

    def is_limited(self, job: Calls) -> bool:
        """A call that knows the number of its worker also needs one that no other running call has."""
        calls = list(job.waiting)
        has_number = self.dispatcher.pins_numbers or any(call.code.reads_number for call in calls)
        return bool(has_number or self.dispatcher.max_workers)

    def visit(self, job: Calls) -> None:
        """Looks at a job whose inputs have changed, or whose result another call needs."""
        dispatcher, own = self.dispatcher, job.source
        unfinished = [source for source in job.inputs if source.job is not None]
        error = error_in(job.inputs) or (own.error if own else None)  # only now, because a source sets it first
        if job in self.early:
            if error is not None or not unfinished:
                dispatcher.finish(self.early.pop(job))
        elif error is not None:
            dispatcher.drop(error, job)
        elif job.waiting:
            has_room, is_limited = len(dispatcher.running) < MAX_TASKS, self.is_limited(job)
            if not unfinished and (is_limited or not has_room or own is None or not own.is_passed):
                if job in self.held and not job.is_listed and self.has_key(job):
                    dispatcher.line_up(job, is_first=is_limited)
            elif has_room and self.are_sent(unfinished):
                last = self.last_of_chain(unfinished) if is_limited else None
                if (last is not None or not is_limited) and self.has_key(job):
                    dispatcher.send_now(job, last, is_blocked=bool(unfinished))

    def are_sent(self, inputs: List[Source]) -> bool:
        """Reports whether the inputs have tasks, and asks for those that have none."""
        unsent = [source for source in inputs if source.chunk is None]
        for source in unsent:
            job = source.job
            if job is not None and not job.is_wanted:
                job.is_wanted = True
                source.session.dispatcher.graph.wake(job)
        return not unsent

    def last_of_chain(self, inputs: List[Source]) -> Any:
        """Returns the chunk among unfinished inputs that all others precede on one worker, or None."""
        chunks = [source.chunk for source in inputs]
        if all(chunk in self.dispatcher.running and chunk.worker == chunks[0].worker for chunk in chunks):
            return next((chunk for chunk in chunks if not chunk.has_successor), None)
        return None

    def has_key(self, job: Calls) -> bool:
        """Adds the ids of the inputs to the key in a named run: a task has only one result, but the same call may have
        another one the next time. Returns False if an input has failed, which leads to another visit."""
        earlier = job.run.earlier
        if earlier is None or job.is_keyed or not job.inputs:
            return True
        try:
            ids = [task.id for task in tasks_of(self.dispatcher.queue, job.inputs)]
        except Exception:
            return False
        with self.dispatcher.changed:
            if job.waiting:
                call = job.waiting[0]
                job.waiting[0] = call._replace(key=earlier.key_for(repr((call.key, ids)).encode()))
        job.is_keyed = True
        return True

    def must_wait(self, chunk: Any) -> bool:
        """Reports whether the outcome of a task must wait for those of its inputs, and then keeps the chunk."""
        job, task = chunk.job, chunk.task
        with self.dispatcher.changed:
            self.early[job] = chunk  # first, so that an input that ends now wakes it
        is_early = any(source.job is not None for source in job.inputs) and error_in(job.inputs) is None
        if is_early and not was_cancelled(task):
            return True
        with self.dispatcher.changed:
            del self.early[job]
        return False


def was_cancelled(task: Any) -> bool:
    """Reports whether somebody has cancelled this very task."""
    try:
        return bool(task.cancelled() and task.info().get("reason") != "input_failed")
    except ClusterError:
        return True
