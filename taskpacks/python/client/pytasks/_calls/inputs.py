"""Futures as arguments. The cluster puts their results into the arguments, so those never pass through the program.

A future is first written as a mark that no data can contain, because the text of an argument may serve many calls. Each
call then numbers the marks in its own arguments, and gets those futures as its inputs."""

from __future__ import annotations

import copy
import json
import os
import re
import weakref
from concurrent.futures import CancelledError
from typing import Any, Callable, Dict, List, Optional, Tuple

from .._engine.calls import ENDED, OUTSIDE, Call, Job, Task, key_of
from .._engine.engine import Adapter, value_of
from .._engine.events import InputChanged
from .._transport.features import UPGRADE, has_nodes_below
from .._values.failures import ClusterError
from .future import TaskFuture
from .submission import Submission

LEVEL = 4  # of clusters that know inputs
MARK = "future-%s-" % os.urandom(12).hex()
MARKED = re.compile(r'\{"\\u0024from":"%s(\d+)"\}' % MARK)

marked: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()
capable: weakref.WeakSet[Any] = weakref.WeakSet()  # the Nodes of clusters that are known to have LEVEL


def reference(future: Any) -> Dict[str, str]:
    """Returns what stands for a future in the JSON of an argument."""
    marked[id(future)] = future
    return {"$from": MARK + str(id(future))}


def take(args: Dict[str, str]) -> Tuple[Any, ...]:
    """Turns the marks in the arguments of a call into references, and returns their futures. It escapes the key "$from"
    everywhere else, so that data stays data."""
    positions: Dict[str, int] = {}

    def refer(found: re.Match[str]) -> str:
        return '{"$from":%d}' % positions.setdefault(found[1], len(positions))

    if any(MARK in text for text in args.values()):
        for name, text in args.items():
            args[name] = MARKED.sub(refer, text.replace('"$from"', r'"\u0024from"'))
    futures = tuple(marked[int(number)] for number in positions)
    for future in futures:
        future._is_input = future._is_input or isinstance(future, TaskFuture)
    return futures


def refuse_in(place: str, request: Any) -> None:
    """Raises an error if a call that is no task of its own has inputs."""
    if request.inputs:
        kind = type(request.inputs[0]).__name__
        raise TypeError("a %s cannot be an argument in %s: pass its result()" % (kind, place))


def without_orphans(batch: List[Any], nodes: Any) -> List[Any]:
    """Returns the futures of a batch that can be sent. The others need a task that the cluster has never got, and end
    as that one has."""
    if nodes not in capable:
        if has_nodes_below(nodes, LEVEL):
            for future in batch:
                if future.request.inputs:
                    future.fail(too_old())
            return [future for future in batch if not future.request.inputs]
        capable.add(nodes)
    sent: Dict[int, Any] = {}
    for future in batch:
        missing = [one for one in future.request.inputs if id(one) not in sent and not reaches_cluster(one, future)]
        if not missing:
            sent[id(future)] = future
        elif missing[0].cancelled():
            future._lacks_input = True
            future._set_cancelled()
        else:
            future.fail(missing[0].exception(0))
    return list(sent.values())


def reaches_cluster(input: Any, reader: Any) -> bool:
    """Reports whether the cluster has a task. It waits for one that another thread is sending."""
    if not input.is_queued() and not input.done() and input.queue is not reader.queue:
        input._wait_until_queued()
    return bool(input.is_queued())


def too_old() -> ClusterError:
    text = "This cluster cannot take a future as an argument yet. %s, or pass its result()." % UPGRADE
    return ClusterError(text, "upgrade_needed", 409)


# ---- Calls that need the engine ----

# The call of a @task is a task of its own, and needs no window. So it goes straight to the Submitter, unless the task
# of an earlier start may have it, or one of its inputs has no task that the cluster could give it, or it needs the
# files that they write.

Rewrite = Callable[[Dict[int, Any]], Submission]  # writes a call again, with values for the futures with these id()s


def must_wait(request: Submission) -> bool:
    if request.folder is not None:
        return bool(request.inputs or request.awaited)
    return any(not isinstance(one, TaskFuture) or one._call is not None or one._is_outdated for one in request.inputs)


class OwnTask(Job):
    has_futures = is_eager = is_task = True

    def __init__(self, run: Any, request: Submission, draft: Any) -> None:
        """draft is that of its key, or None unless the run can be resumed."""
        super().__init__(run, 1)
        self.request, self.draft = request, draft

    def key_with_inputs(self, call: Call) -> str:
        return str(self.run.earlier.key_for(self.draft, [str(input.origin) for input in call.inputs]))

    def place_of(self, call: Call) -> Optional[Tuple[Any, int]]:
        place: Optional[Tuple[Any, int]] = self.run.earlier.places.get(call.key)
        return place if place is not None and place[0].status != "FAILURE" else None


def hold(future: Any, job: OwnTask, key: str, rewrite: Optional[Rewrite]) -> None:
    """Gives a new TaskFuture to the engine of its queue."""
    engine, call = future.queue.engine, Call(0, None, rewrite)

    def input_for(other: Any) -> Any:
        if not isinstance(other, TaskFuture):
            return engine.input_for(other)
        earlier = getattr(other._run or job.run, "earlier", None)
        may_be_outdated = other._folder or earlier and earlier.checks_late  # if it gets an earlier result
        if call.awaits_inputs or may_be_outdated and other._engine:
            return end_of(other)
        input = other._call
        if input is None or other._engine is not engine:
            input = Call(0, None, None)
            input.stage, input.origin = ENDED, key and (other._origin or other.id)
        return input

    def end_of(other: Any) -> Call:
        """The cluster still gives the call the result or the error."""
        input = Call(0, None, None)
        input.stage, input.future = OUTSIDE, other
        other.add_done_callback(lambda _: engine.post(InputChanged(input, None, other._origin or other._id, True)))
        return input

    call.marks = job.draft.basis.keys if key else ()
    call.awaits_inputs = job.request.folder is not None
    call.key, call.inputs = key, [input_for(other) for other in (*job.request.inputs, *job.request.awaited)]
    engine.future_for(call, future)
    engine.add(job, [call])


class Tasks(Adapter):
    def freeze(self, value: Any) -> Any:
        return copy.deepcopy(value)

    def send(self, task: Task) -> None:
        call, = task.calls
        future, request = call.future, task.job.request
        try:
            if task.is_withdrawn:
                future._set_cancelled()
                return
            if task.earlier:
                future._is_earlier, future._printer = True, None
                task.job.run.earlier.guard(future, task.earlier, request.moment, 1, self.sender_of(task))
                future.queued(task.earlier.id)
                future.queue.watcher.add([future])
                return
            if call.arguments is not None:
                pairs = zip(request.inputs, call.inputs)
                request = call.arguments({id(one): value_of(input) for one, input in pairs if input.value})
            if request.folder is not None and call.inputs:
                request = request._replace(folder=request.folder.with_outputs(must=True))
            future.request = request.with_options({"resume_keys": json.dumps(task.keys())}) if call.key else request
            future.queue.submitter.add(future)
        except Exception as err:
            future.fail(err)

    def sender_of(self, task: Task) -> Callable[[], None]:
        """Returns a function that sends a call after all, although it has got the task of an earlier start."""
        call = copy.copy(task.calls[0])  # the engine is done with it
        own, future, look_again = Task(task.job, [call]), call.future, call.future.look_again
        call.inputs, own.token = [copy.copy(one) for one in call.inputs], key_of(os.urandom(16))

        def send() -> None:
            future.request, future.look_again, future._origin = own.job.request, look_again, own.token
            future._id, future._task, future._is_earlier = None, None, False
            self.send(own)
            future.queue.submitter.hurry()

        return send

    def fail(self, calls: List[Call], error: BaseException, task: Optional[Task]) -> None:
        for call in calls:
            if isinstance(error, CancelledError):
                call.future._set_cancelled()
            else:
                call.future.fail(error)
