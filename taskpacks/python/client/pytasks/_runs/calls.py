"""The calls of a @task in a run."""

from __future__ import annotations

import itertools
import weakref
from typing import Any, Iterable, List, Optional, Sequence

from .._calls import inputs
from .._calls.submission import write_object
from .._values.failures import RunCancelled
from .earlier import Earlier
from .output import MAX_FOLLOWED, LogPrinter
from .run import Run


def hold(run: Optional[Run], future: Any, rewrite: Optional[inputs.Rewrite], folder_key: Sequence[str] = ()) -> None:
    """Gives a call to the engine, with its key if the run has a name."""
    request, earlier, key, release = future.request, run.earlier if run else None, "", None
    if earlier is not None:
        release = request.release if str(request.release).startswith("script+") else None
        earlier.cancel_outdated(future.queue, request.type, release)
        described = "%s %s %s" % (request.type, request.release, write_object(request.args))
        described += " intermediate" if "readers" in request.options else ""  # such a task has no result to reuse
        key = earlier.key_for(" ".join([described, *folder_key]).encode(errors="surrogatepass"))
        future._old_key = "" if rewrite or folder_key else old_key(earlier, request, release, described, key)
    inputs.hold(future, inputs.OwnTask(run, request, release, future._old_key), key, rewrite)


def old_key(earlier: Earlier, request: Any, release: Optional[str], described: str, key: str) -> str:
    """Returns the key under which release 0.4.0 has stored a call and all its inputs, or "". It wrote no tokens."""
    if request.inputs:
        if not all(one._old_key or one._engine is None for one in request.inputs) or not earlier.tasks:
            return ""
        described += "".join(" " + (one._old_key or one.id) for one in request.inputs)
        key = earlier.key_for(described.encode(errors="surrogatepass"))
    place = earlier.find(key, request.type, release)
    return key if place is not None and place[0].token == key and place[0].status != "FAILURE" else ""


def join(run: Run, future: Any) -> None:
    """Makes a run count a single call. A map follows its own futures."""
    future._run = run
    run.add(1)
    if run.output is not None:
        loose = run.tasks.setdefault(join, Loose())
        assert isinstance(loose, Loose)
        loose.futures[id(future)] = future
    follow(run, future)
    future._when_done(lambda done: count(run, done))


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
    if future._error() is None:
        run.ended(done=1, has_task=has_task)
    elif future.cancelled() or isinstance(future._exception, RunCancelled):
        run.ended(dropped=1)
    else:
        run.ended(failed=1, has_task=has_task)
