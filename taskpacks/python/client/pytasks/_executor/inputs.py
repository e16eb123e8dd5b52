"""Futures in the arguments of a pool's call. Each becomes an Input in the pickle, and an envelope beside it."""

from __future__ import annotations

from typing import Any, Dict, List, Optional, Sequence, Tuple

from .. import stored
from .._calls.future import TaskFuture
from .._engine.calls import Call
from .._engine.engine import value_of
from .._engine.future import Future, Remote, blocking
from .._program.pickling import Input, Parcel, Pickled
from .._values.failures import ClusterError
from .._values.plain import writing
from .envelope import Answer, weigh

FUTURES = frozenset([Future, TaskFuture])


def collect(session: Any, values: Sequence[Any], known: Sequence[Call]) -> Tuple[Pickled, List[Call]]:
    """Pickles values that contain futures. Returns the inputs that the pickle needs, beginning with the known ones."""
    positions, engine = {input: position for position, input in enumerate(known)}, session.engine
    inputs: Dict[Future, Call] = {}

    def input_for(future: Future) -> Optional[Input]:
        future._follow_here()
        if session.store.format != stored.STABLE:
            wait_for(future)
            if future._error() is None:
                return None
        if future._is_plain():
            return None
        if future not in inputs:
            inputs[future] = engine.input_for(future)
            if isinstance(future, TaskFuture):
                future.queue.watcher.open()
                future._acknowledge()  # this call gets its error
        return Input(positions.setdefault(inputs[future], len(positions)))

    # Store.dump recognises a large value that comes again only if it is an argument by itself.
    values = [value.result() if type(value) in FUTURES and input_for(value) is None else value for value in values]
    writing.input_for = input_for
    try:
        pickled = session.store.dump(values)
    finally:
        writing.input_for = None
    pickled.inputs = {future: positions[input] for future, input in inputs.items()}
    for other in {getattr(getattr(future._engine, "adapter", None), "tracker", None) for future in inputs}:
        if other is not None and other is not session.tracker:  # its results may have classes of the program
            with other.lock:
                pickled.named += other.objects.values()
    return pickled, list(positions)


def wait_for(future: Future) -> None:
    """Waits for an input, because the workers of an old cluster take none."""
    if not future.done():
        if future._engine is not None and future._engine.is_current_thread():
            raise RuntimeError(
                "this cluster cannot pass the result of a future to a call, and a callback cannot wait for it: submit"
                " the call outside of the callback, or upgrade all nodes"
            )
        with blocking():
            future._wait()


def describe(queue: Any, inputs: Sequence[Call]) -> Tuple[List[Any], List[Any], List[Any]]:
    """Returns the TaskFutures that a task names, its data["inputs"], and the code that the values among those need."""
    tasks, envelopes, named = [], [], []  # type: (List[Any], List[Any], List[Any])
    for input in inputs:
        if input.value is None:
            envelopes.append({"$from": len(tasks), "path": "/data"})
            tasks.append(input.task.future or TaskFuture(queue, id=input.task.id))
        else:
            envelope, needed = value_of(input)
            envelopes.append(envelope)
            named += needed
    return tasks, envelopes, named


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
