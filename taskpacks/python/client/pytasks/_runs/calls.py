"""The calls of a @task in a run."""

from __future__ import annotations

import itertools
import json
import weakref
from typing import Any, Iterable, List

from .._calls.future import TaskFuture
from .._calls.submission import Submission, write_object
from .._values.failures import RunCancelled
from .output import MAX_FOLLOWED, LogPrinter
from .run import Run


def submit_in(run: Run, remote: Any, request: Submission, look_again: Any, queue: Any) -> Any:
    """Starts a call of a RemoteTask, or finds its task of an earlier start. Returns the future."""
    more = {"run": json.dumps(run.name)} if run.is_remote else {}
    future: Any = None
    key = ""
    if run.earlier is not None:
        release = request.release if str(request.release).startswith("script+") else None
        run.earlier.cancel_outdated(queue, request.type, release)
        described = "%s %s %s" % (request.type, request.release, write_object(request.args))
        described += " intermediate" if "readers" in request.options else ""  # such a task has no result to reuse
        described += "".join(" " + (one._resume_key or one.id) for one in request.inputs)
        key = run.earlier.key_for(described.encode(errors="surrogatepass"))
        more["resume_keys"] = '["%s"]' % key
        place = run.earlier.find(key, request.type, release)
        has_same_inputs = all(one._is_earlier or not one._resume_key for one in request.inputs)
        if place is not None and place[0].status != "FAILURE" and has_same_inputs:
            future = TaskFuture(queue, id=place[0].id)
            future._is_earlier = True
            queue.watcher.add([future])
    if future is None:
        future = remote.cluster._submit(request.with_options(more), look_again, queue)
    future._resume_key = key
    if remote.run is None:  # a map follows its own futures
        future._run = run
        run.add(1)
        if run.output is not None:
            loose = run.tasks.setdefault(submit_in, Loose())
            assert isinstance(loose, Loose)
            loose.futures[id(future)] = future
        follow(run, future)
        future._when_done(lambda done: count(run, done))
    return future


class Loose:
    """The futures of single calls, as long as the program keeps them."""

    def __init__(self) -> None:
        self.futures: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()

    def __call__(self) -> List[Any]:
        return oldest(reference() for reference in self.futures.valuerefs())


def oldest(futures: Iterable[Any]) -> List[Any]:
    """Returns the first of some futures that have not finished."""
    return list(itertools.islice((one for one in futures if one is not None and not one.done()), MAX_FOLLOWED))


def follow(run: Run, future: Any) -> None:
    if run.output is not None and not future._is_earlier:
        future._printer = LogPrinter()


def count(run: Run, future: Any) -> None:
    """Counts a future that is done. It runs in the threads that get the results."""
    if future._has_printed and run.output is not None:
        run.output.add_finished(future)
    has_task = future._id is not None and not future._is_earlier
    if not future._has_failed():
        run.ended(done=1, has_task=has_task)
    elif future.cancelled() or isinstance(future._exception, RunCancelled):
        run.ended(dropped=1)
    else:
        run.ended(failed=1, has_task=has_task)
