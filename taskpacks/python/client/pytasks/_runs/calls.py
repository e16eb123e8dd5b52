"""The calls of a @task in a run."""

from __future__ import annotations

import itertools
import json
import weakref
from typing import Any, Iterable, List, Optional, Sequence

from .._base.runtime import original
from .._calls import inputs
from .._calls.locate import script_in
from .._calls.submission import SETTINGS, write_object
from .._values.failures import RunCancelled
from .earlier import HALF, Draft, Earlier
from .output import MAX_FOLLOWED, LogPrinter
from .run import Run


def hold(
    run: Optional[Run], future: Any, rewrite: Optional[inputs.Rewrite], folder_key: Sequence[str], task: Any
) -> None:
    """Gives a call to the engine, with its key if the run has a name. task is a Task, if its code is here."""
    request, earlier, key, draft = future.request, run.earlier if run else None, "", None
    if earlier is not None:
        earlier.queue = future.queue
        future._old_key = old_key(earlier, request) if earlier.has_old_keys and not rewrite and not folder_key else ""
        draft = draft_of(earlier, request, folder_key, task)._replace(old=future._old_key)
        key = draft.exact if request.inputs or request.awaited else earlier.key_for(draft)
    inputs.hold(future, inputs.OwnTask(run, request, draft), key, rewrite)


def draft_of(earlier: Earlier, request: Any, folder_key: Sequence[str], task: Any) -> Draft:
    from .basis import PROCESS, Basis  # only named runs need the analysis
    from .summary import summarize

    script, args = task and script_in(request), dict(request.args)
    text, arguments = args.pop(SETTINGS, "{}"), write_object(args)
    has_objects = '"$' in arguments or "$pytasks" in text

    def make() -> Basis:
        settings, used = json.loads(text), summarize(script and original(task.fn))
        sent = settings.pop("values", {}).items()
        values: Any = {"the global " + name.replace("__main__:", ""): {**value, "id": None} for name, value in sent}
        for name, form in settings.pop("expected", {}).items():  # its digest stands for the copy, whose bytes vary
            values["the global " + name.replace("__main__:", "")] = form["fields"]
        values[PROCESS] = {**settings, "code": None, "again": {**settings.get("again", {}), "id": None}}
        more = [("the folder", tuple(folder_key)), ("the pack", None if script else (request.release, text))]
        variables = {("", name): summarize(value) for name, value in values.items()}
        return Basis(script, used, variables, earlier.libraries, more, has_objects)

    basis = earlier.basis((request.type, request.release, text, has_objects, *folder_key), make)
    # The pack of a main.py has the name of its folder. A task with readers has no result to reuse.
    name = request.type.partition(".")[2] if script and not task.spec().get("secrets") else request.type
    call = summarize([name, "readers" in request.options, arguments.count('"$from"'), json.loads(arguments)])
    release = request.release if str(request.release).startswith("script+") else None
    return earlier.draft(basis, call.digest, call.paths, 1, request.type, release)


def old_key(earlier: Earlier, request: Any) -> str:
    """Returns the key under which release 0.4.0 has stored a call and all its inputs, or ""."""
    if not all(one._old_key or one._engine is None for one in request.inputs):
        return ""
    described = "%s %s %s" % (request.type, request.release, write_object(request.args))
    described += " intermediate" if "readers" in request.options else ""
    described += "".join(" " + (one._old_key or one.id) for one in request.inputs)
    key = earlier.numbered(described.encode(errors="surrogatepass"))
    return key if key[:HALF] in earlier.exact and earlier.exact[key[:HALF]][0].status != "FAILURE" else ""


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
