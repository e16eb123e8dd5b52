"""Runs one attempt of a task in this process, with the worker's own code for arguments, results and errors."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextvars
import importlib
import inspect
import json
import sys
import threading
import types
from typing import Any, Callable

from .._base import runtime
from .._base.errors import TaskStopped
from .._program import hooks
from .._values.failures import ClusterError
from .._values.plain import to_json

# These modules are not in this package's source, so type checkers cannot find them: see pytasks._runner.
errors, checkpoints, event_loops, pack, params, results = (
    importlib.import_module("pytasks._runner." + name)
    for name in ("base.errors", "calls.checkpoints", "calls.loops", "packs.pack", "values.params", "values.results")
)

running: contextvars.ContextVar[Attempt | None] = contextvars.ContextVar("pytasks_eager_attempt", default=None)

# What describe_error needs of a pack. Its hints about the sandbox and about scripts do not apply.
NO_PACK = types.SimpleNamespace(
    modules=types.SimpleNamespace(contains=lambda path: False, roots=[]), script="", is_loaded=True, shorten_paths=str,
    folder_copy=None, laptop=None,
)


class Code(pack.Task):  # type: ignore[name-defined,misc]
    """A task type, as a worker has it."""

    def __init__(self, type: str, task: Any, exact: bool) -> None:
        self.name, self.fn, self.doc, self.exact, self.converters = type, task.fn, task.fn.__doc__, exact, None
        self.definition = types.SimpleNamespace(is_exact=lambda default: exact)
        self.spec, self.on_abort = task.spec(), task._spec.get("on_abort")
        try:
            self.params = json.loads(to_json([param for param, _ in params.read_params(self)]))
        except (TypeError, ValueError) as err:
            raise ClusterError("A node would refuse the pack: task %s: %s" % (type, err), "bad_pack", 422) from None


class Attempt:
    """One try to run a call."""

    def __init__(self, record: Any, files: Any, loops: Loops, hooks: bool) -> None:
        self.record, self.files, self.loops, self.hooks = record, files, loops, hooks
        self.call = runtime.Call(record.id, record.attempts, "eager", record.parent or "", record._trace, record.type)
        self.refused: list[Any] = []  # the futures of its calls that were not accepted
        self.results = results.Results({"task": record.type, "dir": "", "tags": True}, record._code.exact, id)
        self.results.send_file = files.upload
        self.checkpoints = Checkpoints(record, files)

    def run(self) -> tuple[str, dict[str, Any] | None]:
        """Returns the JSON of the result, or the error as a worker describes it."""
        running.set(self)
        self.record._items = None
        try:
            if not self.hooks:
                return self.call_code(), None
            with hooks.around(self.call, is_eager=True):
                return self.call_code(), None
        except (Exception, SystemExit, TaskStopped, asyncio.CancelledError) as err:  # Ctrl-C is for the test
            self.record.raised = err
            permanent = self.record._code.is_permanent(err)
            return "", json.loads(to_json(dict(describe(err), permanent=permanent)))

    def call_code(self) -> str:
        text = self.record._args
        result = params.call_task(self.record._code, self.files.decode(text), '"$pytasks"' in text, self.results)
        if inspect.iscoroutine(result):
            result = self.loops.run(result)
        elif inspect.isasyncgen(result):
            self.record._items = self.record._items or []  # it may have read its checkpoint
            self.loops.run(self.keep_async_items(result))
        elif inspect.isgenerator(result):
            self.record._items = self.record._items or []
            try:
                for item in result:
                    self.keep_item(item)
            finally:
                result.close()
        message = unnoticed(self.refused)
        if message:
            raise ClusterError(message)
        return str(self.results.write(result)) if self.record._items is None else "[%s]" % ",".join(self.record._items)

    def keep_item(self, item: Any) -> None:
        self.record._items.append(self.results.write(item, continues=True))

    async def keep_async_items(self, generator: Any) -> None:
        try:
            async for item in generator:
                self.keep_item(item)
        finally:
            await generator.aclose()


def describe(err: BaseException) -> dict[str, Any]:
    """describe_error cuts the traceback that it gets, and a test should keep the whole for its debugger."""
    frames, frame = [], err.__traceback__
    while frame is not None:
        frames.append(frame)
        frame = frame.tb_next
    try:
        return dict(errors.describe_error(NO_PACK, err, "the task"))
    finally:
        for frame, following in zip(frames, frames[1:]):
            frame.tb_next = following


def unnoticed(refused: list[Any]) -> str:
    """Returns a message if the program has not asked a refused future for its error, or else ""."""
    lost = [future._unread.loss for future in refused if future._unread and not future._acknowledged]
    for future in refused:
        future._acknowledge()
    if len(lost) > 1:
        return "%d tasks were not submitted, first %s: %s" % (len(lost), lost[0].what, lost[0].why)
    return "%s was not submitted: %s" % (lost[0].what, lost[0].why) if lost else ""


class Checkpoints(checkpoints.Checkpoints):  # type: ignore[name-defined,misc]
    """The checkpoints of one attempt. The record keeps the last one for the next attempt."""

    def __init__(self, record: Any, files: Any) -> None:
        super().__init__(record._code, list(runtime.tasks.values()), record._saved is not None)
        self.record, self.files, self.first = record, files, record._saved

    def fetch(self) -> Any:
        text, items = self.first
        if items and text != "null":
            yielded = self.record._items or []
            self.record._items = yielded + items[len(yielded):]
        return self.files.decode(text)

    def store(self, state: object, continues: bool) -> concurrent.futures.Future[bytes]:
        text = checkpoints.write_state(state, self.inline, "", self.files.upload)
        self.record._saved = text, list(self.record._items or ())
        future: concurrent.futures.Future[bytes] = concurrent.futures.Future()
        future.set_result(b"{}")
        return future


class Loops:
    """Runs async tasks. As in a worker, they share an event loop, unless one runs inside another."""

    def __init__(self) -> None:
        self.idle: list[asyncio.AbstractEventLoop] = []

    def run(self, coroutine: Any) -> Any:
        if "django.db" in sys.modules and "asgiref.sync" in sys.modules:
            async def wait() -> Any:
                return await coroutine

            # This brings its queries back to this thread, which has the transaction of Django's TestCase.
            return sys.modules["asgiref.sync"].async_to_sync(wait, force_new_loop=True)()
        try:
            loop = self.idle.pop()
        except IndexError:
            loop = asyncio.new_event_loop()
        try:
            return loop.run_until_complete(coroutine)
        finally:
            self.idle.append(loop)

    def close(self) -> None:
        while self.idle:
            loop = self.idle.pop()
            outside_of_loop(lambda: event_loops.cancel_all(loop))
            loop.close()


def outside_of_loop(function: Callable[[], Any]) -> Any:
    """Calls a function in this thread, unless an event loop runs here: in a worker, a task can start its own loop, and
    use Django's models."""
    if not runtime.has_running_loop():
        return function()
    # In an async test of Django, this is the thread that has the transaction.
    executors = getattr(getattr(sys.modules.get("asgiref.sync"), "AsyncToSync", None), "executors", None)
    waiting = getattr(executors, "current", None)
    if waiting is not None and getattr(waiting, "_work_thread", None) is not threading.current_thread():
        return waiting.submit(function).result()
    with concurrent.futures.ThreadPoolExecutor(1, "pytasks eager") as pool:
        return pool.submit(function).result()
